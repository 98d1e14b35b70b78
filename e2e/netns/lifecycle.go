//go:build linux

package netns

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim/host"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
	"towtank/sim/packet"
)

// nodes returns the machines of the cluster, in the order in which they joined. The caller must not change the list.
func (c *cluster) nodes() []*machine {
	if list := c.machines.Load(); list != nil {
		return *list
	}
	return nil
}

func (c *cluster) setNodes(list []*machine) { c.machines.Store(&list) }

// joinNode boots a new machine in a running cluster, as sim.World.JoinNode does.
func (c *cluster) joinNode(t lang.NodeJoin) error {
	n := runner.NodeOf(t)
	if node, exists := c.get(kube.KindNode, "", t.Name).(*corev1.Node); exists {
		for _, text := range node.Spec.PodCIDRs {
			if cidr, err := netip.ParsePrefix(text); err == nil {
				n.PodCIDRs = append(slices.Clip(n.PodCIDRs), cidr)
			}
		}
	}
	if c.machine(t.Name) == nil {
		c.stopTimers(t.Name)
	}
	if err := c.addNode(n); err != nil {
		return err
	}
	c.containers.do(func(k *kubelet.Kubelet[*podNetns]) { c.containers.enqueue(k.NodeUp(t.Name)...) })
	return c.machine(t.Name).announce()
}

// deletionTimerKey returns a key for the map cluster.timers. The timer under this key deletes the Node object some time
// after the node's machine was removed.
func deletionTimerKey(node string) string { return "delete " + node }

func (c *cluster) stopTimers(node string) {
	for _, key := range []string{node, deletionTimerKey(node)} {
		if t := c.timers[key]; t != nil {
			t.Stop()
		}
	}
}

func (c *cluster) removeNode(t lang.NodeRemove) error {
	return c.onMachine(t.Node.Name, "node-remove", func(m *machine) error {
		if err := c.nodeDown(lang.NodeDown{Node: t.Node}); err != nil {
			return err
		}
		c.setNodes(slices.DeleteFunc(slices.Clone(c.nodes()), func(o *machine) bool { return o == m }))
		c.removed = append(c.removed, m.name)
		m.close()
		c.containers.do(func(k *kubelet.Kubelet[*podNetns]) { k.NodeGone(m.name) })
		remove := func() { c.api.Do(func(k *kube.Cluster) { k.RemoveNode(m.name) }) }
		if t.DeleteAfter == 0 {
			remove()
		} else {
			c.timers[deletionTimerKey(m.name)] = time.AfterFunc(t.DeleteAfter, remove)
		}
		c.api.ClearFaults(m.name)
		return c.api.Watch(m.name, "release", nil, 0)
	})
}

// deleteRemovedNodes immediately deletes the Node and Pod objects of the machines that the scenario has removed. It
// skips a node that has since rejoined under the same name.
func (c *cluster) deleteRemovedNodes() {
	for _, name := range c.removed {
		if c.machine(name) == nil {
			c.api.Do(func(k *kube.Cluster) { k.RemoveNode(name) })
		}
	}
}

func (c *cluster) changeNode(t lang.NodeChange) error {
	return c.onMachine(t.Node.Name, "node-change", func(m *machine) error {
		if !m.isUp() {
			return fmt.Errorf("node %s is off", m.name)
		}
		defer m.forgetForeign()
		var errs []error
		if t.MTU != 0 {
			m.mtu = t.MTU
			errs = append(errs, m.setMTU())
		}
		for _, ip := range t.IPs {
			errs = append(errs, m.replaceAddress(ip))
		}
		if err := errors.Join(errs...); err != nil {
			return fmt.Errorf("%w: %w", runner.ErrTank, err)
		}
		if len(t.IPs) == 0 {
			return nil
		}
		err := c.do(func(k *kube.Cluster) error { return k.RegisterNode(m.registration()) })
		c.containers.do(func(k *kubelet.Kubelet[*podNetns]) { k.NodeMoved(m.name) })
		return errors.Join(err, m.announce(), c.routePods())
	})
}

// setMTU applies m.mtu to the node's uplink, and to the other end of that link on the bridge that connects the nodes.
// It does nothing unless a scenario step has set an MTU.
func (m *machine) setMTU() error {
	if m.mtu == 0 {
		return nil
	}
	command := fmt.Sprintf("ip link set %s mtu %d", uplink, m.mtu)
	if !onKernel() { // both devices are ports of a bridge
		command = fmt.Sprintf("ovs-vsctl set interface %s mtu_request=%d -- set interface %s mtu_request=%[2]d",
			physical, m.mtu, uplink)
	}
	if err := m.c.fabric.SetMTU(m.name, m.mtu); err != nil {
		return err
	}
	_, err := m.exec(command)
	return err
}

func (m *machine) replaceAddress(address netip.Addr) error {
	old := m.transport(address.Is6())
	s := m.netns()
	m.setTransport(address)
	onLink := func(a netip.Addr) string { return netip.PrefixFrom(a, transportBits(a)).String() }
	if m.hasAddress(old) { // it may have been deleted by hand
		if _, err := s.Run(ipCommand(old, "address", "del", onLink(old), "dev", uplink)...); err != nil {
			return err
		}
	}
	if _, err := s.Run(ipCommand(address, "address", "add", onLink(address), "dev", uplink)...); err != nil {
		return err
	}
	for _, n := range m.c.networks {
		_ = m.routeTo(s, n) // fails if the route still exists; it is lost only with the link's last IPv4 address
	}
	if nw, _ := m.c.separateNetworks().Of(m.name, address.Is6()); nw.DefaultRoute == uplink {
		_, err := s.Run(strings.Fields(nw.DefaultRouteCommand())...)
		return err
	}
	return nil
}

// announce sends a gratuitous ARP or an unsolicited neighbour advertisement for each of the node's primary addresses.
// Neighbours need the announcement because another machine may have had the address a moment ago.
func (m *machine) announce() error {
	mac, err := packet.ParseMAC(m.mac)
	for _, ip := range m.addresses() {
		frame, failed := packet.Marshal(host.Announcement(ip, mac))
		err = errors.Join(err, failed, m.netns().Peer.Transmit(uplink, frame))
	}
	if err != nil {
		return fmt.Errorf("%w: announcing node %s: %w", runner.ErrTank, m.name, err)
	}
	return nil
}

// restoreAPI restores the API server from its backup, as sim.World.RestoreAPI does. It then updates the Node objects to
// match the machines, and makes the kubelet resync its Pods.
func (c *cluster) restoreAPI(lang.APIRestore) (err error) {
	// Hold the kubelet's lock throughout, so that it syncs no Pod before it knows of the restore.
	c.containers.do(func(l *kubelet.Kubelet[*podNetns]) {
		if err = c.api.Restore(); err != nil {
			return
		}
		c.deleteRemovedNodes()
		for _, m := range c.nodes() {
			registration := m.registration()
			up := m.isUp()
			err = errors.Join(err, c.do(func(k *kube.Cluster) error { return k.ReportNode(registration, up) }))
		}
		l.Resync()
	})
	return err
}
