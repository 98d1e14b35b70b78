package reach

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/utils/ptr"

	"towtank/agent/serviceip"
	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

// service is a Service with its EndpointSlices.
type service struct {
	*corev1.Service
	id     string
	slices []*discoveryv1.EndpointSlice
	ports  []*servicePort
	lines  []*line // none if it is not tested
}

// servicePort is a port of a Service, with the endpoints that connections may be led to.
type servicePort struct {
	*service
	port    *corev1.ServicePort
	index   int
	pods    []*pod
	at      map[netip.AddrPort]*pod // nil if it is no Pod
	on      map[string]bool         // nodes
	hinted  bool
	nested  bool   // an endpoint is no Pod, and may lead on
	foreign *cause // set if an endpoint is beyond the simulation
	beyond  netip.AddrPort
	within  int // how many are not
	// declared is a Pod that declares its port, where others are only taken to listen.
	declared *pod
	// unready is set if none of its Pods would be ready in a cluster, or may not be.
	unready *cause
}

// endpointSet is the endpoints of a slice, at one of its ports.
type endpointSet struct {
	slice *discoveryv1.EndpointSlice
	port  uint16
}

func (c *cluster) services() {
	slicesOf := map[string][]*discoveryv1.EndpointSlice{}
	c.serviceAt = map[string]*service{}
	for _, s := range list[*discoveryv1.EndpointSlice](c, kube.KindEndpointSlice) {
		name := s.Namespace + "/" + s.Labels[discoveryv1.LabelServiceName]
		slicesOf[name] = append(slicesOf[name], s)
	}
	others := map[netip.Addr]bool{} // addresses that something in the simulation has, besides Pods and nodes
	for _, x := range c.world.Externals() {
		if x != c.internet {
			others[x.Addr(false)], others[x.Addr(true)] = true, true
		}
	}
	all := list[*corev1.Service](c, kube.KindService)
	for _, svc := range all {
		for _, ip := range addresses(svc.Spec.ClusterIPs) {
			others[ip] = true
		}
	}
	for _, o := range all {
		svc := &service{Service: o, id: "Service " + key(o), slices: slicesOf[key(o)]}
		sets := map[string][]endpointSet{}
		for _, s := range svc.slices {
			for _, p := range s.Ports {
				if name := portKey(ptr.Deref(p.Name, ""), ptr.Deref(p.Protocol, corev1.ProtocolTCP)); p.Port != nil {
					sets[name] = append(sets[name], endpointSet{s, uint16(*p.Port)})
				}
			}
		}
		for i := range o.Spec.Ports {
			sp := &servicePort{service: svc, port: &o.Spec.Ports[i], index: i}
			c.findEndpoints(sp, sets[portKey(sp.port.Name, sp.port.Protocol)], others)
			svc.ports = append(svc.ports, sp)
		}
		if c.serviceAt[key(o)] = svc; c.tried(o.Namespace) {
			c.service(svc)
		}
	}
}

// service adds a line for each port of a Service, or one for all if it has only a name.
func (c *cluster) service(svc *service) {
	related := c.related(svc)
	why := c.withoutAddress(svc)
	if why == nil {
		for _, sp := range svc.ports {
			sp.unready = c.neverReady(sp)
			svc.lines = append(svc.lines, c.servicePort(sp, related))
		}
		c.lines = append(c.lines, svc.lines...)
		return
	}
	l := &line{kind: toService, target: svc.id, object: svc.id, id: svc.id, name: key(svc), related: related}
	for _, s := range svc.slices {
		for i := range s.Endpoints {
			if p := c.podOf(&s.Endpoints[i]); p != nil {
				l.backends = union(l.backends, backend{of: p.of})
			}
		}
	}
	o := only(why)
	for _, w := range c.dialling {
		l.add(w.client, o)
	}
	svc.lines, c.lines = []*line{l}, append(c.lines, l)
}

func portKey(name string, protocol corev1.Protocol) string { return name + "/" + string(protocol) }

func addresses(texts []string) (out []netip.Addr) {
	for _, text := range texts {
		if ip, err := netip.ParseAddr(text); err == nil {
			out = append(out, ip)
		}
	}
	return out
}

