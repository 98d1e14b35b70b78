package host

import (
	"fmt"
	"slices"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/sim/packet"
)

// Apply executes the operations in order, and returns one result for each. An operation creates, updates or deletes one
// of the agent's objects, such as a link, an address or a route. It is no error to create an object that the agent has
// already created, or to delete an object that does not exist.
//
// Links, addresses, routes, policy rules and neighbours are deleted only if they are marked as the agent's. Deleting a
// host.Leftover removes state that Antrea left behind. A new route or neighbour replaces an existing entry, whoever
// owns that entry.
//
// All iptables operations for one family and table form one transaction, which runs at the position of its first
// operation. An operation that names a missing chain or ipset is refused alone. If the resulting table is invalid, for
// example because its jumps form a loop, the whole transaction is refused.
func (n *Netns) Apply(ops []datapath.Op) []datapath.OpResult {
	results := make([]datapath.OpResult, len(ops))
	n.q.Run(func() {
		done := make([]bool, len(ops))
		for i, op := range ops {
			if done[i] {
				continue
			}
			if op.Old == nil && op.New == nil {
				results[i] = datapath.OpResult{Outcome: datapath.Refused,
					Err: fmt.Errorf("host %s: an op without object", n.Name())}
				continue
			}
			if t, ok := opObject(op).(host.IPTables); ok {
				n.applyTable(ops, i, t, results, done)
				continue
			}
			if err := n.apply(op); err != nil {
				results[i] = datapath.OpResult{Outcome: datapath.Refused,
					Err: fmt.Errorf("host %s: %s: %w", n.Name(), op, err)}
			}
		}
		n.emitRouteChanges() // for the routes that the kernel adds and deletes with an address
	})
	return results
}

func opObject(op datapath.Op) datapath.Object {
	if op.New != nil {
		return op.New
	}
	return op.Old
}

func (n *Netns) apply(op datapath.Op) error {
	del := op.Delete()
	switch o := opObject(op).(type) {
	case host.Link:
		if del {
			return n.deleteOurLink(o)
		}
		return n.putLink(o)
	case host.Address:
		if del {
			return n.deleteOurAddress(o)
		}
		return n.putAddress(o)
	case host.Route:
		if del {
			t := n.ip[famIndex(o.Dst.Addr())].table(o.Table)
			t.remove(func(r *route) bool { return r.Metric == o.Metric && r.Proto == o.Proto }, o.Dst)
			return nil
		}
		return n.addRoute(o, true)
	case host.Rule:
		n.deleteOurRule(o)
		if !del {
			n.addRule(policyRule{Rule: o})
		}
		return nil
	case host.Neighbour:
		if del {
			n.deleteOurNeighbour(o)
			return nil
		}
		return n.putNeighbour(o)
	case host.WireGuardPeer:
		return n.applyWireGuardPeer(o, del)
	case host.AllowedIP:
		return n.applyAllowedIP(o, del)
	case host.Sysctl:
		if del {
			return n.restoreSysctl(o)
		}
		return n.putSysctl(o)
	case host.IPSet:
		if del {
			if n.sets[o.Name] == nil {
				return nil
			}
			return n.destroySet(o.Name)
		}
		return n.putSet(o)
	case host.IPSetEntry:
		return n.applyEntry(o, del)
	case host.Leftover:
		if !del {
			return fmt.Errorf("a leftover can only be deleted, not created")
		}
		_, err := n.exec(o.Command)
		return err
	case host.Health:
		if del {
			n.deleteHealth(o.Port)
			return nil
		}
		return n.putHealth(o)
	}
	return fmt.Errorf("kind %s is not a host object", opObject(op).Kind())
}

func isAgentAlias(alias string) bool {
	return len(alias) > len(host.AliasPrefix) && alias[:len(host.AliasPrefix)] == host.AliasPrefix
}

// isAgentOwned reports whether the link's alias or link group marks it as belonging to the agent.
func (l *Link) isAgentOwned() bool { return l.inAgentGroup || isAgentAlias(l.alias) }

