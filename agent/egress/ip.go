package egress

import (
	"errors"
	"net/netip"
	"slices"

	"towtank/agent/internal/notice"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/conntrack"
	"towtank/internal/plugin/unit"
)

// allocateIP gives an address that is ours its route table and its mark. The status says what is not left.
func (e *Egress) allocateIP(ip netip.Addr) {
	v := e.view
	if !v.isOurs(ip) {
		e.status.problems.Delete(ip) // nobody waits for it here
	}
	if !v.rendered(ip) {
		return
	}
	if err := v.subnets.allocate(v, ip); err != nil {
		e.status.problem(ip, err)
		return
	}
	if v.puts(ip) {
		v.put.Set(ip, true)
		if v.byProxy(ip) && !v.proxies[ip] {
			v.proxies[ip] = false
		}
	}
	if !v.isLocal(ip) && !v.moving(ip) { // restored connections need the mark
		return
	}
	if err := v.marks.allocate(ip); err != nil {
		e.env.Decide("egress/marks-exhausted")
		e.status.problem(ip, err)
	}
}

// rendered reports whether this node has anything to do with an address. No route table is taken for what others have.
func (v *view) rendered(ip netip.Addr) bool { return v.isOurs(ip) && v.holders.Has(ip) }

// renderIP also stands for the connections of an address that has left while no agent ran, so that they end with the
// unit. Otherwise they would keep a mark that another address may have by the time theirs returns.
func (e *Egress) renderIP(l *pipeline.List, ip netip.Addr) datapath.Precedence {
	if e.adopted.Has(ip) && !e.view.isLocal(ip) {
		pipeline.Add(l, e.view.connections(ip), nil)
	}
	return e.view.renderIP(l, ip)
}

func (v *view) connections(ip netip.Addr) *conntrack.EgressIP {
	return &conntrack.EgressIP{IP: ip, EndsTCP: !v.InKernel()}
}

func (v *view) renderIP(l *pipeline.List, ip netip.Addr) (rank datapath.Precedence) {
	if !v.rendered(ip) {
		return rank
	}
	subnet, ok := v.subnets.of(v, ip)
	if !ok {
		return rank
	}
	p := v.pipeline()
	name := unit.EgressIP.Of(ip)
	if subnet != nil && v.byHand(ip) {
		if link := v.linkOf(ip); link != v.Cfg.Uplink {
			subnet.Link = link
		}
		p.SubnetDevice(l, ip.Is6(), subnet)
	}
	if v.moving(ip) {
		p.EgressMoving(l, ip, v.marks.of(ip))
	}
	if v.puts(ip) {
		switch {
		case subnet != nil:
			p.SubnetAddress(l, ip, subnet)
		case v.byProxy(ip), v.proxies[ip] && v.Held.Has(ip) && !v.Served.Has(ip): // NAT waits for its rules
			p.ProxyAddress(l, ip)
		default:
			p.EgressAddress(l, ip)
		}
	}
	if !v.isLocal(ip) {
		return rank
	}
	if !v.keeps(ip) && !v.rivalry.Get().isolated { // else another node does
		pipeline.Add(l, v.announcement(ip), nil)
	}
	mark := v.marks.of(ip)
	if mark == 0 {
		return rank
	}
	p.EgressRules(l, ip, mark)
	pipeline.Add(l, v.connections(ip), nil)
	if subnet != nil {
		p.SubnetRoutes(l, ip, mark, subnet)
		if slices.ContainsFunc(v.holders.Get(ip), isService) {
			p.SubnetService(l, ip, mark, subnet)
		}
	}
	p.EgressIP(l, name, ip, mark)
	if rate, burst, ok := v.bandwidth(ip); ok {
		p.EgressMeter(l, name, mark, rate, burst)
	}
	return rank
}

// announcement is also for an address that people put: who moved it by hand may not have told the neighbours.
func (v *view) announcement(ip netip.Addr) notice.Announcement {
	link := v.linkOf(ip)
	r := v.rivalry.Get()
	a := notice.Announcement{
		Announcement: datapath.Announcement{IP: ip, Link: link}, Found: v.found.Get(ip) == link,
		Named: slices.Contains(v.named(ip), v.Cfg.NodeName), Round: r.round, Contested: r.contested,
	}
	if info := v.subnetInfo(ip); info != nil && info.VLAN != 0 && link == v.Cfg.Uplink {
		a.Link = pipeline.VLANLink(uint16(info.VLAN)) // somebody put it on the uplink, and the neighbours are there
	}
	return a
}

func (e *Egress) realisedIP(ip netip.Addr) {
	e.adopted.Delete(ip)
	switch v := e.view; {
	case v.isLocal(ip):
		e.status.refusals.Delete(ip)
	case !e.env.Store.Has(unit.EgressIP.Of(ip)):
		v.marks.free(ip)
		e.marksSeen = 0
		v.found.Delete(ip)
		if !v.rendered(ip) { // else it only waits for the rules of its Service
			v.subnets.free(ip)
			if !v.Addresses.Has(ip) {
				v.put.Delete(ip) // it may have moved on before it was written
			}
		}
	}
}

func (e *Egress) refusedIP(ip netip.Addr, err error) {
	if errors.Is(err, datapath.ErrNotOurs) && e.view.Addresses.Has(ip) {
		e.view.put.Delete(ip) // somebody put it meanwhile: it is used as it is
	}
	e.status.problem(ip, err)
	e.status.refusals.Set(ip, e.status.refusals.Get(ip)+1)
}
