//go:build linux

package linux

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"towtank/datapath"
	"towtank/datapath/host"
)

// typeOf converts the kernel's type of link l to a host.LinkType. It returns host.LinkDevice for types that Towtank
// never creates.
func typeOf(l netlink.Link) host.LinkType {
	switch t := host.LinkType(l.Type()); t {
	case host.LinkVeth, host.LinkBridge, host.LinkDummy, host.LinkVLAN, host.LinkWireGuard:
		return t
	}
	return host.LinkDevice
}

// deviceSuffix is appended to the alias of a link that Towtank uses but did not create. The link's type is not enough
// to show this: a veth may be one that we created for a Pod, or an uplink.
const deviceSuffix = "!device"

// dumpLinks converts Towtank's links among the given kernel links to host.Link objects. A link is Towtank's if its
// alias or link group marks it so. A WireGuard link is followed by its peers and allowed IPs.
//
// As a side effect, dumpLinks deletes the packet-dropping nftables tables of links that no longer exist (see
// sweepGuards).
func (h *Host) dumpLinks(links []netlink.Link, names map[int]string) ([]datapath.Object, error) {
	guards, err := guardedLinks()
	if err != nil {
		return nil, err
	}
	sweepGuards(guards, links)
	var out []datapath.Object
	for _, l := range links {
		a := l.Attrs()
		if !isOurAlias(aliasOf(l)) {
			continue
		}
		o := host.Link{Name: a.Name, Type: typeOf(l), MTU: a.MTU, Down: a.Flags&net.FlagUp == 0, Alias: aliasOf(l),
			Guard: guards[a.Name]}
		if alias, device := strings.CutSuffix(a.Alias, deviceSuffix); device {
			o.Type = host.LinkDevice
			o.Alias = alias
			if alias == host.AliasUplink {
				o.MTU = 0
			}
			on, err := txOffload(a.Name)
			if err != nil {
				return nil, err
			}
			o.TxOff = !on
		}
		if o.Type == host.LinkVLAN {
			o.VLANID = uint16(l.(*netlink.Vlan).VlanId)
			o.Parent = names[a.ParentIndex]
		}
		if _, set := h.state.MACs[a.Name]; set && len(a.HardwareAddr) == 6 {
			o.MAC = host.MAC(a.HardwareAddr)
		}
		if o.Type != host.LinkWireGuard {
			out = append(out, o)
			continue
		}
		withPeers, err := h.wireGuard.dump(o)
		if err != nil {
			return nil, err
		}
		out = append(out, withPeers...)
	}
	return out, nil
}

// putLink creates, replaces or updates a network link so that it matches the description o.
//   - If o.Type is host.LinkDevice, the link must already exist, and putLink only configures it.
//   - For any other type, putLink fails if the name belongs to a link that Towtank did not create.
func (h *Host) putLink(o host.Link) error {
	l, err := netlink.LinkByName(o.Name)
	var none netlink.LinkNotFoundError
	if err != nil && !errors.As(err, &none) {
		return err
	}
	if err != nil {
		l = nil
	}
	var peer host.Peer
	if o.Peer != "" {
		if peer, err = host.ParsePeer(o.Peer); err != nil {
			return err
		}
	}
	if o.Type == host.LinkDevice {
		return h.putDevice(l, o, peer)
	}
	if l != nil && (!isOurAlias(aliasOf(l)) || strings.HasSuffix(l.Attrs().Alias, deviceSuffix)) {
		return fmt.Errorf("a %s link with this name already exists and is not owned by Towtank (alias %q)",
			l.Type(), l.Attrs().Alias)
	}
	if l != nil {
		same, err := h.canReuseLink(l, o, peer)
		if err != nil {
			return err
		}
		if !same {
			if err := netlink.LinkDel(l); err != nil {
				return err
			}
			l = nil
		}
	}
	if l == nil {
		if l, err = createLink(o, peer); err != nil {
			return err
		}
	}
	if o.Peer != "" {
		other, err := h.vethPeerName(l, peer)
		if err == nil && other == peer.Name { // if the Pod has renamed its interface, leave that alone
			err = h.inNetns(peer.Netns, func() error { return configurePeer(peer) })
		}
		if err != nil {
			return err
		}
	}
	if o.Type == host.LinkWireGuard {
		if err := h.wireGuard.putLink(o); err != nil {
			return err
		}
	}
	return h.configureLink(l, o)
}

