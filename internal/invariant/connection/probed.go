package check

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/packet"
)

// Probed compares what a scenario's probe experienced with the reference model, if nothing has happened
// since the last AfterSettle: invariants 3 and 4 for one that leaves the cluster, 5 for one to a
// Service, 7 (Pods and nodes reach every Pod) for one straight to a Pod. Nothing is returned where the
// model has nothing to say.
func (c *Checker) Probed(f sim.Flow, r sim.Result) []Result {
	if !f.Bind.IsValid() && f.To.IsValid() && f.From.NS != nil {
		c.impersonates(f, r)
	}
	if c.moment() != c.last || f.HTTP || f.Bind.IsValid() || !f.To.IsValid() || f.From.NS == nil || !c.arrives(f) ||
		!c.w.CanPeek() {
		return nil
	}
	quiet := c.quietNodes()
	for _, n := range c.w.Nodes() {
		// An agent that was just started has heard nothing yet.
		quiet[n.Name()] = quiet[n.Name()] && n.Idle()
	}
	if f.From.Node != nil && !quiet[f.From.Node.Name()] {
		return nil
	}
	var res *Result
	icmp := f.Proto == packet.ProtoICMP || f.Proto == packet.ProtoICMPv6
	if d, ok := c.serviceDial(f, quiet); ok && !icmp {
		res = c.probedService(&d, f, r)
		if res == nil {
			res = c.beyondOneConnection(&d, f, r, quiet)
		}
	} else if x := c.externalAt(f.To); x != nil && f.From.Pod != "" {
		res = c.probedOutside(x, f, r, quiet)
	} else if to := c.secondaryAt(f.To); to != nil {
		res = c.probedSecondary(to, f, r, quiet)
	} else {
		res = cmp.Or(c.probedHostPort(f, r, quiet), c.probedPod(f, r, quiet))
	}
	if orphan := c.orphans(f.From, quiet); orphan != nil {
		return []Result{*orphan}
	}
	if res == nil {
		return nil
	}
	res.Flow = &f
	return []Result{*res}
}

// arrives reports whether a packet of this length should get through as a short one does. It does if it fits between
// the nodes with a tunnel's headers around it: Ethernet 14 bytes, tunnel 8, UDP 8, and IPv4 20 or IPv6 40.
func (c *Checker) arrives(f sim.Flow) bool {
	longest := wire
	if o := c.w.Options(); o.Traffic != "noEncap" && o.V6 {
		longest = wire - 70
	} else if o.Traffic != "noEncap" {
		longest = wire - 50
	}
	if slices.ContainsFunc(c.w.Nodes(), (*sim.Node).HasEncrypted) {
		// WireGuard takes 60 bytes. Over IPv6 it takes 80, and pads to a multiple of 16.
		if longest -= 60; !c.w.Options().V4 {
			longest -= 32
		}
	}
	// A datagram without DF is fragmented by who sends it, and in IPv4 again by the node at which it enters.
	return f.Size <= longest || !f.DF && f.Proto == packet.ProtoUDP && (f.From.Node != nil || f.To.Is4())
}

// wire is the length of the longest packet between the nodes, in bytes.
const wire = 1500

// serviceDial returns the dial of a flow to an address of a Service, or of the Service network.
func (c *Checker) serviceDial(f sim.Flow, quiet map[string]bool) (dial, bool) {
	at := netip.AddrPortFrom(f.To, f.Port)
	var t *Target
	for _, x := range c.targets() {
		if x.At.Addr() != f.To || x.Node != "" && (x.At != at || x.Proto != f.Proto) {
			continue // a node's address is a Service's for its node ports only
		}
		served := x.At == at && x.Proto == f.Proto
		t = &Target{At: at, Proto: f.Proto, Node: x.Node, Inner: x.Inner, Each: x.Each && served}
		if served {
			break
		}
	}
	if t == nil && inCIDRs(c.opts.ServiceCIDRs, f.To) {
		t = &Target{At: at, Proto: f.Proto, Inner: true}
	}
	if t == nil {
		return dial{}, false
	}
	d, ok := c.dialOf(f.From, *t, quiet, 0)
	switch {
	case !ok || f.From.Ext == nil || t.Node != "":
	case d.next == nil: // a node holds the address
		ok = f.Next == nil || f.Next == d.decider
	case f.Next == nil || !c.w.Reachable(f.From.Name, f.Next.Name()):
		return d, false
	default:
		d.next, d.decider = f.Next, f.Next
	}
	return d, ok && quiet[d.decider.Name()]
}

func inCIDRs(list []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(list, func(p netip.Prefix) bool { return p.Contains(a) })
}

// probedService judges a probe to an address of a Service (invariant 5).
func (c *Checker) probedService(d *dial, f sim.Flow, r sim.Result) *Result {
	v := c.view(d.decider)
	answer := v.Dial(d.client, d.At, d.Proto)
	if !answer.Known || c.pickedAgain(d, &answer) {
		return nil
	}
	c.count++
	if r.Verdict == sim.Drop && !answer.Allows(reference.Drop) {
		metered := d.decider.Switch().Counters().Metered
		r = c.again(f, r, triesOf(&answer))
		if d.decider.Switch().Counters().Metered != metered {
			return nil
		}
	}
	if r.Cause == sim.CauseTooBig {
		return nil // what the sender sends next is smaller
	}
	if f.Size > 0 && !f.DF && r.Verdict == sim.Drop && answer.Allows(reference.Reject) {
		return nil // no fragment is refused
	}
	wrong := c.judged(d, v, &answer).Judge(r)
	if wrong == nil || c.meetsBalancer(d, &answer) {
		return nil
	}
	wrong.Want = wantText(&answer)
	return wrong
}

