//go:build linux

package linux

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"towtank/datapath/host"
)

// A virtual function of a network card is a device of the node that becomes a container's interface. It has its old name
// in the state file, and in its alias: if the container's namespace goes first, the kernel brings it back by itself, under
// any name.

// movedAliasPrefix begins the alias of a device that is in a container. It is none of host.AliasPrefix: the device itself is no
// object of the agent.
const movedAliasPrefix = "towtank-device:"

// moveIn moves the device of a peer into the container behind a link, unless it is there.
func (h *Host) moveIn(link string, p host.Peer) error {
	l, err := netlink.LinkByName(p.Device)
	var none netlink.LinkNotFoundError
	if err != nil && (!errors.As(err, &none) || h.state.Moved[link].Device != p.Device) {
		return fmt.Errorf("device %s: %w", p.Device, err)
	}
	if err == nil {
		if err := h.move(l, link, p); err != nil {
			return fmt.Errorf("move %s to %s: %w", p.Device, p.Netns, err)
		}
	}
	return h.inNetns(p.Netns, func() error {
		l, err := findMoved(p.Device)
		switch {
		case err != nil:
			return err
		case l == nil:
			return fmt.Errorf("%s is not in %s", p.Device, p.Netns)
		case l.Attrs().Name == p.Name:
			return nil
		}
		return errors.Join(netlink.LinkSetDown(l), netlink.LinkSetName(l, p.Name))
	})
}

func (h *Host) move(l netlink.Link, link string, p host.Peer) error {
	ns, err := openNetns(p.Netns)
	if err != nil {
		return err
	}
	defer func() { _ = ns.Close() }()
	h.state.Moved[link] = movedDevice{Device: p.Device, Netns: p.Netns, Name: p.Name, MTU: l.Attrs().MTU}
	if err := h.state.save(); err != nil {
		return err
	}
	if err := netlink.LinkSetAlias(l, movedAliasPrefix+p.Device); err != nil {
		return err
	}
	return errors.Join(netlink.LinkSetDown(l), netlink.LinkSetNsFd(l, int(ns)))
}

// checkMoved returns an error if a container does not have its device, in the namespace of the thread.
func checkMoved(p host.Peer) error {
	l, err := findMoved(p.Device)
	if err == nil && (l == nil || l.Attrs().Name != p.Name) {
		err = fmt.Errorf("check %s in %s: it is not %s of the node", p.Name, p.Netns, p.Device)
	}
	return err
}

// moveBack gives the node the device back that is in the container behind a link.
func (h *Host) moveBack(link string) error {
	m, ok := h.state.Moved[link]
	if !ok {
		return nil
	}
	err := h.inNetns(m.Netns, func() error {
		l, err := findMoved(m.Device)
		if err != nil || l == nil {
			return err
		}
		// The node may have a device with the name that it has in the container.
		if err := errors.Join(netlink.LinkSetDown(l), netlink.LinkSetName(l, m.Device)); err != nil {
			return err
		}
		return netlink.LinkSetNsFd(l, int(h.ns))
	})
	if err != nil && !errors.Is(err, unix.ENOENT) { // else the namespace is gone, and the device on the node
		return fmt.Errorf("move %s back from %s: %w", m.Device, m.Netns, err)
	}
	l, err := findMoved(m.Device)
	if err != nil {
		return err
	}
	if l != nil {
		if err := errors.Join(netlink.LinkSetDown(l), netlink.LinkSetName(l, m.Device), netlink.LinkSetMTU(l, m.MTU),
			netlink.LinkSetAlias(l, "")); err != nil {
			return fmt.Errorf("device %s: %w", m.Device, err)
		}
	}
	delete(h.state.Moved, link)
	return h.state.save()
}

// findMoved returns a device that was moved, by its old name, in the namespace of the thread; nil if it is not there.
func findMoved(device string) (netlink.Link, error) {
	links, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("links: %w", err)
	}
	for _, l := range links {
		if l.Attrs().Alias == movedAliasPrefix+device {
			return l, nil
		}
	}
	return nil, nil
}