// putDevice configures an existing link that Towtank did not create, such as an uplink. The parameter l is the kernel's
// link, and o is the wanted configuration. If l is nil, the link does not exist and putDevice fails. If o.Peer is set,
// putDevice also sets up the container's interface that the parameter peer describes.
func (h *Host) putDevice(l netlink.Link, o host.Link, peer host.Peer) error {
	if l == nil {
		return fmt.Errorf("device %s does not exist", o.Name)
	}
	if o.Alias == host.AliasUplink && l.Attrs().Flags&net.FlagUp == 0 && !slices.Contains(h.state.Raised, o.Name) {
		h.state.Raised = append(h.state.Raised, o.Name)
		if err := h.state.save(); err != nil {
			return err
		}
	}
	o.Alias += deviceSuffix
	if err := h.configureLink(l, o); err != nil || o.Peer == "" {
		return err
	}
	if peer.Device == "" {
		return h.inNetns(peer.Netns, func() error { return adaptPeer(peer) })
	}
	if err := h.moveIn(o.Name, peer); err != nil {
		return err
	}
	return h.inNetns(peer.Netns, func() error { return configurePeer(peer) })
}

// canReuseLink reports whether the existing link l can be updated in place to match the wanted link o. That is the case
// if all of these hold:
//   - The link types are equal.
//   - A VLAN link has the wanted parent and VLAN ID.
//   - If o.Peer is set, the other end of the veth is in the network namespace peer.Netns.
func (h *Host) canReuseLink(l netlink.Link, o host.Link, peer host.Peer) (bool, error) {
	if typeOf(l) != o.Type {
		return false, nil
	}
	switch {
	case o.Type == host.LinkVLAN:
		parent, err := linkIndexOrZero(o.Parent)
		return l.Attrs().ParentIndex == parent && l.(*netlink.Vlan).VlanId == int(o.VLANID), err
	case o.Peer != "":
		other, err := h.vethPeerName(l, peer)
		return other != "", err
	}
	return true, nil
}

// vethPeerName returns the current name of the other end of the veth l. It returns "" if that end is not in the network
// namespace peer.Netns.
func (h *Host) vethPeerName(l netlink.Link, peer host.Peer) (name string, err error) {
	other, err := netlink.VethPeerIndex(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: l.Attrs().Name}})
	if err != nil {
		return "", err
	}
	err = h.inNetns(peer.Netns, func() error {
		p, err := netlink.LinkByIndex(other)
		if _, ok := errors.AsType[netlink.LinkNotFoundError](err); ok {
			return nil
		}
		if err == nil && p.Attrs().ParentIndex == l.Attrs().Index {
			name = p.Attrs().Name
		}
		return err
	})
	return name, err
}

// checkPair returns an error unless the other end of the veth l is in the network namespace peer.Netns and is named
// peer.Name.
func (h *Host) checkPair(l netlink.Link, peer host.Peer) error {
	switch other, err := h.vethPeerName(l, peer); {
	case err != nil:
		return err
	case other == "":
		return fmt.Errorf("veth peer %s not found in network namespace %s", peer.Name, peer.Netns)
	case other != peer.Name:
		return fmt.Errorf("expected veth peer %s in network namespace %s, but it is named %s",
			peer.Name, peer.Netns, other)
	}
	return nil
}

// linkGroup is the link group (IFLA_GROUP) that marks the links that Towtank creates.
const linkGroup = 11600

