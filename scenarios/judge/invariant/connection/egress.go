package connection

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/unit"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/addresses"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/effects"
	"towtank/sim/packet"
	"towtank/sim/underlay"
)

// These constants limit the number of test connections from Pods to external hosts. egressPerSettle applies each time
// that the cluster settles. egressPerStep applies each time that an agent changes its node in a way that could affect
// source addresses.
const (
	egressPerSettle = 12
	egressPerStep   = 2
)

// egressFlows returns a TCP flow from each of the given Pods to each external host that listens on a TCP port. There is
// one flow for each IP family that the Pod and the host share.
func (c *Checker) egressFlows(pods []string) (out []sim.Flow) {
	for _, key := range pods {
		src, err := c.world.PodSource(key)
		if err != nil || src.NS == nil || src.Node == nil {
			continue
		}
		for _, x := range c.world.Externals() {
			port := servedPort(x)
			for _, v6 := range []bool{false, true} {
				to := x.Addr(v6)
				own := src.Addr(v6)
				if port != 0 && to.IsValid() && own.IsValid() && src.AddrTo(to) == own { // not by a secondary interface
					out = append(out, sim.Flow{From: src, To: to, Port: port, Proto: packet.ProtoTCP})
				}
			}
		}
	}
	return out
}

// AtEffect must be called after an agent has made the write e to its node. If the write can affect source addresses,
// AtEffect sends test connections from Pods to external hosts, and checks their source. It sends them from the Pods
// whose Egress the write concerns. If there is no such Pod, it may send them from an arbitrary Pod.
func (c *Checker) AtEffect(e effects.Entry) {
	if len(c.world.Externals()) == 0 {
		return
	}
	switch e.Class {
	case effects.Switch, effects.Ports, effects.Meters, effects.IPTables, effects.Address, effects.Route, effects.IPSet:
	default:
		return
	}
	var pods []string
	for _, u := range e.Units {
		if kind, pod := unit.Split(u); kind == unit.PodEgress.Kind && c.world.PodRuns(pod) {
			pods = append(pods, pod)
		}
	}
	if len(pods) == 0 && c.takeTrialCredit() {
		pods = c.nextPod()
	}
	list := c.sample(c.egressFlows(pods), egressPerStep)
	if len(list) == 0 {
		return
	}
	c.trials.Peek(sourceRule, func(p trials.Prober) {
		for _, f := range list {
			if o, ok := p.Send(f); ok {
				c.checkSource(c.attempt(o))
			}
		}
	})
}

// servedPort returns a TCP port on which the external host x listens, or 0 if there is none.
func servedPort(x *sim.External) uint16 {
	for _, l := range x.Netns().Listening() {
		var port uint16
		if _, err := fmt.Sscanf(l, "tcp %d", &port); err == nil {
			return port
		}
	}
	return 0
}

// takeTrialCredit reports whether a rate limit allows another test connection from an arbitrary Pod. The limit exists
// because a test connection costs more in a larger cluster. With at most 100 nodes and Pods in total, every call
// returns true. With up to 200, every second call does, and so on.
func (c *Checker) takeTrialCredit() bool {
	const spacesPerTrial = 100
	c.trialCredit += spacesPerTrial
	if c.trialCredit < len(c.world.Nodes())+len(c.pods) {
		return false
	}
	c.trialCredit = 0
	return true
}

// listedPerEffect sets how often nextPod refreshes its cached list of Pods. A list of n Pods is reused for about
// n/listedPerEffect calls, so the average cost of a call does not grow with the cluster.
const listedPerEffect = 64

// nextPod returns a list with the namespace/name of one running Pod, or nil if it finds none. Successive calls rotate
// through the Pods. In a large cluster, the Pods are listed only once for many calls.
func (c *Checker) nextPod() []string {
	c.podsAge++
	if c.podsAge*listedPerEffect >= len(c.pods) {
		c.pods = c.world.RunningPods()
		c.podsAge = 0
	}
	if len(c.pods) == 0 {
		return nil
	}
	c.rotation++
	if pod := c.pods[c.rotation%len(c.pods)]; c.world.PodRuns(pod) {
		return []string{pod}
	}
	return nil
}

// sample returns k flows from list, or the whole list if it has no more than k. Successive calls rotate through the
// list.
func (c *Checker) sample(list []sim.Flow, k int) []sim.Flow {
	if len(list) <= k {
		return list
	}
	out := make([]sim.Flow, k)
	for i := range out {
		c.rotation++
		out[i] = list[c.rotation%len(list)]
	}
	return out
}

// tryEgress opens a sample of connections from Pods to external hosts, and checks their source and their delivery.
func (c *Checker) tryEgress() {
	if len(c.world.Externals()) == 0 {
		return
	}
	if list := c.sample(c.egressFlows(c.world.RunningPods()), egressPerSettle); len(list) > 0 {
		c.trials.Peek(egressRule, func(p trials.Prober) { c.tryEgressFlows(p, list) })
	}
}

