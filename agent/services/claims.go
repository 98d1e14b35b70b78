package services

import (
	"cmp"
	"net/netip"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/config"
	"towtank/agent/internal/reads"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
)

// claim is an address and port that a Service wants to be reached by. Several Services can want one:
// external and load-balancer addresses are written by people and clouds. The oldest has it, the others
// wait; a ClusterIP is never given away. Neither is a node port, which the API server gives to one Service only:
// it is claimed on the unspecified address, and had on every address of a Node that node ports are served on.
type claim struct {
	netip.AddrPort
	proto uint8
}

// onNodes returns the claim of the node port with the same number.
func (c claim) onNodes() claim {
	all := netip.IPv4Unspecified()
	if c.Addr().Is6() {
		all = netip.IPv6Unspecified()
	}
	return claim{netip.AddrPortFrom(all, c.Port()), c.proto}
}

// claims knows which Services want what.
type claims struct {
	// by has first the Service that gets it.
	by *reads.Table[claim, []claimant]
	// at has the Services that have an external address.
	at *reads.Table[netip.Addr, []string]
}

// claimant is a Service that claims something.
type claimant struct {
	foreign bool  // the address is not its ClusterIP
	created int64 // in nanoseconds
	key     string
}

func (a claimant) compare(b claimant) int {
	return cmp.Or(b2i(a.foreign)-b2i(b.foreign), cmp.Compare(a.created, b.created), cmp.Compare(a.key, b.key))
}

func newClaims(cfg *config.Config, services *reads.Table[string, *corev1.Service]) claims {
	return claims{
		by: reads.Index(services, claimant.compare, func(key string, svc *corev1.Service, add func(claim, claimant)) {
			for _, cl := range claimsOf(cfg, svc) {
				add(cl, claimant{clusterIP(svc, cl.Addr().Is6()) != cl.Addr(), svc.CreationTimestamp.UnixNano(), key})
			}
		}),
		at: reads.Index(services, cmp.Compare, func(key string, svc *corev1.Service, add func(netip.Addr, string)) {
			for _, a := range servedAddresses(cfg, svc) {
				add(a.Addr, key)
			}
		}),
	}
}

// claimsOf returns what a Service claims: its ports on every address of it, and its node ports.
func claimsOf(cfg *config.Config, svc *corev1.Service) []claim {
	if !hasClusterIP(svc) || isSkipped(cfg, svc) {
		return nil
	}
	var addrs []netip.Addr
	for _, a := range servedAddresses(cfg, svc) {
		addrs = append(addrs, a.Addr)
	}
	for _, v6 := range []bool{false, true} {
		if ip := clusterIP(svc, v6); ip.IsValid() {
			addrs = append(addrs, ip)
		}
	}
	var out []claim
	for i := range svc.Spec.Ports {
		p := &svc.Spec.Ports[i]
		for _, a := range addrs {
			cl := claim{netip.AddrPortFrom(a, uint16(p.Port)), protoNumber(protocolOf(p))}
			if out = append(out, cl); hasNodePort(cfg, svc, p) {
				out = append(out, claim{netip.AddrPortFrom(a, uint16(p.NodePort)), cl.proto}.onNodes())
			}
		}
	}
	return out
}

// has reports whether a Service has what it claims on an external address.
func (r *renderer) has(l *pipeline.List, svc *corev1.Service, cl claim) bool {
	winner, why := r.nodesOwn(cl), "is needed by %s"
	if node := r.NodeOfPods(cl.Addr()); node != "" {
		winner, why = node, "is an address for Pods of %s"
	}
	if node := r.NodeOfPooled(cl.Addr()); node != "" {
		winner, why = node, "is the address of a Pod on %s"
	}
	if winner == "" && r.nodePortsAt(cl.Addr()) {
		winner, why = r.winner(cl.onNodes()), "is the node port of Service %s"
	}
	if winner == "" {
		winner, why = r.winner(cl), "is served for Service %s, which is older"
	}
	return isFor(l, svc, cl, winner, why)
}

// isFor reports whether a Service has what it claims, as nobody else does. If another one has it, or the cluster
// itself, an Event says so.
func isFor(l *pipeline.List, svc *corev1.Service, cl claim, winner, why string) bool {
	if winner == "" || winner == svc.Namespace+"/"+svc.Name {
		return true
	}
	l.Say(refOf(svc), "AddressInUse", "%s/%s "+why, cl.AddrPort, protocolName(cl.proto), winner)
	return false
}

// winner returns the Service that has what several claim, "" if nobody claims it.
func (r *renderer) winner(cl claim) string {
	if list := r.claims.by.Get(cl); len(list) > 0 {
		return list[0].key
	}
	return ""
}

func protocolName(proto uint8) string {
	switch proto {
	case openflow.ProtoUDP:
		return "UDP"
	case openflow.ProtoSCTP:
		return "SCTP"
	}
	return "TCP"
}

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}
