package connection

import (
	"encoding/json"
	"net/netip"
	"slices"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
	"towtank/sim/host"
	"towtank/sim/kubelet"
)

// secondaryInterface is a secondary interface of a Pod.
type secondaryInterface = kubelet.Sandbox[*host.Netns]

// secondaryAt returns the secondary Pod interface that has the address a, or nil if there is none.
func (c *Checker) secondaryAt(a netip.Addr) *secondaryInterface {
	for _, s := range c.world.SecondaryInterfaces() {
		if slices.Contains(s.Addresses(), a) {
			return s
		}
	}
	return nil
}

// segment identifies a layer 2 network. Two secondary interfaces reach each other if their segments are equal.
type segment struct {
	VLAN   int
	Uplink string
	node   string // without an uplink, a segment ends at its node
}

func segmentOf(s *secondaryInterface) (seg segment) {
	_ = json.Unmarshal([]byte(s.Conf), &seg) // the plugin has already parsed this configuration
	if seg.Uplink == "" {
		seg.node = s.Node
	}
	return seg
}

// judgeSecondaryProbe checks the observed connection o between the secondary interfaces of two Pods. dst is the
// destination interface. The connection must succeed if both interfaces are on the same layer 2 network. If they are on
// different networks, the connection must not arrive.
func (c *Checker) judgeSecondaryProbe(dst *secondaryInterface, o trials.Observation) invariant.Verdict {
	f := o.Flow
	r := o.Result
	from := c.secondaryAt(f.From.AddrTo(f.To))
	if from == nil || from.Net == dst.Net {
		return invariant.PassBecause("not-between-two-interfaces")
	}
	if !dst.Net.Listens(netip.AddrPortFrom(f.To, f.Port), f.Proto) {
		return invariant.NotJudged(invariant.NoExpectation)
	}
	if !c.cluster.SettledAndConnected(c.world.Node(dst.Node)) || !c.cluster.SettledAndConnected(f.From.Node) {
		return invariant.NotJudged(invariant.Unsettled)
	}
	want := "drop"
	ok := !r.Arrived
	if segmentOf(from) == segmentOf(dst) {
		if !invariant.InPrefixes(from.Result.IPs, f.To) {
			return invariant.NotJudged(invariant.NoExpectation) // It depends on the client's routes.
		}
		want = "ok backend=" + dst.Pod
		ok = r.Verdict == sim.OK && r.Backend == dst.Pod
	}
	var failure *invariant.Failure
	if !ok {
		failure = invariant.Failf(dst.Node, "%s of %s -> %s of %s, %s: got %s%s; want %s", from.Ifname, from.Pod,
			dst.Ifname, dst.Pod, f.To, r.Verdict, noteSuffix(r), want)
		failure.Flow = &f
		failure.Want = "expect " + want
	}
	return invariant.Decide(failure)
}
