package services

import (
	"net/netip"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/policies/rule"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// renderer turns Services into datapath objects.
type renderer struct {
	*state.View
	pipeline  func() *pipeline.Node
	withPorts func() *pipeline.Node
	onNode    func(datapath.Object) bool
	installed func(datapath.Key) datapath.Object
	claims    claimIndex
	standIn   func(netip.Addr) netip.Addr
	group     func(unit, role string) uint32
	listeners *reads.Table[string, listener]
	refusals  *reads.Table[string, string]
	// endpointCache caches the objects built from each port's endpoints. It does not affect the result.
	endpointCache map[unit.Port]*pipeline.Endpoints
}

func oldestFirst(svc *corev1.Service) datapath.Precedence {
	return datapath.Precedence{Age: svc.CreationTimestamp.Unix()}
}

func (r *renderer) renderSkipped(l *pipeline.List, key string) (rank datapath.Precedence) {
	svc := r.Services.Get(key)
	if svc == nil || !hasClusterIP(svc) || !state.IsSkipped(r.Cfg, svc) {
		return rank
	}
	for _, v6 := range r.Cfg.Families() {
		if ip := clusterIP(svc, v6); ip.IsValid() {
			r.pipeline().SkippedAddress(l, unit.ServiceSkip.Of(key), ip)
			if r.Cfg.StrictEgress && r.hasManualEndpoints(key) {
				r.refuseStrictPods(l, key, svc, ip)
			}
		}
	}
	return oldestFirst(svc)
}

// renderPort renders the flows, groups and host rules of one Service port in one IP family.
func (r *renderer) renderPort(l *pipeline.List, key unit.Port) (rank datapath.Precedence) {
	svc, port := findPort(r.View, key)
	if svc == nil {
		return rank
	}
	sp := r.build(l, key, svc, port)
	r.pipeline().ServiceFlows(l, &sp.Service)
	r.renderAddresses(l, r.pipeline(), sp)
	r.renderConntrack(l, sp)
	if err := l.Err(); err != nil {
		l.Say(refOf(svc), "NotServed", "%s", err)
	}
	return oldestFirst(svc)
}

// servicePort extends pipeline.Service with the data that is needed to render host rules and to flush stale conntrack
// entries.
type servicePort struct {
	pipeline.Service
	direct   bool // see state.View.Direct
	nodePort uint16
	port     uint16
	external []externalAddress // load-balancer and external addresses
	// chainedEndpoints are the serving endpoints of other Services that this port's endpoints point to.
	chainedEndpoints []Endpoint
	// masquerading lists the serving endpoints, including chainedEndpoints, that are themselves Services, hide the
	// client Pod's address and may lead out of the cluster. It is set only with strictEgress.
	masquerading []netip.AddrPort
}

// externalAddress is a load-balancer address or an external IP of a Service, and describes how the host handles it.
type externalAddress struct {
	netip.Addr
	// perPort is set if the host sends only the Services' ports of this address to the bridge, because this node or
	// another machine has the address.
	perPort bool
	// shared is set if the address may belong to a machine, such as this node or another one. A route into the bridge
	// would cut the nodes off from that machine, and the agent must not reject its other ports.
	shared bool
	// oneWay is set if replies to clients outside may leave by another node.
	oneWay bool
	// standIn is what the host translates the address to if perPort is set. There is none without proxyAll.
	standIn netip.Addr
}

func refOf(svc *corev1.Service) boundary.Ref {
	return boundary.Ref{Kind: "Service", Namespace: svc.Namespace, Name: svc.Name}
}

func (r *renderer) build(l *pipeline.List, key unit.Port, svc *corev1.Service, port *corev1.ServicePort) *servicePort {
	name := unit.ServicePort.Of(key)
	v6 := key.V6
	sp := &servicePort{direct: r.Direct.Has(key.Service)}
	answersByDSR := func(a netip.Addr) bool { return sp.direct && r.canAnswerByDSR(a) }
	all, sel := selectEndpoints(r.View, svc, port, v6, answersByDSR)
	sp.Unit = name
	sp.V6 = v6
	sp.Proto = rule.Protocol(port.Protocol)
	sp.AffinitySeconds = affinity(svc)
	sp.ByClient = sp.AffinitySeconds > 0
	internalLocal, externalLocal := onlyLocal(svc)
	r.addFrontends(l, sp, svc, port, internalLocal, externalLocal)

	manual := r.hasManualEndpoints(key.Service)
	if manual {
		r.serveStrictPods(sp, port, sel)
	}

	needLocal := false
	needCluster := false
	dsr := false
	for _, f := range sp.Frontends {
		needLocal = needLocal || f.Local
		dsr = dsr || (f.DSR && !f.Local)
		needCluster = needCluster || !f.Local || f.External
	}
	if needCluster {
		sp.ClusterGroup = r.group(name, roleCluster)
		sp.Cluster = backends(sel.Cluster)
	}
	sp.LocalOnlyElsewhere = len(sel.Local) == 0 && sel.Any
	if needLocal && !sp.LocalOnlyElsewhere {
		sp.LocalGroup = r.group(name, roleLocal)
		sp.Local = backends(sel.Local)
	}
	if dsr && len(sel.OnNode) > 0 {
		sp.NodeGroup = r.group(name, roleNode)
		sp.Node = backends(sel.OnNode)
	}
	if sp.Proto != openflow.ProtoTCP {
		sp.Serving = backends(sel.Serving)
	}
	if dsr {
		sp.DSRGroup = r.group(name, roleDSR)
		r.setVia(sp.Cluster)
		r.setVia(sp.Serving)
		if sp.Proto == openflow.ProtoTCP {
			sp.Search = r.searchRing(all, v6)
		}
	}
	if manual {
		r.addChains(sp, key, sel)
	}
	sp.Made = r.endpointCache[key]
	sp.SubGroups = func(group uint32, i int) uint32 { return r.group(name, subgroupRole(group, i)) }
	return sp
}

// selectEndpoints returns all endpoints of a Service port in one IP family, and the subsets that this node uses for
// each traffic policy.
func selectEndpoints(v *state.View, svc *corev1.Service, port *corev1.ServicePort, v6 bool,
	onNode func(netip.Addr) bool) ([]Endpoint, Selection) {
	all := collectEndpoints(v, svc.Namespace+"/"+svc.Name, port.Name, protocolOf(port), v6)
	return all, choose(all, v.Cfg.NodeName, v.Zone(), onNode)
}

// onlyLocal reports whether the internal and the external traffic policy of svc are Local.
func onlyLocal(svc *corev1.Service) (internal, external bool) {
	p := svc.Spec.InternalTrafficPolicy
	return p != nil && *p == corev1.ServiceInternalTrafficPolicyLocal,
		svc.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
}

// canAnswerByDSR reports whether the given endpoint address belongs to a Pod on this node. Such a Pod can reply to the
// clients of another node by direct server return. A host-network endpoint cannot: it replies through the node's
// network, with the node's address.
func (r *renderer) canAnswerByDSR(a netip.Addr) bool {
	return r.Cfg.IsPodAddress(a) || r.NodeOfPooled(a) == r.Cfg.NodeName
}

func backends(e []Endpoint) []pipeline.Backend {
	out := make([]pipeline.Backend, 0, len(e))
	for i := range e {
		out = append(out, pipeline.Backend{AddrPort: e[i].AddrPort, Local: e[i].Local})
	}
	return out
}
