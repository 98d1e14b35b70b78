package host

import (
	"maps"
	"net/netip"
	"slices"

	"towtank/datapath/host"
	"towtank/sim/journey"
	"towtank/sim/packet"
)

// This file records what the commands of a scenario have changed, so that the invariants can tell whether such a
// command has ended a packet. An object that such a command has created or changed is called typed.

// factSet is a set of statements about a namespace. An element is a host.Route, a policyRule, a netip.Addr of the
// namespace, or a value of one of the types below.
type factSet map[any]bool

type (
	ruleFact struct {
		family             host.Family
		table, chain, text string
	}
	policyFact struct {
		family               host.Family
		table, chain, policy string
	}
	// linkFact says that a link exists, and whether it can carry frames.
	linkFact struct {
		name      string
		isRunning bool
	}
	macFact struct {
		link string
		mac  packet.MAC
	}
	// neighbourFact is a permanent neighbour entry.
	neighbourFact struct {
		ip  netip.Addr
		mac packet.MAC
	}
	// sysctlFact is the effective value of a setting on a link.
	sysctlFact struct {
		link, setting string
		family, value int
	}
)

// typedChanges holds the facts that the commands of a scenario have made true and false since the last boot.
type typedChanges struct{ added, removed factSet }

// ExecTyped is like Exec, and records the changes that the command makes.
func (n *Netns) ExecTyped(command string) (string, error) {
	before := n.facts()
	out, err := n.Exec(command)
	after := n.facts()
	if n.typed.added == nil {
		n.typed = typedChanges{added: factSet{}, removed: factSet{}}
	}
	maps.DeleteFunc(n.typed.added, func(fact any, _ bool) bool { return !after[fact] })
	maps.DeleteFunc(n.typed.removed, func(fact any, _ bool) bool { return after[fact] })
	n.typed.added.addDifference(after, before)
	n.typed.removed.addDifference(before, after)
	return out, err
}

// addDifference adds the facts to s that are in all, but not in except.
func (s factSet) addDifference(all, except factSet) {
	for fact := range all {
		if !except[fact] {
			s[fact] = true
		}
	}
}

// facts describes the objects that can end a packet. It omits the routes, policy rules and addresses of the agent,
// because the agent must restore them.
func (n *Netns) facts() factSet {
	facts := factSet{}
	for _, l := range n.byIndex {
		facts[linkFact{l.name, l.isRunning()}] = true
		facts[macFact{l.name, l.mac}] = true
		facts[n.forwardingOn(l, ipv4)] = true
		facts[n.forwardingOn(l, ipv6)] = true
		facts[n.sourceFilterOn(l)] = true
	}
	for _, a := range n.sortedAddresses() {
		if a.Proto != host.ProtoTowtank {
			facts[a.Prefix.Addr()] = true
		}
	}
	for _, e := range n.neigh.sorted() {
		if e.state == nudPermanent {
			facts[neighbourFact{e.key.ip, e.mac}] = true
		}
	}
	for _, st := range n.ip {
		st.addFacts(facts)
	}
	return facts
}

func (st *ipState) addFacts(facts factSet) {
	for _, table := range st.tables {
		for _, r := range table.all() {
			if r.Proto != host.ProtoTowtank {
				facts[r.Route] = true
			}
		}
	}
	for _, r := range st.rules {
		if r.Proto != host.ProtoTowtank {
			facts[r] = true
		}
	}
	for _, t := range st.iptables { //determinism:ignore it is a set
		for _, c := range t.ordered() {
			facts[policyFact{t.fam, t.name, c.name, c.policy}] = true
			for _, r := range c.rules {
				facts[ruleFact{t.fam, t.name, c.name, r.text}] = true
			}
		}
	}
}

// forwardingOn returns the setting that decides whether packets that arrive on the link l are forwarded.
func (n *Netns) forwardingOn(l *Link, family int) sysctlFact {
	value := l.conf[ipv4]["forwarding"]
	if family == ipv6 {
		value = n.linkConfByScope["6/all"]["forwarding"]
	}
	return sysctlFact{link: l.name, setting: "forwarding", family: family, value: value}
}

