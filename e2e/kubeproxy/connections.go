package main

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/scenarios/judge/invariant/connection"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// connectionsPerSettle is the maximum number of test connections, each from one client to one Service address and port,
// that are tried after each "settle" step of a scenario.
const connectionsPerSettle = 48

// frontend is an address and port of a Service.
type frontend struct {
	at          netip.AddrPort
	proto       uint8
	service     *corev1.Service
	port        string // the name of the Service port
	node        string // for a node port, the node that has the address
	isClusterIP bool
}

// frontends returns the cluster IPs, external IPs, load-balancer IPs and node ports of all Services that kube-proxy
// handles.
func (j *judge) frontends() []frontend {
	var out []frontend
	for _, o := range j.world.Kube.List(kube.KindService) {
		s := o.(*corev1.Service)
		if !isProxied(s) {
			continue
		}
		addresses := slices.Concat(s.Spec.ClusterIPs, s.Spec.ExternalIPs)
		for _, in := range s.Status.LoadBalancer.Ingress {
			addresses = append(addresses, in.IP)
		}
		for _, p := range s.Spec.Ports {
			add := func(a netip.Addr, port int32, node string, isClusterIP bool) {
				family := corev1.IPv4Protocol
				if a.Is6() {
					family = corev1.IPv6Protocol
				}
				if a.IsValid() && port != 0 && slices.Contains(s.Spec.IPFamilies, family) {
					at := netip.AddrPortFrom(a, uint16(port))
					out = append(out, frontend{at, kube.ProtocolNumber(p.Protocol), s, p.Name, node, isClusterIP})
				}
			}
			for i, text := range addresses {
				a, _ := netip.ParseAddr(text)
				add(a, p.Port, "", i < len(s.Spec.ClusterIPs))
			}
			for _, n := range j.world.Nodes() {
				add(n.Transport(false), p.NodePort, n.Name(), false)
				add(n.Transport(true), p.NodePort, n.Name(), false)
			}
		}
	}
	return out
}

// frontendsAt filters a list of Service frontends by the given address, port and protocol. Several frontends can match,
// because two Services may use the same external address.
func frontendsAt(all []frontend, at netip.AddrPort, proto uint8) []frontend {
	return slices.DeleteFunc(slices.Clone(all), func(f frontend) bool { return f.at != at || f.proto != proto })
}

// view returns the reference model's input for the named node: the API server's current Services, Nodes and
// EndpointSlices.
func (j *judge) view(node string) *reference.View {
	o := j.world.Options()
	v := &reference.View{
		Node: node, Services: map[string]*corev1.Service{}, Nodes: map[string]*corev1.Node{},
		Slices: map[string]map[string]*discoveryv1.EndpointSlice{},
		Options: &reference.Options{ProxyAll: true, ProxyLoadBalancerIPs: true, ServiceCIDRs: o.ServiceCIDRs,
			NodePortAddresses: o.NodePortAddresses},
	}
	for _, o := range j.world.Kube.List(kube.KindService) {
		s := o.(*corev1.Service)
		v.Services[s.Namespace+"/"+s.Name] = s
	}
	for _, o := range j.world.Kube.List(kube.KindNode) {
		v.Nodes[o.(*corev1.Node).Name] = o.(*corev1.Node)
	}
	for _, o := range j.world.Kube.List(kube.KindEndpointSlice) {
		s := o.(*discoveryv1.EndpointSlice)
		service := s.Namespace + "/" + s.Labels[discoveryv1.LabelServiceName]
		if v.Slices[service] == nil {
			v.Slices[service] = map[string]*discoveryv1.EndpointSlice{}
		}
		v.Slices[service][s.Name] = s
	}
	return v
}

// clients returns the possible sources of a connection: running Pods, nodes, and external hosts in the nodes' subnet.
func (j *judge) clients() []*sim.Source {
	w := j.world
	var out []*sim.Source
	for _, key := range w.RunningPods() {
		if src, err := w.PodSource(key); err == nil && src.NS != nil {
			out = append(out, src)
		}
	}
	for _, n := range w.Nodes() {
		out = append(out, w.NodeSource(n))
	}
	for _, x := range w.Externals() {
		if x.Net() == "" {
			out = append(out, w.ExternalSource(x))
		}
	}
	return out
}

// dial returns the result that the reference model expects for a new connection from client src to Service frontend f.
// It sends no packets. The last argument is the node that the client uses as its next hop, if the client is an external
// host.
func (j *judge) dial(src *sim.Source, f frontend, next *sim.Node) *connection.Dial {
	v6 := f.at.Addr().Is6()
	caller := connection.Caller{Addr: src.Addr(v6), Pod: src.Pod != ""}
	if src.Node != nil {
		caller.Node, caller.NodeAddr = src.Node.Name(), src.Node.Transport(v6)
	}
	node, client := caller.Decider(f.node, next.Name())
	v := j.view(node)
	dropDuplicates(v, f)
	answer := v.Dial(client, f.at, f.proto)
	return &connection.Dial{From: src.Name, At: f.at, Proto: f.proto, Client: client, View: v, Answer: &answer}
}