func (n *Netns) putLink(o host.Link) error {
	l := n.links[o.Name]
	if o.Type == host.LinkDevice {
		if l == nil {
			return errNoDevice(o.Name)
		}
		if l.kind != kindHardware && isAgentAlias(l.alias) && !l.adopted {
			return fmt.Errorf("a %s, not a device that somebody else makes", l.kind)
		}
		l.adopted = true
		l.setUpByAgent = l.setUpByAgent || (o.Alias == host.AliasUplink && !l.up)
		n.configure(l, o)
		if o.Peer == "" {
			return nil
		}
		return n.adaptPeer(o)
	}
	if l != nil && (!l.isAgentOwned() || l.adopted) {
		return fmt.Errorf("%w: a %s that is not ours (alias %q)", errExists, l.kind, l.alias)
	}
	var peer host.Peer
	var peerNS *Netns
	if o.Peer != "" {
		var err error
		if peer, err = host.ParsePeer(o.Peer); err != nil {
			return err
		}
		if peerNS, err = n.findNetns(peer.Netns); err != nil {
			return err
		}
	}
	if l != nil {
		wrongParent := l.parent != nil && l.parent.name != o.Parent
		wrongType := l.kind != o.Type || l.vlan != o.VLANID || wrongParent
		if wrongType || (peerNS != nil && (l.peer.ns != peerNS || l.peer.name != peer.Name)) {
			n.deleteLink(l) // the link has the desired name, but cannot be updated in place
			l = nil
		}
	}
	if l == nil {
		var err error
		if l, err = n.createLink(o, peer, peerNS); err != nil {
			return err
		}
		l.inAgentGroup = true
	}
	if o.Type == host.LinkWireGuard {
		if l.wireGuard == nil {
			l.wireGuard = n.newWireGuard()
		}
		l.wireGuard.port = o.Port
		n.emitWireGuardEvent(l.wireGuard)
	}
	n.configure(l, o)
	if peerNS != nil {
		return peerNS.configurePeer(l.peer, peer)
	}
	return nil
}

// adaptPeer sets up the container interface that o.Peer describes. It is used when the link o is an existing device
// that the agent did not create.
//
// If o.Peer names a device, such as a virtual function, adaptPeer moves that device into the container and configures
// it. If o.Peer names no device, adaptPeer only sets the interface's MTU and checksum offload, as Open vSwitch needs.
func (n *Netns) adaptPeer(o host.Link) error {
	peer, err := host.ParsePeer(o.Peer)
	if err != nil {
		return err
	}
	ns, err := n.findNetns(peer.Netns)
	if err != nil {
		return err
	}
	if d := n.links[peer.Device]; d != nil {
		if ns.links[peer.Name] != nil {
			return fmt.Errorf("%s in %s: %w", peer.Name, peer.Netns, errExists)
		}
		n.moveTo(d, ns, peer.Name)
	}
	l := ns.links[peer.Name]
	if l == nil {
		return fmt.Errorf("%s: %w", ns.Name(), errNoDevice(peer.Name))
	}
	if peer.Device != "" {
		return ns.configurePeer(l, peer)
	}
	l.mtu = peer.MTU
	l.txOffloadOff = !peer.TxOffload
	return nil
}

func (n *Netns) findNetns(name string) (*Netns, error) {
	if n.cfg.Netns != nil {
		if ns, ok := n.cfg.Netns(name); ok {
			return ns, nil
		}
	}
	return nil, fmt.Errorf("network namespace %s: No such file or directory", name)
}

