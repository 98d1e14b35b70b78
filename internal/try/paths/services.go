package paths

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/utils/ptr"

	"towtank/agent/serviceip"
	"towtank/agent/services/serviceproxy"
	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

// endpointSet pairs an EndpointSlice with one of its port numbers. It stands for all endpoints of the slice at that
// port.
type endpointSet struct {
	slice *discoveryv1.EndpointSlice
	port  uint16
}

// dialServices indexes all Services and their endpoints in c.Facts.ServiceAt. It then tests the connections to each
// Service in a tested namespace, and adds the results to c.Facts.
func (c *Dialler) dialServices() {
	slicesOf := map[string][]*discoveryv1.EndpointSlice{}
	c.Facts.ServiceAt = map[string]*facts.Service{}
	for _, s := range model.List[*discoveryv1.EndpointSlice](c.Cluster, kube.KindEndpointSlice) {
		name := s.Namespace + "/" + s.Labels[discoveryv1.LabelServiceName]
		slicesOf[name] = append(slicesOf[name], s)
	}
	others := map[netip.Addr]bool{} // the addresses of external hosts and Services in the simulation
	for _, x := range c.World.Externals() {
		if x != c.internet {
			others[x.Addr(false)], others[x.Addr(true)] = true, true
		}
	}
	all := model.List[*corev1.Service](c.Cluster, kube.KindService)
	for _, svc := range all {
		for _, ip := range model.Addresses(svc.Spec.ClusterIPs) {
			others[ip] = true
		}
	}
	for _, o := range all {
		svc := &facts.Service{Service: o, ID: "Service " + model.Key(o), Slices: slicesOf[model.Key(o)]}
		sets := map[string][]endpointSet{}
		for _, s := range svc.Slices {
			for _, p := range s.Ports {
				if name := portKey(ptr.Deref(p.Name, ""), ptr.Deref(p.Protocol, corev1.ProtocolTCP)); p.Port != nil {
					sets[name] = append(sets[name], endpointSet{s, uint16(*p.Port)})
				}
			}
		}
		for i := range o.Spec.Ports {
			sp := &facts.ServicePort{Service: svc, Port: &o.Spec.Ports[i], Index: i}
			c.findEndpoints(sp, sets[portKey(sp.Port.Name, sp.Port.Protocol)], others)
			svc.Ports = append(svc.Ports, sp)
		}
		c.Facts.ServiceAt[model.Key(o)] = svc
		if c.Cluster.TestsNamespace(o.Namespace) {
			c.addServiceLines(svc)
		}
	}
}

// addServiceLines tests each port of Service svc, and adds the results for each port to c.Facts. If the Service has no
// ClusterIP that Towtank handles, as when it is headless, nothing is tested. The Service then gets a single result that
// says why.
func (c *Dialler) addServiceLines(svc *facts.Service) {
	related := c.relatedObjects(svc)
	why := c.withoutAddress(svc)
	if why == nil {
		for _, sp := range svc.Ports {
			sp.Unready = c.neverReady(sp)
			l := c.servicePortLine(sp, related)
			svc.Lines = append(svc.Lines, l)
			c.Facts.AddLine(l)
		}
		return
	}
	l := &facts.Line{Kind: facts.ToService, Target: svc.ID, Object: svc.ID, ID: svc.ID, Name: model.Key(svc),
		Related: related}
	for _, s := range svc.Slices {
		for i := range s.Endpoints {
			if p := c.Cluster.PodOf(&s.Endpoints[i]); p != nil {
				l.Backends = lists.Union(l.Backends, facts.Backend{Of: p.Of})
			}
		}
	}
	l.Routings = []facts.Routing{{Backends: l.Backends, Others: strings.Fields(svc.Spec.ExternalName)}}
	o := facts.Only(why)
	for _, w := range c.Cluster.Dialling {
		l.Add(w.Client, o)
	}
	svc.Lines = []*facts.Line{l}
	c.Facts.AddLine(l)
}

func portKey(name string, protocol corev1.Protocol) string { return name + "/" + string(protocol) }

