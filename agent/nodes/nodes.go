// Package nodes renders what a node has whatever runs on it (unit host) and the way to every other
// node (units node/<name>), and to each Pod there that has its address from an IPPool (units podip/<address>).
package nodes

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/datapath/ovsdb"
)

// Nodes is the concern.
type Nodes struct {
	env        *tables.Env
	neighbours *tables.Resolver
	alive      []string // members at the last event
	// clearing is set from a write of the Node's conditions until clearWait after its answer.
	clearing  bool
	clearWait time.Duration
}

// New returns the concern.
func New(env *tables.Env) *Nodes { return &Nodes{env: env, neighbours: tables.NewResolver(env)} }

func (n *Nodes) Kinds() []string { return []string{"host", "node", "podip"} }

func (n *Nodes) Restore([]datapath.Object) { n.env.Dirty(tables.HostUnit) }

func (n *Nodes) Ready(kind string) bool {
	if kind == "host" {
		return n.env.AllSynced(tables.FactPorts, tables.FactLinks)
	}
	return n.env.AllSynced(boundary.KindNode, tables.FactPorts, tables.FactLinks) &&
		(kind != "podip" || n.env.AllSynced(boundary.KindIPPool))
}

func (n *Nodes) Handle(ev any, old runtime.Object) {
	if n.env.NodePortsChanged() {
		n.env.Dirty(tables.HostUnit)
	}
	switch e := ev.(type) {
	case boundary.ObjectEvent:
		switch e.Kind {
		case boundary.KindNode:
			n.nodeChanged(e.Key, old)
		case boundary.KindIPPool:
			n.ipPoolChanged(e.Key, old)
		}
	case boundary.SyncedEvent:
		if e.Kind == boundary.KindNode {
			n.setPeers()
			n.env.Dirty(tables.HostUnit)
		}
	case datapath.DisconnectEvent:
		if e.Connected {
			n.neighbours.Again()
		}
	case boundary.MembersEvent:
		n.membersChanged(e.Alive)
	case datapath.PortEvent:
		if e.Name == n.env.Cfg.ToHost.Name || e.Name == n.env.Cfg.ToNodes.Name {
			n.all()
		}
	case datapath.LinkEvent:
		if e.Name == n.env.Cfg.ToHost.Name {
			n.all()
		}
	}
}

func (n *Nodes) nodeChanged(name string, old runtime.Object) {
	cur := n.env.Nodes[name]
	if o, ok := old.(*corev1.Node); ok {
		if cur != nil && tables.SameAddresses(o, cur) {
			return // status heartbeats and labels are nothing to the datapath
		}
		for _, a := range tables.NodeAddresses(o) {
			n.neighbours.Forget(a)
		}
	}
	n.setPeers()
	if name == n.env.Cfg.NodeName {
		n.env.Dirty(tables.HostUnit)
		return
	}
	n.env.Dirty("node/" + name)
	n.podIPsOf(name)
}

// membersChanged asks again for the neighbours of nodes that are back.
func (n *Nodes) membersChanged(alive []string) {
	if !n.env.Cfg.HasTunnel() {
		return
	}
	for _, name := range alive {
		if _, was := slices.BinarySearch(n.alive, name); was || n.alive == nil {
			continue
		}
		if node := n.env.Nodes[name]; node != nil && name != n.env.Cfg.NodeName {
			for _, a := range tables.NodeAddresses(node) {
				n.neighbours.Forget(a)
			}
			n.resolve(node, "back")
		}
	}
	n.alive = alive
}

func (n *Nodes) all() {
	n.env.Dirty(tables.HostUnit)
	//determinism:ignore units are rendered in the order of their names, whatever order they were marked in
	for name := range n.env.Nodes {
		if name != n.env.Cfg.NodeName {
			n.env.Dirty("node/" + name)
			n.podIPsOf(name)
		}
	}
}

// setPeers tells the membership which nodes there are. A node that is not Linux runs no agent.
func (n *Nodes) setPeers() {
	if !n.env.AllSynced(boundary.KindNode) {
		return
	}
	peers := map[string]netip.Addr{}
	//determinism:ignore each node has an entry of its own
	for name, node := range n.env.Nodes {
		if node.Labels[corev1.LabelOSStable] == "windows" {
			continue
		}
		for _, v6 := range []bool{false, true} {
			if a, ok := tables.NodeTransport(node, v6); ok {
				peers[name] = a
				break
			}
		}
	}
	n.env.Members.SetPeers(peers)
}

