package join

import (
	"net/netip"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/serviceip"
	"towtank/sim/kube"
)

// apiPort is the port of the simulated host behind the Service default/kubernetes.
const apiPort = 6443

var apiSlice = objectID{kube.KindEndpointSlice, "default/kubernetes"}

// setAPIServerEndpoint replaces the endpoints of the given EndpointSlice with the simulated host that stands in for the
// API server. This is needed because the real API server is not on the simulated network.
func (n *Nodes) setAPIServerEndpoint(slice *discoveryv1.EndpointSlice) {
	address := n.apiServerHost.Addr(slice.AddressType == discoveryv1.AddressTypeIPv6)
	if !address.IsValid() {
		return
	}
	slice.Endpoints = []discoveryv1.Endpoint{{Addresses: []string{address.String()},
		Conditions: discoveryv1.EndpointConditions{Ready: new(true)}}}
	slice.Ports = []discoveryv1.EndpointPort{{Name: new("https"), Port: new(int32(apiPort)),
		Protocol: new(corev1.ProtocolTCP)}}
}

// ensureAPIServerSlice creates an EndpointSlice for the Service default/kubernetes in the simulator, if the real API
// server has published none. If Towtank started that API server itself (Options.OwnsControlPlane), the slice is written
// to the API server too.
func (n *Nodes) ensureAPIServerSlice() {
	n.mu.Lock()
	defer n.mu.Unlock()
	service, found := n.local(objectID{kube.KindService, apiSlice.key}).(*corev1.Service)
	if !found || len(service.Spec.IPFamilies) == 0 || n.local(apiSlice) != nil {
		return
	}
	slice := &discoveryv1.EndpointSlice{AddressType: discoveryv1.AddressType(service.Spec.IPFamilies[0]),
		ObjectMeta: metav1.ObjectMeta{Namespace: service.Namespace, Name: service.Name, UID: "simulated",
			Labels: map[string]string{discoveryv1.LabelServiceName: service.Name}}}
	n.setAPIServerEndpoint(slice)
	n.storeLocal(apiSlice, slice)
	if n.cluster == ownedCluster {
		n.enqueuePush(apiSlice)
	}
}

// loadBalancerNetworks are the ranges from which Services of type LoadBalancer get their addresses. The ranges are
// reserved for benchmarks (RFC 2544, RFC 5180), so manifests are unlikely to use them.
var loadBalancerNetworks = map[corev1.IPFamily]netip.Prefix{
	corev1.IPv4Protocol: netip.MustParsePrefix("198.18.0.0/15"),
	corev1.IPv6Protocol: netip.MustParsePrefix("2001:2::/48"),
}

// needsAddress reports whether s is a LoadBalancer Service that waits for a cloud provider to assign its address. It
// returns false for a Service that gets its address elsewhere: one with a loadBalancerClass, or with the annotation
// that requests an address from one of Towtank's IP pools.
func needsAddress(s *corev1.Service) bool {
	return s.Spec.Type == corev1.ServiceTypeLoadBalancer && len(s.Status.LoadBalancer.Ingress) == 0 &&
		s.Spec.LoadBalancerClass == nil && s.Annotations[serviceip.PoolAnnotation] == "" && s.DeletionTimestamp == nil
}

// assignLoadBalancers gives each Service that waits for a load balancer one address per IP family. It uses
// spec.loadBalancerIP for the family of that address. For any other family, it picks a free address from
// loadBalancerNetworks.
func (n *Nodes) assignLoadBalancers() {
	var waiting []*corev1.Service
	used := map[string]bool{}
	for _, o := range n.world.Kube.List(kube.KindService) {
		service := o.(*corev1.Service)
		used[service.Spec.LoadBalancerIP] = true
		for _, ingress := range service.Status.LoadBalancer.Ingress {
			used[ingress.IP] = true
		}
		if needsAddress(service) {
			waiting = append(waiting, service.DeepCopy())
		}
	}
	for _, service := range waiting {
		for _, family := range service.Spec.IPFamilies {
			address, err := netip.ParseAddr(service.Spec.LoadBalancerIP)
			if err != nil || address.Is6() != (family == corev1.IPv6Protocol) {
				address = loadBalancerNetworks[family].Addr().Next()
				for used[address.String()] {
					address = address.Next()
				}
			}
			used[address.String()] = true
			service.Status.LoadBalancer.Ingress = append(service.Status.LoadBalancer.Ingress,
				corev1.LoadBalancerIngress{IP: address.String(), IPMode: new(corev1.LoadBalancerIPModeVIP)})
		}
		if _, err := n.world.Kube.UpdateStatus(service); err != nil {
			n.warn("assigning an address to Service %s/%s: %v", service.Namespace, service.Name, err)
		}
	}
}