func (c *Checker) tryEgressFlows(p trials.Prober, flows []sim.Flow) {
	for _, f := range flows {
		if o, ok := p.SendWithRetry(f); ok {
			a := c.attempt(o)
			c.checkSource(a)
			c.judge.Record(egressRule, c.judgeDelivery(a))
		}
	}
}

// Arrived checks the source address of the connection f, which the scenario has opened from a Pod. socket is the
// address that the connection has reached, and source is the source address that the server saw. Arrived ignores the
// checkers' own test connections, and connections that arrive inside the cluster.
func (c *Checker) Arrived(f sim.Flow, source netip.Addr, socket netip.AddrPort) {
	if c.trials.Sending() || f.From.Pod == "" || f.Bind.IsValid() {
		return
	}
	o := trials.Observation{Flow: f, Journey: c.world.LastJourney()}
	o.Result = sim.Result{Arrived: true, Source: source, To: socket.Addr(), Port: socket.Port()}
	for _, h := range o.Journey.Hops {
		if !h.Reply && c.world.Node(h.From) != nil {
			o.Result.Via = h.From
		}
	}
	c.checkSource(c.attempt(o))
}

func (c *Checker) checkSource(a *Attempt) { c.judge.Record(sourceRule, c.judgeSource(a)) }

// judgeSource checks the source address of a Pod's connection that has arrived at a server outside the cluster. The
// check applies even if the Pod dialled a Service instead of the server's own address.
func (c *Checker) judgeSource(a *Attempt) invariant.Verdict {
	from := a.Flow.From
	r := a.Result
	switch {
	case from.Pod == "":
		return invariant.PassBecause("client-is-no-pod")
	case !r.Arrived:
		return invariant.PassBecause("did-not-arrive")
	case !r.To.IsValid():
		return invariant.NotJudged(invariant.NoExpectation)
	}
	inCluster := c.cluster.PodNetwork(r.To) != nil || c.world.Node(c.cluster.MachineWith(r.To)) != nil
	if inCluster {
		return invariant.PassBecause("stays-in-the-cluster")
	}
	if from.AddrTo(a.Flow.To) != from.Addr(r.To.Is6()) {
		return invariant.PassBecause("secondary-interface")
	}
	n := from.Node
	// Another node's NodePort acts as a proxy: without an Egress, the connection leaves with that node's address.
	proxied := c.cluster.IsTransport(a.Flow.To) || (len(a.Journey.Translations) > 0 &&
		a.Journey.Translations[len(a.Journey.Translations)-1].Node != n.Name())
	exits := history.UsedExitLinks(n, r.To, &a.Journey)
	masqueraded := slices.Contains(history.MasqueradeSources(n, exits, r.To), r.Source)
	byUplink := slices.Contains(exits, sim.Uplink)
	client, server := netip.AddrPortFrom(from.Addr(r.To.Is6()), a.Flow.SPort), netip.AddrPortFrom(r.To, r.Port)
	byHostRule := slices.Contains(history.HostNATSources(n, exits, client, server, a.Flow.Proto), r.Source)
	allowed := func(v *reference.View) bool {
		l := v.LeavesFor(from.Pod, r.To)
		own := masqueraded || (byUplink && r.Source == v.Transport(r.To.Is6())) // the address may have just changed
		noSNAT, switched := n.HasSetting(underlay.NoSNAT)
		if switching := switched && !c.cluster.Settled(n); noSNAT || switching {
			// The host translates a connection that one Service passes on to another.
			mayTranslate := switching || len(a.Journey.Translations) > 1
			own = r.Source == from.Addr(r.To.Is6()) || (own && mayTranslate)
		}
		return slices.Contains(l.IPs, r.Source) || (l.Plain && (own || byHostRule || (proxied && a.leftAsNodeOnPath())))
	}
	if c.cluster.Ever(n, allowed) {
		return invariant.Decide(nil)
	}
	failure := c.egressFailure(a, r.To, "has source "+r.Source.String())
	failure.Cause = from.Pod + " " + r.Source.String()
	return sourceCheck.Decide(a, failure)
}