// related returns the objects that decide where a Service leads.
func (c *cluster) related(svc *service) []string {
	out := []string{svc.id, "Endpoints " + key(svc), "ExternalIPPool " + svc.Annotations[serviceip.PoolAnnotation]}
	seen := map[*workload]bool{}
	for _, s := range svc.slices {
		out = append(out, "EndpointSlice "+key(s))
		for i := range s.Endpoints {
			if p := c.podOf(&s.Endpoints[i]); p != nil && !seen[p.of] {
				seen[p.of], out = true, append(out, p.of.objects()...)
			}
		}
	}
	return out
}

func (c *cluster) podOf(e *discoveryv1.Endpoint) *pod {
	ips := addresses(e.Addresses) // Kubernetes uses the first alone
	if len(ips) == 0 {
		return nil
	}
	if r := e.TargetRef; r != nil && c.pods[r.Namespace+"/"+r.Name] != nil && c.nodeAt[ips[0]] != nil {
		return c.pods[r.Namespace+"/"+r.Name]
	}
	return c.podAt[ips[0]]
}

func usable(e discoveryv1.Endpoint) bool {
	return ptr.Deref(e.Conditions.Ready, true) ||
		ptr.Deref(e.Conditions.Serving, true) && ptr.Deref(e.Conditions.Terminating, false)
}

// withoutAddress says what becomes of a Service that has only a name; nil if it has an address that Towtank serves.
func (c *cluster) withoutAddress(svc *service) *cause {
	const otherProxy = "service.kubernetes.io/service-proxy-name"
	proxy, other := svc.Labels[otherProxy]
	switch {
	case svc.Spec.Type == corev1.ServiceTypeExternalName:
		return because(None, "%s is another name of %s: there is no DNS here", svc.id, svc.Spec.ExternalName)
	case svc.Spec.ClusterIP != corev1.ClusterIPNone && other:
		return because(Unknown, "%s is served by the proxy %q (label %s): not tested", svc.id, proxy, otherProxy)
	case svc.Spec.ClusterIP != corev1.ClusterIPNone:
		return nil
	case slices.ContainsFunc(svc.slices, func(s *discoveryv1.EndpointSlice) bool {
		return slices.ContainsFunc(s.Endpoints, usable)
	}):
		c.headlessPorts(svc)
		return because(None, "%s is headless: its name leads to the Pods themselves", svc.id)
	}
	return c.withoutEndpoint(svc, &corev1.ServicePort{}, 0, "is headless, and has no endpoints")
}

// withoutEndpoint is the cause where a port of a Service leads to nobody.
func (c *cluster) withoutEndpoint(svc *service, port *corev1.ServicePort, index int, how string) *cause {
	if c.Plan != nil && c.Plan.Unknowable[key(svc)] != "" && !c.selectsAny(svc) {
		why := because(Unknown, "%s has no endpoint here; %s", svc.id, c.Plan.Unknowable[key(svc)])
		why.empty = true
		return why
	}
	why := &cause{verdict: Unreached, key: svc.id + " without endpoint " + port.TargetPort.StrVal}
	if len(svc.Spec.Selector) == 0 {
		why.key += " " + port.Name
	}
	why.text = func() string {
		return fmt.Sprintf("%s %s: %s", svc.id, how, cmp.Or(c.mismatch(svc, port, index),
			c.why.WithoutEndpoint(svc.Service, port)))
	}
	return why
}

func (c *cluster) selectsAny(svc *service) bool {
	return len(svc.Spec.Selector) > 0 && slices.ContainsFunc(svc.slices,
		func(s *discoveryv1.EndpointSlice) bool { return len(s.Endpoints) > 0 })
}

