package connection

import (
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"

	"towtank/datapath/host"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

var (
	healthRule = invariant.NewRule(5, "health-check",
		"A health check port reports the node's ready endpoints, with status 503 if it has none, and else 200.")
	healthCheck = Allow(healthRule, externalExcuses...)
)

// healthNodesPerSettle is the number of nodes whose health check ports are tried each time that the cluster settles.
const healthNodesPerSettle = 4

// HealthChecks checks the field healthCheckNodePort of Services. It queries the ports as a load balancer does.
type HealthChecks struct {
	checker  *Checker
	inUse    bool // a Service has had a health check port
	rotation int
}

// NewHealthChecks returns a HealthChecks that sends its requests through c.
func NewHealthChecks(c *Checker) *HealthChecks { return &HealthChecks{checker: c} }

// AfterSettle checks the health check ports of some nodes. Call it after the cluster has settled.
func (h *HealthChecks) AfterSettle() {
	c := h.checker
	for _, o := range c.world.Kube.List(kube.KindService) {
		h.inUse = h.inUse || o.(*corev1.Service).Spec.HealthCheckNodePort != 0
	}
	if h.inUse && c.cluster.Options.ProxyAll {
		h.checkSomeNodes()
	}
}

func (h *HealthChecks) checkSomeNodes() {
	c := h.checker
	nodes := c.world.Nodes()
	for range min(len(nodes), healthNodesPerSettle) {
		h.rotation++
		if n := nodes[h.rotation%len(nodes)]; c.cluster.Settled(n) {
			h.checkNode(n)
		} else {
			c.judge.Record(healthRule, invariant.NotJudged(invariant.Unsettled))
		}
	}
}

// checkNode checks that node n answers on the health check port of each Service that it proxies, and on no other.
func (h *HealthChecks) checkNode(n *sim.Node) {
	c := h.checker
	view := c.cluster.View(n)
	listeners := map[string]host.Health{}
	for _, o := range n.Netns().Dump() {
		if l, ok := o.(host.Health); ok {
			listeners[l.Service] = l
		}
	}
	lacksHealthCheck := func(key string) bool { return !hasHealthCheck(view, key) }
	for _, key := range slices.DeleteFunc(slices.Sorted(maps.Keys(view.Services)), lacksHealthCheck) {
		listener, listens := listeners[key]
		delete(listeners, key)
		want, certain := countLocalEndpoints(view, key)
		switch got := listener.LocalEndpoints; {
		case !certain:
			c.judge.Record(healthRule, invariant.NotJudged(invariant.NoExpectation))
		case listens && got != want:
			const format = "the health check of Service %s reports %d local endpoints; want %d"
			c.judge.Record(healthRule, invariant.Decide(invariant.Failf(n.Name(), format, key, got, want)))
		default:
			h.query(n, view.Services[key], want > 0)
		}
	}
	if left := slices.Sorted(maps.Keys(listeners)); len(left) > 0 {
		failure := invariant.ListFailure(n.Name(), "these Services must have no health check", left)
		c.judge.Record(healthRule, invariant.Decide(failure))
	}
}

// query sends a health check for the Service svc to node n in each of the Service's IP families, and checks the status.
// The client is an external host on the nodes' network, or else the node itself.
func (h *HealthChecks) query(n *sim.Node, svc *corev1.Service, hasEndpoints bool) {
	c := h.checker
	want := 503
	if hasEndpoints {
		want = 200
	}
	flow := sim.Flow{
		From: c.world.NodeSource(n), Port: uint16(svc.Spec.HealthCheckNodePort), Proto: packet.ProtoTCP, HTTP: true,
	}
	if hosts := c.world.Externals(); len(hosts) > 0 && hosts[0].Net() == "" {
		flow.From = c.world.ExternalSource(hosts[0])
		flow.Next = n
	}
	c.trials.Peek(healthRule, func(p trials.Prober) {
		for _, clusterIP := range invariant.ParseAddresses(svc.Spec.ClusterIPs) {
			flow.To = n.Transport(clusterIP.Is6())
			c.judge.Record(healthRule, h.judgeStatus(p, n, flow, svc, want))
		}
	})
}

// judgeStatus sends the health check f for the Service svc to node n, and compares the HTTP status with want.
func (h *HealthChecks) judgeStatus(
	p trials.Prober, n *sim.Node, f sim.Flow, svc *corev1.Service, want int,
) invariant.Verdict {
	c := h.checker
	if !f.To.IsValid() || !f.From.Addr(f.To.Is6()).IsValid() {
		return invariant.NotJudged(invariant.NotSent)
	}
	if networks := c.cluster.Options.NodePortAddresses; len(networks) > 0 && !invariant.InPrefixes(networks, f.To) {
		return invariant.PassBecause("no-node-port-address")
	}
	o, ok := p.Send(f)
	if !ok {
		return invariant.NotJudged(invariant.NotSent)
	}
	a := c.attempt(o)
	var failure *invariant.Failure
	if o.Result.HTTP != want {
		failure = invariant.Failf(n.Name(), "%s, the health check of Service %s/%s: got %s, status %d; want %d",
			a, svc.Namespace, svc.Name, o.Result.Verdict, o.Result.HTTP, want)
	}
	return c.decide(healthCheck, a, failure)
}

// hasHealthCheck reports whether the Service with the given namespace/name has a health check port, and is not left to
// another proxy.
func hasHealthCheck(v *reference.View, key string) bool {
	svc := v.Services[key]
	return svc.Spec.HealthCheckNodePort != 0 && !v.Options.Skips(svc)
}

// countLocalEndpoints counts the addresses of a Service's ready endpoints on the view's node, in the IP family that has
// more of them. It ignores headless EndpointSlices, and those of a family that the Service does not have. The count is
// not certain if an address is ready on two nodes.
func countLocalEndpoints(v *reference.View, key string) (count int, certain bool) {
	isLocal := map[netip.Addr]bool{}
	byFamily := map[discoveryv1.AddressType]int{}
	for _, name := range slices.Sorted(maps.Keys(v.Slices[key])) {
		slice := v.Slices[key][name]
		_, isHeadless := slice.Labels[corev1.IsHeadlessService]
		if isHeadless || !slices.Contains(v.Services[key].Spec.IPFamilies, corev1.IPFamily(slice.AddressType)) {
			continue
		}
		hasPort := false
		for _, offered := range slice.Ports {
			hasPort = hasPort || slices.ContainsFunc(v.Services[key].Spec.Ports, func(p corev1.ServicePort) bool {
				return offered.Port != nil && p.Name == ptr.Deref(offered.Name, "") &&
					p.Protocol == ptr.Deref(offered.Protocol, corev1.ProtocolTCP)
			})
		}
		for _, e := range slice.Endpoints {
			ips := invariant.ParseAddresses(e.Addresses)
			if !hasPort || len(ips) == 0 || !ptr.Deref(e.Conditions.Ready, true) {
				continue
			}
			local := ptr.Deref(e.NodeName, "") == v.Node
			wasLocal, seen := isLocal[ips[0]]
			if seen && wasLocal != local {
				return 0, false
			}
			if !seen && local {
				byFamily[slice.AddressType]++
				count = max(count, byFamily[slice.AddressType])
			}
			isLocal[ips[0]] = local
		}
	}
	return count, true
}
