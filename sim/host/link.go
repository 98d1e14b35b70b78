package host

import (
	"fmt"
	"maps"
	"slices"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/sim/packet"
)

// Link types that agents never create.
const (
	kindLoopback host.LinkType = "loopback"
	kindHardware host.LinkType = "device" // created by AddLink or AddFunction; survives a reboot
)

// Link is a network device of a namespace.
type Link struct {
	ns            *Netns
	name          string
	index         int
	kind          host.LinkType
	mac           packet.MAC
	macSet        bool // the MAC was set explicitly and is not random (addr_assign_type)
	macSetByAgent bool // Apply has set the MAC
	mtu           int
	up            bool
	alias         string
	inAgentGroup  bool // the link is in the link group of the links that the agent creates
	guard         bool // received frames are dropped before they reach the IP stack
	vlan          uint16
	parent        *Link
	peer          *Link // other side of a veth
	txOffloadOff  bool  // transmit checksum offload is off
	adopted       bool  // the agent manages the link, but did not create it
	setUpByAgent  bool  // the link was down until the agent adopted it as an uplink
	// home and homeName are the original namespace and name of a virtual function. home is nil for other links.
	home     *Netns
	homeName string
	// noCarrier is set while the link has no carrier; see SetCarrier.
	noCarrier bool

	wireGuard *wireGuard // nil unless this is a WireGuard link

	transmit func(*packet.Packet)
	upper    func(*packet.Packet)

	addrs [2][]*address // by family; primaries before secondaries
	conf  [2]map[string]int
	// routeCount is the number of routes that use this link, in all tables.
	routeCount int

	// KeepMark is set for the internal port of an OVS with the kernel datapath. Packets keep their skb mark on that
	// port, and OVS sees it as pkt_mark. All other links except lo clear the mark.
	KeepMark bool
	// Take, if set, is offered every arriving frame first. If it returns true, the namespace does not process the
	// frame. Open vSwitch uses it to intercept tunnel packets on the device where they arrive.
	Take func(*packet.Packet) bool
	// Unfiltered, if set, reports whether an arriving IP packet bypasses netfilter and conntrack.
	Unfiltered func(*packet.Packet) bool
}

// Name returns the link's name.
func (l *Link) Name() string { return l.name }

// MAC returns the link's MAC address.
func (l *Link) MAC() packet.MAC { return l.mac }

// MTU returns the link's MTU in bytes.
func (l *Link) MTU() int { return l.mtu }

// Up reports whether the link is administratively up.
func (l *Link) Up() bool { return l.up }

// TxOffload reports whether transmit checksum offload is on, which is the default. A userspace OVS treats TCP packets
// from such a link as invalid, because their checksums are not filled in.
func (l *Link) TxOffload() bool { return !l.txOffloadOff }

// Peer returns the other side of a veth pair, or of a pair that AddFunction created. It returns nil for other links.
func (l *Link) Peer() *Link { return l.peer }

// isRunning reports whether the link can carry frames. The link must be up and have a carrier. A veth also needs its
// peer to be up, and a VLAN link needs its parent to be running.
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

// AddLink adds a device that is implemented outside this package, such as a network card or the internal port of a
// switch. A new link is up, and survives a reboot. The function transmit receives the frames that the namespace sends
// on the link. If mac is zero, a random address is chosen. If the link exists, its transmit function, MAC and MTU are
// replaced.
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

// SetTransmit sets the function that receives the frames that the namespace sends on the named link.
func (n *Netns) SetTransmit(link string, transmit func(*packet.Packet)) error {
	l := n.links[link]
	if l == nil {
		return fmt.Errorf("%s: %w", n.Name(), errNoDevice(link))
	}
	l.transmit = transmit
	return nil
}

// DelLink removes the named link, as the kernel does when a device disappears.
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

// VethSide describes one end of a veth pair. A zero MAC means a random address, and a zero MTU means 1500.
type VethSide struct {
	Netns *Netns
	Name  string
	MAC   packet.MAC
	MTU   int
}

// Veth creates a veth pair and returns its two ends. As in Linux, both ends are initially down.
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

// AddFunction adds two links with the given names: an SR-IOV virtual function (device) and its representor. Each
// receives the frames that the other sends. Like other hardware, both survive a reboot. A virtual function that was
// moved into a container returns to this namespace when the container's namespace is closed.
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

// returnToHomeNetns moves an SR-IOV virtual function from a container back to the node. It restores the function's
// name, sets the MTU to 1500 and turns checksum offload on. It does nothing if the link is nil, is not a virtual
// function, or is already on the node.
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

// deleteLink removes the given link together with its VLAN links, addresses, routes and neighbours, and its veth peer.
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

// flushLink removes the state that a link loses when it goes down: its neighbours, its IPv6 addresses, and its routes.
// The IPv4 addresses and their routes of type local stay, unless the flag deleting is set. Set that flag if the link is
// being deleted.
func (n *Netns) flushLink(l *Link, deleting bool) {
	for i := range l.addrs {
		if i == ipv6 || deleting {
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

// setUp sets the given link administratively up or down, updates its routes and sends link events. Setting a link down
// also sets its VLAN links down.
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
		// The peer loses or regains its carrier.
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

// SetCarrier sets whether the named link has a carrier. A tap device, for example, has none while no process serves it.
// Without a carrier, frames are lost, but addresses, routes and neighbours remain.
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

// SetUpper attaches the named link to a switch as a port. The function fn gets a copy of each frame that the link
// receives and that Link.Take does not intercept. A nil fn detaches the link. As with AF_PACKET, the namespace's own IP
// stack also processes the frames, unless Config.KernelSwitch or the link's host.Link.Guard is set.
func (n *Netns) SetUpper(link string, fn func(*packet.Packet)) error {
	l := n.links[link]
	if l == nil {
		return fmt.Errorf("%s: %w", n.Name(), errNoDevice(link))
	}
	l.upper = fn
	return nil
}

// Transmit sends a copy of the frame p on the named link, bypassing the IP stack. A switch calls it to output a frame
// on a port.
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

// emit sends the frame p on the link l, or drops the frame if the link cannot carry it. The caller must not use p
// afterwards.
func (n *Netns) emit(l *Link, p *packet.Packet) {
	if !l.isRunning() {
		n.dropAtLink(p, l, "link is down")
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
		n.dropAtLink(p, l, "a "+string(l.kind)+" without a wire")
	}
}
