package services

import (
	"cmp"
	"net/netip"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/policies/rule"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/datapath/openflow"
)

// claim is an address, port and protocol on which a Service wants to be reached. Several Services can make the same
// claim, because users and cloud controllers write external and load-balancer addresses. The Service with the lowest
// claimPriority gets the claim, and among equals the oldest. The other Services are not served there until the winner
// gives it up.
//
// A node port is never lost to another Service, because the API server allocates it only once. Its claim has the
// address 0.0.0.0 or ::, and covers every Node address on which node ports are served.
type claim struct {
	netip.AddrPort
	proto uint8
}

// asNodePort returns the claim for the node port that has the same number, protocol and IP family as c.
func (c claim) asNodePort() claim {
	all := netip.IPv4Unspecified()
	if c.Addr().Is6() {
		all = netip.IPv6Unspecified()
	}
	return claim{netip.AddrPortFrom(all, c.Port()), c.proto}
}

// claimIndex indexes the Services by the addresses and ports that they claim.
type claimIndex struct {
	// claimants lists the Services that make each claim, best first.
	claimants *reads.Table[claim, []claimant]
	// byExternalIP maps each served external or load-balancer address to the keys of the Services that list it.
	byExternalIP *reads.Table[netip.Addr, []string]
	// owners maps an address to the Services to which it was allocated (see ownedBy).
	owners *reads.Table[netip.Addr, []string]
	// nodePorts maps a node port to the Services that have it, no matter which proxy serves them.
	nodePorts *reads.Table[claim, []string]
}

// claimPriority decides between Services that want the same address and port, by how each Service got the address. The
// lowest value wins.
type claimPriority int

const (
	byAPIServer   claimPriority = iota // a ClusterIP or a node port
	byBalancer                         // a load-balancer address in the Service's status
	byExternalIPs                      // an external IP
)

// claimant is a Service that wants an address and port, with the fields that rank it against other Services that want
// the same.
type claimant struct {
	priority claimPriority
	created  int64 // in nanoseconds
	key      string
}

func (a claimant) compare(b claimant) int {
	return cmp.Or(cmp.Compare(a.priority, b.priority), cmp.Compare(a.created, b.created), cmp.Compare(a.key, b.key))
}

func newClaimIndex(cfg *config.Config, services *reads.Table[string, *corev1.Service]) claimIndex {
	claimants := func(key string, svc *corev1.Service, add func(claim, claimant)) {
		claimsOf(cfg, svc, func(cl claim, priority claimPriority) {
			add(cl, claimant{priority, svc.CreationTimestamp.UnixNano(), key})
		})
	}
	byExternalIP := func(key string, svc *corev1.Service, add func(netip.Addr, string)) {
		for _, a := range servedAddresses(cfg, svc) {
			add(a.Addr, key)
		}
	}
	owners := func(key string, svc *corev1.Service, add func(netip.Addr, string)) {
		for _, a := range ownedBy(svc) {
			add(a, key)
		}
	}
	nodePorts := func(key string, svc *corev1.Service, add func(claim, string)) {
		for i := range svc.Spec.Ports {
			if p := &svc.Spec.Ports[i]; p.NodePort != 0 {
				add(claim{netip.AddrPortFrom(netip.Addr{}, uint16(p.NodePort)), rule.Protocol(p.Protocol)}, key)
			}
		}
	}
	return claimIndex{
		claimants:    reads.Index(services, claimant.compare, claimants),
		byExternalIP: reads.Index(services, cmp.Compare, byExternalIP),
		owners:       reads.Index(services, cmp.Compare, owners),
		nodePorts:    reads.Index(services, cmp.Compare, nodePorts),
	}
}

// claimsOf calls the given function for each address, port and protocol on which a Service wants to be reached. These
// are all its ports on all its addresses, and its node ports. For a Service that another proxy serves, only the node
// ports are included, so that no external IP takes them.
func claimsOf(cfg *config.Config, svc *corev1.Service, add func(claim, claimPriority)) {
	if !hasClusterIP(svc) {
		return
	}
	served := !state.IsSkipped(cfg, svc)
	on := func(a netip.Addr, t claimPriority) {
		for i := range svc.Spec.Ports {
			p := &svc.Spec.Ports[i]
			proto := rule.Protocol(p.Protocol)
			if served {
				add(claim{netip.AddrPortFrom(a, uint16(p.Port)), proto}, t)
			}
			if t == byAPIServer && hasNodePort(cfg, svc, p) {
				add(claim{netip.AddrPortFrom(a, uint16(p.NodePort)), proto}.asNodePort(), t)
			}
		}
		if port := svc.Spec.HealthCheckNodePort; t == byAPIServer && port != 0 {
			add(claim{netip.AddrPortFrom(a, uint16(port)), openflow.ProtoTCP}.asNodePort(), t)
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
			on(a.Addr, byExternalIPs)
		}
	}
}

// winsClaim reports whether a Service may serve the external address and port in the claim cl. It may not if a cluster
// component, a Pod or a higher-ranked Service has them. In that case an AddressInUse Event is added to the list l.
func (r *renderer) winsClaim(l *pipeline.List, svc *corev1.Service, cl claim) bool {
	winner := r.reservedFor(cl)
	why := "is needed by %s"
	if node := r.NodeOfPods(cl.Addr()); node != "" {
		winner = node
		why = "is reserved for Pods of %s"
	}
	if node := r.NodeOfPooled(cl.Addr()); node != "" {
		winner = node
		why = "is the address of a Pod on %s"
	}
	if winner == "" && r.servesNodePortsAt(cl.Addr()) {
		winner = r.winner(cl.asNodePort())
		why = "is the node port of Service %s"
	}
	if winner == "" {
		winner = r.winner(cl)
		why = "is served for Service %s, which owns the address or is older"
	}
	return checkWinner(l, svc, cl, winner, why)
}

// checkWinner reports whether a Service may use the address and port in the claim cl. The argument winner names the
// Service, node or cluster component that has them. The result is true if winner is empty or is the Service's own key.
//
// If the result is false, checkWinner adds an AddressInUse Event to the list l. The Event's explanation is
// messageFormat, with winner in place of its one %s.
func checkWinner(l *pipeline.List, svc *corev1.Service, cl claim, winner, messageFormat string) bool {
	if winner == "" || winner == svc.Namespace+"/"+svc.Name {
		return true
	}
	l.Say(refOf(svc), "AddressInUse", "%s/%s "+messageFormat, cl.AddrPort, rule.ProtocolName(cl.proto), winner)
	return false
}

// winner returns the namespace/name of the Service that gets the address and port in the claim cl, or "" if no Service
// is eligible. A Service that has the address only in spec.externalIPs is eligible only if otherOwner finds no other
// owner. Such a Service is ignored until the owners are known (see awaitsOwners); in the meantime, mayUse decides for
// it.
func (r *renderer) winner(cl claim) string {
	for _, c := range r.claims.claimants.Get(cl) {
		if c.priority != byExternalIPs || (!r.awaitsOwners() && r.otherOwner(namespaceOf(c.key), cl) == "") {
			return c.key
		}
	}
	return ""
}

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}
