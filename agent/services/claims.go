package services

import (
	"cmp"
	"net/netip"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/config"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
)

// claim is an address and port that a Service wants to be reached by. Several Services can want one:
// external and load-balancer addresses are written by people and clouds. The best title has it, then the oldest
// Service, and the others wait. A node port is never given away, as the API server gives it to one Service only:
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
	// owners has the Services that an address was given to, see ownedBy.
	owners *reads.Table[netip.Addr, []string]
	// nodePorts has the Services with a node port, whoever serves it.
	nodePorts *reads.Table[claim, []string]
}

// title is the right by which a Service claims an address. The lowest wins.
type title int

const (
	byAPIServer title = iota // a ClusterIP or a node port
	byBalancer               // the status of the Service names it
	byOwnWish                // an external IP
)

// claimant is a Service that claims something.
type claimant struct {
	title   title
	created int64 // in nanoseconds
	key     string
}

func (a claimant) compare(b claimant) int {
	return cmp.Or(cmp.Compare(a.title, b.title), cmp.Compare(a.created, b.created), cmp.Compare(a.key, b.key))
}

func newClaims(cfg *config.Config, services *reads.Table[string, *corev1.Service]) claims {
	return claims{
		by: reads.Index(services, claimant.compare, func(key string, svc *corev1.Service, add func(claim, claimant)) {
			claimsOf(cfg, svc, func(cl claim, t title) { add(cl, claimant{t, svc.CreationTimestamp.UnixNano(), key}) })
		}),
		at: reads.Index(services, cmp.Compare, func(key string, svc *corev1.Service, add func(netip.Addr, string)) {
			for _, a := range servedAddresses(cfg, svc) {
				add(a.Addr, key)
			}
		}),
		owners: reads.Index(services, cmp.Compare, func(key string, svc *corev1.Service, add func(netip.Addr, string)) {
			for _, a := range ownedBy(svc) {
				add(a, key)
			}
		}),
		nodePorts: reads.Index(services, cmp.Compare, func(key string, svc *corev1.Service, add func(claim, string)) {
			for i := range svc.Spec.Ports {
				if p := &svc.Spec.Ports[i]; p.NodePort != 0 {
					add(claim{netip.AddrPortFrom(netip.Addr{}, uint16(p.NodePort)), protoNumber(protocolOf(p))}, key)
				}
			}
		}),
	}
}

// claimsOf calls add with what a Service claims: its ports on every address of it, and its node ports. One that another
// proxy serves claims its node ports too, so that no external IP takes them.
func claimsOf(cfg *config.Config, svc *corev1.Service, add func(claim, title)) {
	if !hasClusterIP(svc) {
		return
	}
	served := !state.IsSkipped(cfg, svc)
	on := func(a netip.Addr, t title) {
		for i := range svc.Spec.Ports {
			p := &svc.Spec.Ports[i]
			proto := protoNumber(protocolOf(p))
			if served {
				add(claim{netip.AddrPortFrom(a, uint16(p.Port)), proto}, t)
			}
			if t == byAPIServer && hasNodePort(cfg, svc, p) {
				add(claim{netip.AddrPortFrom(a, uint16(p.NodePort)), proto}.onNodes(), t)
			}
		}
		if port := svc.Spec.HealthCheckNodePort; t == byAPIServer && port != 0 {
			add(claim{netip.AddrPortFrom(a, uint16(port)), openflow.ProtoTCP}.onNodes(), t)
		}
	}
	for _, v6 := range []bool{false, true} {
		if ip := clusterIP(svc, v6); ip.IsValid() {
			on(ip, byAPIServer)
		}
	}
	for _, a := range servedAddresses(cfg, svc) {
		switch {
		case a.Addr == clusterIP(svc, a.Is6()):
		case a.balancer:
			on(a.Addr, byBalancer)
		default:
			on(a.Addr, byOwnWish)
		}
	}
}

// has reports whether a Service has what it claims on an external address.
func (r *renderer) has(l *pipeline.List, svc *corev1.Service, cl claim) bool {
	winner := r.nodesOwn(cl)
	why := "is needed by %s"
	if node := r.NodeOfPods(cl.Addr()); node != "" {
		winner = node
		why = "is an address for Pods of %s"
	}
	if node := r.NodeOfPooled(cl.Addr()); node != "" {
		winner = node
		why = "is the address of a Pod on %s"
	}
	if winner == "" && r.nodePortsAt(cl.Addr()) {
		winner = r.winner(cl.onNodes())
		why = "is the node port of Service %s"
	}
	if winner == "" {
		winner = r.winner(cl)
		why = "is served for Service %s, which owns the address or is older"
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

// winner returns the Service that has what several claim, "" if nobody claims it. While the owners of
// addresses are awaited, mayUse decides among external IPs.
func (r *renderer) winner(cl claim) string {
	for _, c := range r.claims.by.Get(cl) {
		if c.title != byOwnWish || (!r.awaitsOwners() && r.otherOwner(namespaceOf(c.key), cl) == "") {
			return c.key
		}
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
