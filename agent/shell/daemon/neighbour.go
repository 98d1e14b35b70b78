//go:build linux

package daemon

import (
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"

	"towtank/datapath/linux"
	"towtank/datapath/openflow"
)

// neighbourResolver finds the Ethernet addresses of the other ends of tunnels, by the kernel's neighbour table.
type neighbourResolver struct{ ns, uplink string }

// Times of one question.
const (
	confirmWait   = 200 * time.Millisecond
	neighbourWait = 500 * time.Millisecond
	neighbourPoll = 2 * time.Millisecond
)

// useEntry has the kernel resolve an entry as if a packet had used it (NTF_USE, linux/neighbour.h).
const useEntry = 0x01

// usableStates are the states in which the kernel itself would send to the address.
const usableStates = netlink.NUD_REACHABLE | netlink.NUD_STALE | netlink.NUD_DELAY | netlink.NUD_PROBE | netlink.NUD_PERMANENT | netlink.NUD_NOARP

// find asks for the Ethernet address by which another node is reached, and returns whose it is: the node's own, or a
// router's. It waits for the answer: so it is called from a goroutine that may wait.
//
// An Egress IP may just have moved, so the kernel's entry is confirmed by a request to that MAC alone. A broadcast is
// the last resort, because the old holder may reply to it too, and Open vSwitch believes the last reply that it sees.
func (n *neighbourResolver) find(ip netip.Addr) (hop netip.Addr, mac openflow.MAC, found bool) {
	h, err := netlinkHandle(n.ns)
	if err != nil {
		return ip, openflow.MAC{}, false
	}
	defer h.Close()
	table, err := linux.OpenNeighbours(n.ns)
	if err != nil {
		return ip, openflow.MAC{}, false
	}
	defer table.Close()
	link, err := h.LinkByName(n.uplink)
	if err != nil {
		return ip, openflow.MAC{}, false
	}
	index := link.Attrs().Index
	trusted := netlink.NUD_PERMANENT | netlink.NUD_NOARP
	if router, ok := routerTo(h, ip); ok {
		ip = router
		trusted = usableStates
	}
	if mac, ok := lookupNeighbour(table, index, ip, trusted); ok {
		return ip, mac, true
	}
	entry := netlink.Neigh{LinkIndex: index, Family: netlink.FAMILY_V4, State: netlink.NUD_NONE, IP: ip.AsSlice()}
	if ip.Is6() {
		entry.Family = netlink.FAMILY_V6
	}
	if mac, ok := lookupNeighbour(table, index, ip, usableStates); ok {
		probe := entry
		probe.State = netlink.NUD_PROBE
		probe.HardwareAddr = mac[:]
		if h.NeighSet(&probe) == nil {
			// A reply or a gratuitous ARP ends the probe.
			if mac, ok := awaitNeighbour(table, index, ip, usableStates&^netlink.NUD_PROBE, confirmWait); ok {
				return ip, mac, true
			}
		}
	}
	_ = h.NeighDel(&entry) // there may be none
	entry.Flags = useEntry
	if err := h.NeighSet(&entry); err != nil {
		return ip, openflow.MAC{}, false
	}
	mac, found = awaitNeighbour(table, index, ip, usableStates, neighbourWait)
	return ip, mac, found
}

// awaitNeighbour waits until an entry is in one of some states.
func awaitNeighbour(table *linux.NeighbourTable, link int, ip netip.Addr, states int, wait time.Duration) (openflow.MAC, bool) {
	// Sleep and look again: the kernel asks on the wire, and tells nobody when the answer to this one entry is there.
	for end := time.Now().Add(wait); time.Now().Before(end); time.Sleep(neighbourPoll) {
		if mac, ok := lookupNeighbour(table, link, ip, states); ok {
			return mac, true
		}
	}
	return lookupNeighbour(table, link, ip, states)
}

// routerTo returns the router through which an address is reached, if there is one.
func routerTo(h *netlink.Handle, ip netip.Addr) (netip.Addr, bool) {
	routes, err := h.RouteGet(ip.AsSlice())
	if err != nil || len(routes) == 0 {
		return netip.Addr{}, false
	}
	router, ok := netip.AddrFromSlice(routes[0].Gw)
	return router.Unmap(), ok
}

// lookupNeighbour asks for the one entry: a node has as many as it has neighbours, and all of them may be asked about at once.
func lookupNeighbour(table *linux.NeighbourTable, link int, ip netip.Addr, states int) (openflow.MAC, bool) {
	mac, state, ok, err := table.Get(link, ip)
	if err != nil || !ok || state&states == 0 {
		return openflow.MAC{}, false
	}
	return openflow.MAC(mac), true
}