func (n *Netns) sourceFilterOn(l *Link) sysctlFact {
	return sysctlFact{link: l.name, setting: "rp_filter", family: ipv4, value: n.confMax(l, ipv4, "rp_filter")}
}

// isTypedRouting reports whether a command has caused r to be the route to dst: it has added r, or has removed a route
// or policy rule that could take precedence. r is nil if there is no route.
func (n *Netns) isTypedRouting(r *route, dst netip.Addr) bool {
	if r != nil && n.typed.added[r.Route] {
		return true
	}
	for fact := range n.typed.removed { //determinism:ignore it is an or
		switch gone := fact.(type) {
		case host.Route:
			if gone.Dst.Contains(dst) && (r == nil || gone.Dst.Bits() >= r.Dst.Bits()) {
				return true
			}
		case policyRule:
			if r == nil && n.state(gone.Family) == n.ip[famIndex(dst)] {
				return true
			}
		}
	}
	return false
}

// hasTypedSourceCheck reports whether a command has turned on the reverse path filter that applies to the packet, or
// has changed the route back to its source.
func (n *Netns) hasTypedSourceCheck(skb *skBuff) bool {
	if n.typed.added == nil {
		return false
	}
	back, _ := n.lookup(flow{dst: skb.p.Src, src: skb.p.Dst, iif: "lo"})
	return n.typed.added[n.sourceFilterOn(skb.in)] || n.isTypedRouting(back, skb.p.Src)
}

// HasTypedNextHop reports whether a typed route makes the namespace look for the neighbour hop. The route that the
// kernel derives from an address does not count.
func (n *Netns) HasTypedNextHop(hop netip.Addr) bool {
	for fact := range n.typed.added {
		r, isRoute := fact.(host.Route)
		if !isRoute || r.Proto == protoKernel || r.Dev == "" {
			continue
		}
		if r.Via == hop || (!r.Via.IsValid() && r.Dst.Contains(hop)) {
			return true
		}
	}
	return false
}

// HasTypedOutage reports whether a command has made the address ip of the namespace unreachable. The command may have
// removed the address, or taken down its link.
func (n *Netns) HasTypedOutage(ip netip.Addr) bool {
	if !n.HasAddress(ip) {
		return n.typed.removed[ip]
	}
	return slices.ContainsFunc(n.LinksWith(ip), func(l *Link) bool {
		return !l.isRunning() && n.typed.added[linkFact{l.name, false}]
	})
}

// HasTypedMAC reports whether a command has set the MAC address of a link that has the address ip.
func (n *Netns) HasTypedMAC(ip netip.Addr) bool {
	isTyped := func(l *Link) bool { return n.typed.added[macFact{l.name, l.mac}] }
	return slices.ContainsFunc(n.LinksWith(ip), isTyped)
}

// reportDrop passes the drop of the packet p to the callback OnDrop.
func (n *Netns) reportDrop(p *packet.Packet, stage journey.Stage, isTyped bool) {
	if report := n.OnDrop; report != nil {
		report(p, journey.Drop{Stage: stage, Typed: isTyped})
	}
}

// dropAtLink drops the packet p, because the link l cannot carry it.
func (n *Netns) dropAtLink(p *packet.Packet, l *Link, why string) {
	n.drop("link "+l.name, why)
	n.reportDrop(p, journey.AtLink, n.typed.added[linkFact{l.name, l.isRunning()}])
}

func (n *Netns) isTypedRule(t *nfTable, ch *chain, r *rule) bool {
	return n.typed.added != nil && n.typed.added[ruleFact{t.fam, t.name, ch.name, r.text}]
}

// reportDiversion calls the callback OnDiversion if r, which has taken the packet p off its normal path, is typed.
func (n *Netns) reportDiversion(t *nfTable, ch *chain, r *rule, p *packet.Packet) {
	if report := n.OnDiversion; report != nil && n.isTypedRule(t, ch, r) {
		report(p, journey.Drop{Stage: journey.AtRule, Typed: true})
	}
}
