package check

import (
	"net/netip"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/reference"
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

// unserved is a port that no Service of a scenario has.
const unserved = 9

// Targets lists what can be dialled: every port of every Service on each of its addresses, on each address also a port
// that no Service has, and in each Service network an address that no Service has.
func (c *Common) Targets(nodes []Host, cidrs []netip.Prefix) []Target {
	var out []Target
	used := map[netip.Addr]bool{}
	for _, o := range c.list(kube.KindService) {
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
			out = append(out, Target{At: netip.AddrPortFrom(ip, unserved), Proto: packet.ProtoTCP, Inner: inner})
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
			add(in.IP, false, ip != pooled && len(nodes) > 0 && inCIDRs(c.Told(nodes[0].Name).Options.Machines, ip))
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