// mismatch names the field by which a port of a Service misses endpoints that are there, or nearly; "" if there is
// none.
func (c *cluster) mismatch(svc *service, port *corev1.ServicePort, index int) string {
	for _, s := range svc.slices {
		i := slices.IndexFunc(s.Endpoints, usable)
		if i < 0 {
			continue
		}
		if len(svc.Spec.Selector) == 0 {
			var has []string
			for _, p := range s.Ports {
				has = append(has, fmt.Sprintf("%q (%s)", ptr.Deref(p.Name, ""), ptr.Deref(p.Protocol,
					corev1.ProtocolTCP)))
			}
			return fmt.Sprintf("spec.ports[%d].name is %q (%s), and the ports of its endpoints are named %s: name and "+
				"protocol have to be the same", index, port.Name, port.Protocol, cmp.Or(some(has), "nothing"))
		}
		if p := c.podOf(&s.Endpoints[i]); p != nil {
			for _, has := range kube.ServedPorts(p.Pod) {
				if has.Name != "" && has.Name == port.TargetPort.StrVal && has.Protocol != port.Protocol {
					return fmt.Sprintf("spec.ports[%d].protocol is %s, and port %s of %s is %s", index, port.Protocol,
						has.Name, p.name, has.Protocol)
				}
			}
		}
		return ""
	}
	selector := labels.SelectorFromValidatedSet(svc.Spec.Selector)
	for _, o := range slices.Concat(c.List(kube.KindDeployment), c.List(kube.KindStatefulSet)) {
		var id string
		var replicas *int32
		var template *corev1.PodTemplateSpec
		switch w := o.(type) {
		case *appsv1.Deployment:
			id, replicas, template = "Deployment "+key(w), w.Spec.Replicas, &w.Spec.Template
		case *appsv1.StatefulSet:
			id, replicas, template = "StatefulSet "+key(w), w.Spec.Replicas, &w.Spec.Template
		}
		if *replicas == 0 && strings.Contains(id, " "+svc.Namespace+"/") && !selector.Empty() &&
			selector.Matches(labels.Set(template.Labels)) {
			return "spec.replicas of " + c.givenAs(id) + " is 0"
		}
	}
	return ""
}

func (c *cluster) findEndpoints(sp *servicePort, sets []endpointSet, others map[netip.Addr]bool) {
	sp.at, sp.on = map[netip.AddrPort]*pod{}, map[string]bool{}
	for _, set := range sets {
		for i := range set.slice.Endpoints {
			e := &set.slice.Endpoints[i]
			ips := addresses(e.Addresses)
			if len(ips) == 0 || !usable(*e) {
				continue
			}
			p, node := c.podOf(e), ptr.Deref(e.NodeName, "")
			sp.at[netip.AddrPortFrom(ips[0], set.port)], sp.on[node] = p, true
			sp.hinted = sp.hinted || e.Hints != nil
			switch {
			case p != nil && c.unknown[p.node] != "":
				sp.foreign = cmp.Or(sp.foreign, c.onUnknownNode(p))
			case p != nil:
				if sp.pods, sp.within = append(sp.pods, p), sp.within+1; sp.declared == nil && !c.undeclared(p) {
					sp.declared = p
				}
			case others[ips[0]] || len(c.world.Holders(ips[0])) > 0 ||
				c.Plan == nil && set.slice.Labels[discoveryv1.LabelManagedBy] == "towtank":
				sp.within, sp.nested = sp.within+1, true
			case sp.foreign == nil:
				sp.foreign = because(Unknown, "%s leads to %s, which is outside the simulation: not tested", sp.id,
					ips[0])
				sp.foreign.leaves, sp.beyond = true, netip.AddrPortFrom(ips[0], set.port)
			}
		}
	}
}

func (c *cluster) onUnknownNode(p *pod) *cause {
	why := because(Unknown, "%s is on node %s, which %s: not tested", p.name, p.node, c.unknown[p.node])
	why.key, why.subject = "on "+p.node, p.name
	return why
}

// undeclared reports whether a Pod is only taken to listen where Services dial it.
func (c *cluster) undeclared(p *pod) bool { return c.Plan != nil && c.Plan.Undeclared[p.object()] }

func (sp *servicePort) target(kind lang.AddressKind) lang.Target {
	return lang.Target{Address: lang.Address{Kind: kind, Namespace: sp.Namespace, Name: sp.Name},
		Port: uint16(sp.port.Port), Proto: strings.ToLower(string(sp.port.Protocol))}
}

// family returns the option by which a probe dials an address that is not the first of its target.
func family(ip netip.Addr, all []netip.Addr) string {
	if len(all) == 0 || all[0].Is6() == ip.Is6() {
		return ""
	}
	return map[bool]string{false: "v4", true: "v6"}[ip.Is6()]
}

// destinations returns the endpoints of a Service port, in a fixed order.
func (sp *servicePort) destinations() (out []destination) {
	for _, at := range slices.SortedFunc(maps.Keys(sp.at), netip.AddrPort.Compare) {
		out = append(out, destination{end{addr: at.Addr(), pod: sp.at[at]}, at.Port(), sp.port.Protocol})
	}
	return out
}

// backends returns the workloads that a Service port leads to.
func (sp *servicePort) backends() (out []backend) {
	for _, d := range sp.destinations() {
		if d.pod != nil {
			out = union(out, backend{d.pod.of, policy.Port(d.port, d.protocol)})
		}
	}
	return out
}