// relatedObjects returns the IDs of the objects that determine the endpoints and addresses of svc.
func (c *Dialler) relatedObjects(svc *facts.Service) []string {
	out := []string{svc.ID, "Endpoints " + model.Key(svc),
		"ExternalIPPool " + svc.Annotations[serviceip.PoolAnnotation]}
	seen := map[*model.Workload]bool{}
	for _, s := range svc.Slices {
		out = append(out, "EndpointSlice "+model.Key(s))
		for i := range s.Endpoints {
			if p := c.Cluster.PodOf(&s.Endpoints[i]); p != nil && !seen[p.Of] {
				seen[p.Of], out = true, append(out, p.Of.Objects()...)
			}
		}
	}
	return out
}

// withoutAddress returns the cause to report for a Service that has no address which Towtank serves: an ExternalName, a
// headless Service, or a Service of another proxy. It returns nil for any other Service.
func (c *Dialler) withoutAddress(svc *facts.Service) *facts.Cause {
	proxy := serviceproxy.Decide(c.Facts.AgentConfig, svc.Service)
	hasNoUsualProxy := proxy.Proxy == serviceproxy.Other || proxy.Proxy == serviceproxy.None
	switch {
	case svc.Spec.Type == corev1.ServiceTypeExternalName:
		return facts.Because(facts.None, "%s is another name of %s: there is no DNS here", svc.ID,
			svc.Spec.ExternalName)
	case svc.Spec.ClusterIP != corev1.ClusterIPNone && hasNoUsualProxy:
		return facts.Because(facts.Unknown, "%s %s: not tested", svc.ID, proxy)
	case svc.Spec.ClusterIP != corev1.ClusterIPNone:
		return nil
	case slices.ContainsFunc(svc.Slices, func(s *discoveryv1.EndpointSlice) bool {
		return slices.ContainsFunc(s.Endpoints, facts.IsUsable)
	}):
		return facts.Because(facts.None, "%s is headless: its name leads to the Pods themselves", svc.ID)
	}
	return c.withoutEndpoint(svc, &corev1.ServicePort{}, 0, "is headless, and has no endpoints")
}

// withoutEndpoint returns the explanation for a port of Service svc that has no usable endpoint. The argument index is
// the port's position in spec.ports. The argument problem, such as "has no ready endpoint", follows the Service's name
// in the explanation's text.
func (c *Dialler) withoutEndpoint(svc *facts.Service, port *corev1.ServicePort, index int,
	problem string) *facts.Cause {
	if c.Plan != nil && c.Plan.UnknownEndpoints[model.Key(svc)] != "" && !c.selectsAny(svc) {
		reason := c.Plan.UnknownEndpoints[model.Key(svc)]
		why := facts.Because(facts.Unknown, "%s has no endpoint here; %s", svc.ID, reason)
		why.Empty = true
		return why
	}
	why := &facts.Cause{Verdict: facts.Unreached, Key: svc.ID + " without endpoint " + port.TargetPort.StrVal}
	if len(svc.Spec.Selector) == 0 {
		why.Key += " " + port.Name
	}
	why.Text = func() string {
		return fmt.Sprintf("%s %s: %s", svc.ID, problem, cmp.Or(c.mismatch(svc, port, index),
			c.explainer.WithoutEndpoint(svc.Service, port).Text))
	}
	return why
}

func (c *Dialler) selectsAny(svc *facts.Service) bool {
	return len(svc.Spec.Selector) > 0 && slices.ContainsFunc(svc.Slices,
		func(s *discoveryv1.EndpointSlice) bool { return len(s.Endpoints) > 0 })
}

