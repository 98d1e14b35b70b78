package host

import (
	"fmt"
	"maps"
	"slices"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/sim/packet"
)

// Kinds of links that agents do not make.
const (
	kindLoopback host.LinkType = "loopback"
	kindHardware host.LinkType = "device" // made by AddLink; survives a reboot
)

// Link is a network device of a namespace.
type Link struct {
	ns            *Netns
	name          string
	index         int
	kind          host.LinkType
	mac           packet.MAC
	macSet        bool // somebody chose the MAC: it is not a random one (addr_assign_type)
	macSetByAgent bool // Apply has set the MAC, of a device that somebody else made
	mtu           int
	up            bool
	alias         string
	inAgentGroup  bool // it is in the group of the links that the agent makes
	guard         bool
	vlan          uint16
	parent        *Link
	peer          *Link // other side of a veth
	txOffloadOff  bool  // transmit checksum offload off
	adopted       bool  // the agent uses it as a device that somebody else made
	setUpByAgent  bool  // it was down until the agent took it as an uplink
	// home is where a virtual function of a network card belongs, and its name there; nil for other links.
	home     *Netns
	homeName string
	// noCarrier is set while nobody is at the other end of a link that AddLink made.
	noCarrier bool

	wireGuard *wireGuard // of a link of that type

	transmit func(*packet.Packet)
	upper    func(*packet.Packet)

	addrs [2][]*address // by family; primaries before secondaries
	conf  [2]map[string]int
	// routeCount is how many routes use this link, in all tables.
	routeCount int

	// KeepMark is set for the internal port of a kernel OVS, where packets keep their skb mark: OVS has it as pkt_mark.
	// On all other links a packet loses its mark.
	KeepMark bool
	// Take, if set, gets every arriving frame before the namespace does. If it returns true, the namespace does not get
	// the frame: so Open vSwitch takes tunnel packets off the device where they arrive.
	Take func(*packet.Packet) bool
	// Unfiltered, if set, reports whether an arriving IP packet bypasses netfilter and conntrack.
	Unfiltered func(*packet.Packet) bool
}

// Name returns the link's name.
func (l *Link) Name() string { return l.name }

// MAC returns the link's address.
func (l *Link) MAC() packet.MAC { return l.mac }

// MTU returns the link's MTU in bytes.
func (l *Link) MTU() int { return l.mtu }

// Up reports whether the link is administratively up.
func (l *Link) Up() bool { return l.up }

// TxOffload reports whether transmit checksum offload is on, as it is by default. For a userspace OVS, TCP packets from
// such a link are invalid: their checksums are not filled in.
func (l *Link) TxOffload() bool { return !l.txOffloadOff }

// Peer returns the other side of a veth pair, nil for other links.
func (l *Link) Peer() *Link { return l.peer }

// Netns returns the namespace that the link is in.
func (l *Link) Netns() *Netns { return l.ns }

// isRunning reports whether frames can pass: up, and for a veth the other side too.
func (l *Link) isRunning() bool {
	switch {
	case !l.up || l.noCarrier:
		return false
	case l.peer != nil:
		return l.peer.up
	case l.parent != nil:
		return l.parent.isRunning()
	}
	return true
}

// Link returns the link with that name, nil if there is none.
func (n *Netns) Link(name string) *Link { return n.links[name] }

// Links returns all links, sorted by name.
func (n *Netns) Links() []*Link {
	out := make([]*Link, 0, len(n.links))
	for _, name := range slices.Sorted(maps.Keys(n.links)) {
		out = append(out, n.links[name])
	}
	return out
}

// AddLink adds a device that comes from outside the model of the host, such as a network card or the internal port of a
// switch. It is up, and survives a reboot. Frames that leave the namespace by it go to transmit. A zero MAC stands for
// a random one. If the link exists, its transmit function, MAC and MTU are replaced.
func (n *Netns) AddLink(name string, mac packet.MAC, mtu int, transmit func(*packet.Packet)) *Link {
	set := mac != (packet.MAC{})
	if !set {
		mac = n.randomMAC()
	}
	if l := n.links[name]; l != nil {
		l.mac = mac
		l.macSet = set
		l.mtu = mtu
		l.transmit = transmit
		return l
	}
	l := &Link{ns: n, name: name, kind: kindHardware, mac: mac, macSet: set, mtu: mtu, up: true, transmit: transmit}
	n.addLink(l)
	return l
}