func (n *Netns) createLink(o host.Link, peer host.Peer, peerNS *Netns) (*Link, error) {
	switch o.Type {
	case host.LinkVeth:
		if peerNS == nil {
			return nil, fmt.Errorf("creating a veth needs a peer")
		}
		l, _, err := Veth(
			VethSide{Netns: n, Name: o.Name, MAC: packet.MAC(o.MAC), MTU: o.MTU},
			VethSide{Netns: peerNS, Name: peer.Name, MAC: packet.MAC(peer.MAC), MTU: peer.MTU})
		return l, err
	case host.LinkVLAN:
		parent := n.links[o.Parent]
		if parent == nil {
			return nil, errNoDevice(o.Parent)
		}
		for _, c := range n.byIndex {
			if c.parent == parent && c.vlan == o.VLANID {
				return nil, fmt.Errorf("VLAN %d on %s is %s: %w", o.VLANID, o.Parent, c.name, errExists)
			}
		}
		l := &Link{ns: n, name: o.Name, kind: o.Type, mac: parent.mac, mtu: o.MTU, vlan: o.VLANID, parent: parent}
		n.addLink(l)
		return l, nil
	default:
		l := &Link{ns: n, name: o.Name, kind: o.Type, mac: n.randomMAC(), mtu: o.MTU}
		n.addLink(l)
		return l, nil
	}
}

// configure updates the link l to match the desired link o. It sets the alias, the Guard flag and the up state, and
// also the MTU and MAC address if o gives them. It sets checksum offload only on a device that the agent did not
// create. A veth gets the strict reverse path filter, as in the Linux driver.
func (n *Netns) configure(l *Link, o host.Link) {
	l.alias = o.Alias
	l.guard = o.Guard
	if o.Type == host.LinkVeth {
		l.conf[ipv4]["rp_filter"] = 1
	}
	if o.MTU != 0 {
		l.mtu = o.MTU
	}
	if o.Type == host.LinkDevice {
		l.txOffloadOff = o.TxOff
	}
	if o.MAC != (host.MAC{}) {
		l.mac = packet.MAC(o.MAC)
		l.macSet = true
		l.macSetByAgent = true
	}
	n.setUp(l, !o.Down)
}

// configurePeer brings up the container interface l, and gives it the MTU, checksum offload, MAC address, IP addresses
// and routes that p describes. If the interface already has all its IP addresses, existing routes are not replaced,
// because the Pod may have changed them.
func (n *Netns) configurePeer(l *Link, p host.Peer) error {
	resized := l.mtu != p.MTU
	l.mtu = p.MTU
	l.txOffloadOff = !p.TxOffload
	if p.MAC != (host.MAC{}) {
		l.mac = packet.MAC(p.MAC)
		l.macSet = true
	}
	n.setUp(n.lo, true)
	n.setUp(l, true)
	alreadyConfigured := true
	for _, pre := range p.Addresses {
		if n.findAddress(l, pre) == nil {
			alreadyConfigured = false
			a := host.Address{Prefix: pre, Link: l.name, NoPrefixRoute: slices.Contains(p.Alone, pre)}
			if err := n.addAddress(&address{Address: a, link: l}); err != nil {
				return err
			}
		}
	}
	for _, want := range p.AllRoutes() {
		have := n.ip[famIndex(want.Dst.Addr())].table(host.TableMain).bucket(want.Dst)
		if alreadyConfigured && len(have) > 0 {
			if resized && want.Dst.Bits() == 0 && have[0].Via == want.Via {
				have[0].mtu = p.RouteMTU
			}
			continue
		}
		r, err := host.NewRoute(host.Route{
			Dst: want.Dst, Via: want.Via, Dev: l.name, Proto: protoBoot, Onlink: p.Onlink(want.Via),
		})
		if err != nil {
			return err
		}
		if err := n.addRoute(r, true); err != nil {
			return err
		}
		if want.Dst.Bits() == 0 {
			for _, added := range n.ip[famIndex(want.Dst.Addr())].table(host.TableMain).bucket(want.Dst) {
				added.mtu = p.RouteMTU
			}
		}
	}
	return nil
}

func (n *Netns) deleteOurLink(o host.Link) error {
	l := n.links[o.Name]
	if l == nil || !l.isAgentOwned() {
		return nil
	}
	if l.adopted != (o.Type == host.LinkDevice) {
		return nil
	}
	if l.adopted {
		l.peer.returnToHomeNetns()
		if l.setUpByAgent {
			n.setUp(l, false)
		}
		l.alias = ""
		l.guard = false
		l.macSetByAgent = false
		l.adopted = false
		l.setUpByAgent = false
		return nil
	}
	n.deleteLink(l)
	return nil
}