// isCheckable reports whether the test can check a connection from client src to Service frontend f. That requires that
// kube-proxy handles the connection, and that its result is predictable. The last argument lists the frontends of all
// Services.
func (j *judge) isCheckable(src *sim.Source, f frontend, all []frontend) bool {
	v6 := f.at.Addr().Is6()
	switch {
	case !src.Addr(v6).IsValid(), src.Ext != nil && f.isClusterIP, len(frontendsAt(all, f.at, f.proto)) > 1:
		return false
	case slices.ContainsFunc(all, func(o frontend) bool { return sharesLoadBalancerIP(f, o) }):
		return false
	case j.alone:
		return true
	case src.Pod != "":
		// The agent serves a Pod's other frontends, and the usual invariants check those. Pods whose source address an
		// Egress or an IPPool may change are skipped.
		return f.node != "" && sim.ClusterCIDR(v6).Contains(src.Addr(v6)) &&
			(f.node == src.Node.Name() || len(j.world.Kube.List(kube.KindEgress)) == 0)
	}
	return f.node != "" || !j.onLink(f.at.Addr()) // otherwise it depends on which node holds the address
}

// servedByAgent reports whether Towtank's agent, instead of kube-proxy, serves the connection d to a node port. That
// happens with the option strictEgress, if client src is a Pod with an Egress and the Service has an endpoint outside
// the cluster.
func (j *judge) servedByAgent(src *sim.Source, d *connection.Dial) bool {
	if j.alone || src.Pod == "" || !j.world.Options().StrictEgress || !d.Answer.Outside {
		return false
	}
	leaves := j.received.View(src.Node).Leaves(src.Pod, d.At.Addr().Is6())
	return len(leaves.IPs) > 0 || leaves.Awaited
}

// onLink reports whether address a is in the nodes' subnet or in a VLAN. Packets to such an address go directly to the
// machine that holds the address.
func (j *judge) onLink(a netip.Addr) bool {
	contains := func(p netip.Prefix) bool { return p.Masked().Contains(a) }
	return sim.InFirstSubnet(a) || slices.ContainsFunc(j.world.Externals(), func(x *sim.External) bool {
		return x.Net() != "" && slices.ContainsFunc(x.Netns().Addresses(), contains)
	})
}

// sharesLoadBalancerIP reports whether two different Services use the address of frontend f: the Service of f as an
// external IP, and the Service of frontend o as a load-balancer IP. kube-proxy serves such an external IP, but
// Towtank's agent does not.
func sharesLoadBalancerIP(f, o frontend) bool {
	address := f.at.Addr().String()
	return o.service != f.service && slices.Contains(f.service.Spec.ExternalIPs, address) &&
		slices.ContainsFunc(o.service.Status.LoadBalancer.Ingress,
			func(in corev1.LoadBalancerIngress) bool { return in.IP == address })
}

// mayTraverse reports whether connection d from client src may cross node n. That is the case if the node hosts the
// client, chooses the endpoint, or hosts an eligible endpoint.
func (j *judge) mayTraverse(src *sim.Source, d *connection.Dial, n *sim.Node) bool {
	onNode := func(at netip.AddrPort) bool {
		machine, _ := j.world.Answers(at, d.Proto)
		return machine == n.Name()
	}
	return src.Node == n || d.View.Node == n.Name() || slices.ContainsFunc(d.Answer.Backends, onNode)
}

// checkConnections tries the next batch of connections from clients to Service frontends, and reports results that
// differ from the reference model. The argument lists the nodes that are disturbed by a fault or not up to date.
// Connections that may cross these nodes are skipped. The simulator's state is rolled back afterwards, so the
// connections do not affect the run.
func (j *judge) checkConnections(unquiet []*sim.Node) {
	w := j.world
	clients, all := j.clients(), j.frontends()
	var reports []func()
	err := w.Peek(func(probe func(sim.Flow) (sim.Result, error)) {
		for range min(len(clients)*len(all), connectionsPerSettle) {
			j.dialCount++
			i := j.dialCount % (len(clients) * len(all))
			src, f := clients[i%len(clients)], all[(i/len(clients)+i%len(clients))%len(all)]
			if !j.isCheckable(src, f, all) {
				continue
			}
			next := w.Nodes()[j.dialCount%len(w.Nodes())]
			d := j.dial(src, f, next)
			if !d.Answer.Known || d.Answer.Nested || hasKnownDifference(d, f) || j.servedByAgent(src, d) ||
				slices.ContainsFunc(unquiet, func(n *sim.Node) bool { return j.mayTraverse(src, d, n) }) {
				continue
			}
			j.checks++
			flow := sim.Flow{From: src, To: f.at.Addr(), Port: f.at.Port(), Proto: f.proto, Next: next}
			if wrong := j.checkConnection(flow, d, probe); wrong != "" {
				n := w.Node(d.View.Node)
				reports = append(reports, func() { j.report(j.explain(d, f), n, wrong) })
			}
		}
	})
	if err != nil {
		j.report(unknown, w.Nodes()[0], err.Error())
	}
	for _, report := range reports { // not during the peek: an observer may end the run
		report()
	}
}