// mismatch looks for a mistake in the manifests that leaves the given port of Service svc without endpoints, and
// returns a description of the mistake, or "". It recognises a port name or protocol that differs from that of the
// endpoints, and a selected workload with zero replicas. The argument index is the port's position in spec.ports.
func (c *Dialler) mismatch(svc *facts.Service, port *corev1.ServicePort, index int) string {
	for _, s := range svc.Slices {
		i := slices.IndexFunc(s.Endpoints, facts.IsUsable)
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
				"protocol have to be the same",
				index, port.Name, port.Protocol, cmp.Or(lists.Summarize(has), "nothing"))
		}
		if p := c.Cluster.PodOf(&s.Endpoints[i]); p != nil {
			for _, has := range kube.ServedPorts(p.Pod) {
				if has.Name != "" && has.Name == port.TargetPort.StrVal && has.Protocol != port.Protocol {
					return fmt.Sprintf("spec.ports[%d].protocol is %s, and port %s of %s is %s", index, port.Protocol,
						has.Name, p.Key, has.Protocol)
				}
			}
		}
		return ""
	}
	selector := labels.SelectorFromValidatedSet(svc.Spec.Selector)
	for _, o := range slices.Concat(c.Cluster.List(kube.KindDeployment), c.Cluster.List(kube.KindStatefulSet)) {
		var id string
		var replicas *int32
		var template *corev1.PodTemplateSpec
		switch w := o.(type) {
		case *appsv1.Deployment:
			id = "Deployment " + model.Key(w)
			replicas = w.Spec.Replicas
			template = &w.Spec.Template
		case *appsv1.StatefulSet:
			id = "StatefulSet " + model.Key(w)
			replicas = w.Spec.Replicas
			template = &w.Spec.Template
		}
		if *replicas == 0 && strings.Contains(id, " "+svc.Namespace+"/") && !selector.Empty() &&
			selector.Matches(labels.Set(template.Labels)) {
			return "spec.replicas of " + c.Cluster.InputID(id) + " is 0"
		}
	}
	return ""
}

// findEndpoints fills in the endpoints of Service port sp from the given EndpointSlices, and notes which endpoints can
// be simulated. The set simulatedAddrs has the addresses of external hosts and Services in the simulation. An endpoint
// at such an address can be simulated although it is not a Pod.
func (c *Dialler) findEndpoints(sp *facts.ServicePort, sets []endpointSet, simulatedAddrs map[netip.Addr]bool) {
	sp.At = map[netip.AddrPort]*model.Pod{}
	sp.On = map[string]bool{}
	for _, set := range sets {
		for i := range set.slice.Endpoints {
			e := &set.slice.Endpoints[i]
			ips := model.Addresses(e.Addresses)
			if len(ips) == 0 || !facts.IsUsable(*e) {
				continue
			}
			p := c.Cluster.PodOf(e)
			node := ptr.Deref(e.NodeName, "")
			sp.At[netip.AddrPortFrom(ips[0], set.port)], sp.On[node] = p, true
			sp.Hinted = sp.Hinted || e.Hints != nil
			switch {
			case p != nil && c.Cluster.Unknown[p.Node] != "":
				sp.Foreign = cmp.Or(sp.Foreign, c.onUnknownNode(p))
			case p != nil:
				sp.Pods = append(sp.Pods, p)
				sp.Within++
				if sp.Declared == nil && !p.Input.HasAssumedPorts {
					sp.Declared = p
				}
			case simulatedAddrs[ips[0]] || len(c.World.Holders(ips[0])) > 0 ||
				(c.Plan == nil && set.slice.Labels[discoveryv1.LabelManagedBy] == "towtank"):
				sp.Within++
				sp.Nested = true
			case sp.Foreign == nil:
				sp.Foreign = facts.Because(facts.Unknown, "%s leads to %s, which is outside the simulation: not tested",
					sp.ID,
					ips[0])
				sp.Foreign.Leaves, sp.Beyond = true, netip.AddrPortFrom(ips[0], set.port)
			}
		}
	}
}

func (c *Dialler) onUnknownNode(p *model.Pod) *facts.Cause {
	why := facts.Because(facts.Unknown, "%s is on node %s, which %s: not tested", p.Key, p.Node,
		c.Cluster.Unknown[p.Node])
	why.Key, why.Subject = "on "+p.Node, p.Key
	return why
}

// familyOption returns the option with which a probe in a scenario selects the IP family of the given IP. By default, a
// probe uses the first of the target's addresses, targetAddrs. The result is "" if the IP is in the family of that
// first address, and otherwise "v4" or "v6".
func familyOption(ip netip.Addr, targetAddrs []netip.Addr) string {
	if len(targetAddrs) == 0 || targetAddrs[0].Is6() == ip.Is6() {
		return ""
	}
	return map[bool]string{false: "v4", true: "v6"}[ip.Is6()]
}

