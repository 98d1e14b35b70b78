package reference

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
)

// agentInternalPrefixes are the IPv6 addresses that the agent uses only between a node's switch and its host. Their
// IPv4 counterparts need no entry: they are link-local, so the API server refuses them as external IPs.
var agentInternalPrefixes = []netip.Prefix{
	netip.MustParsePrefix("fc01:0:0:1::/64"), netip.MustParsePrefix("fc01::aabb:ccdd:eefe/127"),
}

// isAssignedTo reports whether address a is a ClusterIP or a load balancer IP of the Service.
func isAssignedTo(svc *corev1.Service, a netip.Addr) bool {
	if containsIP(svc.Spec.ClusterIPs, a) || containsIP([]string{svc.Spec.ClusterIP}, a) {
		return true
	}
	hasAddress := func(in corev1.LoadBalancerIngress) bool { return containsIP([]string{in.IP}, a) }
	return svc.Spec.Type == corev1.ServiceTypeLoadBalancer &&
		slices.ContainsFunc(svc.Status.LoadBalancer.Ingress, hasAddress)
}

// egressesWith returns the Egresses that have address a in their spec or their status, in no particular order.
func (v *View) egressesWith(a netip.Addr) (list []*v1beta1.Egress) {
	for _, e := range v.Egresses { //determinism:ignore callers ask whether any is so
		if Names(e, a) {
			list = append(list, e)
		}
	}
	return list
}

// mayUseExternalIP reports whether Services in the given namespace may use address a as an external IP. The first of
// these rules that applies decides:
//   - A ClusterIP or load balancer IP is available only to the namespaces of the Services that it is assigned to.
//   - Any other address in a Service CIDR is available to no namespace.
//   - An Egress IP is available to the namespaces whose Pods its Egresses can select.
//   - Any other address is available, except for the agent's internal addresses.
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

// isHostPortOfOtherNamespace reports whether a Pod on this node uses the port as a hostPort, and is not in the given
// namespace.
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

// isNodeComponentPort reports whether the port is used by Geneve, VXLAN, the kubelet or the agents' gossip protocol. A
// node may need these ports on any of its addresses.
func isNodeComponentPort(port uint16) bool {
	return slices.Contains([]uint16{genevePort, vxlanPort, 10250, 10351}, port)
}

const genevePort, vxlanPort = 6081, 4789

// claimPriority ranks the Service svc among several Services that use address a with the same port. The role r says how
// svc uses the address. A ClusterIP or node port has priority 2, a load balancer IP has 1, and an external IP has 0.
// The Service with the highest priority gets the traffic, and the oldest wins a tie.
func (v *View) claimPriority(svc *corev1.Service, r role, a netip.Addr) int {
	switch {
	case r == roleCluster, r == roleNode:
		return 2
	case v.servesLoadBalancerIP(svc, a):
		return 1
	}
	return 0
}

// exceedsShare reports whether the Services in the namespace have more external IPs and load balancer IPs than nodes
// are guaranteed to serve. The limit Options.MostAddresses is divided equally among the namespaces that have such
// addresses. Without that limit, the result is false.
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