// SetTransmit sets the function that gets the frames which leave the namespace by a link.
func (n *Netns) SetTransmit(link string, transmit func(*packet.Packet)) error {
	l := n.links[link]
	if l == nil {
		return fmt.Errorf("%s: %w", n.Name(), errNoDevice(link))
	}
	l.transmit = transmit
	return nil
}

// DelLink removes a link, as the kernel does when a device goes.
func (n *Netns) DelLink(name string) error {
	l := n.links[name]
	if l == nil {
		return errNoDevice(name)
	}
	n.q.Run(func() { n.deleteLink(l) })
	return nil
}

func errNoDevice(name string) error { return toolError(fmt.Sprintf("Cannot find device %q", name)) }

func (n *Netns) addLink(l *Link) {
	n.lastIfIndex++
	l.index = n.lastIfIndex
	l.conf = [2]map[string]int{maps.Clone(n.linkConfByScope["4/default"]), maps.Clone(n.linkConfByScope["6/default"])}
	n.links[l.name] = l
	n.byIndex = append(n.byIndex, l)
	if l != n.lo {
		n.emitEvent(datapath.LinkEvent{Name: l.name, Up: l.isRunning(), Present: true})
	}
}

// VethSide is one side of a veth pair. A zero MAC stands for a random one, MTU 0 for 1500.
type VethSide struct {
	Netns *Netns
	Name  string
	MAC   packet.MAC
	MTU   int
}

// Veth makes a pair of links; both are down, as the kernel makes them.
func Veth(a, b VethSide) (*Link, *Link, error) {
	var l [2]*Link
	for i, s := range []VethSide{a, b} {
		if s.Netns.links[s.Name] != nil {
			return nil, nil, fmt.Errorf("veth %s in %s: %w", s.Name, s.Netns.Name(), errExists)
		}
		mtu := s.MTU
		if mtu == 0 {
			mtu = 1500
		}
		l[i] = &Link{ns: s.Netns, name: s.Name, kind: host.LinkVeth, mac: s.MAC, macSet: s.MAC != packet.MAC{},
			mtu: mtu}
		if !l[i].macSet {
			l[i].mac = s.Netns.randomMAC()
		}
	}
	if a.Netns == b.Netns && a.Name == b.Name {
		return nil, nil, fmt.Errorf("veth %s: both sides have one name", a.Name)
	}
	l[0].peer, l[1].peer = l[1], l[0]
	a.Netns.addLink(l[0])
	b.Netns.addLink(l[1])
	return l[0], l[1], nil
}

// AddFunction adds a virtual function of a network card, and its representor: what one sends the other receives. Like
// other hardware they survive a reboot; if the function is in a container, it comes back when that goes.
func (n *Netns) AddFunction(device, representor string) error {
	f, r, err := Veth(VethSide{Netns: n, Name: device}, VethSide{Netns: n, Name: representor})
	if err != nil {
		return err
	}
	f.kind, r.kind = kindHardware, kindHardware
	f.home = n
	f.homeName = device
	return nil
}

// returnToHomeNetns gives the node a virtual function back, as it was.
func (l *Link) returnToHomeNetns() {
	if l != nil && l.home != nil && l.ns != l.home {
		l.ns.moveTo(l, l.home, l.homeName)
		l.mtu = 1500
		l.txOffloadOff = false
	}
}

var errExists = toolError("File exists")

// randomMAC returns a random unicast MAC that is locally administered.
func (n *Netns) randomMAC() packet.MAC {
	v := n.rand.Uint64()
	m := packet.MAC{byte(v), byte(v >> 8), byte(v >> 16), byte(v >> 24), byte(v >> 32), byte(v >> 40)}
	m[0] = m[0]&^1 | 2
	return m
}

// deleteLink removes a link with its VLAN links, addresses, routes and neighbours, and the other side of a veth.
func (n *Netns) deleteLink(l *Link) {
	if n.links[l.name] != l {
		return
	}
	for _, c := range slices.Clone(n.byIndex) {
		if c.parent == l {
			n.deleteLink(c)
		}
	}
	n.flushLink(l, true)
	l.up = false
	delete(n.links, l.name)
	n.byIndex = slices.DeleteFunc(n.byIndex, func(o *Link) bool { return o == l })
	n.emitEvent(datapath.LinkEvent{Name: l.name})
	if l.wireGuard != nil {
		n.emitEvent(datapath.WireGuardEvent{})
	}
	if p := l.peer; p != nil {
		l.peer, p.peer = nil, nil
		p.ns.deleteLink(p)
	}
}