// servicePortLine tests Service port sp from all clients inside and outside the cluster, and returns the results. The
// argument relatedIDs lists the objects that affect the Service, and is stored in the result's field Related.
func (c *Dialler) servicePortLine(sp *facts.ServicePort, relatedIDs []string) *facts.Line {
	to := sp.Target(lang.AddrService)
	port := policy.Port(uint16(sp.Port.Port), sp.Port.Protocol)
	l := &facts.Line{Kind: facts.ToService, Target: sp.ID + ":" + port.String(), Object: sp.ID, Name: model.Key(sp),
		Port:    port,
		Dialled: port, Related: relatedIDs, Backends: sp.Backends(), Routings: []facts.Routing{sp.Routing()}}
	l.ID = l.Target
	local := ptr.Deref(sp.Spec.InternalTrafficPolicy, "") == corev1.ServiceInternalTrafficPolicyLocal
	ips := model.Addresses(sp.Spec.ClusterIPs)
	var uncertainClients bitset.Set
	var doubt *facts.Cause
	if local && sp.Unready == nil {
		uncertainClients, doubt = c.placementDoubt(sp)
	}
	c.dialFromPods(l, dialSpec{to: sp.Destinations(), targetPods: sp.Pods, byNode: local || sp.Hinted || sp.Nested,
		splits: []bitset.Set{uncertainClients}, dial: func(p *model.Pod) *facts.Outcome {
			if uncertainClients.Has(p.Index) {
				return &facts.Outcome{Tried: 1, Passed: true, Doubts: []*facts.Cause{doubt}}
			}
			var ways []*facts.Outcome
			for _, ip := range ips {
				if p.HasFamily(ip) {
					probe := lang.Probe{From: p.Address, To: to, Flow: lang.FlowOptions{Family: familyOption(ip, ips)}}
					f := sim.Flow{From: c.sourceOf(p), To: ip, Port: to.Port}
					ways = append(ways, c.dialService(sp, attempt{from: p, flow: f, probe: probe, onNode: local},
						p.Node))
				}
			}
			if len(ways) == 0 {
				return facts.Only(facts.Because(facts.Unreached, "%s has no address of spec.ipFamilies of %s, %v",
					p.Of.ID, sp.ID,
					sp.Spec.IPFamilies))
			}
			return facts.Merge(ways)
		}})
	named := slices.Concat(c.Expect.NetworksTo(l), c.scope.networks[sp.ID])
	for _, b := range l.Backends {
		named = append(named, c.scope.networks[b.Of.Name]...)
	}
	for _, x := range c.outsideClients(named) {
		l.Add(x.Client, c.fromOutside(serviceEntry{sp, x}, l))
	}
	return l
}

// dialService simulates a connection to Service port sp, and returns the merged outcome for all endpoints that the
// connection can reach. The argument node names the node that picks the endpoint. Attempt a describes the connection to
// make, and must not have a result yet.
func (c *Dialler) dialService(sp *facts.ServicePort, a attempt, node string) *facts.Outcome {
	if sp.Foreign != nil && sp.Within == 0 && !c.Facts.HasPolicies {
		return facts.Only(sp.Foreign)
	}
	if sp.Unready != nil {
		return facts.Only(sp.Unready)
	}
	if why := c.unservedCause(sp, a.flow); why != nil {
		return facts.Only(why)
	}
	a.flow.Proto = kube.ProtocolNumber(sp.Port.Protocol)
	f := a.flow
	probe := a.probe
	local := a.onNode
	o := &facts.Outcome{}
	branches := c.dial(f)
	for _, b := range branches {
		answered := c.isAnswered(sp, b)
		result := a
		result.Branch = b
		result.cause = c.dropCause(f, b)
		if result.cause == nil {
			result.cause, result.probe = c.branchCause(sp, result, node, len(branches) > 1)
		}
		if why := result.cause; why == sp.Foreign && why != nil && why.Leaves && !b.At.IsValid() {
			result.At = sp.Beyond
		}
		result.to = c.arrival(result.Branch, sp.Port.Protocol)
		result.to.Pod = cmp.Or(sp.At[result.to.At()], result.to.Pod)
		result.causeIfAllowed = c.causeIfAllowed(sp, result.to)
		failed := o.Failed
		c.Record(o, result)
		answered = answered && o.Failed == failed
		if answered && f.From.Ext != nil && !local {
			o.Seen = []string{"a node's address"}
		} else if answered && f.From.Ext != nil {
			o.Seen = []string{"its own address"}
		}
	}
	if o.Failed > 0 && o.Failed < o.Tried && o.Probe.To == probe.To {
		o.Got = sim.OK + "|" + sim.Drop + "|" + sim.Reject
	}
	return o
}