// hasKnownDifference reports whether kube-proxy is known to differ from the reference model for connection d to Service
// frontend f. README.md lists these differences.
func hasKnownDifference(d *connection.Dial, f frontend) bool {
	if d.Client.Kind == reference.ThisNode && !f.isClusterIP && f.node == "" && d.Answer.Allows(reference.Reject) {
		return true // no rule rejects the node's own connections to an external address
	}
	elsewhere := func(at netip.AddrPort) bool {
		return !sim.ClusterCIDR(at.Addr().Is6()).Contains(at.Addr()) && !d.View.HasItself(d.View.Node, at.Addr())
	}
	if f.service.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal && !f.isClusterIP &&
		d.Client.Kind == reference.Outside && slices.ContainsFunc(d.Answer.Backends, elsewhere) {
		return true // without masquerading, an endpoint that names this node but runs elsewhere replies directly
	}
	ranges := f.service.Spec.LoadBalancerSourceRanges
	if f.isClusterIP || f.node != "" || len(ranges) == 0 {
		return false
	}
	ofFamily := slices.ContainsFunc(ranges, func(text string) bool {
		p, err := netip.ParsePrefix(text)
		return err == nil && p.Addr().Is6() == f.at.Addr().Is6()
	})
	return !ofFamily || !slices.ContainsFunc(endpoints(d.View, f), isUsable)
}

// checkConnection opens connection f by calling the function probe. It compares the result with the reference model's
// prediction, which is in d. It returns a description of the mismatch, or "" if the result is allowed.
func (j *judge) checkConnection(f sim.Flow, d *connection.Dial, probe func(sim.Flow) (sim.Result, error)) string {
	r, err := probe(f)
	o := trials.Observation{Flow: f, Result: r, Journey: j.world.LastJourney()}
	// The first packet in each direction may be lost while a tunnel's neighbour is resolved.
	for try := 0; try < 2 && err == nil && o.LacksNeighbour(); try++ {
		r, err = probe(f)
		o.Result, o.Journey = r, j.world.LastJourney()
	}
	if err != nil {
		return err.Error()
	}
	if r.Verdict == sim.Drop && r.Denied != nil {
		return j.denials.checkDrop(d, o)
	}
	if r.Verdict == sim.Drop && j.droppedByHostFirewall(d, &o) {
		return ""
	}
	// kube-proxy masquerades more often than the agent, so accept any source address here. Kubernetes preserves the
	// source only with externalTrafficPolicy Local, which is checked below.
	anySource := *d.Answer
	anySource.Nested, anySource.HidesClient = true, true
	relaxed := *d
	relaxed.Answer = &anySource
	if wrong := relaxed.Judge(r, j.closedEndpoint(d, &o)); wrong != nil {
		return wrong.Detail
	}
	if r.Verdict != sim.OK {
		return ""
	}
	toPod := sim.ClusterCIDR(r.To.Is6()).Contains(r.To)
	if d.Answer.Local && toPod && f.From.Ext != nil && r.Source != d.Client.Addr {
		return fmt.Sprintf("%s -> %s: the policy is Local, but %s sees the source %s", d.From, d.At, r.To, r.Source)
	}
	if !d.Answer.Sticky {
		return ""
	}
	if again, err := probe(f); err == nil && again.Verdict == sim.OK && again.To != r.To {
		return fmt.Sprintf("%s -> %s: answered by %s and then by %s, in spite of session affinity", d.From, d.At, r.To,
			again.To)
	}
	return ""
}

// droppedByHostFirewall reports whether an administrator's address blocklist in a node's FORWARD chain dropped
// connection d, which could otherwise have succeeded. The observation o records what happened to the connection. The
// result is false unless the scenario option hostRulesFirst is set.
func (j *judge) droppedByHostFirewall(d *connection.Dial, o *trials.Observation) bool {
	chosen := o.Journey.Endpoint() // no switch sees an endpoint that is outside the cluster
	if !d.Answer.Allows(reference.OK) || (chosen.IsValid() && !slices.Contains(d.Answer.Backends, chosen)) {
		return false
	}
	end, _ := o.Journey.End.(packet.Filtered)
	return end.Blocklist && end.Chain == "FORWARD" && j.world.Options().HostRulesFirst
}

