package sim

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/sim/kube"
)

// nodeObject returns the named Node from the API server, or nil. A Node may be created before its machine.
func (w *World) nodeObject(name string) *corev1.Node {
	o, _ := w.Kube.Get(kube.KindNode, "", name)
	node, _ := o.(*corev1.Node)
	return node
}

// internalIP returns the Node's first IPv6 InternalIP if v6 is set, and otherwise its first IPv4 one. The result is
// invalid if there is none, or if node is nil.
func internalIP(node *corev1.Node, v6 bool) netip.Addr {
	for _, a := range cmp.Or(node, &corev1.Node{}).Status.Addresses {
		if ip, err := netip.ParseAddr(a.Address); err == nil && a.Type == corev1.NodeInternalIP && ip.Is6() == v6 {
			return ip
		}
	}
	return netip.Addr{}
}

// podCIDRsOf returns the Node's IPv4 Pod CIDR at index 0, and its IPv6 Pod CIDR at index 1. A missing CIDR is invalid.
// node may be nil.
func podCIDRsOf(node *corev1.Node) [2]netip.Prefix {
	return [2]netip.Prefix{podCIDROf(node, false), podCIDROf(node, true)}
}

// podCIDROf returns the Node's IPv6 Pod CIDR if v6 is set, and otherwise its IPv4 one. The result is invalid if there
// is none, or if node is nil.
func podCIDROf(node *corev1.Node, v6 bool) netip.Prefix {
	spec := &cmp.Or(node, &corev1.Node{}).Spec
	for _, text := range append(slices.Clip(spec.PodCIDRs), spec.PodCIDR) {
		if p, err := netip.ParsePrefix(text); err == nil && p.Addr().Is6() == v6 {
			return p.Masked()
		}
	}
	return netip.Prefix{}
}

// PortsAnnotation is the Node annotation that sets the OpenFlow port numbers on the node's bridge. Its value is a
// comma-separated list of NAME=NUMBER.
const PortsAnnotation = "towtank/ports"

func requestedPortNumbers(node *corev1.Node) map[string]uint32 {
	numbers := map[string]uint32{}
	for item := range strings.SplitSeq(cmp.Or(node, &corev1.Node{}).Annotations[PortsAnnotation], ",") {
		name, text, _ := strings.Cut(item, "=")
		if n, err := strconv.ParseUint(text, 10, 15); err == nil {
			numbers[name] = uint32(n)
		}
	}
	return numbers
}

// register creates the Node object of a new machine. existingNode is the API server's Node of that name, or nil. An
// existing Node is recreated with the machine's addresses and Pod CIDRs. It keeps its labels, annotations, taints,
// cordon, external IPs and readiness.
func (n *Node) register(existingNode *corev1.Node) error {
	k := n.world.Kube
	if existingNode == nil {
		return k.CreateNode(n.registration())
	}
	if err := k.Delete(kube.KindNode, "", n.name); err != nil { // Pod CIDRs are immutable
		return err
	}
	if err := k.CreateNode(n.registration()); err != nil {
		return err
	}
	node := n.world.nodeObject(n.name).DeepCopy()
	maps.Copy(node.Labels, existingNode.Labels)
	node.Annotations = existingNode.Annotations
	node.ResourceVersion = ""
	node.Spec.Taints = existingNode.Spec.Taints
	node.Spec.Unschedulable = existingNode.Spec.Unschedulable
	for _, a := range existingNode.Status.Addresses {
		if a.Type == corev1.NodeExternalIP {
			node.Status.Addresses = append(node.Status.Addresses, a)
		}
	}
	if slices.ContainsFunc(existingNode.Status.Conditions,
		func(c corev1.NodeCondition) bool { return c.Type == corev1.NodeReady }) {
		node.Status.Conditions = existingNode.Status.Conditions
	}
	if _, err := k.Update(node); err != nil {
		return err
	}
	_, err := k.UpdateStatus(node)
	return err
}

// isInNewSubnet reports whether the given address of the newest node is in a subnet that no earlier node is in. The
// other machines then need a route to that subnet. For the first node, the default subnet does not count as new.
func (w *World) isInNewSubnet(a netip.Addr) bool {
	before := w.nodeOrder[:len(w.nodeOrder)-1]
	return (len(before) > 0 || !InFirstSubnet(a)) && !slices.ContainsFunc(before, func(n *Node) bool {
		return Subnet(a).Contains(n.transport(a.Is6()))
	})
}
