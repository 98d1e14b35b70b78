package main

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/types"

	"towtank/datapath"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/packet"
)

// flowHistory records what has happened since a UDP flow last passed the check for a stale conntrack entry. If the
// entry turns stale, the history decides which known kube-proxy bug explains it.
type flowHistory struct {
	hadOtherService    bool // another Service has owned the flow's destination
	serviceArrivedLate bool // the current Service has not owned the destination the whole time
	// proxy is the node's kube-proxy process when the history began, and failures is its count of failed writes then.
	proxy    *kubeProxy
	failures int
	reported netip.AddrPort // the stale target that was last reported, to avoid repeats
}

// socket is an address and UDP port at which a Service is reached.
type socket = netip.AddrPort

// owners records which Services have recently used one UDP address and port. Nodes may still have rules for any of
// these Services.
type owners struct {
	settled types.UID   // the only owner at the last settle step at which all nodes were quiet
	since   []types.UID // all owners at that step or since
}

// udpFlow is a scenario's stream that sends all its UDP packets from one source port.
type udpFlow struct {
	sim.Flow
	stream    *sim.Stream
	sport     uint16
	node      *sim.Node // the node whose kube-proxy translates the flow
	frontends []frontend
}

// udpFlows returns the scenario's running UDP streams that use a single source port. It returns nil if Towtank's agent
// runs beside kube-proxy. A stream from an external host is attributed to the first node's kube-proxy.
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

// owner returns the UID of the Service that uses the flow's destination address and port. It returns "" unless exactly
// one Service frontend matches that destination.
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

// updateFlowHistories records, for each UDP flow, whether the flow's destination address and port have passed from one
// Service to another, or have only recently been given to a Service. It is called after every scenario step that
// passes.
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

// checkFlows reports UDP flows that have a stale conntrack entry. An entry is stale in two cases:
//   - It translates the flow to an address that is not a serving endpoint of the Service.
//   - It leaves the flow untranslated, although a new flow would certainly reach an endpoint.
//
// Afterwards, checkFlows resets the recorded history of Services and failed writes for the next check.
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

// stale checks the conntrack entry of UDP flow u. The target is the address to which that entry sends the flow's
// packets. The second result reports whether the entry is stale. If so, the first result is the known kube-proxy bug
// that explains the entry, or the empty name (the constant unknown) if none does.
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
