package check

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/internal/plugin/unit"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/effects"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// egressPerSettle is how many new connections from Pods to the outside are tried after a settle, and
// egressPerStep how many after an effect that could change their source.
const (
	egressPerSettle = 12
	egressPerStep   = 2
)

// leaving is a new connection from a Pod to an external host.
type leaving struct {
	pod   string
	src   *sim.Source
	ext   *sim.External
	v6    bool
	at    uint16
	proto uint8
}

// to is the address that is dialled.
func (l leaving) to() netip.Addr { return l.ext.Addr(l.v6) }

// servedPort returns a TCP port that an external host serves, 0 if there is none.
func servedPort(x *sim.External) uint16 {
	for _, l := range x.Netns().Listening() {
		var port uint16
		if _, err := fmt.Sscanf(l, "tcp %d", &port); err == nil {
			return port
		}
	}
	return 0
}

// leavings lists the connections that can be tried: of every Pod, to every external host.
func (c *Checker) leavings(pods []string) []leaving {
	var out []leaving
	for _, key := range pods {
		src, err := c.w.PodSource(key)
		if err != nil || src.NS == nil || src.Node == nil {
			continue
		}
		for _, x := range c.w.Externals() {
			port := servedPort(x)
			for _, v6 := range []bool{false, true} {
				to, own := x.Addr(v6), src.Addr(v6)
				if port != 0 && to.IsValid() && own.IsValid() && src.AddrTo(to) == own { // not by a secondary interface
					out = append(out, leaving{key, src, x, v6, port, packet.ProtoTCP})
				}
			}
		}
	}
	return out
}

func (l *leaving) flow() sim.Flow {
	return sim.Flow{From: l.src, To: l.ext.Addr(l.v6), Port: l.at, Proto: l.proto}
}

// AtStep checks what must hold after every effect of any agent: what was seen of frames meanwhile, and
// with which address those Pods leave that the effect could matter to (invariant 4), and what policies do (8).
func (c *Checker) AtStep() []Result {
	c.followDelays(false)
	out := c.noticed()
	for _, n := range c.w.Nodes() {
		s := c.of(n)
		if s.effects == n.Effects() {
			continue
		}
		s.effects = n.Effects()
		if e, ok := n.LastEffect(); ok {
			out = append(out, c.atEffect(n, e)...)
			c.policiesAtEffect(n, e)
			c.healthy(n, false)
		}
	}
	c.policiesAtStart()
	return append(out, c.noticed()...)
}

// atEffect tries connections of Pods that an effect could matter to.
func (c *Checker) atEffect(n *sim.Node, e effects.Entry) []Result {
	if len(c.w.Externals()) == 0 {
		return nil
	}
	switch e.Class {
	case effects.Switch, effects.Ports, effects.Meters, effects.IPTables, effects.Address, effects.Route, effects.IPSet:
	default:
		return nil
	}
	var pods []string
	for _, u := range e.Units {
		if kind, pod := unit.Split(u); kind == unit.PodEgress.Kind && c.w.PodRuns(pod) {
			pods = append(pods, pod)
		}
	}
	if len(pods) == 0 && c.affordsTrial() {
		pods = c.anyPod()
	}
	list := c.leavings(pods)
	if len(list) == 0 {
		return nil
	}
	return c.tryLeaving(c.some(list, egressPerStep), nil)
}

// affordsTrial reports whether an effect that concerns no Pod's Egress gets a trial connection. A trial costs as much as
// the cluster is large, so a cluster with more than spacesPerTrial nodes and Pods gets fewer trials.
func (c *Checker) affordsTrial() bool {
	const spacesPerTrial = 100
	if c.credit += spacesPerTrial; c.credit < len(c.w.Nodes())+len(c.pods) {
		return false
	}
	c.credit = 0
	return true
}

// listedPerEffect is how many Pods anyPod lists for each call, on average.
const listedPerEffect = 64

// anyPod returns a running Pod, another one each time, or none. A long list of them serves for many calls.
func (c *Checker) anyPod() []string {
	if c.podsAge++; c.podsAge*listedPerEffect >= len(c.pods) {
		c.pods, c.podsAge = c.w.RunningPods(), 0
	}
	if len(c.pods) == 0 {
		return nil
	}
	c.turn++
	if pod := c.pods[c.turn%len(c.pods)]; c.w.PodRuns(pod) {
		return []string{pod}
	}
	return nil
}

// some returns at most k of a list, other ones each time.
func (c *Checker) some(list []leaving, k int) []leaving {
	if len(list) <= k {
		return list
	}
	out := make([]leaving, k)
	for i := range out {
		c.turn++
		out[i] = list[c.turn%len(list)]
	}
	return out
}

