package main

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/types"

	"towtank/datapath"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/packet"
)

// history is what has happened since a UDP flow was last found to be right. It tells the known bugs apart.
type flowHistory struct {
	hadOtherService    bool // another Service has had the flow's destination
	serviceArrivedLate bool // its present Service has not had it all the time
	proxy              *kubeProxy
	failures           int
	reported           netip.AddrPort // where the flow went when it was reported
}

// socket is a UDP address and port that Services may have.
type socket = netip.AddrPort

// owners are the Services of a socket, for which nodes may still have rules.
type owners struct {
	settled types.UID   // at the last quiet settle
	since   []types.UID // then or at any time since
}

// udpFlow is a stream that sends UDP from one socket.
type udpFlow struct {
	sim.Flow
	stream    *sim.Stream
	sport     uint16
	node      *sim.Node // whose kube-proxy translates it
	frontends []frontend
}

// udpFlows returns the flows that only kube-proxy handles. An external client sends to the first node.
func (j *judge) udpFlows() []udpFlow {
	var out []udpFlow
	var all []frontend
	for _, s := range j.world.Streams() {
		f, sport, ok := s.Socket()
		if !ok || f.Proto != packet.ProtoUDP || !j.alone {
			continue
		}
		if all == nil {
			all = j.frontends()
		}
		u := udpFlow{f, s, sport, f.From.Node, frontendsAt(all, netip.AddrPortFrom(f.To, f.Port), f.Proto)}
		if u.node == nil {
			u.node = j.world.Nodes()[0]
		}
		out = append(out, u)
	}
	return out
}

func (u udpFlow) owner() types.UID {
	if len(u.frontends) != 1 {
		return ""
	}
	return u.frontends[0].service.UID
}

func (k *kubeProxy) failures() int {
	sum := 0
	for _, x := range k.proxiers {
		sum += x.kernel.failures
	}
	return sum
}

func (j *judge) recordOwners() {
	for _, f := range j.frontends() {
		if f.proto != packet.ProtoUDP {
			continue
		}
		if j.owners[f.at] == nil {
			j.owners[f.at] = &owners{}
		}
		if o := j.owners[f.at]; !slices.Contains(o.since, f.service.UID) {
			o.since = append(o.since, f.service.UID)
		}
	}
}

// followFlows notes after each step whether the destination of a flow has changed its Service.
func (j *judge) updateFlowHistories() {
	if !j.alone {
		return
	}
	j.recordOwners()
	for _, u := range j.udpFlows() {
		if j.flows[u.stream] == nil {
			j.flows[u.stream] = &flowHistory{proxy: j.proxies[u.node], failures: j.failuresAtSettle[j.proxies[u.node]]}
		}
		h, o := j.flows[u.stream], cmp.Or(j.owners[netip.AddrPortFrom(u.To, u.Port)], &owners{})
		other := func(uid types.UID) bool { return uid != u.owner() }
		h.hadOtherService = h.hadOtherService || slices.ContainsFunc(o.since, other)
		h.serviceArrivedLate = h.serviceArrivedLate || h.hadOtherService || o.settled != u.owner()
	}
}

// checkFlows checks that a UDP flow that keeps sending goes to a serving endpoint of its Service, and that it is
// translated if a new flow would be.
func (j *judge) checkFlows() {
	for _, u := range j.udpFlows() {
		if len(u.frontends) > 1 {
			continue
		}
		j.checks++
		h, k := j.flows[u.stream], j.proxies[u.node]
		to := netip.AddrPortFrom(u.To, u.Port)
		entries := u.node.Netns().DumpConntrack()
		i := slices.IndexFunc(entries, func(e datapath.ConntrackEntry) bool {
			return e.Proto == u.Proto && e.OrigDst == to && e.OrigSrc.Port() == u.sport
		})
		b, stale := unknown, false
		if i >= 0 {
			b, stale = j.stale(u, entries[i].ReplySrc)
		}
		if !stale {
			*h = flowHistory{proxy: k, failures: k.failures()}
		} else if h.reported != entries[i].ReplySrc {
			h.reported = entries[i].ReplySrc
			j.report(b, u.node, fmt.Sprintf("the UDP flow %s -> %s still goes to %s", u.From.Name, to, h.reported))
		}
	}
	for _, k := range j.proxies {
		j.failuresAtSettle[k] = k.failures()
	}
	clear(j.owners)
	j.recordOwners()
	for _, o := range j.owners {
		if len(o.since) == 1 {
			o.settled = o.since[0]
		}
	}
}

// stale reports whether a flow must not go to an address any more, and which known bug explains that it does.
func (j *judge) stale(u udpFlow, target netip.AddrPort) (bug, bool) {
	h, k := j.flows[u.stream], j.proxies[u.node]
	translated := target != netip.AddrPortFrom(u.To, u.Port)
	if len(u.frontends) == 0 {
		if !h.hadOtherService {
			return unknown, translated
		}
		return deletedService, translated
	}
	f := u.frontends[0]
	d := j.dial(u.From, f, u.node)
	serving := slices.DeleteFunc(endpoints(d.View, f), func(e endpoint) bool { return !e.serving })
	switch {
	case translated && slices.ContainsFunc(serving, func(e endpoint) bool { return e.at == target }):
		return unknown, false
	case !translated && !slices.Equal(d.Answer.Verdicts, []reference.Verdict{reference.OK}):
		return unknown, false
	case j.explain(d, f) != unknown:
		return j.explain(d, f), true
	case h.hadOtherService && translated:
		return deletedService, true
	case k == h.proxy && k.failures() > h.failures, k != h.proxy && k.failures() > 0:
		return failedSync, true
	case h.serviceArrivedLate && !translated:
		return lateAddress, true
	case len(serving) > 0:
		return unknown, true
	case f.node != "":
		return emptyNodePort, true
	case k != h.proxy:
		return emptyAtStart, true
	}
	return scaledToZero, true
}