func (c *cluster) servicePort(sp *servicePort, related []string) *line {
	to, port := sp.target(lang.AddrService), policy.Port(uint16(sp.port.Port), sp.port.Protocol)
	l := &line{kind: toService, target: sp.id + ":" + port.String(), object: sp.id, name: key(sp), port: port,
		dialled: port, related: related, backends: sp.backends()}
	l.id = l.target
	local := ptr.Deref(sp.Spec.InternalTrafficPolicy, "") == corev1.ServiceInternalTrafficPolicyLocal
	ips := addresses(sp.Spec.ClusterIPs)
	var lucky set
	var luck *cause
	if local && sp.unready == nil {
		lucky, luck = c.byLuck(sp)
	}
	c.fromInside(l, dialling{to: sp.destinations(), near: sp.pods, byNode: local || sp.hinted || sp.nested,
		splits: []set{lucky}, dial: func(p *pod) *outcome {
			if lucky.has(p.index) {
				return &outcome{tried: 1, passed: true, doubts: []*cause{luck}}
			}
			var ways []*outcome
			for _, ip := range ips {
				if p.hasFamily(ip) {
					probe := lang.Probe{From: c.address(p), To: to, Flow: lang.FlowOptions{Family: family(ip, ips)}}
					f := sim.Flow{From: p.source, To: ip, Port: to.Port}
					ways = append(ways, c.dialService(sp, attempt{from: p, flow: f, probe: probe, onNode: local}, p.node))
				}
			}
			if len(ways) == 0 {
				return only(because(Unreached, "%s has no address of spec.ipFamilies of %s, %v", p.of.id, sp.id,
					sp.Spec.IPFamilies))
			}
			return merge(ways)
		}})
	named := slices.Concat(c.Expect.networksTo(l), c.asked.networks[sp.id])
	for _, b := range l.backends {
		named = append(named, c.asked.networks[b.of.name]...)
	}
	for _, x := range c.outsiders(named) {
		l.add(x.client, c.fromOutside(entering{sp, x}, l))
	}
	return l
}

// dialService dials each endpoint that a node leads a connection to. The attempt has no branch yet.
func (c *cluster) dialService(sp *servicePort, a attempt, node string) *outcome {
	if sp.foreign != nil && sp.within == 0 && !c.asked.policies {
		return only(sp.foreign)
	}
	if sp.unready != nil {
		return only(sp.unready)
	}
	a.flow.Proto = kube.ProtocolNumber(sp.port.Protocol)
	f, probe, local := a.flow, a.probe, a.onNode
	o, branches := &outcome{}, c.dial(f)
	for _, b := range branches {
		p, isEndpoint := sp.at[b.At]
		p = cmp.Or(p, c.podAt[b.At.Addr()])
		// Simulated nodes have a port of their own, for scenarios, as have Pods that declare none.
		answered := b.Verdict == sim.OK &&
			(c.Plan == nil || c.nodeAt[b.At.Addr()] == nil || c.onHost[hostPort{b.At, sp.port.Protocol}])
		why, shown := c.stopped(f, b), probe
		switch {
		case why != nil:
		case c.Plan != nil && p != nil && !isEndpoint && !sp.nested:
			why = because(Unreached, "%s of %s leads to %s: an older Service has the same address and port. Change "+
				"spec.ports[%d].port, or the address", netip.AddrPortFrom(f.To, f.Port), sp.id, p.name, sp.index)
			why.key = fmt.Sprint(sp.id, sp.index, " is taken")
		case p != nil && c.unknown[p.node] != "":
			why = c.onUnknownNode(p)
		case p != nil && isEndpoint && b.Verdict != sim.Drop &&
			c.listening[listener{p.of.name, policy.Port(b.At.Port(), sp.port.Protocol)}]:
		case answered && p != nil && isEndpoint && c.undeclared(p) && sp.declared != nil:
			why = because(Unknown, "%s is selected by %s and declares no port, unlike %s: whether it listens on %d "+
				"is not known",
				p.name, sp.id, sp.declared.name, b.At.Port())
			why.key, why.subject = sp.id+" selects "+p.of.id, p.name
		case isEndpoint && p == nil && sp.foreign != nil && c.internet != nil &&
			c.internet.Netns().HasAddress(b.At.Addr()):
			why = sp.foreign // the host that answers is made up
		case answered:
		case p != nil && b.Verdict != sim.Drop:
			why = c.closed(sp, p, b.At.Port(), isEndpoint)
			if len(branches) > 1 && probe.From.Kind == lang.AddrPod { // no probe of the Service is sure to come there
				shown = lang.Probe{From: probe.From, To: podTarget(c.address(p), b.At.Port(), sp.port.Protocol),
					Flow: lang.FlowOptions{Family: family(f.To, p.addresses)}}
			}
		case c.Plan != nil && c.nodeAt[b.At.Addr()] != nil && isEndpoint:
			why = because(Unknown, "%s leads to %s, a process of a node that is no Pod: not tested", sp.id, b.At)
			why.key, why.subject = sp.id+" leads to nodes", b.At.String()
		case len(sp.at) == 0:
			why = c.withoutEndpoint(sp.service, sp.port, sp.index, "has no ready endpoint")
		case local && !sp.on[node]:
			why = sp.notLocal(node, f.From.Ext != nil)
		case sp.foreign != nil:
			why = sp.foreign
		default:
			why = c.byTrace(probe.To.String(), probe, b.Verdict)
		}
		if why == sp.foreign && why != nil && why.leaves && !b.At.IsValid() {
			b.At = sp.beyond
		}
		a.Branch, a.to, a.probe, a.why = b, c.arrival(b, sp.port.Protocol), shown, why
		a.to.pod = cmp.Or(sp.at[a.to.at()], a.to.pod)
		a.closed = c.wouldFail(sp, a.to)
		c.record(o, a)
		if answered && f.From.Ext != nil && !local {
			o.seen = []string{"a node's address"}
		} else if answered && f.From.Ext != nil {
			o.seen = []string{"its own address"}
		}
	}
	if o.failed > 0 && o.failed < o.tried && o.probe.To == probe.To {
		o.got = sim.OK + "|" + sim.Drop + "|" + sim.Reject
	}
	return o
}