// flushLink removes what a link loses when it goes down: its routes, neighbours and IPv6 addresses. If the link itself
// is being deleted (going), it also loses its IPv4 addresses.
func (n *Netns) flushLink(l *Link, deleting bool) {
	for i := range l.addrs {
		if i == 1 || deleting {
			for len(l.addrs[i]) > 0 {
				n.removeAddress(l.addrs[i][0], false)
			}
		}
	}
	for i := range n.ip {
		n.ip[i].deleteRoutesOf(l, func(r *route) bool { return deleting || r.Type != typeLocal })
	}
	n.neigh.flush(l)
}

// setUp changes the administrative state.
func (n *Netns) setUp(l *Link, up bool) {
	if l.up == up {
		return
	}
	l.up = up
	if up {
		for i := range l.addrs {
			for _, a := range l.addrs[i] {
				n.addConnectedRoute(a)
			}
		}
	} else {
		n.flushLink(l, false)
	}
	n.emitEvent(datapath.LinkEvent{Name: l.name, Up: l.isRunning(), Present: true})
	if l.peer != nil {
		// The other side loses its carrier, or has one again.
		l.peer.ns.emitEvent(datapath.LinkEvent{Name: l.peer.name, Up: l.peer.isRunning(), Present: true})
	}
	for _, c := range slices.Clone(n.byIndex) {
		if c.parent == l && !up {
			n.setUp(c, false)
		}
	}
}

// SetLinkUp changes the administrative state of a link.
func (n *Netns) SetLinkUp(name string, up bool) error {
	l := n.links[name]
	if l == nil {
		return errNoDevice(name)
	}
	n.q.Run(func() { n.setUp(l, up) })
	return nil
}

// SetCarrier says whether there is anybody at the other end of a link, such as the process that serves a tap device.
// Without one, frames are lost; addresses, routes and neighbours stay.
func (n *Netns) SetCarrier(link string, carrier bool) error {
	l := n.links[link]
	if l == nil {
		return fmt.Errorf("%s: %w", n.Name(), errNoDevice(link))
	}
	if l.noCarrier == carrier {
		l.noCarrier = !carrier
		n.emitEvent(datapath.LinkEvent{Name: l.name, Up: l.isRunning(), Present: true})
	}
	return nil
}

// SetUpper passes every frame that a link receives to fn, as to a switch that has the device as a port; nil ends that.
// The namespace gets the frames as well, as with AF_PACKET, unless the link is guarded.
func (n *Netns) SetUpper(link string, fn func(*packet.Packet)) error {
	l := n.links[link]
	if l == nil {
		return fmt.Errorf("%s: %w", n.Name(), errNoDevice(link))
	}
	l.upper = fn
	return nil
}

// Transmit sends a frame out of a link, as a switch does that has the device as a port.
func (n *Netns) Transmit(link string, p *packet.Packet) error {
	l := n.links[link]
	if l == nil {
		return fmt.Errorf("%s: %w", n.Name(), errNoDevice(link))
	}
	p = p.Clone()
	p.Mark = 0
	n.q.Run(func() { n.emit(l, p) })
	return nil
}

// emit sends a frame out of a link. The caller may not use p any more.
func (n *Netns) emit(l *Link, p *packet.Packet) {
	if !l.isRunning() {
		n.drop("link "+l.name, "link is down")
		return
	}
	if !l.KeepMark {
		p.Mark = 0
	}
	if n.cfg.Seen != nil && l.kind != host.LinkVLAN {
		n.cfg.Seen(l.name, false, p)
	}
	switch {
	case l.kind == host.LinkVLAN:
		p.VLAN = l.vlan | 0x1000
		n.emit(l.parent, p)
	case l.peer != nil:
		peer := l.peer
		n.q.Add(func() {
			if peer.peer == l {
				peer.ns.Receive(peer.name, p)
			}
		})
	case l.transmit != nil:
		out := l.transmit
		n.q.Add(func() { out(p) })
	default:
		n.drop("link "+l.name, "a "+string(l.kind)+" without a wire")
	}
}