// closedEndpoint returns the Service endpoint that connection d was sent to, if nothing listens on that endpoint. If
// something listens, it returns the zero value.
//
// The observation o, which records the connection's path, may not show the chosen endpoint. In that case,
// closedEndpoint returns the first eligible endpoint without a listener, if there is one.
func (j *judge) closedEndpoint(d *connection.Dial, o *trials.Observation) netip.AddrPort {
	chosen := o.Journey.Endpoint()
	for _, at := range d.Answer.Backends {
		if _, listens := j.world.Answers(at, d.Proto); !listens && (at == chosen || !chosen.IsValid()) {
			return at
		}
	}
	return netip.AddrPort{}
}

// explain returns the known kube-proxy bug that accounts for a wrong result of connection d to Service frontend f. It
// returns the empty bug name (the constant unknown) if no known bug applies.
func (j *judge) explain(d *connection.Dial, f frontend) bug {
	for _, x := range j.proxies[j.world.Node(d.View.Node)].proxiers {
		refused := d.Answer.Allows(reference.Reject) || d.Answer.Allows(reference.Drop)
		switch {
		case x.kernel.v6 != f.at.Addr().Is6():
		case !x.kernel.restored && x.kernel.failures > 0:
			return failedFirstSync
		case refused && j.filterFlushed[d.View.Node] && !x.kernel.filterJumpsToProxy():
			return natFlush // the rules that reject or drop are in the filter table
		}
	}
	return unknown
}

// checkNATRestored checks that kube-proxy restores its rules after the scenario has flushed a nat table. It reports the
// bug natFlush for each node whose nat table still does not jump to those rules two sync periods after the last flush.
func (j *judge) checkNATRestored() {
	for _, n := range j.world.Nodes() {
		k := j.proxies[n].proxiers[0].kernel
		if k.restored && !k.natJumpsToProxy() && j.world.Now() > j.flushedAt+2*syncPeriod {
			j.report(natFlush, n, "the nat table does not jump to KUBE-SERVICES")
		}
	}
}

// endpoint is an entry of an EndpointSlice.
type endpoint struct {
	at                          netip.AddrPort
	ready, serving, terminating bool
}

func isUsable(e endpoint) bool { return e.ready || (e.serving && e.terminating) }

// dropDuplicates edits view v so that its EndpointSlices list each endpoint of Service frontend f only once. Kubernetes
// does not define which duplicate wins, except that a running Pod is preferred to a terminating one. Like kube-proxy,
// dropDuplicates keeps the last entry that is not terminating, or else the first entry.
func dropDuplicates(v *reference.View, f frontend) {
	type place struct {
		slice string
		index int
	}
	all := v.Slices[f.service.Namespace+"/"+f.service.Name]
	kept := map[netip.AddrPort]place{}
	var dropped []place
	for _, name := range slices.Sorted(maps.Keys(all)) {
		one := &reference.View{Slices: map[string]map[string]*discoveryv1.EndpointSlice{
			f.service.Namespace + "/" + f.service.Name: {name: all[name]}}}
		for i, e := range endpoints(one, f) {
			earlier, duplicate := kept[e.at]
			if duplicate && e.terminating {
				dropped = append(dropped, place{name, i})
				continue
			}
			if duplicate {
				dropped = append(dropped, earlier)
			}
			kept[e.at] = place{name, i}
		}
	}
	for _, p := range dropped {
		all[p.slice] = all[p.slice].DeepCopy()
		all[p.slice].Endpoints[p.index].Addresses = nil
	}
}

// endpoints returns the EndpointSlice entries in view v that match the Service, port and IP family of frontend f.
func endpoints(v *reference.View, f frontend) []endpoint {
	var out []endpoint
	for _, s := range v.Slices[f.service.Namespace+"/"+f.service.Name] {
		for _, p := range s.Ports {
			if *p.Name != f.port || kube.ProtocolNumber(*p.Protocol) != f.proto {
				continue
			}
			for _, e := range s.Endpoints {
				if len(e.Addresses) == 0 {
					continue // see dropDuplicates
				}
				c := e.Conditions
				if a := netip.MustParseAddr(e.Addresses[0]); a.Is6() == f.at.Addr().Is6() {
					out = append(out, endpoint{netip.AddrPortFrom(a, uint16(*p.Port)), c.Ready == nil || *c.Ready,
						c.Serving == nil || *c.Serving, c.Terminating != nil && *c.Terminating})
				}
			}
		}
	}
	return out
}
