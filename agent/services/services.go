// Package services renders Service ports: one unit per namespace, name, port and family. It picks the
// endpoints, and has the pipeline and the host serve the addresses.
package services

import (
	"errors"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/internal/holding"
	"towtank/agent/pipeline"
	"towtank/agent/serviceip"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// Services is the concern.
type Services struct {
	// localRoutes make addresses the node's own: that is how Google Cloud gives it those of load balancers.
	localRoutes []netip.Prefix

	env *tables.Env
	// units are the units that a Service was last given, so that those it no longer has are rendered
	// once more, to nothing.
	units map[string][]string
	// made is what was made of the endpoints of a Service port, for its next rendering.
	made   map[string]*pipeline.Endpoints
	claims *claims
	// virtualIPs are for external addresses that the node has.
	virtualIPs *virtualIPs
	// health is how many local endpoints the health port of a Service tells of; unhealthy has those that tell that the
	// node does not serve, as there is no switch.
	health    map[string]int
	unhealthy map[string]bool
	down      bool
	// hasGateway is set while the host has the gateway's link. No Service needs to know more of links or ports.
	hasGateway bool
	// refused is why the host did not take the listener of a Service, until it does.
	refused map[string]error
	// held are the addresses from pools that this node is to hold, waiting those of them that wait for their rules.
	held, waiting map[netip.Addr]bool
}

// New returns the concern.
func New(env *tables.Env) *Services {
	c := newClaims()
	return &Services{env: env, units: map[string][]string{}, made: map[string]*pipeline.Endpoints{},
		health: map[string]int{}, unhealthy: map[string]bool{}, refused: map[string]error{},
		virtualIPs: newVirtualIPs(c), claims: c, held: map[netip.Addr]bool{}, waiting: map[netip.Addr]bool{}}
}

func (s *Services) Kinds() []string { return []string{"svcport", "svcskip", kindHealth, kindRest} }

func (s *Services) Ready(string) bool {
	return s.env.AllSynced(boundary.KindService, boundary.KindEndpointSlice, boundary.KindNode, tables.FactPorts, tables.FactLinks, tables.FactAddresses) &&
		pipeline.Ready(s.env.Tables)
}

// Restore implements tables.Concern: a Service port whose flows use a group keeps the group's id, and an
// external address its stand-in.
func (s *Services) Restore(dump []datapath.Object) {
	keepGroups(s.env.Groups, dump)
	s.virtualIPs.keep(dump)
	s.env.Dirty(kindRest + "/node")
}

func (s *Services) Handle(ev any, old runtime.Object) {
	if s.env.NodePortsChanged() {
		s.withNodePort()
	}
	switch e := ev.(type) {
	case boundary.ObjectEvent:
		switch e.Kind {
		case boundary.KindService:
			if o, ok := old.(*corev1.Service); ok && s.env.Services[e.Key] != nil && sameService(o, s.env.Services[e.Key]) {
				return
			}
			s.claims.setAddresses(e.Key, externalOf(s.env.Cfg, s.env.Services[e.Key]))
			for _, other := range s.claims.set(e.Key, claimsOf(s.env.Cfg, s.env.Services[e.Key])) {
				s.changed(other)
			}
			s.changed(e.Key)
		case boundary.KindEndpointSlice:
			was, is := "", s.env.ServiceOf(e.Key)
			if o, ok := old.(*discoveryv1.EndpointSlice); ok {
				was = tables.ServiceOfSlice(o)
			}
			s.endpointsChanged(was)
			if is != was {
				s.endpointsChanged(is)
			}
			if was == apiServer || is == apiServer {
				s.withExternal()
			}
		case boundary.KindNode:
			if e.Key == s.env.Cfg.NodeName && nodeMatters(old, s.env.ThisNode()) {
				s.all()
				return
			}
			o, _ := old.(*corev1.Node)
			before, now := tables.NodeAddresses(o), tables.NodeAddresses(s.env.Nodes[e.Key])
			if !slices.Equal(before, now) {
				s.withAddress(append(before, now...)...)
			}
			podsBefore, podsNow := tables.NodePodCIDRs(o), tables.NodePodCIDRs(s.env.Nodes[e.Key])
			if !slices.Equal(podsBefore, podsNow) {
				s.withAddressIn(append(podsBefore, podsNow...))
			}
		case boundary.KindIPPool:
			was, _ := old.(*v1beta1.IPPool)
			moved := tables.Moved(was, s.env.IPPools[e.Key])
			s.withAddress(moved...)
			s.withEndpoint(moved)
		case boundary.KindEgress:
			o, _ := old.(*v1beta1.Egress)
			cur := s.env.Egresses[e.Key]
			before, now := tables.EgressAddresses(o), tables.EgressAddresses(cur)
			if o == nil || cur == nil || o.Status.EgressNode != cur.Status.EgressNode || !slices.Equal(before, now) {
				s.withAddress(append(before, now...)...)
			}
		}
	case boundary.SyncedEvent:
		if e.Kind == boundary.KindEgress || e.Kind == boundary.KindIPPool {
			s.withExternal()
		}
	case boundary.MembersEvent:
		//determinism:ignore units are rendered in the order of their names, whatever order they were marked in
		for _, eg := range s.env.Egresses {
			if !serviceip.IsService(eg) {
				s.withAddress(tables.EgressAddresses(eg)...) // its node may be another one, or none: see mayRoute
			}
		}
	case holding.Wanted:
		s.wanted(e)
	case datapath.LocalRoutesEvent:
		s.withAddressIn(slices.Concat(s.localRoutes, e.Dsts))
		s.localRoutes = e.Dsts
	case datapath.AddressEvent:
		s.withAddress(e.Addr)
	case datapath.LinkEvent:
		if e.Name == s.env.Cfg.ToHost.Name && e.Present != s.hasGateway {
			s.hasGateway = e.Present
			s.all()
		}
	case datapath.DisconnectEvent:
		s.switchChanged(e.Connected)
	}
}

// sameService reports whether two versions differ in nothing that is rendered.
func sameService(a, b *corev1.Service) bool {
	return a.Generation == b.Generation && a.Generation != 0 && slices.EqualFunc(a.Status.LoadBalancer.Ingress, b.Status.LoadBalancer.Ingress, sameIngress) &&
		serviceip.IsGiven(a) == serviceip.IsGiven(b) && mapEqual(a.Labels, b.Labels) && mapEqual(a.Annotations, b.Annotations) && a.ResourceVersion != "" && sameSpec(a, b)
}

func nodeMatters(old runtime.Object, cur *corev1.Node) bool {
	o, ok := old.(*corev1.Node)
	if !ok || cur == nil {
		return true
	}
	return o.Labels[corev1.LabelTopologyZone] != cur.Labels[corev1.LabelTopologyZone] ||
		!slices.Equal(tables.NodeAddresses(o), tables.NodeAddresses(cur))
}

// all marks the units of every Service. Which units a Service has depends on that Service alone.
func (s *Services) all() {
	//determinism:ignore units are rendered in the order of their names, whatever order they were marked in
	for key := range s.units {
		s.endpointsChanged(key)
	}
}

// withNodePort marks the Services that have node ports.
func (s *Services) withNodePort() {
	//determinism:ignore units are rendered in the order of their names, whatever order they were marked in
	for key, svc := range s.env.Services {
		if svc.Spec.Type != corev1.ServiceTypeClusterIP {
			s.changed(key)
		}
	}
}

// withAddress marks the Services that have one of the addresses as an external one.
func (s *Services) withAddress(list ...netip.Addr) {
	for _, a := range list {
		for _, key := range s.claims.at[a] {
			s.changed(key)
		}
	}
}

// withEndpoint marks the Services that have external addresses, and an endpoint with one of these: for direct server
// return it counts whether that is on this node.
func (s *Services) withEndpoint(list []netip.Addr) {
	if len(list) == 0 {
		return
	}
	//determinism:ignore units are rendered in the order of their names, whatever order they were marked in
	for key := range s.claims.addresses {
		//determinism:ignore as above
		for _, slice := range s.env.Slices[key] {
			moved := func(text string) bool {
				a, err := boundary.ParseAddr(text)
				return err == nil && slices.Contains(list, a)
			}
			if slices.ContainsFunc(slice.Endpoints,
				func(e discoveryv1.Endpoint) bool { return slices.ContainsFunc(e.Addresses, moved) }) {
				s.endpointsChanged(key)
			}
		}
	}
}

// withAddressIn marks the Services that have an external address in one of the networks.
func (s *Services) withAddressIn(nets []netip.Prefix) {
	//determinism:ignore units are rendered in the order of their names, whatever order they were marked in
	for a := range s.claims.at {
		if slices.ContainsFunc(nets, func(p netip.Prefix) bool { return p.Contains(a) }) {
			s.withAddress(a)
		}
	}
}

// withExternal marks the Services that have external addresses.
func (s *Services) withExternal() {
	//determinism:ignore units are rendered in the order of their names, whatever order they were marked in
	for key := range s.claims.addresses {
		s.changed(key)
	}
}

// endpointsChanged marks every unit of a Service that itself is as it was.
func (s *Services) endpointsChanged(key string) {
	for _, u := range s.units[key] {
		s.env.Dirty(u)
	}
	s.healthChanged(key)
}

// changed marks every unit that a Service has or had.
func (s *Services) changed(key string) {
	if key == "" {
		return
	}
	next := unitsOf(s.env, key)
	for _, u := range s.units[key] {
		if !slices.Contains(next, u) {
			s.env.Dirty(u)
		}
	}
	for _, u := range next {
		s.env.Dirty(u)
	}
	s.healthChanged(key)
	if len(next) == 0 {
		delete(s.units, key)
		return
	}
	s.units[key] = next
}

// unitsOf returns the units of a Service, sorted.
func unitsOf(env *tables.Env, key string) []string {
	svc := env.Services[key]
	if svc == nil || !hasClusterIP(svc) {
		return nil
	}
	if isSkipped(env.Cfg, svc) {
		return []string{"svcskip/" + key}
	}
	var out []string
	for _, v6 := range env.Cfg.Families() {
		if !clusterIP(svc, v6).IsValid() {
			continue
		}
		for _, p := range svc.Spec.Ports {
			out = append(out, unitName(key, p.Name, p.Protocol, v6))
		}
	}
	slices.Sort(out)
	return out
}

func unitName(key, port string, proto corev1.Protocol, v6 bool) string {
	return "svcport/" + key + ":" + portName(port, proto) + "/" + familyName(v6)
}

// portName is what a unit is named after: the port's name or, without one, the protocol.
func portName(port string, proto corev1.Protocol) string {
	switch {
	case port != "":
		return port
	case proto == corev1.ProtocolTCP:
		return "tcp"
	}
	return strings.ToLower(string(proto))
}

func familyName(v6 bool) string {
	if v6 {
		return "v6"
	}
	return "v4"
}

// isSkipped reports whether a Service is left to somebody else: by a label of its own, as kube-proxy leaves it, or by
// the configuration, which has its name or ClusterIP.
func isSkipped(cfg *config.Config, svc *corev1.Service) bool {
	_, proxied := svc.Labels["service.kubernetes.io/service-proxy-name"]
	_, headless := svc.Labels[corev1.IsHeadlessService]
	return proxied || headless || slices.ContainsFunc(cfg.SkipServices, func(skip string) bool {
		return skip == svc.Namespace+"/"+svc.Name || slices.Contains(svc.Spec.ClusterIPs, skip) || skip == svc.Spec.ClusterIP
	})
}

// serviceOf returns the key of the Service that a unit of one of its ports belongs to.
func serviceOf(unit string) string {
	key, _, _ := splitUnit(unit)
	return key
}

// splitUnit is the opposite of unitName: it returns the key of the Service, portName and familyName.
func splitUnit(unit string) (key, port, family string) {
	key, port, _ = strings.Cut(strings.TrimPrefix(unit, "svcport/"), ":")
	port, family, _ = strings.Cut(port, "/")
	return key, port, family
}

// hasClusterIP reports whether a Service has an address inside the cluster. Without one nothing of it is served.
func hasClusterIP(svc *corev1.Service) bool {
	return svc.Spec.Type != corev1.ServiceTypeExternalName && svc.Spec.ClusterIP != corev1.ClusterIPNone &&
		svc.Spec.ClusterIP != ""
}

// parse splits a unit's name and finds what it names; svc is nil if there is no such Service port.
func (s *Services) parse(unit string) (svc *corev1.Service, port *corev1.ServicePort, v6 bool) {
	key, name, family := splitUnit(unit)
	svc = s.env.Services[key]
	if svc == nil || !slices.Contains(s.units[key], unit) {
		return nil, nil, false
	}
	v6 = family == familyName(true)
	for j := range svc.Spec.Ports {
		p := &svc.Spec.Ports[j]
		if name == portName(p.Name, p.Protocol) {
			return svc, p, v6
		}
	}
	return nil, nil, false
}

func (s *Services) Render(unit string) tables.Rendering {
	l := &pipeline.List{}
	p := pipeline.Of(s.env.Tables)
	if key, skip := strings.CutPrefix(unit, "svcskip/"); skip {
		svc := s.env.Services[key]
		if svc == nil || !slices.Contains(s.units[key], unit) {
			return tables.Rendering{}
		}
		for _, v6 := range s.env.Cfg.Families() {
			if ip := clusterIP(svc, v6); ip.IsValid() {
				p.SkippedAddress(l, unit, ip)
			}
		}
		return l.Rendering(datapath.Precedence{Age: svc.CreationTimestamp.Unix()})
	}
	if key, ok := strings.CutPrefix(unit, kindHealth+"/"); ok {
		return s.renderHealth(l, key)
	}
	if strings.HasPrefix(unit, kindRest) {
		s.rest(l)
		return l.Rendering(datapath.Precedence{})
	}
	svc, port, v6 := s.parse(unit)
	if svc == nil || !p.Ready() {
		delete(s.made, unit)
		return tables.Rendering{}
	}
	sp := s.build(l, unit, svc, port, v6)
	p.ServiceFlows(l, &sp.Service)
	s.addresses(l, p, sp)
	s.connections(l, sp)
	if err := l.Err(); err != nil {
		l.Say(refOf(svc), "NotServed", "%s", err)
	}
	return l.Rendering(datapath.Precedence{Age: svc.CreationTimestamp.Unix()})
}

// servicePort is a Service port with what the host needs besides the pipeline.
type servicePort struct {
	pipeline.Service
	nodePort uint16
	port     uint16
	external []external // load-balancer and external addresses
}

// external is a load-balancer or external address.
type external struct {
	netip.Addr
	// perPort is set if the host sends only the Services' ports of this address to the bridge, because this node or
	// another machine has the address.
	perPort bool
	// shared is set if a machine has the address, this node or another one: a route into the bridge would cut the nodes
	// off from it, and its other ports are not ours to refuse.
	shared bool
	// standIn is what the host translates the address to if perPort is set. There is none without proxyAll.
	standIn netip.Addr
}

func refOf(svc *corev1.Service) boundary.Ref {
	return boundary.Ref{Kind: "Service", Namespace: svc.Namespace, Name: svc.Name}
}

func (s *Services) build(l *pipeline.List, unit string, svc *corev1.Service, port *corev1.ServicePort, v6 bool) *servicePort {
	_, sel := selection(s.env.Tables, svc, port, v6, s.onNode)
	sp := &servicePort{}
	sp.Unit, sp.V6, sp.Proto = unit, v6, protoNumber(protocolOf(port))
	sp.AffinitySeconds, sp.ByClient = affinity(svc)
	internalLocal, externalLocal := onlyLocal(svc)
	s.frontends(l, sp, svc, port, internalLocal, externalLocal)

	needLocal, needCluster, dsr := false, false, false
	for _, f := range sp.Frontends {
		needLocal = needLocal || f.Local
		dsr = dsr || f.DSR && !f.Local
		needCluster = needCluster || !f.Local || f.External
	}
	if needCluster {
		sp.ClusterGroup = s.env.Groups.Of(unit, roleCluster)
		sp.Cluster = backends(sel.Cluster)
	}
	sp.LocalOnlyElsewhere = len(sel.Local) == 0 && sel.Any
	if needLocal && !sp.LocalOnlyElsewhere {
		sp.LocalGroup = s.env.Groups.Of(unit, roleLocal)
		sp.Local = backends(sel.Local)
	}
	if dsr && len(sel.OnNode) > 0 {
		sp.NodeGroup = s.env.Groups.Of(unit, roleNode)
		sp.Node = backends(sel.OnNode)
	}
	if sp.Proto != openflow.ProtoTCP {
		sp.Serving = backends(sel.Serving)
	}
	if s.made[unit] == nil {
		s.made[unit] = &pipeline.Endpoints{}
	}
	sp.Made = s.made[unit]
	sp.SubGroups = func(group uint32, i int) uint32 { return s.env.Groups.Of(unit, partOf(group, i)) }
	return sp
}

// selection returns the endpoints of a Service port of a family, and which of them this node uses.
func selection(t *tables.Tables, svc *corev1.Service, port *corev1.ServicePort, v6 bool,
	onNode func(netip.Addr) bool) ([]Endpoint, Selection) {
	zone := ""
	if n := t.ThisNode(); n != nil {
		zone = n.Labels[corev1.LabelTopologyZone]
	}
	all := collect(t, svc.Namespace+"/"+svc.Name, port.Name, protocolOf(port), v6)
	return all, choose(all, t.Cfg.NodeName, zone, onNode)
}

// onlyLocal reports whether clients in the cluster, and those outside, are to get endpoints of their node only.
func onlyLocal(svc *corev1.Service) (internal, external bool) {
	p := svc.Spec.InternalTrafficPolicy
	return p != nil && *p == corev1.ServiceInternalTrafficPolicyLocal,
		svc.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
}

// onNode reports whether an endpoint's address is one of a Pod on this node. What has the node's own address answers by
// the node's network, with that address: it cannot answer for another node.
func (s *Services) onNode(a netip.Addr) bool {
	return s.env.Cfg.IsPodAddress(a) || s.env.NodeOfPooled(a) == s.env.Cfg.NodeName
}

func backends(e []Endpoint) []pipeline.Backend {
	out := make([]pipeline.Backend, 0, len(e))
	for i := range e {
		out = append(out, pipeline.Backend{AddrPort: e[i].AddrPort, Local: e[i].Local})
	}
	return out
}

// Affinity returns for how many seconds clients of a Service keep their endpoint.
func Affinity(t *tables.Tables, key string) int32 {
	if svc := t.Services[key]; svc != nil {
		seconds, _ := affinity(svc)
		return int32(seconds)
	}
	return 0
}

// maxAffinitySeconds is what a flow's hard timeout can hold (16 bits, OpenFlow 1.5, 7.3.4.2).
const maxAffinitySeconds = 65535

// affinity returns for how long the switch remembers the endpoint of a client, 0 if it does not, and whether it is to
// pick the same one again after that.
func affinity(svc *corev1.Service) (seconds uint16, again bool) {
	if svc.Spec.SessionAffinity != corev1.ServiceAffinityClientIP {
		return 0, false
	}
	want := int32(corev1.DefaultClientIPServiceAffinitySeconds)
	if c := svc.Spec.SessionAffinityConfig; c != nil && c.ClientIP != nil && c.ClientIP.TimeoutSeconds != nil {
		want = *c.ClientIP.TimeoutSeconds
	}
	return uint16(min(max(want, 1), maxAffinitySeconds)), want > maxAffinitySeconds
}

func (s *Services) Realised(unit string) {
	if key, ok := strings.CutPrefix(unit, kindHealth+"/"); ok && s.refused[key] != nil {
		delete(s.refused, key)
		s.env.Dirty(unit)
	}
	if !strings.HasPrefix(unit, "svcport/") {
		return
	}
	s.served(serviceOf(unit))
	if svc, _, _ := s.parse(unit); svc == nil && !s.env.Store.Has(unit) {
		s.env.Groups.FreeUnit(unit)
	}
}

func (s *Services) Refused(unit string, err error) {
	if key, ok := strings.CutPrefix(unit, kindHealth+"/"); ok {
		for cause := err; cause != nil; cause = errors.Unwrap(cause) {
			s.refused[key] = cause // without the number of endpoints: each would make another Event
		}
		s.env.Dirty(unit)
	}
	if strings.HasPrefix(unit, "svcport/") {
		s.notServed(serviceOf(unit))
		s.release(s.claims.addresses[serviceOf(unit)]...) // other ports and Services need the address all the same
	}
}
