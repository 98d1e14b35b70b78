package history

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/underlay"
)

// runningPods caches the running Pods. The cache is valid while the world's event counter equals listedAt.
type runningPods struct {
	all       []*sim.Source
	byAddress map[netip.Addr]*sim.Source
	listedAt  uint64
	// lastByNode holds, for each node and address, the last Pod that had the address. An entry stays until the agent
	// has removed the Pod's flows.
	lastByNode map[*sim.Node]map[netip.Addr]*sim.Source
}

// Running returns the running Pods that have their own network namespace. The caller must not modify the list.
func (c *Cluster) Running() []*sim.Source {
	w := c.World
	p := &c.pods
	if p.byAddress != nil && p.listedAt == w.Events() {
		return p.all
	}
	p.all = nil
	p.byAddress = map[netip.Addr]*sim.Source{}
	p.listedAt = w.Events()
	if p.lastByNode == nil {
		p.lastByNode = map[*sim.Node]map[netip.Addr]*sim.Source{}
	}
	for _, key := range w.RunningPods() {
		if src, err := w.PodSource(key); err == nil && src.NS != nil && src.Pod != "" {
			p.all = append(p.all, src)
			p.byAddress[src.Addr(false)], p.byAddress[src.Addr(true)] = src, src
			if p.lastByNode[src.Node] == nil {
				p.lastByNode[src.Node] = map[netip.Addr]*sim.Source{}
			}
			p.lastByNode[src.Node][src.Addr(false)], p.lastByNode[src.Node][src.Addr(true)] = src, src
		}
	}
	delete(p.byAddress, netip.Addr{})
	for _, n := range w.Nodes() {
		if len(p.lastByNode[n]) > 0 && n.AgentRuns() && n.Idle() {
			maps.DeleteFunc(p.lastByNode[n], func(a netip.Addr, pod *sim.Source) bool {
				return p.byAddress[a] != pod && !n.HasContainerAt(a)
			})
		}
	}
	return p.all
}

// SourceAt returns the running Pod whose first interface has the address a, or nil.
func (c *Cluster) SourceAt(a netip.Addr) *sim.Source {
	c.Running()
	if pod := c.pods.byAddress[a]; pod != nil && c.World.PodRuns(pod.Pod) {
		return pod
	}
	return nil
}

// PodAt returns the namespace/name of the running Pod whose first interface has the address a, or "".
func (c *Cluster) PodAt(a netip.Addr) string {
	if pod := c.SourceAt(a); pod != nil {
		return pod.Pod
	}
	return ""
}

// NodeOfPodAt returns the node of the running Pod whose first interface has the address a, or nil.
func (c *Cluster) NodeOfPodAt(a netip.Addr) *sim.Node {
	if pod := c.SourceAt(a); pod != nil {
		return pod.Node
	}
	return nil
}

// LastPodAt returns the last Pod on node n that had the address a. It returns nil if there was none, or if the node can
// no longer have flows for that Pod.
func (c *Cluster) LastPodAt(n *sim.Node, a netip.Addr) *sim.Source { return c.pods.lastByNode[n][a] }

// Intact reports whether the given Pod is running, the scenario has run no command in the Pod, and the Pod's node has
// received the Pod object.
func (c *Cluster) Intact(pod *sim.Source) bool {
	return c.World.PodRuns(pod.Pod) && !c.World.Tampered(pod.Pod) && pod.Node.Told().Pods[pod.Pod] != nil
}

// InTransit reports whether the address a belongs to a Pod sandbox on node n that no running Pod uses. Such a sandbox
// is being created or removed, or has been replaced by a new sandbox of the same Pod.
func (c *Cluster) InTransit(n *sim.Node, a netip.Addr) bool {
	if c.PodAt(a) != "" || n.Netns().HasAddress(a) {
		return false
	}
	return c.MachineWith(a) == n.Name()
}

// MachineWith returns the name of the first node or external host that has the address a, on its host or in a
// container. It returns "" if there is none.
func (c *Cluster) MachineWith(a netip.Addr) string {
	machine, _ := c.World.Answers(netip.AddrPortFrom(a, 0), 0)
	return machine
}

// MachinesWith returns the names of the nodes, external hosts and routers that would reply to an ARP request for the
// address a. It includes machines that are down.
func (c *Cluster) MachinesWith(a netip.Addr) (out []string) {
	for _, n := range c.World.Nodes() {
		if n.Netns().Holds(a) {
			out = append(out, n.Name())
		}
	}
	if x := c.ExternalAt(a); x != nil {
		out = append(out, x.Name())
	}
	for _, nw := range c.World.SeparateNetworks() {
		if a == nw.Router || a == nw.Gateway() {
			out = append(out, nw.Name)
		}
	}
	return out
}

// Listens reports whether a process listens on the given address and port, for the IP protocol number proto.
func (c *Cluster) Listens(at netip.AddrPort, proto uint8) bool {
	_, ok := c.World.Answers(at, proto)
	return ok
}

// PodNetwork returns the node whose Pod CIDR contains the address a. For an address that an IPPool has allocated to a
// Pod, it returns that Pod's node. For any other address, it returns nil.
func (c *Cluster) PodNetwork(a netip.Addr) *sim.Node {
	for _, n := range c.World.Nodes() {
		if invariant.InPrefixes(n.PodCIDRs(), a) {
			return n
		}
	}
	for _, o := range c.World.Kube.List(kube.KindIPPool) {
		for _, s := range o.(*v1beta1.IPPool).Status.IPAddresses {
			if s.Owner.Pod != nil && s.IPAddress == a.String() {
				return c.World.Node(s.Owner.Pod.Node)
			}
		}
	}
	return nil
}

// EverPooled reports whether any node has ever received an IPPool whose status lists the address a as allocated.
func (c *Cluster) EverPooled(a netip.Addr) bool { return c.everPooled[a.String()] }

// IsTransport reports whether the address a is the transport address or InternalIP of a node. At those, the other
// nodes reach the node.
func (c *Cluster) IsTransport(a netip.Addr) bool {
	return slices.ContainsFunc(c.World.Nodes(), func(n *sim.Node) bool { return IsPrimary(n, a) })
}

// IsPrimary reports whether the address a is a transport address or an InternalIP of the node n.
func IsPrimary(n *sim.Node, a netip.Addr) bool {
	return n.Transport(a.Is6()) == a || (underlay.IsManagement(a) && slices.Contains(n.InternalIPs(), a))
}

// IsEgressIP reports whether ip is an address of an Egress whose status names a node.
func (c *Cluster) IsEgressIP(ip netip.Addr) bool {
	for _, o := range c.World.Kube.List(kube.KindEgress) {
		if e := o.(*v1beta1.Egress); e.Status.EgressNode != "" && reference.Names(e, ip) {
			return true
		}
	}
	return false
}

// ExternalAt returns the external host that has the address a, or nil if there is none.
func (c *Cluster) ExternalAt(a netip.Addr) *sim.External {
	for _, x := range c.World.Externals() {
		if x.Addr(a.Is6()) == a {
			return x
		}
	}
	return nil
}

// Loss returns the percentage of frames that are lost between the machines named a and b. If the two directions differ,
// it returns the larger value.
func (c *Cluster) Loss(a, b string) (percent int) {
	for _, l := range c.World.Losses() {
		from, _, _ := strings.Cut(l.A, "/") // the loss may concern one card of a machine
		to, _, _ := strings.Cut(l.B, "/")
		if (from == a && to == b) || (from == b && to == a) {
			percent = max(percent, l.Percent)
		}
	}
	return percent
}
