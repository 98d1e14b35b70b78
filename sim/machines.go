package sim

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/sim/kube"
)

// This file changes the machines of a running cluster: they join, are removed, or change their uplinks.

// JoinNode boots a new machine, registers its Node and starts its agent. Addresses and Pod CIDRs that are missing from
// the configuration c get the next default values. If a Node of that name already exists, the machine takes over the
// Node's Pod CIDRs and Pods.
func (w *World) JoinNode(c kube.NodeConfig) (*Node, error) {
	var ips [2]netip.Addr
	for _, ip := range c.IPs {
		ips[familyIndex(ip)] = ip
	}
	cidrs := podCIDRsOf(w.nodeObject(c.Name))
	for _, p := range c.PodCIDRs {
		cidrs[familyIndex(p.Addr())] = cmp.Or(cidrs[familyIndex(p.Addr())], p)
	}
	w.awaitStart()
	n, err := w.addMachine(c.Name, ips, cidrs)
	if err != nil {
		return nil, err
	}
	c.IPs = n.InternalIPs()
	c.PodCIDRs = n.podCIDRs
	if err := errors.Join(w.Kube.RegisterNode(c), n.announce()); err != nil {
		return nil, err
	}
	w.startAgent(n)
	w.afterBoot(n)
	return n, nil
}

func familyIndex(ip netip.Addr) int {
	if ip.Is6() {
		return 1
	}
	return 0
}

// announce sends a gratuitous ARP or neighbour advertisement for each of the node's addresses, as network managers do.
// Neighbours may still have cached another machine's MAC address for these addresses.
func (n *Node) announce() (err error) {
	for _, ip := range n.addresses() {
		err = errors.Join(err, n.ns.Announce(ip, Uplink))
	}
	return err
}

// RemoveNode powers a machine off for good, and removes it from World.Nodes. Its Node object and Pods are deleted after
// the delay deleteAfter, or at once if the delay is 0. The deletion is cancelled if a machine of the same name joins
// during the delay.
func (w *World) RemoveNode(n *Node, deleteAfter time.Duration) error {
	w.NodeDown(n, false)
	w.unusedFaults = append(w.unusedFaults, n.unusedFaults()...)
	n.removed = true
	n.faults = nil
	w.nodeOrder = slices.DeleteFunc(slices.Clone(w.nodeOrder), func(o *Node) bool { return o == n })
	kubeletOf(w).NodeGone(n.name)
	if deleteAfter == 0 {
		w.Kube.RemoveNode(n.name)
	} else {
		n.deleteTimer = w.queue.After(deleteAfter, boundary.Background, "node-controller", "delete "+n.name,
			func() { w.Kube.RemoveNode(n.name) })
	}
	return w.Watch(n, "release", nil, 0)
}

// deleteRemovedNodes deletes the Nodes and Pods of all removed machines now.
func (w *World) deleteRemovedNodes() {
	for _, name := range slices.Sorted(maps.Keys(w.nodes)) {
		if w.nodes[name].removed {
			w.Kube.RemoveNode(name)
		}
	}
}

// newOrReusedNode returns the *Node for a new machine, or an error if the name is in use. If a removed machine had the
// same name, its *Node is reset and reused. That keeps the journal and the counters, such as the number of agent
// starts, which are tracked by name.
func (w *World) newOrReusedNode(name string) (*Node, error) {
	n := w.nodes[name]
	switch {
	case n == nil:
		n := &Node{world: w, name: name, mac: macOf(name)}
		return n, nil
	case !n.removed:
		return nil, fmt.Errorf("node %s exists", name)
	}
	for _, t := range []interface{ Stop() }{n.downTimer, n.deleteTimer} {
		if t != nil {
			t.Stop()
		}
	}
	*n = Node{
		world:           w,
		name:            name,
		mac:             macOf(fmt.Sprint(name, " ", w.machinesCreated+1)),
		agent:           n.agent,
		agentStarts:     n.agentStarts,
		effects:         n.effects,
		journal:         n.journal,
		marked:          n.marked,
		foreignVersion:  n.foreignVersion + 1,
		commands:        n.commands,
		pendingTimeouts: n.pendingTimeouts,
		pauses:          n.pauses,
		nodeConfig:      n.nodeConfig,
		encryption:      encryption{ticking: n.encryption.ticking},
	}
	if spare := name + "/" + Spare; slices.Contains(w.fabric.Ports(), spare) {
		if err := w.fabric.Detach(spare); err != nil {
			return nil, err
		}
	}
	return n, w.fabric.Detach(name)
}

// ChangeNode changes the uplink of a running node. Each address in ips replaces the node's address of the same IP
// family, and the kubelet reports it in the Node. A non-zero mtu becomes the uplink's MTU. The agent is not restarted
// by this call, and has to notice the changes by itself.
func (w *World) ChangeNode(n *Node, ips []netip.Addr, mtu int) error {
	if !n.up {
		return fmt.Errorf("node %s is off", n.name)
	}
	n.ByHand()
	if mtu != 0 {
		if _, err := n.ns.Exec(fmt.Sprintf("ip link set %s mtu %d", Uplink, mtu)); err != nil {
			return err
		}
	}
	if len(ips) == 0 {
		return nil
	}
	for _, ip := range ips {
		if err := n.replaceAddress(ip); err != nil {
			return err
		}
	}
	if n.agent != nil {
		n.agent.addressChangedAt = new(w.Now())
	}
	w.addOnLinkRoutes(n.ns)
	w.updateSubnetRoutes()
	w.networkChanged()
	if err := errors.Join(n.announce(), w.Kube.RegisterNode(n.registration())); err != nil {
		return err
	}
	kubeletOf(w).NodeMoved(n.name)
	return nil
}

func (n *Node) replaceAddress(ip netip.Addr) error {
	w, old := n.world, n.transport(ip.Is6())
	n.setTransport(ip)
	if n.ns.HasAddress(old) { // it may have been deleted by hand
		if err := n.ns.DelAddress(Uplink, netip.PrefixFrom(old, w.prefixLen(old))); err != nil {
			return err
		}
	}
	if err := n.ns.AddAddress(Uplink, netip.PrefixFrom(ip, w.prefixLen(ip))); err != nil {
		return err
	}
	// A link loses its routes with its last IPv4 address.
	if nw, _ := w.separateNets.Of(n.name, ip.Is6()); nw.DefaultRoute == Uplink && Subnet(ip).Contains(nw.Router) {
		if _, err := n.ns.Exec(nw.DefaultRouteCommand()); err != nil {
			return err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(w.nets)) {
		if nw := w.nets[name]; !n.ns.SourceTo(nw.gateway()).IsValid() && ip.Is4() && nw.router.Is4() {
			w.addRouteTo(n.ns, nw, Uplink)
		}
	}
	return nil
}

// RestoreAPI restores the API server from the last kube.Cluster.Backup. The kubelets then report their nodes and Pods
// again, and the Nodes of removed machines are deleted again.
func (w *World) RestoreAPI() error {
	if err := w.Kube.Restore(); err != nil {
		return err
	}
	w.deleteRemovedNodes()
	for _, n := range w.nodeOrder {
		if err := w.Kube.ReportNode(n.registration(), n.up); err != nil {
			return err
		}
	}
	kubeletOf(w).Resync()
	return nil
}

// FillConntrack simulates idle connections of other software, which occupy count entries of the node's conntrack table.
func (w *World) FillConntrack(n *Node, count int) error {
	if !n.up {
		return fmt.Errorf("node %s is off", n.name)
	}
	n.ByHand()
	n.commands++
	n.ns.FillConntrack(count)
	return nil
}
