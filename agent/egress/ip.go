package egress

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/conntrack"
)

// provideIP gives an address that is ours its route table and its mark. The status says what is not left.
func (e *Egress) provideIP(ip netip.Addr) {
	if !e.isOurs(ip) {
		e.status.noProblem(ip) // nobody waits for it here
		return
	}
	if !e.rendered(ip) || !e.subnets.provide(e, ip) {
		return
	}
	if e.puts(ip) {
		e.put[ip] = true
	}
	if !e.isLocal(ip) {
		return
	}
	if _, err := e.env.Marks.Mark(ip); err != nil {
		e.env.Decide("egress/marks-exhausted")
		e.status.problem(ip, err)
	}
}

// rendered reports whether this node has anything to do with an address. No route table is taken for what others have.
func (e *Egress) rendered(ip netip.Addr) bool {
	_, family := e.env.Cfg.Gateway(ip.Is6())
	return family && len(e.holders[ip]) > 0 && e.isOurs(ip)
}

func (e *Egress) renderIP(l *pipeline.List, unit string, ip netip.Addr) {
	if !e.rendered(ip) {
		return
	}
	p := pipeline.Of(e.env.Tables)
	subnet, ok := e.subnets.of(e, ip)
	if !ok {
		return
	}
	if subnet != nil && e.byHand(ip) {
		if link := e.linkOf(ip); link != e.env.Cfg.Uplink {
			subnet.Link = link
		}
		p.SubnetDevice(l, ip.Is6(), subnet)
	}
	if e.puts(ip) {
		if subnet != nil {
			p.SubnetAddress(l, ip, subnet)
		} else {
			p.EgressAddress(l, ip)
		}
	}
	if !e.isLocal(ip) {
		return
	}
	mark := e.env.Marks.Lookup(ip)
	if mark == 0 {
		return
	}
	p.EgressRules(l, ip, mark)
	pipeline.Add(l, &conntrack.EgressIP{IP: ip}, nil)
	if subnet != nil {
		p.SubnetRoutes(l, ip, mark, subnet)
	}
	p.EgressIP(l, unit, ip, mark)
	if rate, burst, ok := e.bandwidth(ip); ok {
		p.EgressMeter(l, unit, mark, rate, burst)
	}
}

// byHand reports whether an address is on the node and somebody else put it there: it is used as it is, and stays.
func (e *Egress) byHand(ip netip.Addr) bool { return len(e.env.Addresses[ip]) > 0 && !e.put[ip] }

// wantsAddress reports whether an address is to be on the node as one of ours.
func (e *Egress) wantsAddress(ip netip.Addr) bool {
	return slices.ContainsFunc(e.env.Store.Objects(unitOfIP(ip)),
		func(o datapath.Object) bool { return o.Kind() == datapath.KindAddress })
}

// bandwidth returns the limit of the oldest Egress of an address, in kbit/s and kbit: one address has
// one meter.
func (e *Egress) bandwidth(ip netip.Addr) (rate, burst uint32, ok bool) {
	for _, name := range e.holders[ip] {
		eg := e.env.Egresses[name]
		if eg == nil || eg.Spec.Bandwidth == nil {
			continue
		}
		r, errRate := kilobits(eg.Spec.Bandwidth.Rate)
		b, errBurst := kilobits(eg.Spec.Bandwidth.Burst)
		if errRate != nil || errBurst != nil || r == 0 {
			continue
		}
		if least := e.leastBurst(r); cmp.Or(b, r) < least { // without a burst a meter holds one second
			b = least
		}
		return r, b, true
	}
	return 0, 0, false
}

// leastBurst returns the smallest bucket with which a meter passes its rate, in kbit. Meters fill in whole
// milliseconds, and never if one of them overfills the bucket. A packet that is larger than the bucket never passes.
func (e *Egress) leastBurst(rate uint32) uint32 {
	tenMilliseconds := rate / 100
	if e.env.Features.Datapath == "system" {
		return max(tenMilliseconds, offloadedPackets*offloadedPacket)
	}
	return max(tenMilliseconds, uint32(e.env.Cfg.UplinkMTU)*8/1000+1)
}

// The kernel meters as one packet what TCP leaves to the network card to cut up. TCP needs several of them in flight
// to recover from a drop without a timeout.
const (
	offloadedPacket  = 64*1024*8/1000 + 1 // kbit
	offloadedPackets = 4
)

func (e *Egress) realisedIP(unit string, ip netip.Addr) {
	if !e.isLocal(ip) && !e.env.Store.Has(unit) {
		e.env.Marks.Free(ip)
		e.marksSeen = 0
		e.subnets.free(e, ip)
		delete(e.announced, ip)
	}
	if was, link := e.announced[ip], e.linkOf(ip); e.isLocal(ip) && was != link {
		// Also an address that people put: who moved it by hand may not have told the neighbours.
		e.announced[ip] = link
		if was != "" {
			e.status.moved(ip)
		}
		e.announce(ip)
		e.announceAgain(ip)
	}
	if e.isLocal(ip) {
		e.status.accepted(ip)
	}
	e.status.addressChanged(ip)
}

