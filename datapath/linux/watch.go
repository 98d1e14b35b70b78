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

// resubscribeDelay is how long to wait before retrying after a netlink subscription has failed, for example because its
// buffer overflowed.
const resubscribeDelay = 100 * time.Millisecond

// watch posts an event for each existing link and address before it returns, and then posts changes in the background
// until Close. before is the tracker of the previous subscription, or nil for the first one. watch also posts the
// removal of the links and addresses in before that no longer exist.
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

// postInitialState posts an event for each existing link and address, and returns a tracker that contains them.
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
	// Post only after both lists were read. After a failure the tracker is discarded, so the removal of anything
	// already posted would never be reported.
	w := newLinkTracker(h.linkName, h.postAddress, h.postLink)
	for _, l := range links {
		w.onLink(l.Attrs(), true)
	}
	for _, a := range list {
		w.onAddress(a.LinkIndex, prefixOf(a.IPNet), true)
	}
	return w, nil
}

// linkName returns the name of the link with the given index. exists is false only if the kernel reports that there is
// no such link. After any other error, name is empty and exists is true.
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

// postUpdates passes address and link updates to w, which posts the events, until Close. If either subscription fails,
// it ends both and calls resubscribe.
func (h *Host) postUpdates(
	w *linkTracker, addrs chan netlink.AddrUpdate, links chan netlink.LinkUpdate, end chan struct{},
) {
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

// resubscribe retries watch in the background until it succeeds or the Host is closed.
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
