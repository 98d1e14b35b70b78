package state

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/nodes/misreport"
)

// This file keeps a Node's own address when its kubelet reports an address from a pool instead; see package misreport.

// Misreports returns the corrections that were applied to the InternalIPs of n.
func Misreports(n *Node) misreport.List { return n.misreports }

// correctedNode extracts a Node from the API object as NodeOf does, but does not wait for the annotation with which
// the node's agent corrects an InternalIP. Until that arrives, the controller would give the Egress another address.
func (v *View) correctedNode(name string, object *corev1.Node) *Node {
	reported := nodeWith(object, nil)
	var corrections misreport.List
	for _, v6 := range []bool{false, true} {
		ip, has := reported.internal.get(v6)
		if !has {
			continue
		}
		if own := v.formerInternalIP(name, reported, ip); own.IsValid() && own != ip {
			corrections = append(corrections, misreport.Correction{Reported: ip, Own: own})
		}
	}
	published := misreport.Of(object)
	if name == v.Cfg.NodeName {
		return nodeWith(object, append(corrections, published...)) // this agent is the source of the annotation
	}
	return nodeWith(object, append(published, corrections...))
}

// formerInternalIP returns the address that the named node still has, although its Node reports the InternalIP ip. The
// result is invalid if there is no reason to doubt ip.
func (v *View) formerInternalIP(name string, reported *Node, ip netip.Addr) netip.Addr {
	if name == v.Cfg.NodeName {
		// The agent would have restarted if the node's own address had changed; see nodeconfig.Watcher.
		devices := v.Cfg.Interfaces()
		if own := devices[len(devices)-1].Address(ip.Is6()).Addr(); !slices.Contains(reported.Addresses, own) {
			return own
		}
	}
	former := v.Nodes.Peek(name)
	if former == nil || former.Created != reported.Created {
		return netip.Addr{}
	}
	isHeld := func(at EgressAt) bool { return at.FromPool && at.Holder == name }
	if former.misreports.Own(ip) == ip && !slices.ContainsFunc(v.EgressesAt.Peek(ip), isHeld) {
		return netip.Addr{}
	}
	own, _ := former.internal.get(ip.Is6())
	return own
}
