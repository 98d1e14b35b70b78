package tank

import (
	"net/netip"
	"strings"
)

// AddExternal adds a host outside the cluster, which listens on TCP and UDP port 8080. Use its name as the client or
// the target of a [Connection].
func (k *Tank) AddExternal(name string) *Tank {
	k.t.Helper()
	return k.Do("external " + name)
}

// LabelNode adds labels to a node, or changes their values.
func (k *Tank) LabelNode(node string, labels Labels) *Tank {
	k.t.Helper()
	return k.Patch("node", node, labelPatch(labels, nil))
}

// UnlabelNode removes labels from a node.
func (k *Tank) UnlabelNode(node string, keys ...string) *Tank {
	k.t.Helper()
	return k.Patch("node", node, labelPatch(nil, keys))
}

// Cordon marks a node as unschedulable, as kubectl cordon does. Addresses from pools then move to other nodes, if any
// can take them.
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

// Holders returns the names of the running nodes that have an IP address, such as an Egress IP, on one of their
// interfaces. It inspects the nodes, and ignores the status of Egresses and Services.
func (k *Tank) Holders(ip string) []string {
	k.t.Helper()
	address, err := netip.ParseAddr(ip)
	if err != nil {
		k.t.Fatalf("%v", err)
	}
	k.settleOrWarn()
	k.lock.Lock()
	defer k.lock.Unlock()
	return k.live.Holders(address)
}

// Holder returns the name of the node that has an IP address. It fails the test unless [Tank.Holders] finds exactly one
// node.
func (k *Tank) Holder(ip string) string {
	k.t.Helper()
	holders := k.Holders(ip)
	if len(holders) != 1 {
		k.t.Fatalf("want one node to hold %s, found [%s]", ip, strings.Join(holders, " "))
	}
	return holders[0]
}
