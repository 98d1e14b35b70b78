package host

import (
	"fmt"
	"strconv"
	"strings"

	"towtank/datapath"
)

// AliasPrefix is the prefix of the alias that marks a link as Towtank's.
const AliasPrefix = "towtank:"

// AliasLost is a placeholder for a link's alias. A dump reports it for a link that Towtank created, if the link's alias
// is missing or is not Towtank's. Applying the desired Link restores the alias.
const AliasLost = AliasPrefix + "?"

// AliasUplink is the alias of a device that connects Open vSwitch to an external network. The device keeps its existing
// MTU, so Link.MTU must be 0.
const AliasUplink = AliasPrefix + "segments"

// LinkType is the type of a network device.
type LinkType string

// The link types.
const (
	LinkVeth   LinkType = "veth"   // a pair; the other end is in a container (Peer)
	LinkBridge LinkType = "bridge" // without ports: holds Egress IPs where dummy is missing
	LinkDummy  LinkType = "dummy"  // holds Egress IPs
	LinkVLAN   LinkType = "vlan"   // VLANID on Parent
	// LinkWireGuard gets a private key when it is created. The key stays in the kernel, and is not part of the object.
	LinkWireGuard LinkType = "wireguard"
	// LinkDevice is a link that the agent configures but does not create, such as an uplink or the gateway port of OVS.
	// Putting it sets the MTU, alias, state and guard, and is refused while the device is missing. Deleting it removes
	// the alias and the guard, and leaves the device.
	//
	// It may have a Peer in a container. The Peer is either a device that is moved there from the node (a virtual
	// function, whose representor is this link), or an interface that another program created. For such an interface,
	// only the MTU and transmit offload are set.
	LinkDevice LinkType = "device"
)

// Link is a network device of the node. For a veth pair, the field Peer describes the container's side. A dump of the
// node cannot see that side, so String omits it, and Host.Check verifies it instead.
type Link struct {
	Name string // 1 to 15 bytes
	Type LinkType
	// MTU in bytes, 68 to 65535 (RFC 791, and ETH_MAX_MTU); 0 with AliasUplink.
	MTU int
	// MAC is the address of the node's side. If it is zero, the kernel picks a random address, which the text omits (a
	// dump detects this from addr_assign_type). For a LinkDevice, the backend remembers whether it set the address, as
	// it does for sysctls.
	MAC    MAC
	VLANID uint16 // 1 to 4094, of a vlan
	Parent string // link that carries a vlan
	Down   bool   // administratively down; an address on such a link is still local to the node
	// Alias is AliasPrefix and the owner, at most 255 bytes without spaces.
	Alias string
	// Guard drops received packets before the node's own IP stack sees them (nftables, family netdev, hook ingress). It
	// is for devices attached to a userspace OVS, which reads the packets first.
	Guard bool
	// TxOff turns off transmit checksum offload on a LinkDevice. Otherwise a userspace OVS would receive packets
	// without checksums from it.
	TxOff bool
	// Peer is the text of the container's side of a veth or device, see Peer.String; "" if it is not known.
	Peer string
	// Port is the UDP port of a WireGuard link. A dump shows 0 if the link has no private key.
	Port uint16
}

