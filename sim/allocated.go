package sim

import "net/netip"

// AllocatedAddresses returns the sorted addresses that the node's IPAM has allocated from its Pod CIDRs. The result
// stable is false while the agent is handling a CNI call, which may change them.
func (n *Node) AllocatedAddresses() (addresses []netip.Addr, stable bool) {
	return n.ipam.Addresses(), n.agent == nil || len(n.agent.calls) == 0
}

// LoseSandboxes makes the runtime of a node that is powered off forget its containers. Their addresses stay allocated,
// and the next boot sends no CNI DEL for them. LoseSandboxes does nothing if the node is up.
func (n *Node) LoseSandboxes() {
	if !n.up {
		kubeletOf(n.world).LoseSandboxes(n.name)
	}
}