// wantText writes what the reference model expects as a scenario does.
func wantText(a *reference.Answer) string {
	if len(a.Verdicts) != 1 {
		return ""
	}
	text := "expect " + string(a.Verdicts[0])
	var at []string
	for _, b := range a.Backends {
		at = append(at, b.String())
	}
	if len(at) > 0 {
		text += " backend=" + strings.Join(at, "|")
	}
	return text
}

// again tries a connection without an answer some more times, and leaves no trace. The first packets on a path that was
// not used for long may be lost.
func (c *Checker) again(f sim.Flow, r sim.Result, times int) sim.Result {
	f.SPort = 0
	err := c.w.Peek(func(probe func(sim.Flow) (sim.Result, error)) {
		for range times {
			if x, err := probe(f); err == nil && r.Verdict == sim.Drop {
				r = x
			}
		}
	})
	if err != nil {
		r.Note = err.Error()
	}
	return r
}

func (c *Checker) externalAt(a netip.Addr) *sim.External {
	for _, x := range c.w.Externals() {
		if x.Addr(a.Is6()) == a {
			return x
		}
	}
	return nil
}

// probedOutside judges a probe of a Pod to an external host (invariants 3 and 4).
func (c *Checker) probedOutside(x *sim.External, f sim.Flow, r sim.Result, quiet map[string]bool) *Result {
	if !x.Netns().Listens(netip.AddrPortFrom(f.To, f.Port), f.Proto) {
		return nil
	}
	all := c.w.GossipSettled() && c.w.NetworkSettled()
	for _, n := range c.w.Nodes() {
		all = all && quiet[n.Name()] && c.w.Reachable(n.Name(), x.Name())
	}
	c.count++
	if all && !r.Arrived {
		r = c.again(f, r, firstPackets)
	}
	l := leaving{pod: f.From.Pod, src: f.From, ext: x, v6: f.To.Is6(), at: f.Port, proto: f.Proto}
	res := c.judgeLeaving(l, r, c.knownHolders(all))
	if res == nil || c.isBalancer(x) {
		return nil
	}
	a := c.view(f.From.Node).LeavesFor(l.pod, l.to())
	var sources []string
	for _, ip := range a.IPs {
		sources = append(sources, ip.String())
	}
	if a.Plain {
		sources = append(sources, f.From.Node.Transport(l.v6).String())
	}
	res.Want = "expect ok source=" + strings.Join(sources, "|")
	return res
}

// probedPod judges a probe of a Pod or a node straight to a Pod (invariant 7).
func (c *Checker) probedPod(f sim.Flow, r sim.Result, quiet map[string]bool) *Result {
	if f.From.Node == nil || !c.w.NetworkSettled() {
		return nil
	}
	for _, key := range c.w.RunningPods() {
		dst, err := c.w.PodSource(key)
		if err != nil || dst.NS == nil || dst.Addr(f.To.Is6()) != f.To {
			continue
		}
		if dst.Node == nil || !quiet[dst.Node.Name()] || !c.w.Reachable(f.From.Node.Name(), dst.Node.Name()) ||
			c.lossy(f.From.Node.Name(), dst.Node.Name()) {
			return nil
		}
		c.count++
		return c.judgePod(f, r, key, dst)
	}
	return nil
}

func (c *Checker) judgePod(f sim.Flow, r sim.Result, key string, dst *sim.Source) *Result {
	want := sim.OK
	if icmp := f.Proto == packet.ProtoICMP || f.Proto == packet.ProtoICMPv6; !icmp &&
		!dst.NS.Listens(netip.AddrPortFrom(f.To, f.Port), f.Proto) {
		want = sim.Reject
	}
	if r.Verdict == sim.Drop && c.denied(f) {
		return nil
	}
	if r.Verdict == sim.Drop {
		r = c.again(f, r, firstPackets)
	}
	why := ""
	from := f.From.Addr(f.To.Is6())
	switch {
	case r.Verdict != want:
		why = fmt.Sprintf("got %s (%s)", r.Verdict, r.Note)
	case want == sim.OK && r.Backend != key:
		why = "answered by " + r.Backend
	case f.From.Pod != "" && want == sim.OK && r.Source.IsValid() && r.Source != from && c.podNetwork(from) != nil:
		why = "it sees the source " + r.Source.String()
	default:
		return nil
	}
	text := "expect " + string(want)
	if want == sim.OK {
		text += " backend=" + key
	}
	return &Result{
		ID: 7, Node: dst.Node.Name(), Want: text,
		Detail: fmt.Sprintf("%s -> Pod %s, %s:%d/%s: %s; want %s", f.From.Name, key, f.To, f.Port,
			packet.ProtoName(f.Proto), why, want),
	}
}