// aliasOf returns the interface alias of link l, by which Towtank recognises its links. If Towtank's link group
// (linkGroup) shows that Towtank created the link, but the Towtank alias is missing, aliasOf returns host.AliasLost.
// This happens if the agent was killed before it set the alias, or if another program changed the alias.
func aliasOf(l netlink.Link) string {
	a := l.Attrs()
	if a.Group == linkGroup && !isOurAlias(a.Alias) && typeOf(l) != host.LinkDevice {
		return host.AliasLost
	}
	return a.Alias
}

func createLink(o host.Link, peer host.Peer) (netlink.Link, error) {
	if err := addLink(o, peer); err != nil {
		return nil, err
	}
	l, err := netlink.LinkByName(o.Name)
	if err != nil {
		return nil, err
	}
	if err := netlink.LinkSetAlias(l, o.Alias); err != nil {
		return nil, errors.Join(err, netlink.LinkDel(l))
	}
	l.Attrs().Alias = o.Alias
	return l, nil
}

func addLink(o host.Link, peer host.Peer) error {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = o.Name
	attrs.MTU = o.MTU
	attrs.Group = linkGroup
	if o.MAC != (host.MAC{}) {
		attrs.HardwareAddr = o.MAC[:]
	}
	var l netlink.Link
	switch o.Type {
	case host.LinkVeth:
		if o.Peer == "" {
			return errors.New("creating a veth needs a peer")
		}
		ns, err := openNetns(peer.Netns)
		if err != nil {
			return err
		}
		defer func() { _ = ns.Close() }()
		v := netlink.NewVeth(attrs)
		v.PeerName = peer.Name
		v.PeerMTU = uint32(peer.MTU)
		v.PeerNamespace = netlink.NsFd(int(ns))
		if peer.MAC != (host.MAC{}) {
			v.PeerHardwareAddr = peer.MAC[:]
		}
		l = v
	case host.LinkVLAN:
		i, err := linkIndex(o.Parent)
		if err != nil {
			return err
		}
		attrs.ParentIndex = i
		l = &netlink.Vlan{LinkAttrs: attrs, VlanId: int(o.VLANID), VlanProtocol: netlink.VLAN_PROTOCOL_8021Q}
	case host.LinkBridge:
		l = &netlink.Bridge{LinkAttrs: attrs}
	case host.LinkWireGuard:
		l = &netlink.Wireguard{LinkAttrs: attrs}
	case host.LinkDummy:
		l = &netlink.Dummy{LinkAttrs: attrs}
	}
	return netlink.LinkAdd(l)
}

// configureLink applies the wanted configuration o to the existing link l. It sets the alias, MAC address, MTU, and up
// or down state, and adds or removes the nftables table that drops the link's incoming packets (o.Guard). For a
// host.LinkDevice, it also sets transmit checksum offload.
func (h *Host) configureLink(l netlink.Link, o host.Link) error {
	a := l.Attrs()
	if a.Alias != o.Alias {
		if err := netlink.LinkSetAlias(l, o.Alias); err != nil {
			return err
		}
	}
	if o.MAC != (host.MAC{}) {
		if h.state.MACs[o.Name] != o.MAC.String() {
			h.state.MACs[o.Name] = o.MAC.String()
			if err := h.state.save(); err != nil {
				return err
			}
		}
		if host.MAC(a.HardwareAddr) != o.MAC {
			if err := netlink.LinkSetHardwareAddr(l, o.MAC[:]); err != nil {
				return err
			}
		}
	} else if _, set := h.state.MACs[o.Name]; set && typeOf(l) != host.LinkDevice {
		delete(h.state.MACs, o.Name)
		if err := h.state.save(); err != nil {
			return err
		}
	}
	if o.MTU != 0 && a.MTU != o.MTU {
		if err := netlink.LinkSetMTU(l, o.MTU); err != nil {
			return err
		}
	}
	if err := setGuard(o.Name, o.Guard); err != nil {
		return err
	}
	if o.Type == host.LinkDevice {
		if err := setTxOffload(o.Name, !o.TxOff); err != nil {
			return err
		}
	}
	switch {
	case o.Down:
		return netlink.LinkSetDown(l)
	case o.Type == host.LinkVeth:
		return bringUpPort(a, o.Guard)
	}
	return netlink.LinkSetUp(l)
}