// tryLeaving tries connections and compares their sources with what the Pods' nodes were told. With
// holders, which node holds which Egress IP now, the connections must also arrive, from there.
func (c *Checker) tryLeaving(list []leaving, holders map[netip.Addr][]string) []Result {
	if !c.w.CanPeek() {
		return nil
	}
	var out []Result
	err := c.w.Peek(func(probe func(sim.Flow) (sim.Result, error)) {
		for _, l := range list {
			c.count++
			r, err := probe(l.flow())
			for range firstPackets {
				if err == nil && !r.Arrived && holders != nil {
					r, err = probe(l.flow())
				}
			}
			if err != nil {
				out = append(out, Result{ID: 4, Node: l.src.Node.Name(), Detail: err.Error()})
				continue
			}
			if res := c.judgeLeaving(l, r, holders); res != nil && !c.isBalancer(l.ext) {
				f := l.flow()
				res.Flow = &f
				out = append(out, *res)
			}
		}
	})
	if err != nil {
		out = append(out, Result{ID: 4, Detail: err.Error()})
	}
	return out
}

func (c *Checker) judgeLeaving(l leaving, r sim.Result, holders map[netip.Addr][]string) *Result {
	n := l.src.Node
	what := fmt.Sprintf("a new connection from Pod %s to %s", l.pod, l.ext.Name())
	if r.Arrived {
		allowed := func(v *reference.View) bool {
			a := v.LeavesFor(l.pod, l.to())
			return slices.Contains(a.IPs, r.Source) || a.Plain && r.Source == n.Transport(l.v6)
		}
		if !c.ever(n, allowed) {
			return &Result{ID: 4, Node: n.Name(), Detail: fmt.Sprintf("%s has source %s; %s", what, r.Source,
				c.wantSource(l))}
		}
	}
	if holders == nil {
		return nil
	}
	a := c.view(n).LeavesFor(l.pod, l.to())
	if !r.Arrived {
		if c.mayVanish(a, holders) || c.denied(l.flow()) {
			return nil
		}
		return &Result{ID: 3, Node: n.Name(), Detail: fmt.Sprintf("%s does not arrive (%s); %s", what, r.Note,
			c.wantSource(l))}
	}
	if h := holders[r.Source]; slices.Contains(a.IPs, r.Source) && len(h) > 0 && !slices.Contains(h, r.Via) {
		return &Result{ID: 3, Node: n.Name(), Detail: fmt.Sprintf("%s leaves from node %s, the Egress IP %s is on %s",
			what, r.Via, r.Source, strings.Join(h, " and "))}
	}
	return nil
}

// mayVanish reports whether a connection may be dropped: its Pod waits for a group, or it is to have an
// Egress IP that no node holds, which cannot be reached without a tunnel, or which is limited.
func (c *Checker) mayVanish(a reference.Leaving, holders map[netip.Addr][]string) bool {
	if a.Awaited || len(a.IPs) == 0 {
		return a.Awaited
	}
	for _, o := range c.w.Kube.List(kube.KindEgress) {
		if eg := o.(*v1beta1.Egress); eg.Name == a.Egress && (eg.Spec.Bandwidth != nil || c.hasNoPeer(eg)) {
			return true
		}
	}
	unheld := func(ip netip.Addr) bool { return len(holders[ip]) == 0 }
	return a.Undecided || slices.ContainsFunc(a.IPs, unheld) || !c.opts.Tunnelled
}

func (c *Checker) wantSource(l leaving) string {
	a := c.view(l.src.Node).LeavesFor(l.pod, l.to())
	switch {
	case a.Egress == "":
		return fmt.Sprintf("no Egress applies: want %s", l.src.Node.Transport(l.v6))
	case a.Plain:
		return fmt.Sprintf("Egress %s may apply: want %v or %s", a.Egress, a.IPs, l.src.Node.Transport(l.v6))
	}
	return fmt.Sprintf("Egress %s applies: want %v", a.Egress, a.IPs)
}

// egress tries some of the connections that Pods can make to the outside (invariants 3 and 4).
func (c *Checker) egress() []Result {
	holders := c.knownHolders(c.Quiet())
	var list []leaving
	if len(c.w.Externals()) > 0 {
		list = c.leavings(c.w.RunningPods())
	}
	if holders != nil {
		list = slices.DeleteFunc(list, func(l leaving) bool {
			return slices.ContainsFunc(c.w.Nodes(),
				func(n *sim.Node) bool { return !c.w.Reachable(n.Name(), l.ext.Name()) })
		})
	}
	if len(list) == 0 {
		return nil
	}
	return c.tryLeaving(c.some(list, egressPerSettle), holders)
}

// knownHolders is holders, nil if what arrives cannot be told from who holds which address: not
// every node is quiet, or packets are lost.
func (c *Checker) knownHolders(quiet bool) map[netip.Addr][]string {
	if !quiet || c.w.Lossy() {
		return nil
	}
	return c.holders()
}