func (n *Nodes) Render(unit string) tables.Rendering {
	l := &pipeline.List{}
	var prec datapath.Precedence
	if unit == tables.HostUnit {
		n.host(l)
	} else if ip, ok := strings.CutPrefix(unit, podIP); ok {
		n.podIP(l, unit, ip)
	} else {
		name := unit[len("node/"):]
		if node := n.env.Nodes[name]; node != nil && name != n.env.Cfg.NodeName {
			prec.Age = node.CreationTimestamp.Unix()
			n.peer(l, unit, node)
		}
	}
	return l.Rendering(prec)
}

func (n *Nodes) host(l *pipeline.List) {
	p := pipeline.Of(n.env.Tables)
	gw, err := ovsdb.NewPort(ovsdb.PortSpec{
		Name: n.env.Cfg.ToHost.Name, Type: "internal", OFPortRequest: n.env.Cfg.ToHost.OFPort, MAC: p.GWMAC.String(),
		MTURequest:  uint16(n.env.Cfg.MTU),
		ExternalIDs: map[string]string{"towtank-type": ovsdb.RoleGateway},
	})
	pipeline.Add(l, gw, err)
	if n.env.Cfg.HasTunnel() {
		tun, err := ovsdb.NewPort(ovsdb.PortSpec{
			Name: n.env.Cfg.ToNodes.Name, Type: n.env.Cfg.Tunnel, OFPortRequest: n.env.Cfg.ToNodes.OFPort,
			Options:     map[string]string{"key": "flow", "remote_ip": "flow"},
			ExternalIDs: map[string]string{"towtank-type": ovsdb.RoleTunnel},
		})
		pipeline.Add(l, tun, err)
	}
	p.Netfilter(l)
	if n.env.Links[n.env.Cfg.ToHost.Name].Present {
		p.Gateway(l)
	}
	p.Static(l)
	if n.env.Cfg.ProxyAll && p.Ready() {
		for _, a := range tables.NodePortAddresses(n.env.Tables) {
			p.NodePortAddress(l, a)
		}
	}
}

func (n *Nodes) peer(l *pipeline.List, unit string, node *corev1.Node) {
	p := pipeline.Of(n.env.Tables)
	if !p.Ready() {
		return
	}
	if n.env.CutOff() {
		l.Say(boundary.Ref{Kind: "Node", Name: n.env.Cfg.NodeName}, "NoTunnels",
			"Pods of other nodes cannot be reached: %s", n.env.Features.NoTunnels)
	}
	for _, a := range tables.NodeAddresses(node) {
		if _, ok := n.env.Cfg.Gateway(a.Is6()); ok {
			p.PeerAddress(l, unit, a)
		}
	}
	for _, cidr := range tables.NodePodCIDRs(node) {
		n.way(l, unit, cidr, node)
	}
}

// way adds the way to Pods of another node.
func (n *Nodes) way(l *pipeline.List, unit string, to netip.Prefix, node *corev1.Node) {
	p := pipeline.Of(n.env.Tables)
	peer, ok := peerAddress(n.env.Tables, node, to.Addr().Is6())
	if _, family := n.env.Cfg.Gateway(to.Addr().Is6()); !ok || !family {
		return
	}
	p.PeerFlows(l, unit, to, peer)
	if n.env.Links[n.env.Cfg.ToHost.Name].Present {
		p.PeerRoutes(l, to, peer)
	}
}

// peerAddress returns the transport address by which Pods of the family are reached: that of the same
// family if both nodes have one, else the other (a tunnel carries both).
func peerAddress(t *tables.Tables, node *corev1.Node, v6 bool) (netip.Addr, bool) {
	for _, f := range []bool{v6, !v6} {
		if _, ok := t.Cfg.Transport(f); !ok {
			continue
		}
		if a, ok := tables.NodeTransport(node, f); ok {
			return a, true
		}
	}
	return netip.Addr{}, false
}

// Realised implements tables.Concern: a peer's tunnel neighbour is asked for ahead of the first packet.
func (n *Nodes) Realised(unit string) {
	if !strings.HasPrefix(unit, "node/") || !n.env.Cfg.HasTunnel() {
		return
	}
	node := n.env.Nodes[unit[len("node/"):]]
	if node == nil {
		return
	}
	n.resolve(node, "")
}

// resolve asks for the addresses by which the Pods of a node are reached.
func (n *Nodes) resolve(node *corev1.Node, reason string) {
	for _, cidr := range tables.NodePodCIDRs(node) {
		if a, ok := peerAddress(n.env.Tables, node, cidr.Addr().Is6()); ok && n.env.Cfg.NeedsTunnel(a) {
			n.neighbours.Want(a, reason)
		}
	}
}

func (n *Nodes) Refused(string, error) {}
