package tank

import (
	"net/netip"
	"strings"
)

// AddExternal adds a host outside the cluster, which listens on TCP and UDP port 8080.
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

// Cordon marks a node as unschedulable, as kubectl cordon does.
func (k *Tank) Cordon(node string) *Tank {
	k.t.Helper()
	return k.Patch("node", node, `{"spec":{"unschedulable":true}}`)
}

// Uncordon marks a node as schedulable.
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

// Holders returns the nodes that are powered on and have an IP address on one of their interfaces. It looks at the
// nodes, not at the status of an Egress or a Service.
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

// Holder returns the one node of [Tank.Holders]. The test ends if there are none, or several.
func (k *Tank) Holder(ip string) string {
	k.t.Helper()
	holders := k.Holders(ip)
	if len(holders) != 1 {
		k.t.Fatalf("want one node to hold %s, found [%s]", ip, strings.Join(holders, " "))
	}
	return holders[0]
}
