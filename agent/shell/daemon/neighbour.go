//go:build linux

package daemon

import (
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"

	"towtank/datapath/linux"
	"towtank/datapath/openflow"
)

// neighbourResolver finds the MAC address of the next hop to a tunnel endpoint, using the kernel's neighbour table.
type neighbourResolver struct{ ns, uplink string }

// The timing of one lookup of a neighbour's MAC address. confirmWait is the wait for the reply to a unicast probe, and
// neighbourWait the wait for a full resolution by broadcast. neighbourPoll is the interval at which the kernel's
// neighbour table is read meanwhile.
const (
	confirmWait   = 200 * time.Millisecond
	neighbourWait = 500 * time.Millisecond
	neighbourPoll = 2 * time.Millisecond
)

// useEntry is the flag NTF_USE of linux/neighbour.h. It makes the kernel resolve an entry as if a packet had used it.
const useEntry = 0x01

// usableStates are the states of a neighbour entry in which the kernel itself would send to its MAC address.
const usableStates = netlink.NUD_REACHABLE | netlink.NUD_STALE | netlink.NUD_DELAY | netlink.NUD_PROBE |
	netlink.NUD_PERMANENT | netlink.NUD_NOARP

// find returns the next hop to the given IP address, and the MAC address of that hop. The hop is a router, or else the
// IP address itself. find blocks while the kernel resolves the address, so it must not run on the loop's goroutine.
//
// An Egress IP may just have moved to another node. For an address on the local link, an existing dynamic neighbour
// entry is therefore first confirmed by a unicast request to its MAC. A broadcast is the last resort, because the node
// that held the address before may reply too, and Open vSwitch believes the last reply that it sees.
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

// awaitNeighbour polls the kernel's neighbour entry for the given IP address and link index. As soon as the entry's
// state is in stateMask, it returns the entry's MAC address. It returns false if the timeout passes first.
func awaitNeighbour(
	table *linux.NeighbourTable, link int, ip netip.Addr, stateMask int, timeout time.Duration,
) (openflow.MAC, bool) {
	// Poll, because no notification arrives here when the kernel has resolved this entry.
	for end := time.Now().Add(timeout); time.Now().Before(end); time.Sleep(neighbourPoll) {
		if mac, ok := lookupNeighbour(table, link, ip, stateMask); ok {
			return mac, true
		}
	}
	return lookupNeighbour(table, link, ip, stateMask)
}

// routerTo returns the router through which an address is reached, if there is one in the same IP family.
func routerTo(h *netlink.Handle, ip netip.Addr) (netip.Addr, bool) {
	routes, err := h.RouteGet(ip.AsSlice())
	if err != nil || len(routes) == 0 {
		return netip.Addr{}, false
	}
	router, ok := netip.AddrFromSlice(routes[0].Gw)
	return router.Unmap(), ok
}

// lookupNeighbour returns the MAC address in the kernel's neighbour entry for the given IP address and link index. It
// returns false unless the entry exists and its state is in stateMask. It reads the single entry instead of dumping the
// table, because all neighbours of a large cluster may be looked up at once.
func lookupNeighbour(table *linux.NeighbourTable, link int, ip netip.Addr, stateMask int) (openflow.MAC, bool) {
	mac, state, ok, err := table.Get(link, ip)
	if err != nil || !ok || state&stateMask == 0 {
		return openflow.MAC{}, false
	}
	return openflow.MAC(mac), true
}
