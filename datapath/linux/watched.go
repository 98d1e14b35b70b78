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

// linkTracker is what was told of links and their addresses. The kernel tells of links in order, and of addresses, but not
// of both in one order: an address may be heard of before its link, or after the link is gone.
type linkTracker struct {
	lookupName  func(index int) (name string, exists bool) // asks the kernel; "" if it does not answer
	postAddress func(datapath.AddressEvent)
	postLink    func(datapath.LinkEvent)

	links map[int]*trackedLink // by index
}

// trackedLink is a link that there is. While its name is not known, nobody is told of its addresses.
type trackedLink struct {
	name      string
	addresses map[netip.Prefix]bool
}

func newLinkTracker(lookupName func(int) (string, bool), postAddress func(datapath.AddressEvent),
	postLink func(datapath.LinkEvent)) *linkTracker {
	return &linkTracker{lookupName: lookupName, postAddress: postAddress, postLink: postLink, links: map[int]*trackedLink{}}
}

// onLink hears of a link.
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

// rename tells of the addresses under a new name. Those under the old one go last, so that none is away meanwhile.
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

// postRemovedSince tells of what was there before, and is not any more, though nobody heard that it went. A link that was made
// anew has its name still.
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

// has reports whether the link has an address, with whatever prefix length.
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

// onAddress hears of an address of a link.
func (w *linkTracker) onAddress(index int, p netip.Prefix, present bool) {
	l := w.links[index]
	if present && (l == nil || l.name == "") {
		name, exists := w.lookupName(index)
		switch {
		case !exists:
			return // it is gone, and its addresses with it
		case l == nil:
			l = &trackedLink{name: name, addresses: map[netip.Prefix]bool{}}
			w.links[index] = l
		case name != "":
			w.rename(l, name)
		}
	}
	if l == nil {
		return // its addresses were told of as gone when it was
	}
	if present {
		l.addresses[p] = true
	} else {
		delete(l.addresses, p)
	}
	if l.name == "" {
		return // told of when it has its name
	}
	if !present && l.has(p.Addr()) {
		return // it is there still, with another prefix length
	}
	w.postAddress(datapath.AddressEvent{Addr: p.Addr(), Link: l.name, Present: present})
}
