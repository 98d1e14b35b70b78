// Package notice has the objects that keep neighbour caches right. Nothing on the node shows whether one has had its
// effect, so it is sent by a plan, and again now and then, for as long as a unit wants it.
package notice

import (
	"fmt"
	"net/netip"
	"time"

	"towtank/datapath"
)

// Notice is such an object.
type Notice interface {
	datapath.Object
	// Plan returns after how long it is sent when it takes the place of last, which is nil if there was none. If the
	// two are the same, Open vSwitch may have lost what it knew.
	Plan(last Notice) []time.Duration
	// Every returns how often it is sent besides, 0 for never.
	Every() time.Duration
}

// Announcement is the gratuitous ARP, or the unsolicited neighbour advertisement, of an address that the node holds.
type Announcement struct {
	datapath.Announcement
	// Found is set if the address was there at the start, and nothing says that another node has had it since.
	Found bool
	// Named is set if a status names this node: who had the address has sent from it until then.
	Named bool
	// Round counts the times that another node may have claimed it, as the two could not hear each other.
	Round int
	// Contested is set while another agent is missing or cannot forward. Its node may still reply to ARP requests.
	Contested bool
}

// repeatAfter is when an address is announced once more: who held it before has let go of it by then, and may have
// replied to an ARP request in between.
const repeatAfter = 2 * time.Second

// contestedEvery is how often a notice is repeated while two nodes may answer for its address.
const contestedEvery = 5 * time.Second

// Kind implements datapath.Object.
func (a Announcement) Kind() datapath.Kind { return datapath.KindAnnouncement }

// Key names the address.
func (a Announcement) Key() datapath.Key { return datapath.Key{Kind: a.Kind(), Name: a.IP.String()} }

func (a Announcement) String() string {
	return fmt.Sprintf("%s dev %s round=%d%s%s%s", a.IP, a.Link, a.Round, textIf(" found", a.Found),
		textIf(" named", a.Named), textIf(" contested", a.Contested))
}

func textIf(text string, is bool) string {
	if is {
		return text
	}
	return ""
}

// Plan implements Notice.
func (a Announcement) Plan(last Notice) []time.Duration {
	was, known := last.(Announcement)
	switch {
	case !known && a.Found:
		return nil
	case !known, was.Link != a.Link, was.Round != a.Round, was.Found && !a.Found:
		return []time.Duration{0, repeatAfter}
	case a.Named && !was.Named:
		return []time.Duration{repeatAfter}
	}
	return nil
}

// Every implements Notice. A node that was to give the address up may do so late, and has sent from it until then.
func (a Announcement) Every() time.Duration {
	if a.Contested {
		return contestedEvery
	}
	return time.Minute
}

// TunnelNeighbour has the userspace datapath resolve the MAC of a tunnel's far end in advance: it drops the packet for
// which it has to ask.
type TunnelNeighbour struct {
	IP netip.Addr
	// Node has the address; "" if none is known to.
	Node string
	// Term is that of the claim for an Egress IP.
	Term uint64
	// Successor has taken the Egress IP according to the status, while Node's claim is still the last one known.
	Successor string
	// Away is set while that node is no member: it may come back with another MAC.
	Away bool
	// Contested is as in Announcement. The switch does not learn from a repeated announcement, because a cached flow
	// handles it, so it is told again what the kernel has learned.
	Contested bool
}

// releaseDelay is how long after another node has taken an address the one before it is given to release it. Until then both
// may reply to an ARP request.
const releaseDelay = 500 * time.Millisecond

// Kind implements datapath.Object.
func (n TunnelNeighbour) Kind() datapath.Kind { return datapath.KindTunnelNeighbour }

// Key names the address.
func (n TunnelNeighbour) Key() datapath.Key { return datapath.Key{Kind: n.Kind(), Name: n.IP.String()} }

func (n TunnelNeighbour) String() string {
	return n.IP.String() + textIf(" node="+n.Node, n.Node != "") + textIf(fmt.Sprint(" term=", n.Term), n.Term != 0) +
		textIf(" successor="+n.Successor, n.Successor != "") + textIf(" away", n.Away) + textIf(" contested", n.Contested)
}

// Plan implements Notice. The switch may miss the gratuitous ARP of a node that has taken the address.
func (n TunnelNeighbour) Plan(last Notice) []time.Duration {
	was, known := last.(TunnelNeighbour)
	switch {
	case n.Node == "":
		return nil
	case known && (was.Node != n.Node || was.Successor != n.Successor || (was.Term != 0 && was.Term < n.Term)),
		!known && n.Term > 1: // it may have moved just now
		return []time.Duration{0, releaseDelay}
	case known && n.Away && !was.Away && n.Contested:
		return []time.Duration{releaseDelay} // another node takes the Egress IP, and its status may never say so
	case known && n.Away && !was.Away:
		return nil
	}
	return []time.Duration{0}
}

// Every implements Notice: well within the 15 minutes after which OVS forgets a neighbour that is not used.
func (n TunnelNeighbour) Every() time.Duration {
	if n.Node == "" {
		return 0
	}
	if n.Contested && !n.Away {
		return contestedEvery
	}
	return 5 * time.Minute
}