// judgeDelivery checks that a Pod's connection arrives at an external host, and leaves the cluster from the node that
// holds its source address.
func (c *Checker) judgeDelivery(a *Attempt) invariant.Verdict {
	c.judgeTunnelHops(a)
	c.judge.Record(failoverRule, c.judgeFailover(a))
	if !c.cluster.Settled(a.Flow.From.Node) {
		return invariant.NotJudged(invariant.Unsettled)
	}
	var failure *invariant.Failure
	r := a.Result
	switch holders := c.world.Holders(r.Source); {
	case c.awaitsHolder(a) && !a.wasDenied():
		return c.judgeDropWithoutHolder(a)
	case !r.Arrived:
		failure = c.egressFailure(a, a.Flow.To, "does not arrive"+noteSuffix(r))
	case r.Arrived && len(holders) > 0 && !slices.Contains(holders, r.Via) && !c.wasRoutedOn(a, holders):
		failure = c.egressFailure(a, a.Flow.To, fmt.Sprintf("leaves from node %s, though %s is on %s", r.Via, r.Source,
			strings.Join(holders, " and ")))
	case r.Arrived && r.Verdict != sim.OK && (c.Thorough || a.repliedToGuaranteedAddress() || a.endedOnCard()):
		what := fmt.Sprintf("arrives, but its result is %s%s", r.Verdict, noteSuffix(r))
		failure = c.egressFailure(a, a.Flow.To, what)
	}
	return c.decide(egressCheck, a, failure)
}

// awaitsHolder reports whether the connection attempt a was dropped because the client Pod's Egress lacks an address or
// an EgressGroup, or because no node holds the address. If the packet's path shows which of several Egress IPs it was
// sent to, awaitsHolder considers only that IP. judgeDropWithoutHolder decides whether such a drop is right.
func (c *Checker) awaitsHolder(a *Attempt) bool {
	l := a.leaving()
	if a.Result.Arrived || (!l.Awaited && len(l.IPs) == 0) {
		return false
	}
	holders := addresses.Holders(c.cluster)
	unheld := func(ip netip.Addr) bool { return len(holders[ip]) == 0 }
	if chosen := a.chosenEgressIP(); slices.Contains(l.IPs, chosen) {
		return unheld(chosen)
	}
	return l.Awaited || slices.ContainsFunc(l.IPs, unheld)
}

// egressFailure returns a failure for the attempt a, a connection from a Pod to an external host. hostAddr is the
// host's address, and problem describes the wrong result.
func (c *Checker) egressFailure(a *Attempt, hostAddr netip.Addr, problem string) *invariant.Failure {
	from, server := a.Flow.From, hostAddr.String()
	direct := a.Flow
	if hostAddr != direct.To {
		direct.To, direct.Port = hostAddr, a.Result.Port
	}
	if x := c.cluster.ExternalAt(hostAddr); x != nil {
		server = x.Name()
	}
	if hostAddr != a.Flow.To {
		server += " through " + a.way.Dialled.String()
	}
	failure := invariant.Failf(from.Node.Name(), "a new connection from Pod %s to %s %s; %s", from.Pod, server, problem,
		c.wantSource(direct))
	l := c.cluster.View(from.Node).LeavesFor(from.Pod, hostAddr)
	var sources []string
	for _, ip := range l.IPs {
		sources = append(sources, ip.String())
	}
	if l.Plain {
		for _, ip := range plainSources(direct) {
			sources = append(sources, ip.String())
		}
	}
	failure.Flow = &a.Flow
	failure.Model = "reference.View.LeavesFor"
	failure.Want = "expect ok source=" + strings.Join(sources, "|")
	return failure
}

// plainSources returns the source addresses that the flow f, from a Pod without an Egress to a host outside the
// cluster, may have.
func plainSources(f sim.Flow) []netip.Addr {
	pod, to := f.From, f.To
	exits := history.ExitLinks(pod.Node, to)
	sources := history.MasqueradeSources(pod.Node, exits, to)
	if noSNAT, _ := pod.Node.HasSetting(underlay.NoSNAT); noSNAT {
		sources = []netip.Addr{pod.Addr(to.Is6())}
	}
	client, server := netip.AddrPortFrom(pod.Addr(to.Is6()), f.SPort), netip.AddrPortFrom(to, f.Port)
	return slices.Compact(append(sources, history.HostNATSources(pod.Node, exits, client, server, f.Proto)...))
}

// sourceAtNode returns the source address with which a Pod without an Egress reaches the address to of another node.
func sourceAtNode(pod *sim.Source, to netip.Addr) netip.Addr {
	if noSNAT, _ := pod.Node.HasSetting(underlay.NoSNAT); noSNAT {
		return pod.Addr(to.Is6())
	}
	for _, ip := range pod.Node.InternalIPs() {
		if underlay.IsManagement(to) && ip.Is6() == to.Is6() {
			return ip
		}
	}
	return pod.Node.Transport(to.Is6())
}

func (c *Checker) wantSource(f sim.Flow) string {
	l := c.cluster.View(f.From.Node).LeavesFor(f.From.Pod, f.To)
	var texts []string
	for _, ip := range plainSources(f) {
		texts = append(texts, ip.String())
	}
	own := strings.Join(texts, " or ")
	switch {
	case l.Egress == "":
		return fmt.Sprintf("no Egress applies: want %s", own)
	case l.Plain:
		return fmt.Sprintf("Egress %s may apply: want %v or %s", l.Egress, l.IPs, own)
	}
	return fmt.Sprintf("Egress %s applies: want %v", l.Egress, l.IPs)
}
