package trials

import (
	"net/netip"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// Target is a destination for a test connection. It is either an address and port of a Service, or a similar address
// and port that no Service serves.
type Target struct {
	At    netip.AddrPort
	Proto uint8
	Node  string // for a NodePort, the node that has the address
	Inner bool   // the address is in the range of ClusterIPs, so external clients cannot use it
	// Each is set for a Service port on an address that a machine may also have. Every node intercepts its own
	// connections to such a port, regardless of which machine has the address.
	Each bool
}

// Host is the name of a node and the addresses at which other machines reach it.
type Host struct {
	Name  string
	Addrs []netip.Addr
}

// Unserved is a port number on which Services and Pods in scenarios normally do not listen. Test connections use it to
// dial a closed port.
const Unserved = 9

// Targets lists the destinations for test connections to Services:
//   - every port of every Service, on each address of the Service
//   - the port Unserved on each of these addresses
//   - every NodePort, on each address of the given nodes
//   - one unused address in each of the given Service CIDRs
func Targets(c invariant.Cluster, nodes []Host, cidrs []netip.Prefix) []Target {
	var out []Target
	used := map[netip.Addr]bool{}
	ofPools := pooledPorts(c)
	for _, o := range invariant.List(c, kube.KindService) {
		svc := o.(*corev1.Service)
		add := func(text string, inner, each bool) {
			ip, err := netip.ParseAddr(text)
			if err != nil {
				return
			}
			used[ip] = true
			for _, p := range svc.Spec.Ports {
				t := portTarget(ip, p)
				// A load balancer keeps its port if another Service lists the address as an external IP.
				t.Each = each && !ofPools[t]
				t.Inner = inner
				out = append(out, t)
			}
			out = append(out, Target{At: netip.AddrPortFrom(ip, Unserved), Proto: packet.ProtoTCP, Inner: inner})
		}
		for _, ip := range svc.Spec.ClusterIPs {
			add(ip, true, false)
		}
		for _, ip := range svc.Spec.ExternalIPs {
			add(ip, false, true)
		}
		pooled, _ := reference.BalancerOf(svc)
		for _, in := range svc.Status.LoadBalancer.Ingress {
			ip, _ := netip.ParseAddr(in.IP)
			add(in.IP, false, ip != pooled && len(nodes) > 0 &&
				invariant.InPrefixes(c.Told(nodes[0].Name).Options.Machines, ip))
		}
		for _, p := range svc.Spec.Ports {
			if p.NodePort == 0 {
				continue
			}
			for _, n := range nodes {
				for _, a := range n.Addrs {
					at := netip.AddrPortFrom(a, uint16(p.NodePort))
					out = append(out, Target{At: at, Proto: kube.ProtocolNumber(p.Protocol), Node: n.Name})
				}
			}
		}
	}
	for _, cidr := range cidrs {
		a := cidr.Addr().Next()
		for used[a] || a == cidr.Addr().Next() {
			a = a.Next()
		}
		if cidr.Contains(a) {
			out = append(out, Target{At: netip.AddrPortFrom(a, 80), Proto: packet.ProtoTCP, Inner: true})
		}
	}
	return out
}

func portTarget(ip netip.Addr, p corev1.ServicePort) Target {
	return Target{At: netip.AddrPortFrom(ip, uint16(p.Port)), Proto: kube.ProtocolNumber(p.Protocol)}
}

// pooledPorts returns the ports of the load balancers whose addresses are from an ExternalIPPool.
func pooledPorts(c invariant.Cluster) map[Target]bool {
	ports := map[Target]bool{}
	for _, o := range invariant.List(c, kube.KindService) {
		svc := o.(*corev1.Service)
		ip, _ := reference.BalancerOf(svc)
		for _, p := range svc.Spec.Ports {
			ports[portTarget(ip, p)] = ip.IsValid()
		}
	}
	return ports
}

// Targets lists the destinations for test connections to the cluster's Services. These are the results of the
// package-level function Targets, plus each NodePort on 127.0.0.1.
func (s *Sender) Targets() []Target {
	var nodes []Host
	for _, n := range s.cluster.World.Nodes() {
		h := Host{Name: n.Name()}
		for _, v6 := range []bool{false, true} {
			if a := n.Transport(v6); a.IsValid() {
				h.Addrs = append(h.Addrs, a)
			}
		}
		nodes = append(nodes, h)
	}
	out := Targets(s.cluster, nodes, s.cluster.Options.ServiceCIDRs)
	for _, t := range out {
		if len(nodes) > 0 && t.Node == nodes[0].Name && t.At.Addr().Is4() { // once for each node port
			t.At = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), t.At.Port())
			t.Node = ""
			out = append(out, t)
		}
	}
	return out
}

// Clients lists the possible clients of test connections: the nodes without a fault or unfinished work, the running
// Pods of these nodes, and the external hosts.
func (s *Sender) Clients() (out []*sim.Source) {
	w := s.cluster.World
	for _, pod := range s.cluster.Running() {
		if w.PodRuns(pod.Pod) && s.cluster.Settled(pod.Node) {
			out = append(out, pod)
		}
	}
	for _, n := range w.Nodes() {
		if s.cluster.Settled(n) {
			out = append(out, w.NodeSource(n))
		}
	}
	for _, x := range w.Externals() {
		out = append(out, w.ExternalSource(x))
	}
	return out
}