// closed is the cause where a Service leads to a port of a Pod at which nobody listens. It names the field to change.
func (c *cluster) closed(sp *servicePort, p *pod, port uint16, isEndpoint bool) *cause {
	return &cause{verdict: Unreached, key: fmt.Sprint(sp.id, sp.index, " closed at ", p.of.id), subject: p.name,
		text: func() string {
			text := fmt.Sprintf("%s was reached, and no process listens on port %d there", p.name, port)
			var has []string
			var protocol corev1.Protocol
			for _, q := range kube.ServedPorts(p.Pod) {
				if has = append(has, fmt.Sprintf("%d/%s", q.Port, q.Protocol)); q.Port == port {
					protocol = q.Protocol
				}
			}
			if len(has) > 0 {
				text += fmt.Sprintf("; it declares %s (if a process does listen on %d, declare that, too)",
					first(has, 8), port)
			}
			field := fmt.Sprintf("spec.ports[%d]", sp.index)
			switch {
			case !isEndpoint || len(sp.Spec.Selector) == 0:
				return fmt.Sprintf("%s. Change the port of the endpoints of %s", text, sp.id)
			case protocol != "" && protocol != sp.port.Protocol:
				return fmt.Sprintf("%s. Change %s.protocol of %s from %s to %s", text, field, sp.id, sp.port.Protocol,
					protocol)
			case slices.ContainsFunc(sp.pods, func(o *pod) bool {
				return o.of != p.of &&
					serves(o, port, sp.port.Protocol)
			}):
				return fmt.Sprintf("%s. Change spec.selector of %s, which selects %s, too", text, sp.id, p.of.id)
			case int32(port) == sp.port.Port:
				return fmt.Sprintf("%s. Set %s.targetPort of %s: without one it is the same as port", text, field,
					sp.id)
			}
			return fmt.Sprintf("%s. Change %s.targetPort of %s", text, field, sp.id)
		}}
}

func serves(p *pod, port uint16, protocol corev1.Protocol) bool {
	return slices.ContainsFunc(p.ports,
		func(q kube.PodPort) bool { return q.Port == port && q.Protocol == protocol })
}

// wouldFail returns why an endpoint would not answer if policies let a connection through, or nil.
func (c *cluster) wouldFail(sp *servicePort, d destination) *cause {
	switch p := d.pod; {
	case p == nil:
		return sp.foreign
	case serves(p, d.port, d.protocol), c.listening[listener{p.of.name, policy.Port(d.port, d.protocol)}]:
		return nil
	}
	return c.closed(sp, d.pod, d.port, true)
}
