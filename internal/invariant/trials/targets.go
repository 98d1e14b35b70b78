package trials

import (
	"net/netip"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/invariant"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// Target is an address and port of a Service, or one that no Service has.
type Target struct {
	At    netip.AddrPort
	Proto uint8
	Node  string // of a NodePort: whose address it is
	Inner bool   // a ClusterIP: of no use outside the cluster
	// Each is set for a port of a Service on an address that a machine may have: each node takes it out of what it
	// sends itself, wherever the address is.
	Each bool
}

// Host is a node and the addresses by which the others reach it.
type Host struct {
	Name  string
	Addrs []netip.Addr
}

// Unserved is a port that no Service of a scenario has.
const Unserved = 9

// Targets lists what can be dialled: every port of every Service on each of its addresses, on each address also a port
// that no Service has, and in each Service network an address that no Service has.
func Targets(c invariant.Cluster, nodes []Host, cidrs []netip.Prefix) []Target {
	var out []Target
	used := map[netip.Addr]bool{}
	for _, o := range invariant.List(c, kube.KindService) {
		svc := o.(*corev1.Service)
		add := func(text string, inner, each bool) {
			ip, err := netip.ParseAddr(text)
			if err != nil {
				return
			}
			used[ip] = true
			for _, p := range svc.Spec.Ports {
				out = append(out, Target{At: netip.AddrPortFrom(ip, uint16(p.Port)),
					Proto: kube.ProtocolNumber(p.Protocol), Inner: inner, Each: each})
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

// Targets lists what can be dialled now, with each node port on the loopback address too.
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

// Clients lists the settled nodes, their Pods, and the external hosts.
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
