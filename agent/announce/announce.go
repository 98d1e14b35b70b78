// Package announce keeps neighbour (ARP and NDP) caches up to date, by sending gratuitous ARPs and by resolving the MAC
// addresses of tunnel peers. The agent cannot observe whether such a notice has worked, so it sends the notice on a
// schedule and repeats it for as long as the notice is among the agent's desired objects. Start with Notice and Sender.
package announce

import (
	"fmt"
	"net/netip"
	"time"

	"towtank/datapath"
)

// Notice is a datapath object that stands for a gratuitous ARP (Announcement) or for a lookup of a tunnel peer's MAC
// address (TunnelNeighbour). It is sent on a schedule instead of being installed.
type Notice interface {
	datapath.Object
	// Plan returns the delays after which the notice should be sent when it replaces oldNotice, which is nil for a new
	// notice. If oldNotice equals the notice, Open vSwitch may have lost its neighbour cache. A delay above zero means
	// that the address may have moved, so the Sender adds its followUps.
	Plan(oldNotice Notice) []time.Duration
	// Every returns the interval at which the notice is also repeated, or 0 if it is not repeated.
	Every() time.Duration
}

// Announcement is the gratuitous ARP, or the unsolicited neighbour advertisement, of an address that the node holds.
type Announcement struct {
	datapath.Announcement
	// Found is set if the node had the address when the agent started, and there is no sign that another node has held
	// it since.
	Found bool
	// Named is set if a status in the API names this node as the holder. Until then, the previous holder may have sent
	// packets from the address.
	Named bool
	// Round counts the network partitions during which another node may have claimed the address.
	Round int
	// Contested is set while another agent is missing or cannot forward. Its node may still reply to ARP requests.
	Contested bool
}

// repeatAfter is the delay before a second gratuitous ARP is sent for an address that has moved to this node. By then
// the previous node has released the address. That node may have replied to an ARP request after the first gratuitous
// ARP.
const repeatAfter = 2 * time.Second

// contestedEvery is how often a gratuitous ARP or a neighbour lookup is repeated while two nodes may answer ARP
// requests for the same address.
const contestedEvery = 5 * time.Second

// Kind returns datapath.KindAnnouncement. It implements datapath.Object.
func (a Announcement) Kind() datapath.Kind { return datapath.KindAnnouncement }

// Key identifies the announcement by its IP address.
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

// Plan returns the delays after which the gratuitous ARP should be sent when the announcement replaces oldNotice. For a
// new address, oldNotice is nil. The first case that applies decides:
//
//   - The address is new, but the node already had it when the agent started (Found): an empty list.
//   - The address is new or on another link, or another node may have held it meanwhile (Round has changed, or Found
//     has been cleared): at once, and again after repeatAfter.
//   - A status in the API has just named this node as the holder (Named): once, after repeatAfter.
//   - In all other cases: an empty list.
func (a Announcement) Plan(oldNotice Notice) []time.Duration {
	was, known := oldNotice.(Announcement)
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

// Every returns the interval at which the announcement is repeated: a minute, or contestedEvery while another node may
// also answer for the address (Contested). The repetition never stops, because the node that held the address before
// may release the address late, and send packets from it until then.
func (a Announcement) Every() time.Duration {
	if a.Contested {
		return contestedEvery
	}
	return time.Minute
}

// TunnelNeighbour makes the userspace datapath resolve the MAC address of a tunnel peer in advance. That is needed
// because the datapath drops a packet for a peer whose MAC address it does not know yet.
type TunnelNeighbour struct {
	IP netip.Addr
	// Node is the node that has the address, or "" if that is unknown.
	Node string
	// Term is the term of the current boundary.Claim, if IP is an Egress IP.
	Term uint64
	// Successor is the new holder of the Egress IP according to the status, while the last known claim is still Node's.
	Successor string
	// Away is set while Node is not a gossip member. It may come back with another MAC address.
	Away bool
	// Contested has the same meaning as in Announcement. The switch does not learn from a repeated announcement,
	// because a cached flow handles it, so the agent periodically passes it the MAC address that the kernel has
	// learned.
	Contested bool
}

// releaseDelay is how long the previous holder of an address gets to release it after another node has taken it. Until
// then, both nodes may reply to an ARP request.
const releaseDelay = 500 * time.Millisecond

// Kind returns datapath.KindTunnelNeighbour. It implements datapath.Object.
func (n TunnelNeighbour) Kind() datapath.Kind { return datapath.KindTunnelNeighbour }

// Key identifies the tunnel neighbour by its IP address.
func (n TunnelNeighbour) Key() datapath.Key { return datapath.Key{Kind: n.Kind(), Name: n.IP.String()} }

func (n TunnelNeighbour) String() string {
	return n.IP.String() +
		textIf(" node="+n.Node, n.Node != "") +
		textIf(fmt.Sprint(" term=", n.Term), n.Term != 0) +
		textIf(" successor="+n.Successor, n.Successor != "") +
		textIf(" away", n.Away) +
		textIf(" contested", n.Contested)
}

// Plan returns the delays after which the tunnel peer's MAC address should be looked up when n replaces oldNotice. For
// a new peer, oldNotice is nil. The first case that applies decides:
//
//   - The node that has the IP address is unknown: an empty list.
//   - The IP address has moved to another node, or may just have moved: at once, and again after releaseDelay. The
//     second lookup is needed because the switch may miss the gratuitous ARP of the new node.
//   - The node has just left the gossip: once after releaseDelay if two nodes may answer for the address (Contested),
//     and otherwise an empty list.
//   - In all other cases: once, immediately.
func (n TunnelNeighbour) Plan(oldNotice Notice) []time.Duration {
	was, known := oldNotice.(TunnelNeighbour)
	holderChanged := was.Node != n.Node || was.Successor != n.Successor || (was.Term != 0 && was.Term < n.Term)
	switch {
	case n.Node == "":
		return nil
	case known && holderChanged,
		!known && n.Term > 1: // it may have moved just now
		return []time.Duration{0, releaseDelay}
	case known && n.Away && !was.Away && n.Contested:
		return []time.Duration{releaseDelay} // Another node takes the Egress IP, and the status may never show that.
	case known && n.Away && !was.Away:
		return nil
	}
	return []time.Duration{0}
}

// Every returns the interval at which the tunnel peer's MAC address is resolved again, or 0 if the peer's node is
// unknown. The interval is well below the 15 minutes after which OVS expires an unused neighbour.
func (n TunnelNeighbour) Every() time.Duration {
	if n.Node == "" {
		return 0
	}
	if n.Contested && !n.Away {
		return contestedEvery
	}
	return 5 * time.Minute
}
