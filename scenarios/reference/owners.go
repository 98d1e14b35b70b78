package reference

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
)

// agentInternalPrefixes are the IPv6 addresses that exist only between a node's switch and its host. The API server refuses those
// of IPv4, which are link-local.
var agentInternalPrefixes = []netip.Prefix{
	netip.MustParsePrefix("fc01:0:0:1::/64"), netip.MustParsePrefix("fc01::aabb:ccdd:eefe/127"),
}

// isAssignedTo reports whether an address is a ClusterIP of a Service, or its load balancer's.
func isAssignedTo(svc *corev1.Service, a netip.Addr) bool {
	return containsIP(svc.Spec.ClusterIPs, a) || containsIP([]string{svc.Spec.ClusterIP}, a) ||
		(svc.Spec.Type == corev1.ServiceTypeLoadBalancer && slices.ContainsFunc(svc.Status.LoadBalancer.Ingress,
			func(in corev1.LoadBalancerIngress) bool { return containsIP([]string{in.IP}, a) }))
}

// egressesWith returns the Egresses that name an address, in their spec or their status.
func (v *View) egressesWith(a netip.Addr) (list []*v1beta1.Egress) {
	for _, e := range v.Egresses { //determinism:ignore callers ask whether any is so
		if Names(e, a) {
			list = append(list, e)
		}
	}
	return list
}

// mayUseExternalIP reports whether Services of a namespace may use an address as an external IP. An address that was given to
// Services is for their namespaces. Otherwise one of the Service network is for none, and an Egress IP for the
// namespaces whose Pods can leave with it.
func (v *View) mayUseExternalIP(namespace string, a netip.Addr) bool {
	var owners []string
	for _, svc := range v.Services { //determinism:ignore only membership is asked
		if isAssignedTo(svc, a) {
			owners = append(owners, svc.Namespace)
		}
	}
	if len(owners) > 0 || inPrefixes(v.Options.ServiceCIDRs, a) {
		return slices.Contains(owners, namespace)
	}
	egresses := v.egressesWith(a)
	ns := v.Namespaces[namespace]
	if len(egresses) == 0 {
		return !inPrefixes(agentInternalPrefixes, a)
	}
	return slices.ContainsFunc(egresses, func(e *v1beta1.Egress) bool {
		if to := e.Spec.AppliedTo; to.NamespaceSelector != nil {
			return ns != nil && matches(to.NamespaceSelector, ns.Labels)
		}
		return e.Spec.AppliedTo.PodSelector != nil
	})
}

// isHostPortOfOtherNamespace reports whether a Pod of this node in another namespace has a host port with this number.
func (v *View) isHostPortOfOtherNamespace(namespace string, port uint16) bool {
	has := func(c corev1.Container) bool {
		return slices.ContainsFunc(c.Ports, func(p corev1.ContainerPort) bool { return p.HostPort == int32(port) })
	}
	for _, pod := range v.Pods { //determinism:ignore it is an or
		if pod.Namespace != namespace && slices.ContainsFunc(pod.Spec.Containers, has) {
			return true
		}
	}
	return false
}

// isNodeComponentPort reports whether nodes may need a port on the addresses that they hold: that of Geneve, VXLAN, the
// kubelet or the agents' gossip.
func isNodeComponentPort(port uint16) bool {
	return slices.Contains([]uint16{genevePort, vxlanPort, 10250, 10351}, port)
}

const genevePort, vxlanPort = 6081, 4789

// claimPriority says which of the Services that have an address and port gets it: the highest, and among those the oldest.
// A ClusterIP comes before the address of a load balancer, and that before an external IP.
func (v *View) claimPriority(svc *corev1.Service, r role, a netip.Addr) int {
	switch {
	case r == roleCluster, r == roleNode:
		return 2
	case v.servesLoadBalancerIP(svc, a):
		return 1
	}
	return 0
}

// exceedsShare reports whether a namespace names more external addresses than it is sure to be served: an equal part of
// the limit for each namespace that names any.
func (v *View) exceedsShare(namespace string) bool {
	if v.Options.MostAddresses == 0 {
		return false
	}
	named := map[string]int{}
	for _, svc := range v.Services {
		if n := len(svc.Spec.ExternalIPs) + len(svc.Status.LoadBalancer.Ingress); n > 0 {
			named[svc.Namespace] += n
		}
	}
	return named[namespace]*len(named) > v.Options.MostAddresses
}