// bringUpPort brings up a veth that is an OVS port. ovs-vswitchd rescans all ports or routes whenever a link, address
// or route of the node changes. To avoid such changes, bringUpPort disables IPv6 on the veth. For the userspace
// datapath, bringUpPort also sets promiscuous mode in the same request, because ovs-vswitchd would otherwise set it
// later.
//
// While the veth is not in the switch, the node's IP stack receives its packets, and would forward them past all
// policies. The reverse path filter drops them, because no route leads back through the veth. On a link without an
// address, that is so even if net.ipv4.conf.all.rp_filter selects the loose filter.
func bringUpPort(a *netlink.LinkAttrs, userspace bool) error {
	err := writeSysctl(host.SysctlName("ipv6", a.Name, "disable_ipv6"), "1")
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // no IPv6 in this kernel
		return err
	}
	if err := writeSysctl(host.SysctlName("ipv4", a.Name, "rp_filter"), "1"); err != nil {
		return err
	}
	msg := nl.NewIfInfomsg(unix.AF_UNSPEC)
	msg.Index = int32(a.Index)
	msg.Flags = unix.IFF_UP
	if userspace {
		msg.Flags |= unix.IFF_PROMISC
	}
	msg.Change = msg.Flags
	req := nl.NewNetlinkRequest(unix.RTM_NEWLINK, unix.NLM_F_ACK)
	req.AddData(msg)
	_, err = req.Execute(unix.NETLINK_ROUTE, 0)
	return err
}

// deleteLink deletes a link that Towtank created. Links of other programs are left alone.
//
// A link of type host.LinkDevice is kept, because Towtank only configured it. For such a link, deleteLink does this:
//   - It sets the link down if the link is an uplink that Towtank brought up.
//   - It removes the nftables table that drops the link's incoming packets.
//   - If a device was moved into a container for this link, it moves the device back to the node.
//   - It clears the link's alias.
func (h *Host) deleteLink(o host.Link) error {
	l, err := netlink.LinkByName(o.Name)
	var none netlink.LinkNotFoundError
	switch {
	case errors.As(err, &none):
		return errors.Join(setGuard(o.Name, false), h.moveBack(o.Name), h.forgetLink(o.Name))
	case err != nil:
		return err
	case !isOurAlias(aliasOf(l)):
		return nil
	}
	device := strings.HasSuffix(l.Attrs().Alias, deviceSuffix)
	if device != (o.Type == host.LinkDevice) {
		return nil
	}
	if slices.Contains(h.state.Raised, o.Name) { // else the kernel would answer ARP for the node's addresses there
		if err := netlink.LinkSetDown(l); err != nil {
			return err
		}
	}
	if err := setGuard(o.Name, false); err != nil {
		return err
	}
	if device {
		if err := h.moveBack(o.Name); err != nil {
			return err
		}
		err = netlink.LinkSetAlias(l, "")
	} else {
		err = netlink.LinkDel(l)
	}
	return errors.Join(err, h.forgetLink(o.Name))
}

// forgetLink removes two records about the given link from the state file: the MAC address that Towtank set, and
// whether Towtank brought the link up.
func (h *Host) forgetLink(link string) error {
	if _, ok := h.state.MACs[link]; !ok && !slices.Contains(h.state.Raised, link) {
		return nil
	}
	h.state.Raised = slices.DeleteFunc(h.state.Raised, func(name string) bool { return name == link })
	delete(h.state.MACs, link)
	return h.state.save()
}
