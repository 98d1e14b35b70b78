//go:build linux

package linux

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"towtank/datapath"
	"towtank/datapath/ctscan"
)

// resubscribeDelay is how long to wait before retrying after a netlink subscription has failed, for example because its
// buffer overflowed.
const resubscribeDelay = 100 * time.Millisecond

// watch subscribes to the kernel's link and address updates, and passes them as events to Config.Link and
// Config.Address until Close. Before it returns, it posts an event for each existing link and address.
//
// oldTracker is the tracker of the previous subscription, or nil for the first subscription. watch sends removal events
// for the links and addresses in oldTracker that no longer exist.
func (h *Host) watch(oldTracker *linkTracker) error {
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
	if oldTracker != nil {
		w.postRemovedSince(oldTracker)
		h.networksChanged()
		h.routesChanged(ctscan.Everything())
	}
	go h.postUpdates(w, addrs, links, end)
	return nil
}

// postInitialState passes an event for each existing link to Config.Link, and for each existing address to
// Config.Address. It returns a new tracker that contains these links and addresses.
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

// linkName returns the name of the link with the given index. mayExist is false only if the kernel reports that there
// is no such link. After any other error, the name is empty and mayExist is true.
func (h *Host) linkName(index int) (name string, mayExist bool) {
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

// postUpdates passes the kernel's address and link updates to the tracker w, which turns them into events. It runs
// until Close, or until either subscription fails. After a failure, it starts to subscribe again in the background.
// When it returns, it closes cancelCh, which cancels the old subscriptions.
func (h *Host) postUpdates(
	w *linkTracker, addrs chan netlink.AddrUpdate, links chan netlink.LinkUpdate, cancelCh chan struct{},
) {
	defer close(cancelCh)
	tentative := map[netip.Prefix]bool{} // the addresses that are in duplicate address detection
	stopped := map[int]bool{}            // the links that have lost their carrier, by index
	for {
		select {
		case <-h.quit:
			return
		case u, ok := <-addrs:
			if !ok {
				h.resubscribe(w)
				return
			}
			address := prefixOf(&u.LinkAddress)
			w.onAddress(u.LinkIndex, address, u.NewAddr)
			// The kernel does not report the IPv4 routes that go with a subnet, or with a link's last address.
			mayLoseRoutes := !u.NewAddr && (givesSubnet(address) || w.wasLastIPv4(u.LinkIndex, address.Addr()))
			if givesSubnet(address) || mayLoseRoutes {
				h.networksChanged()
			}
			if mayLoseRoutes {
				h.routesChanged(ctscan.Everything())
			}
			if u.NewAddr && u.Flags&unix.IFA_F_TENTATIVE != 0 && address.Addr().IsGlobalUnicast() {
				tentative[address] = true
			} else if tentative[address] { // flows can now get this address
				delete(tentative, address)
				h.routesChanged(ctscan.Everything())
			}
		case u, ok := <-links:
			if !ok {
				h.resubscribe(w)
				return
			}
			hadSubnet := w.hasSubnet(u.Attrs().Index)
			hasStopped := u.Header.Type == unix.RTM_DELLINK || !isRunning(u.Attrs())
			// The kernel reports no route if it only skips the routes of a link without a carrier, or uses them again.
			if (hasStopped || stopped[u.Attrs().Index]) && w.hasGlobalAddress(u.Attrs().Index) {
				h.routesChanged(ctscan.Everything())
			}
			delete(stopped, u.Attrs().Index)
			if hasStopped && u.Header.Type != unix.RTM_DELLINK {
				stopped[u.Attrs().Index] = true
			}
			w.onLink(u.Attrs(), u.Header.Type != unix.RTM_DELLINK)
			if hadSubnet { // The kernel does not report the IPv4 routes that it deletes when a link goes down.
				h.networksChanged()
			}
		}
	}
}

// resubscribe renews the subscription to link and address updates after a failure. It retries Host.watch in the
// background until that succeeds or the Host is closed. oldTracker is the tracker of the failed subscription.
func (h *Host) resubscribe(oldTracker *linkTracker) {
	go func() {
		for {
			select {
			case <-h.quit:
				return
			case <-time.After(resubscribeDelay):
			}
			if h.watch(oldTracker) == nil {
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
