package tank

// AddExternal adds a host outside the cluster, which listens on TCP and UDP port 8080. Use its name as the client or
// the target of a [Connection].
func (k *Tank) AddExternal(name string) *Tank {
	k.t.Helper()
	return k.Do("external " + name)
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