// taken announces an address that was there at the start, if its status does not name this node: another
// node held it meanwhile, and the neighbours send to that one, or this node died before it told them.
func (e *Egress) taken(ip netip.Addr) {
	if e.found[ip] {
		delete(e.found, ip)
		e.announce(ip)
		e.announceAgain(ip)
	}
}

// linkOf returns the link that an address is on.
func (e *Egress) linkOf(ip netip.Addr) string {
	if on := e.env.Addresses[ip]; len(on) > 0 {
		return on[0]
	}
	return e.env.Cfg.Uplink
}

// announce sends a gratuitous ARP, or a neighbour advertisement, for each address, all in one call.
func (e *Egress) announce(ips ...netip.Addr) {
	var list []datapath.Announcement
	for _, ip := range ips {
		if e.keeps(ip) {
			continue // its next holder does, or has done so
		}
		link := e.linkOf(ip)
		if info := e.subnetInfo(ip); info != nil && info.VLAN != 0 && link == e.env.Cfg.Uplink {
			// Somebody put it on the uplink, and the neighbours are in the VLAN.
			link = pipeline.VLANLink(uint16(info.VLAN))
		}
		list = append(list, datapath.Announcement{IP: ip, Link: link})
	}
	if len(list) == 0 {
		return
	}
	e.env.Decide("egress/announce")
	e.env.Host.Announce(list, func(err error) {
		if err != nil {
			// announceAgain and defend repeat it.
			e.env.Log.Error(err, "An Egress IP was not announced", "ips", ips)
		}
	})
}

// joinGrace is how long after its start an agent takes who joins for one that was there all the time.
const joinGrace = 5 * time.Second

// membersChanged notes who went; if one of those is back, the addresses of this node are announced again:
// a node that was cut off may have claimed them meanwhile. So may one that comes late after a start: this
// node may have been cut off when its agent started. And so may all, if they missed this node.
func (e *Egress) membersChanged(alive []string, missed bool) {
	back := missed
	late := e.env.Clock.Now().Sub(e.since) > joinGrace
	for _, n := range alive {
		if _, was := slices.BinarySearch(e.alive, n); e.lost[n] || late && !was {
			delete(e.lost, n)
			back = true
		}
	}
	for _, n := range e.alive {
		// Nobody waits for a node that was deleted.
		if _, is := slices.BinarySearch(alive, n); !is && e.env.Nodes[n] != nil {
			e.lost[n] = true
		}
	}
	if !slices.Equal(e.alive, alive) {
		// Somebody else may have to speak for what nobody holds.
		//determinism:ignore statuses are looked at in the order of their names
		for name := range e.env.Egresses {
			e.status.changed(name)
		}
	}
	e.alive = alive
	if back {
		e.announceAgain(e.reannounce()...)
	}
	e.defend()
}

// reannounce tells the neighbours again where the addresses of this node are, and returns those.
func (e *Egress) reannounce() []netip.Addr {
	ours := slices.DeleteFunc(slices.SortedFunc(maps.Keys(e.announced), netip.Addr.Compare),
		func(ip netip.Addr) bool { return !e.isLocal(ip) })
	e.announce(ours...)
	return ours
}

// Addresses are announced once a minute, and more often while a member is away.
const (
	defendEvery  = time.Minute
	defendHarder = 5 * time.Second
)

// defend announces the addresses of this node again and again. A node that was to give one up may do so late, and has
// sent from it until then: neighbours that heard it last send there still. If only the agent of a member died, its node
// even answers for addresses that are here now, and whoever asks anew may send to either.
func (e *Egress) defend() {
	if e.defends != nil {
		e.defends.Stop()
	}
	every := defendEvery
	if len(e.lost) > 0 {
		every = defendHarder
	}
	e.defends = e.env.Clock.AfterFunc(every, boundary.Background, func() {
		e.reannounce()
		e.defend()
	})
}

// repeatAnnounce is when an address is announced once more: who held it before has let go of it by then,
// and whoever asked in between may have been answered by that node.
const repeatAnnounce = 2 * time.Second

func (e *Egress) announceAgain(ips ...netip.Addr) {
	if len(ips) == 0 {
		return
	}
	e.env.Clock.AfterFunc(repeatAnnounce, boundary.Work, func() {
		gone := func(ip netip.Addr) bool { return e.announced[ip] == "" || !e.isLocal(ip) }
		e.announce(slices.DeleteFunc(slices.Clone(ips), gone)...)
	})
}
