//go:build linux

package linux

import (
	"errors"
	"fmt"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"towtank/datapath"
)

// resubscribeDelay is how long to wait before watching again, after the kernel had more to tell than was read.
const resubscribeDelay = 100 * time.Millisecond

// watch posts the addresses and links that there are, and then what changes, until Close. When it returns,
// what there is has been posted, and what of before is gone; nil: nothing was told of before.
func (h *Host) watch(before *linkTracker) error {
	ns, err := h.dupNetns()
	if err != nil {
		return err
	}
	defer ns.Close()
	end := make(chan struct{})
	addrs := make(chan netlink.AddrUpdate, 64)
	links := make(chan netlink.LinkUpdate, 64)
	if err := netlink.AddrSubscribeWithOptions(addrs, end, netlink.AddrSubscribeOptions{Namespace: &ns}); err != nil {
		return fmt.Errorf("watch addresses: %w", err)
	}
	if err := netlink.LinkSubscribeWithOptions(links, end, netlink.LinkSubscribeOptions{Namespace: &ns}); err != nil {
		close(end)
		return fmt.Errorf("watch links: %w", err)
	}
	w, err := h.postInitialState()
	if err != nil {
		close(end)
		return err
	}
	if before != nil {
		w.postRemovedSince(before)
	}
	go h.postUpdates(w, addrs, links, end)
	return nil
}

// postInitialState posts what there is.
func (h *Host) postInitialState() (*linkTracker, error) {
	ns, err := h.dupNetns()
	if err != nil {
		return nil, err
	}
	defer ns.Close()
	kernel, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("list links: %w", err)
	}
	defer kernel.Close()
	links, err := kernel.LinkList()
	if err != nil {
		return nil, fmt.Errorf("list links: %w", err)
	}
	list, err := kernel.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	// Nothing is posted before both are known: of what is told in vain nobody would hear that it went.
	w := newLinkTracker(h.linkName, h.postAddress, h.postLink)
	for _, l := range links {
		w.onLink(l.Attrs(), true)
	}
	for _, a := range list {
		w.onAddress(a.LinkIndex, prefixOf(a.IPNet), true)
	}
	return w, nil
}

// linkName asks the kernel for the name of a link, "" if it does not answer.
func (h *Host) linkName(index int) (name string, exists bool) {
	ns, err := h.dupNetns()
	if err != nil {
		return "", true
	}
	defer ns.Close()
	kernel, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		return "", true
	}
	defer kernel.Close()
	l, err := kernel.LinkByIndex(index)
	var none netlink.LinkNotFoundError
	switch {
	case errors.As(err, &none):
		return "", false
	case err != nil:
		return "", true
	}
	return l.Attrs().Name, true
}

// postUpdates posts changes. When a subscription breaks it makes both again, and posts everything and what went meanwhile.
func (h *Host) postUpdates(w *linkTracker, addrs chan netlink.AddrUpdate, links chan netlink.LinkUpdate, end chan struct{}) {
	defer close(end)
	for {
		select {
		case <-h.quit:
			return
		case u, ok := <-addrs:
			if !ok {
				h.resubscribe(w)
				return
			}
			w.onAddress(u.LinkIndex, prefixOf(&u.LinkAddress), u.NewAddr)
		case u, ok := <-links:
			if !ok {
				h.resubscribe(w)
				return
			}
			w.onLink(u.Attrs(), u.Header.Type != unix.RTM_DELLINK)
		}
	}
}

func (h *Host) resubscribe(before *linkTracker) {
	go func() {
		for {
			select {
			case <-h.quit:
				return
			case <-time.After(resubscribeDelay):
			}
			if h.watch(before) == nil {
				return
			}
		}
	}()
}

func (h *Host) postAddress(e datapath.AddressEvent) {
	if h.cfg.Address != nil {
		h.cfg.Post(func() { h.cfg.Address(e) })
	}
}

func (h *Host) postLink(e datapath.LinkEvent) {
	if h.cfg.Link != nil {
		h.cfg.Post(func() { h.cfg.Link(e) })
	}
}