// unservedCause returns the result of the flow f to Service port sp, if the agents do not serve it because of the
// setting serviceProxyName or skipServices. Otherwise it returns nil.
func (c *Dialler) unservedCause(sp *facts.ServicePort, f sim.Flow) *facts.Cause {
	proxy := serviceproxy.Decide(c.Facts.AgentConfig, sp.Service.Service)
	switch {
	case proxy.Proxy == serviceproxy.KubeProxy && len(sp.At) == 0:
		return c.withoutEndpoint(sp.Service, sp.Port, sp.Index, "has no ready endpoint")
	case proxy.Proxy == serviceproxy.KubeProxy:
		return facts.Because(facts.Unknown, "%s %s: not tested", sp.ID, proxy)
	case f.From.Ext != nil && c.Facts.AgentConfig.ServiceProxyName != "" && !c.Facts.AgentConfig.ProxyAll:
		return facts.Because(facts.Unreached, "kube-proxy ignores %s (label %s), and the agents serve outside "+
			"clients only with the setting proxyAll", sp.ID, serviceproxy.Label)
	}
	return nil
}

// isAnswered reports whether a process behind Service port sp has answered the simulated connection b.
//
// Simulated nodes listen on a test port that real nodes do not have. In a cluster that was built from manifests, an
// answer from a node's address therefore counts only if a hostNetwork Pod declares the port.
func (c *Dialler) isAnswered(sp *facts.ServicePort, b sim.Branch) bool {
	if b.Verdict != sim.OK {
		return false
	}
	return c.Plan == nil || c.Cluster.NodeNameAt[b.At.Addr()] == "" ||
		c.Cluster.OnHost[model.HostPort{At: b.At, Protocol: sp.Port.Protocol}]
}

// branchCause returns the reason why the simulated connection a to Service port sp failed or is uncertain. The reason
// is nil if the connection works. The caller must have ruled out that a policy dropped the connection. The result probe
// is the scenario step that best reproduces what happened.
//
// The argument node names the node that picked the endpoint. The argument hasOtherBranches is true if the same
// connection can also take other paths, for example to other endpoints.
func (c *Dialler) branchCause(sp *facts.ServicePort, a attempt, node string,
	hasOtherBranches bool) (why *facts.Cause, probe lang.Probe) {
	f := a.flow
	b := a.Branch
	probe = a.probe
	p, isEndpoint := sp.At[b.At]
	p = cmp.Or(p, c.Cluster.PodAt[b.At.Addr()])
	isEndpointPod := isEndpoint && p != nil
	answered := c.isAnswered(sp, b)
	switch {
	case c.Plan != nil && p != nil && !isEndpoint && !sp.Nested:
		why = facts.Because(facts.Unreached,
			"%s of %s leads to %s: an older Service has the same address and port. Change "+
				"spec.ports[%d].port, or the address", netip.AddrPortFrom(f.To, f.Port), sp.ID, p.Key, sp.Index)
		why.Key = fmt.Sprint(sp.ID, sp.Index, " is taken")
	case p != nil && c.Cluster.Unknown[p.Node] != "":
		why = c.onUnknownNode(p)
	case isEndpointPod && b.Verdict != sim.Drop &&
		c.Listening[Listener{p.Of.Name, policy.Port(b.At.Port(), sp.Port.Protocol)}]:
	case answered && isEndpointPod && p.Input.HasAssumedPorts && sp.Declared != nil:
		why = facts.Because(facts.Unknown,
			"%s is selected by %s and declares no port, unlike %s: whether it listens on %d "+
				"is not known",
			p.Key, sp.ID, sp.Declared.Key, b.At.Port())
		why.Key, why.Subject = sp.ID+" selects "+p.Of.ID, p.Key
	case isEndpoint && p == nil && sp.Foreign != nil && c.internet != nil &&
		c.internet.Netns().HasAddress(b.At.Addr()):
		why = sp.Foreign // the host that answers is made up
	case answered:
	case p != nil && b.Verdict != sim.Drop:
		why = c.closedPortCause(sp, p, b.At.Port(), isEndpoint)
		// A probe of the Service might reach another endpoint, so probe the Pod directly.
		if hasOtherBranches && probe.From.Kind == lang.AddrPod {
			probe = lang.Probe{From: probe.From, To: podTarget(p.Address, b.At.Port(), sp.Port.Protocol),
				Flow: lang.FlowOptions{Family: familyOption(f.To, p.Addresses)}}
		}
	case c.Plan != nil && c.Cluster.NodeNameAt[b.At.Addr()] != "" && isEndpoint:
		why = facts.Because(facts.Unknown, "%s leads to %s, a process of a node that is no Pod: not tested", sp.ID,
			b.At)
		why.Key, why.Subject = sp.ID+" leads to nodes", b.At.String()
	case len(sp.At) == 0:
		why = c.withoutEndpoint(sp.Service, sp.Port, sp.Index, "has no ready endpoint")
	case a.onNode && !sp.On[node]:
		why = sp.NotLocal(node, f.From.Ext != nil)
	case sp.Foreign != nil:
		why = sp.Foreign
	default:
		why = c.tracedCause(probe.To.String(), probe, b)
	}
	return why, probe
}

