//go:build linux

package linux

import (
	"maps"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"towtank/datapath"
)

// linkTracker turns netlink updates into link and address events, and remembers the current links and their addresses.
// Link updates and address updates are each ordered, but not relative to each other: an address update may arrive
// before its link appears, or after the link is gone.
type linkTracker struct {
	lookupName  func(index int) (name string, exists bool) // see Host.linkName
	postAddress func(datapath.AddressEvent)
	postLink    func(datapath.LinkEvent)

	links map[int]*trackedLink // by index
}

// trackedLink is linkTracker's record of an existing link and its addresses. While the link's name is unknown (empty),
// no events are sent for its addresses.
type trackedLink struct {
	name      string
	addresses map[netip.Prefix]bool
}

func newLinkTracker(lookupName func(int) (string, bool), postAddress func(datapath.AddressEvent),
	postLink func(datapath.LinkEvent)) *linkTracker {
	return &linkTracker{
		lookupName: lookupName, postAddress: postAddress, postLink: postLink, links: map[int]*trackedLink{},
	}
}

// onLink handles a netlink update for the given link. isPresent is true if the link was added or changed, and false if
// it was removed. onLink updates the tracker, and sends the resulting link and address events.
func (w *linkTracker) onLink(link *netlink.LinkAttrs, isPresent bool) {
	if !isPresent {
		w.removeLink(link)
		return
	}
	l := w.links[link.Index]
	switch {
	case l == nil:
		l = &trackedLink{name: link.Name, addresses: map[netip.Prefix]bool{}}
		w.links[link.Index] = l
	case l.name != link.Name:
		w.rename(l, link.Name)
	}
	w.postLink(datapath.LinkEvent{Name: link.Name, Up: isRunning(link), Present: true})
}

// isRunning reports whether a link can carry packets. It cannot if it is switched off or has no carrier, if a link
// below it has none, or if it waits for authentication. Links such as lo never report a state.
func isRunning(link *netlink.LinkAttrs) bool {
	return link.Flags&net.FlagUp != 0 && (link.OperState == netlink.OperUp || link.OperState == netlink.OperUnknown)
}

// rename gives the tracked link l a new name. It first sends events that add the link's addresses under the new name.
// If the link had a name before, it then sends events that remove the addresses and the link under the old name. With
// this order, no address appears to be missing in between.
func (w *linkTracker) rename(l *trackedLink, name string) {
	old := l.name
	l.name = name
	w.postAddresses(l, name, true)
	if old == "" {
		return
	}
	w.postAddresses(l, old, false)
	w.postLink(datapath.LinkEvent{Name: old})
}

func (w *linkTracker) removeLink(a *netlink.LinkAttrs) {
	l := w.links[a.Index]
	if l == nil {
		l = &trackedLink{name: a.Name}
	}
	delete(w.links, a.Index)
	if l.name == "" {
		return
	}
	w.postAddresses(l, l.name, false)
	w.postLink(datapath.LinkEvent{Name: l.name})
}

// postRemovedSince sends removal events for the links and addresses that disappeared while there was no netlink
// subscription. It finds them by comparing the tracker w with oldTracker, the tracker of the previous subscription.
// Links are compared by name, because a recreated link has a new index.
func (w *linkTracker) postRemovedSince(oldTracker *linkTracker) {
	linksByName := map[string]*trackedLink{}
	for _, l := range w.links {
		linksByName[l.name] = l
	}
	for _, index := range slices.Sorted(maps.Keys(oldTracker.links)) {
		old := oldTracker.links[index]
		if old.name == "" {
			continue
		}
		now := linksByName[old.name]
		for _, p := range slices.SortedFunc(maps.Keys(old.addresses), netip.Prefix.Compare) {
			if now == nil || !now.has(p.Addr()) {
				w.postAddress(datapath.AddressEvent{Addr: p.Addr(), Link: old.name})
			}
		}
		if now == nil {
			w.postLink(datapath.LinkEvent{Name: old.name})
		}
	}
}

// has reports whether the link has the IP address addr, with any prefix length.
func (l *trackedLink) has(addr netip.Addr) bool {
	for p := range l.addresses {
		if p.Addr() == addr {
			return true
		}
	}
	return false
}

// hasSubnet reports whether the link with the given index has an address for which givesSubnet is true.
func (w *linkTracker) hasSubnet(index int) bool {
	l := w.links[index]
	return l != nil && slices.ContainsFunc(slices.Collect(maps.Keys(l.addresses)), givesSubnet)
}

// hasGlobalAddress reports whether the link with the given index has an address that is not link-local.
func (w *linkTracker) hasGlobalAddress(index int) bool {
	l := w.links[index]
	isGlobal := func(p netip.Prefix) bool { return p.Addr().IsGlobalUnicast() }
	return l != nil && slices.ContainsFunc(slices.Collect(maps.Keys(l.addresses)), isGlobal)
}

// wasLastIPv4 reports whether removed is an IPv4 address, and the link with the given index has no other.
func (w *linkTracker) wasLastIPv4(index int, removed netip.Addr) bool {
	l := w.links[index]
	isIPv4 := func(p netip.Prefix) bool { return p.Addr().Is4() }
	return removed.Is4() && l != nil && !slices.ContainsFunc(slices.Collect(maps.Keys(l.addresses)), isIPv4)
}

// givesSubnet reports whether an address may attach its link to a subnet of a datapath.NetworksEvent.
func givesSubnet(address netip.Prefix) bool {
	return address.Addr().IsGlobalUnicast() && !address.IsSingleIP()
}

func (w *linkTracker) postAddresses(l *trackedLink, name string, present bool) {
	for _, p := range slices.SortedFunc(maps.Keys(l.addresses), netip.Prefix.Compare) {
		w.postAddress(datapath.AddressEvent{Addr: p.Addr(), Link: name, Present: present})
	}
}

// onAddress handles a netlink update for the address p on the link with the given index. isPresent is true if the
// address was added, and false if it was removed. If a new address belongs to an unknown link, onAddress looks up the
// link's name.
//
// onAddress updates the tracker and sends an address event. It sends no event in these cases:
//   - The link or its name is still unknown.
//   - The address was removed, but the link still has the same IP with another prefix length.
func (w *linkTracker) onAddress(index int, p netip.Prefix, isPresent bool) {
	l := w.links[index]
	if isPresent && (l == nil || l.name == "") {
		name, exists := w.lookupName(index)
		switch {
		case !exists:
			return // the link is gone, and so are its addresses
		case l == nil:
			l = &trackedLink{name: name, addresses: map[netip.Prefix]bool{}}
			w.links[index] = l
		case name != "":
			w.rename(l, name)
		}
	}
	if l == nil {
		return // the removal of its addresses was posted when the link was removed
	}
	if isPresent {
		l.addresses[p] = true
	} else {
		delete(l.addresses, p)
	}
	if l.name == "" {
		return // the addresses are posted once the name is known
	}
	if !isPresent && l.has(p.Addr()) {
		return // the link still has the address with another prefix length
	}
	w.postAddress(datapath.AddressEvent{Addr: p.Addr(), Link: l.name, Present: isPresent})
}