// NewLink validates the given Link, and returns it in canonical form. If the field Peer is set, it must be in the
// format of Peer.String.
func NewLink(l Link) (Link, error) {
	bad := func(err error) (Link, error) { return Link{}, fmt.Errorf("link %s: %w", l.Name, err) }
	if err := checkLinkName("name", l.Name); err != nil {
		return bad(err)
	}
	switch l.Type {
	case LinkVeth, LinkBridge, LinkDummy, LinkDevice, LinkWireGuard:
		if l.VLANID != 0 || l.Parent != "" {
			return bad(fmt.Errorf("VLAN id and parent belong to type vlan, found type %s", l.Type))
		}
	case LinkVLAN:
		if l.VLANID < 1 || l.VLANID > 4094 {
			return bad(fmt.Errorf("VLAN id %d: want 1 to 4094", l.VLANID))
		}
		if err := checkLinkName("parent", l.Parent); err != nil {
			return bad(err)
		}
	default:
		return bad(fmt.Errorf("type %q: want veth, bridge, dummy, vlan, wireguard or device", l.Type))
	}
	if l.Port != 0 && l.Type != LinkWireGuard {
		return bad(fmt.Errorf("a port belongs to type wireguard, found type %s", l.Type))
	}
	if l.TxOff && l.Type != LinkDevice {
		return bad(fmt.Errorf("type %s: checksum offload is turned off of a device only", l.Type))
	}
	if keepsMTU := l.Type == LinkDevice && l.Alias == AliasUplink; keepsMTU && l.MTU != 0 {
		return bad(fmt.Errorf("MTU %d: want none, as the device keeps its own", l.MTU))
	} else if !keepsMTU && (l.MTU < 68 || l.MTU > 65535) {
		return bad(fmt.Errorf("MTU %d: want 68 to 65535", l.MTU))
	}
	if l.MAC[0]&1 == 1 {
		return bad(fmt.Errorf("MAC %s: a group address", l.MAC))
	}
	if !strings.HasPrefix(l.Alias, AliasPrefix) {
		return bad(fmt.Errorf("alias %q: want %sOWNER", l.Alias, AliasPrefix))
	}
	if err := checkWord("alias", l.Alias, 255); err != nil {
		return bad(err)
	}
	if l.Peer != "" {
		if l.Type != LinkVeth && l.Type != LinkDevice {
			return bad(fmt.Errorf("type %s has no peer", l.Type))
		}
		p, err := ParsePeer(l.Peer)
		if err != nil {
			return bad(err)
		}
		l.Peer = p.String()
	}
	return l, nil
}

// ParseLink parses the format of Link.String.
func ParseLink(text string) (Link, error) {
	var l Link
	w := newWordReader(text)
	for !w.done() {
		var err error
		var n uint64
		switch s := w.next(); s {
		case "dev":
			l.Name, err = w.value(s)
		case "type":
			var t string
			t, err = w.value(s)
			l.Type = LinkType(t)
		case "mtu":
			n, err = w.number(s, 31)
			l.MTU = int(n)
		case "address":
			var m string
			if m, err = w.value(s); err == nil {
				l.MAC, err = ParseMAC(m)
			}
		case "id":
			n, err = w.number(s, 16)
			l.VLANID = uint16(n)
		case "listen-port":
			n, err = w.number(s, 16)
			l.Port = uint16(n)
		case "link":
			l.Parent, err = w.value(s)
		case "up":
		case "down":
			l.Down = true
		case "alias":
			l.Alias, err = w.value(s)
		case "guard":
			l.Guard = true
		case "tx":
			var v string
			if v, err = w.value(s); err == nil && v != "off" {
				err = fmt.Errorf("tx %s: want off", v)
			}
			l.TxOff = true
		default:
			err = w.unknown(s)
		}
		if err != nil {
			return Link{}, fmt.Errorf("link: %w", err)
		}
	}
	return NewLink(l)
}

// Kind returns datapath.KindLink.
func (Link) Kind() datapath.Kind { return datapath.KindLink }

// Key identifies the link by its name.
func (l Link) Key() datapath.Key { return datapath.Key{Kind: datapath.KindLink, Name: l.Name} }

// String returns the canonical text, with the attributes that a dump of the node can show. It omits Peer.
func (l Link) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "dev %s type %s", l.Name, l.Type)
	if l.Type == LinkVLAN {
		b.WriteString(" id " + strconv.Itoa(int(l.VLANID)) + " link " + l.Parent)
	}
	if l.Port != 0 {
		b.WriteString(" listen-port " + strconv.Itoa(int(l.Port)))
	}
	if l.MTU != 0 {
		b.WriteString(" mtu " + strconv.Itoa(l.MTU))
	}
	if l.MAC != (MAC{}) {
		b.WriteString(" address " + l.MAC.String())
	}
	if l.Down {
		b.WriteString(" down")
	} else {
		b.WriteString(" up")
	}
	b.WriteString(" alias " + l.Alias)
	if l.Guard {
		b.WriteString(" guard")
	}
	if l.TxOff {
		b.WriteString(" tx off")
	}
	return b.String()
}

// OnLink reports whether the object o is the named link or depends on that link. For example, a link's addresses,
// routes and sysctls depend on it.
func OnLink(o datapath.Object, link string) bool {
	switch o := o.(type) {
	case Link:
		return o.Name == link || o.Parent == link
	case Address:
		return o.Link == link
	case Route:
		return o.Dev == link
	case Neighbour:
		return o.Link == link
	case WireGuardPeer:
		return o.Link == link
	case AllowedIP:
		return o.Link == link
	case Sysctl:
		return strings.Contains(o.Name, "."+strings.ReplaceAll(link, ".", "/")+".")
	}
	return false
}