// closedPortCause returns the explanation for a connection that Service port sp forwards to the given port of Pod p, on
// which no process listens. The text tells the user which field to change. The argument isEndpoint is true if the Pod's
// address and port are an endpoint of sp itself.
func (c *Dialler) closedPortCause(sp *facts.ServicePort, p *model.Pod, port uint16, isEndpoint bool) *facts.Cause {
	return &facts.Cause{Verdict: facts.Unreached, Key: fmt.Sprint(sp.ID, sp.Index, " closed at ", p.Of.ID),
		Subject: p.Key,
		Text: func() string {
			text := fmt.Sprintf("%s was reached, and no process listens on port %d there", p.Key, port)
			var has []string
			var protocol corev1.Protocol
			for _, q := range kube.ServedPorts(p.Pod) {
				has = append(has, fmt.Sprintf("%d/%s", q.Port, q.Protocol))
				if q.Port == port {
					protocol = q.Protocol
				}
			}
			if len(has) > 0 {
				text += fmt.Sprintf("; it declares %s (if a process does listen on %d, declare that, too)",
					lists.SummarizeN(has, 8), port)
			}
			field := fmt.Sprintf("spec.ports[%d]", sp.Index)
			switch {
			case !isEndpoint || len(sp.Spec.Selector) == 0:
				return fmt.Sprintf("%s. Change the port of the endpoints of %s", text, sp.ID)
			case protocol != "" && protocol != sp.Port.Protocol:
				return fmt.Sprintf("%s. Change %s.protocol of %s from %s to %s", text, field, sp.ID, sp.Port.Protocol,
					protocol)
			case slices.ContainsFunc(sp.Pods, func(o *model.Pod) bool {
				return o.Of != p.Of &&
					model.Serves(o, port, sp.Port.Protocol)
			}):
				return fmt.Sprintf("%s. Change spec.selector of %s, which selects %s, too", text, sp.ID, p.Of.ID)
			case int32(port) == sp.Port.Port && c.givenPort(sp)["targetPort"] == nil:
				return fmt.Sprintf("%s. Set %s.targetPort of %s: without one it is the same as port", text, field,
					sp.ID)
			}
			return fmt.Sprintf("%s. Change %s.targetPort of %s", text, field, sp.ID)
		}}
}

// causeIfAllowed returns the reason why a connection to the endpoint d of Service port sp would not succeed even if
// policies allowed it. For example, no process may listen on the port. It returns nil if there is no such reason.
func (c *Dialler) causeIfAllowed(sp *facts.ServicePort, d model.Destination) *facts.Cause {
	switch p := d.Pod; {
	case p == nil:
		return sp.Foreign
	case model.Serves(p, d.Port, d.Protocol), c.Listening[Listener{p.Of.Name, policy.Port(d.Port, d.Protocol)}]:
		return nil
	}
	return c.closedPortCause(sp, d.Pod, d.Port, true)
}
