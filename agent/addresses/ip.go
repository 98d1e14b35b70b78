package addresses

import (
	"errors"
	"net/netip"
	"slices"

	"towtank/agent/announce"
	"towtank/agent/pipeline"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/conntrack"
)

// allocateIP allocates the resources for an Egress IP that this node is responsible for. The address gets a route table
// if its pool has a subnet. It also gets a packet mark. If no table or no mark is free, allocateIP records the problem
// for the Egress's status.
func (e *Addresses) allocateIP(ip netip.Addr) {
	v := e.view
	if !v.isOurs(ip) && v.refusals.counts.Peek(ip) < maxRefusals {
		v.refusals.problems.Delete(ip) // This node no longer needs the address, and has no refusal to report.
	}
	if !v.shouldRender(ip) {
		return
	}
	if err := v.subnets.allocate(v, ip); err != nil {
		e.status.setProblem(ip, err)
		return
	}
	if v.shouldInstall(ip) {
		v.installed.Set(ip, true)
		if v.usesProxyEntry(ip) && !v.hasProxyEntry[ip] {
			v.hasProxyEntry[ip] = false
		}
	}
	if err := v.marks.allocate(ip); err != nil {
		e.env.Decide("egress/marks-exhausted")
		e.status.setProblem(ip, err)
	}
}

// shouldRender reports whether the address ip needs datapath objects on this node: the node is responsible for the
// address or has yet to remove it, and an Egress uses it. Addresses on other nodes get no objects, and so use up no
// route table.
func (v *view) shouldRender(ip netip.Addr) bool {
	return (v.isOurs(ip) || v.isLeaving(ip)) && v.placedEgresses.Has(ip)
}

// renderIP renders the datapath objects of an Egress IP. If the address left this node while no agent was running, it
// also adds an object whose later removal flushes the address's conntrack entries. Without the flush, those entries
// would keep their packet mark, which may belong to another address by the time this address returns.
func (e *Addresses) renderIP(l *pipeline.List, ip netip.Addr) datapath.Precedence {
	if e.adopted.Has(ip) && !e.view.isLocal(ip) {
		pipeline.Add(l, e.view.conntrackEffect(ip), nil)
	}
	return e.view.renderIP(l, ip)
}

func (v *view) conntrackEffect(ip netip.Addr) *conntrack.EgressIP {
	return &conntrack.EgressIP{IP: ip, EndsTCP: !v.InKernel()}
}

func (v *view) renderIP(l *pipeline.List, ip netip.Addr) (rank datapath.Precedence) {
	if !v.shouldRender(ip) {
		return rank
	}
	subnet, ok := v.subnets.of(v, ip)
	if !ok {
		return rank
	}
	p := v.pipeline()
	name := unit.EgressIP.Of(ip)
	a := v.attachmentOf(ip)
	hasCard := !a.isCardLost || v.Links.Has(a.card) // A network manager may delete a device, and create it again.
	if subnet != nil && v.isUnmanaged(ip) {
		p.SubnetDevice(l, ip.Is6(), subnet)
	}
	if v.isMoving(ip) {
		p.EgressMoving(l, ip, v.marks.of(ip))
	}
	isComing := v.shouldInstall(ip) && hasCard
	if isComing {
		v.renderAddress(l, ip, a, subnet)
	}
	if v.isAnnouncing(ip) {
		pipeline.Add(l, v.announcement(ip, a), nil)
	}
	mark := v.marks.of(ip)
	if mark == 0 {
		return rank
	}
	p.EgressRules(l, ip, mark)
	isOnNode := v.isLocal(ip) || v.isLeaving(ip)
	if isOnNode {
		pipeline.Add(l, v.conntrackEffect(ip), nil)
	}
	if (isOnNode && hasCard) || isComing {
		v.renderReversePath(l, ip, a)
	}
	if isOnNode && hasCard && subnet != nil {
		v.renderRoutes(l, ip, mark, a, subnet)
	}
	p.EgressIP(l, name, ip, mark)
	if rate, burst, ok := v.bandwidth(ip); ok {
		p.EgressMeter(l, name, mark, rate, burst)
	}
	return rank
}

