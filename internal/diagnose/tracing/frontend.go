package tracing

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"

	"towtank/sim"
	"towtank/sim/kube"
)

// addressKind is the type of Service address that a connection targets.
type addressKind int

const (
	clusterIP addressKind = iota
	nodePort
	externalIP
	loadBalancerIP
)

// frontend is the destination of a connection to a Service: the Service, its port, and the kind of address that the
// client dialled, such as a ClusterIP or a node port. The field service is nil if the destination is not a Service.
type frontend struct {
	service *corev1.Service
	port    corev1.ServicePort
	kind    addressKind
	// proxied is set for a load balancer with ipMode Proxy, whose address no node serves.
	proxied bool
}

func frontendAt(w *sim.World, f sim.Flow) frontend {
	is := func(text string) bool {
		ip, err := netip.ParseAddr(text)
		return err == nil && ip == f.To
	}
	onNode := nodeAt(w, f) != nil
	for _, svc := range list[*corev1.Service](w, kube.KindService) {
		ingress := svc.Status.LoadBalancer.Ingress
		balancer := slices.IndexFunc(ingress, func(in corev1.LoadBalancerIngress) bool { return is(in.IP) })
		for _, p := range svc.Spec.Ports {
			at := frontend{service: svc, port: p}
			switch dialled := uint16(p.Port) == f.Port; {
			case kube.ProtocolNumber(p.Protocol) != f.Proto:
				continue
			case dialled && slices.ContainsFunc(svc.Spec.ClusterIPs, is):
				at.kind = clusterIP
			case dialled && slices.ContainsFunc(svc.Spec.ExternalIPs, is):
				at.kind = externalIP
			case dialled && balancer >= 0:
				at.kind = loadBalancerIP
				at.proxied = ptr.Deref(ingress[balancer].IPMode, "") == corev1.LoadBalancerIPModeProxy
			case onNode && p.NodePort != 0 && uint16(p.NodePort) == f.Port:
				at.kind = nodePort
			default:
				continue
			}
			return at
		}
	}
	return frontend{}
}

// nodeAt returns the simulated node that has the destination address of the connection f, or nil if there is none.
// A node that is off keeps its addresses, so a node that has taken one over is preferred.
func nodeAt(w *sim.World, f sim.Flow) *sim.Node {
	if f.To.IsLoopback() && f.From.Pod == "" {
		return f.From.Node
	}
	var off *sim.Node
	for _, n := range w.Nodes() {
		if f.To.IsLoopback() || !n.Netns().HasAddress(f.To) {
			continue
		}
		if n.Up() {
			return n
		}
		off = n
	}
	return off
}

// endpoints returns the sorted addresses of the Service port's ready endpoints. If no endpoint is ready, it returns
// those of the terminating endpoints that are still serving.
//
// It considers only IPv6 endpoints if v6 is true, and only IPv4 endpoints otherwise. If the parameter node is not "",
// it considers only the endpoints on that node.
func (at frontend) endpoints(w *sim.World, v6 bool, node string) []netip.AddrPort {
	var ready, serving []netip.AddrPort
	for _, s := range slicesOf(w, at.service) {
		i := slices.IndexFunc(s.Ports, func(p discoveryv1.EndpointPort) bool {
			return p.Port != nil && ptr.Deref(p.Name, "") == at.port.Name &&
				kube.ProtocolNumber(ptr.Deref(p.Protocol, corev1.ProtocolTCP)) == kube.ProtocolNumber(at.port.Protocol)
		})
		for _, e := range s.Endpoints {
			ip, err := netip.ParseAddr(e.Addresses[0])
			onOtherNode := node != "" && ptr.Deref(e.NodeName, "") != node
			if i < 0 || err != nil || ip.Is6() != v6 || onOtherNode {
				continue
			}
			to := netip.AddrPortFrom(ip, uint16(*s.Ports[i].Port))
			if ptr.Deref(e.Conditions.Ready, true) {
				ready = append(ready, to)
			} else if ptr.Deref(e.Conditions.Serving, true) && ptr.Deref(e.Conditions.Terminating, false) {
				serving = append(serving, to)
			}
		}
	}
	if len(ready) == 0 {
		ready = serving
	}
	slices.SortFunc(ready, netip.AddrPort.Compare)
	return slices.Compact(ready)
}

// isLocal reports whether the frontend's traffic policy is Local: internalTrafficPolicy for a ClusterIP, and
// externalTrafficPolicy otherwise.
func (at frontend) isLocal() bool {
	if at.kind == clusterIP {
		return ptr.Deref(at.service.Spec.InternalTrafficPolicy, "") == corev1.ServiceInternalTrafficPolicyLocal
	}
	return at.service.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
}
