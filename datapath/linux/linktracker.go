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

// trackedLink is an existing link and its addresses. While its name is unknown (empty), no events are posted for its
// addresses.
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

// onLink records that a link was added or changed, or removed if present is false, and posts the resulting events.
func (w *linkTracker) onLink(a *netlink.LinkAttrs, present bool) {
	if !present {
		w.removeLink(a)
		return
	}
	l := w.links[a.Index]
	switch {
	case l == nil:
		l = &trackedLink{name: a.Name, addresses: map[netip.Prefix]bool{}}
		w.links[a.Index] = l
	case l.name != a.Name:
		w.rename(l, a.Name)
	}
	w.postLink(datapath.LinkEvent{Name: a.Name, Up: a.Flags&net.FlagUp != 0 && a.OperState != netlink.OperDown,
		Present: true})
}

// rename changes the name of l and posts its addresses under the new name. Only then does it post the removal of the
// addresses and the link under the old name, so that no address appears to be missing in between.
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

// postRemovedSince posts removal events for the links and addresses that are in before but not in w. These were removed
// while there was no subscription. Links are compared by name, because a recreated link has a new index.
func (w *linkTracker) postRemovedSince(before *linkTracker) {
	linksByName := map[string]*trackedLink{}
	for _, l := range w.links {
		linksByName[l.name] = l
	}
	for _, index := range slices.Sorted(maps.Keys(before.links)) {
		old := before.links[index]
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

// has reports whether the link has the address a, with any prefix length.
func (l *trackedLink) has(a netip.Addr) bool {
	for p := range l.addresses {
		if p.Addr() == a {
			return true
		}
	}
	return false
}

func (w *linkTracker) postAddresses(l *trackedLink, name string, present bool) {
	for _, p := range slices.SortedFunc(maps.Keys(l.addresses), netip.Prefix.Compare) {
		w.postAddress(datapath.AddressEvent{Addr: p.Addr(), Link: name, Present: present})
	}
}

// onAddress records that the address p was added to or removed from the link with the given index, and posts an event
// where needed. If the link of a new address is not known yet, it looks up the link's name.
func (w *linkTracker) onAddress(index int, p netip.Prefix, present bool) {
	l := w.links[index]
	if present && (l == nil || l.name == "") {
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
	if present {
		l.addresses[p] = true
	} else {
		delete(l.addresses, p)
	}
	if l.name == "" {
		return // the addresses are posted once the name is known
	}
	if !present && l.has(p.Addr()) {
		return // the link still has the address with another prefix length
	}
	w.postAddress(datapath.AddressEvent{Addr: p.Addr(), Link: l.name, Present: present})
}