// renderAddress adds the objects that put the pool address ip on this node. The address's subnet may be nil.
func (v *view) renderAddress(l *pipeline.List, ip netip.Addr, a attachment, subnet *pipeline.Subnet) {
	p := v.pipeline()
	switch {
	case subnet != nil && a.routing == byPoolGateway: // An address must not change when a default route does.
		p.SubnetAddress(l, ip, subnet)
	case v.usesProxyEntry(ip), v.hasProxyEntry[ip] && v.Held.Has(ip) && !v.Served.Has(ip):
		// A Service that changes to NAT keeps its proxy entry until its host rules are installed.
		p.ProxyAddress(l, ip)
	default:
		p.CardAddress(l, ip, a.card)
	}
	// The userspace datapath ends a tunnel only at an address of the bridge on which the packet arrives.
	if a.isSecondCard && !v.InKernel() && v.Cfg.HasTunnel() && v.isUsedByEgress(ip) {
		p.EgressAddress(l, ip)
	}
}

// renderRoutes adds the route table of the address ip, and the rules that select it. If a Service uses the address, it
// also adds the rules that make the Service's replies use that table.
func (v *view) renderRoutes(l *pipeline.List, ip netip.Addr, mark uint16, a attachment, subnet *pipeline.Subnet) {
	v.pipeline().SubnetRoutes(l, ip, mark, subnet)
	for _, r := range a.routes {
		v.pipeline().CardRoute(l, r, subnet.Table)
	}
	if !slices.ContainsFunc(v.placedEgresses.Get(ip), isService) {
		return
	}
	if a.isSecondCard {
		v.pipeline().CardService(l, ip, mark, subnet.Link)
	} else {
		v.pipeline().SubnetService(l, ip, mark, subnet)
	}
}

// renderReversePath adds the objects that let the packets for the address ip pass the rp_filter of its device.
func (v *view) renderReversePath(l *pipeline.List, ip netip.Addr, a attachment) {
	card, isFiltered := v.filteredCard(ip, a)
	if !isFiltered {
		return
	}
	if v.isUsedByEgress(ip) {
		v.pipeline().AcceptEgress(l, card)
	}
	if slices.ContainsFunc(v.placedEgresses.Get(ip), isService) {
		v.pipeline().AcceptService(l, card, ip)
	}
}

// isAnnouncing reports whether this node may tell its neighbours that it has the address ip. It may not if another node
// is about to announce the address, or may have done so.
func (v *view) isAnnouncing(ip netip.Addr) bool {
	return v.isLocal(ip) && !v.roles.Get(ip).expectsSuccessor && !v.conflicts.Get().isolated
}

// announcement returns the object that announces an Egress IP to the neighbours by ARP or NDP. An address that the
// agent did not install is announced too, because an administrator may have moved it without an announcement.
func (v *view) announcement(ip netip.Addr, at attachment) announce.Announcement {
	link := v.linkOf(ip)
	if at.isSecondCard && slices.Contains(v.Addresses.Get(ip), at.card) {
		link = at.card
	}
	r := v.conflicts.Get()
	a := announce.Announcement{
		Announcement: datapath.Announcement{IP: ip, Link: link}, Found: v.foundAtStart.Get(ip) == link,
		Named: slices.Contains(v.reportedHolders(ip), v.Cfg.NodeName), Round: r.round, Contested: r.contested,
	}
	if link == v.Cfg.Uplink {
		// The address may have been added to the uplink by hand, although its neighbours are on a VLAN or another card.
		a.Link = at.device()
	}
	return a
}

func (e *Addresses) realisedIP(ip netip.Addr) {
	e.adopted.Delete(ip)
	switch v := e.view; {
	case v.isLocal(ip):
		v.refusals.counts.Delete(ip)
	case !e.env.Store.Has(unit.EgressIP.Of(ip)):
		v.marks.free(ip)
		e.marksSeen = 0
		v.foundAtStart.Delete(ip)
		if !v.shouldRender(ip) { // Otherwise it only waits for the rules of its Service.
			v.subnets.free(ip)
			if !v.Addresses.Has(ip) {
				v.installed.Delete(ip) // it may have moved on before it was written
			}
		}
	}
}

func (e *Addresses) refusedIP(ip netip.Addr, err error) {
	if errors.Is(err, datapath.ErrNotOurs) && e.view.Addresses.Has(ip) {
		e.view.installed.Delete(ip) // The address was added by hand in the meantime, so use it as it is.
	}
	if e.view.isLeaving(ip) {
		e.owners.noteFailedRemoval(ip)
	}
	if v := e.view; v.isOurs(ip) {
		e.status.setProblem(ip, err)
		v.refusals.counts.Set(ip, v.refusals.counts.Get(ip)+1)
	}
}
