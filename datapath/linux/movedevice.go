//go:build linux

package linux

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"towtank/datapath/host"
)

// This file moves a device of the node, such as an SR-IOV virtual function, into a container and back. The device's
// original name is kept in the state file and in its alias. The alias is needed because, if the container's namespace
// is deleted first, the kernel returns the device to the node under an arbitrary name.

// movedAliasPrefix starts the interface alias of a device that was moved into a container. The device's original name
// follows the prefix. The prefix differs from host.AliasPrefix, so that the device is not mistaken for a link that the
// agent manages.
const movedAliasPrefix = "towtank-device:"

// moveIn moves the node's device p.Device into the container's network namespace p.Netns, unless an earlier call has
// done so. It then renames the device to p.Name. The move is recorded in the state file under nodeLink, the name of the
// node's link to that container.
func (h *Host) moveIn(nodeLink string, p host.Peer) error {
	l, err := netlink.LinkByName(p.Device)
	var none netlink.LinkNotFoundError
	if err != nil && (!errors.As(err, &none) || h.state.Moved[nodeLink].Device != p.Device) {
		return fmt.Errorf("device %s: %w", p.Device, err)
	}
	if err == nil {
		if err := h.move(l, nodeLink, p); err != nil {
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

// checkMoved verifies that the node's device p.Device was moved into a container. It must run in the container's
// network namespace, and returns an error unless the device is there under the name p.Name.
func checkMoved(p host.Peer) error {
	l, err := findMoved(p.Device)
	if err == nil && (l == nil || l.Attrs().Name != p.Name) {
		err = fmt.Errorf("check %s in %s: it is not the node's device %s", p.Name, p.Netns, p.Device)
	}
	return err
}

// moveBack undoes moveIn: it returns a device from a container to the node, restores the device's name and MTU, and
// clears its alias. nodeLink is the name of the node's link to that container. moveBack does nothing if the state file
// has no moved device for nodeLink.
func (h *Host) moveBack(nodeLink string) error {
	m, ok := h.state.Moved[nodeLink]
	if !ok {
		return nil
	}
	err := h.inNetns(m.Netns, func() error {
		l, err := findMoved(m.Device)
		if err != nil || l == nil {
			return err
		}
		// Rename the device first, because its name in the container may be in use on the node.
		if err := errors.Join(netlink.LinkSetDown(l), netlink.LinkSetName(l, m.Device)); err != nil {
			return err
		}
		return netlink.LinkSetNsFd(l, int(h.ns))
	})
	// ENOENT: the namespace is gone, and the kernel returned the device
	if err != nil && !errors.Is(err, unix.ENOENT) {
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
	delete(h.state.Moved, nodeLink)
	return h.state.save()
}

// findMoved finds a device that moveIn moved, given the device's original name on the node. It searches the calling
// thread's network namespace for the alias that moveIn set, and returns nil if the device is not there.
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