func (n *Netns) putAddress(o host.Address) error {
	l := n.links[o.Link]
	if l == nil {
		return errNoDevice(o.Link)
	}
	if a := n.findAddress(l, o.Prefix); a != nil {
		if a.Proto != o.Proto && !l.isAgentOwned() {
			return fmt.Errorf("%w: %w", errAddressAssigned, datapath.ErrNotOurs)
		}
		a.Proto = o.Proto
		a.Deprecated = o.Deprecated
		if a.NoPrefixRoute == o.NoPrefixRoute {
			return nil
		}
		n.removeAddress(a, true)
	}
	// A link has an IPv6 address only once, so ours with another prefix length has to go first.
	ip := o.Prefix.Addr()
	isOurs := func(a *address) bool { return a.link == l && a.Proto == o.Proto }
	if i := slices.IndexFunc(n.addrsByIP[ip], isOurs); ip.Is6() && i >= 0 {
		n.removeAddress(n.addrsByIP[ip][i], true)
	}
	return n.addAddress(&address{Address: o, link: l})
}

func (n *Netns) deleteOurAddress(o host.Address) error {
	l := n.links[o.Link]
	if l == nil {
		return nil
	}
	if a := n.findAddress(l, o.Prefix); a != nil && a.Proto == o.Proto {
		n.removeAddress(a, n.promotesSecondaries(l))
	}
	return nil
}

func (n *Netns) deleteOurRule(o host.Rule) {
	st := n.state(o.Family)
	st.rules = slices.DeleteFunc(st.rules,
		func(r policyRule) bool { return r.Proto == o.Proto && r.Rule.Key() == o.Key() })
}

func (n *Netns) putNeighbour(o host.Neighbour) error {
	l := n.links[o.Link]
	switch {
	case l == nil:
		return errNoDevice(o.Link)
	case !l.up:
		return fmt.Errorf("%s: Network is down", o.Link)
	}
	if o.Proxy {
		n.neigh.proxies[neighKey{l, o.IP}] = o.Proto
		return nil
	}
	n.setNeighbour(l, o.IP, packet.MAC(o.MAC), o.Proto)
	return nil
}

func (n *Netns) deleteOurNeighbour(o host.Neighbour) {
	l := n.links[o.Link]
	if l == nil {
		return
	}
	k := neighKey{l, o.IP}
	if o.Proxy {
		if n.neigh.proxies[k] == o.Proto {
			delete(n.neigh.proxies, k)
		}
		return
	}
	if e := n.neigh.entries[k]; e != nil && e.state == nudPermanent && e.proto == o.Proto {
		n.neigh.remove(k)
	}
}

func (n *Netns) putSysctl(o host.Sysctl) error {
	old, err := n.Sysctl(o.Name)
	if err != nil {
		return err
	}
	if err := n.SetSysctl(o.Name, o.Value); err != nil {
		return err
	}
	if _, ok := n.originalSysctls[o.Name]; !ok {
		n.originalSysctls[o.Name] = old
	}
	return nil
}

func (n *Netns) restoreSysctl(o host.Sysctl) error {
	old, ok := n.originalSysctls[o.Name]
	if !ok {
		return nil
	}
	delete(n.originalSysctls, o.Name)
	if _, err := n.Sysctl(o.Name); err != nil {
		return nil // the link was deleted, together with its sysctls
	}
	return n.SetSysctl(o.Name, old)
}

func (n *Netns) putSet(o host.IPSet) error {
	if s := n.sets[o.Name]; s != nil {
		if s.IPSet != o {
			return fmt.Errorf("%w: %s", errSetMismatch, s.IPSet)
		}
		return nil
	}
	return n.createSet(o)
}

func (n *Netns) applyEntry(o host.IPSetEntry, del bool) error {
	s := n.sets[o.Set]
	if s == nil {
		if del {
			return nil
		}
		return errNoSet
	}
	e, err := s.element(o.Element)
	if err != nil {
		return err
	}
	_, present := s.elems[e]
	switch {
	case present == !del:
		return nil
	case del:
		return s.del(e)
	}
	return s.add(e)
}
