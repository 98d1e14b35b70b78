package tank

import "strings"

// AddExternal adds a host outside the cluster, which listens on TCP and UDP port 8080. Use its name as the client or
// the target of a [Connection].
func (k *Tank) AddExternal(name string) *Tank {
	k.t.Helper()
	return k.Do("external " + name)
}

// A Network is a subnet on a link of its own, with a router at its first address. See [Tank.AddNetwork].
type Network struct {
	// Name also stands for the router in a partition.
	Name string
	CIDR string
	// Nodes lists the nodes whose second card, eth1, is in the network. The cluster needs the option nics=2 for that.
	Nodes []string
	// DefaultRoute is the card, "eth0" or "eth1", by which the default route of these nodes leads to the router. If it
	// is empty, they get no default route.
	DefaultRoute string
	// Hosts names new hosts in the network, like those of [Tank.AddExternal].
	Hosts []string
}

// AddNetwork adds a network with its router and hosts. Use [Tank.Isolate] with a name such as "n2/eth1" to disconnect
// one card.
//
//	k.AddNetwork(tank.Network{Name: "public", CIDR: "172.20.0.0/24", Nodes: []string{"n2"}, Hosts: []string{"ext"}})
func (k *Tank) AddNetwork(n Network) *Tank {
	k.t.Helper()
	line := "network " + n.Name + " cidr=" + n.CIDR
	if len(n.Nodes) > 0 {
		line += " nodes=" + strings.Join(n.Nodes, ",")
	}
	if n.DefaultRoute != "" {
		line += " default-route=" + n.DefaultRoute
	}
	k.Do(line)
	for _, host := range n.Hosts {
		k.Do("external " + host + " net=" + n.Name)
	}
	return k
}

// LabelNode adds labels to a node, or changes their values.
func (k *Tank) LabelNode(node string, labels Labels) *Tank {
	k.t.Helper()
	return k.Patch("node", node, metadataPatch("labels", labels, nil))
}

// UnlabelNode removes labels from a node.
func (k *Tank) UnlabelNode(node string, keys ...string) *Tank {
	k.t.Helper()
	return k.Patch("node", node, metadataPatch("labels", nil, keys))
}

// AnnotateNode sets an annotation of a node.
//
//	k.AnnotateNode("n2", "node.antrea.io/max-egress-ips", "0")
func (k *Tank) AnnotateNode(node, key, value string) *Tank {
	k.t.Helper()
	return k.Patch("node", node, metadataPatch("annotations", map[string]string{key: value}, nil))
}

// UnannotateNode removes annotations from a node.
func (k *Tank) UnannotateNode(node string, keys ...string) *Tank {
	k.t.Helper()
	return k.Patch("node", node, metadataPatch("annotations", nil, keys))
}

// Cordon marks a node as unschedulable, as kubectl cordon does. The addresses that the node holds from an
// ExternalIPPool, such as Egress IPs, then move to other nodes, if any can take them.
func (k *Tank) Cordon(node string) *Tank {
	k.t.Helper()
	return k.Patch("node", node, `{"spec":{"unschedulable":true}}`)
}

// Uncordon marks a node as schedulable again.
func (k *Tank) Uncordon(node string) *Tank {
	k.t.Helper()
	return k.Patch("node", node, `{"spec":{"unschedulable":false}}`)
}

// AddAddress adds an IP address to a node's uplink, as an administrator does for a static Egress IP.
func (k *Tank) AddAddress(node, ip string) *Tank {
	k.t.Helper()
	return k.Do("address " + node + " add " + ip)
}

// RemoveAddress removes an IP address from a node's uplink.
func (k *Tank) RemoveAddress(node, ip string) *Tank {
	k.t.Helper()
	return k.Do("address " + node + " del " + ip)
}
