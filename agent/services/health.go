package services

import (
	"net/netip"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/concern"
	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/host"
)

// healthChecks computes the responses that this node gives on each Service's healthCheckNodePort. A node must not
// attract traffic before it can serve it. So it starts to listen on that port only once the flows and rules for all
// ports of the Service are installed, or installing them has failed for some port.
type healthChecks struct {
	env       *concern.Env
	listeners reads.Mutable[string, listener]
	outages   *reads.Value[outages]
}

// outages records how often the connection to the switch was lost, and whether it is down now.
type outages struct {
	count int
	now   bool
}

// listener is the state that the health check port of a Service reports.
type listener struct {
	// endpoints counts the ready endpoints on this node. It decreases at once, but increases only when the Service's
	// ports are realised.
	endpoints int
	// unhealthy is set from the loss of the switch until the Service is served again.
	unhealthy bool
	outages   int // outages.count when this state was derived
}

func newHealthChecks(env *concern.Env) *healthChecks {
	s := env.State
	h := &healthChecks{env, reads.NewTable[string, listener](s.Graph), reads.NewValue(s.Graph, &outages{})}
	reads.Each(reads.Project(s.View.Services,
		func(_ string, svc *corev1.Service) (bool, bool) { return true, hasHealthPort(env.Cfg, svc) }),
		strings.Compare, h.derive)
	return h
}

// hasHealthPort reports whether this agent answers the health checks of svc. Without proxyAll, kube-proxy answers them,
// because it also serves the external traffic.
func hasHealthPort(cfg *config.Config, svc *corev1.Service) bool {
	return cfg.ProxyAll && svc != nil && svc.Spec.HealthCheckNodePort != 0 &&
		svc.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal && len(portsOf(cfg, "", svc)) > 0
}

func (h *healthChecks) event(ev any, _ runtime.Object) {
	if e, ok := ev.(datapath.DisconnectEvent); ok {
		h.outages.Set(outages{h.outages.Get().count + b2i(!e.Connected), !e.Connected})
	}
}

func (h *healthChecks) derive(key string) {
	s := h.env.State
	svc := s.View.Services.Get(key)
	if !hasHealthPort(h.env.Cfg, svc) {
		h.listeners.Delete(key)
		return
	}
	served := true
	refused := false
	for _, port := range portsOf(h.env.Cfg, key, svc) {
		served = concern.Settled(h.env, unit.ServicePort.Of(port)) && served
		refused = refused || s.Refusals.Has(unit.ServicePort.Of(port))
	}
	was, listens := h.listeners.Lookup(key)
	away := h.outages.Get()
	is := listener{endpoints: countLocalReady(s.View, svc), outages: away.count}
	if !served {
		is.endpoints = min(is.endpoints, was.endpoints)
	}
	hadOutage := was.unhealthy || was.outages != away.count
	is.unhealthy = away.now || (!served && listens && hadOutage)
	h.listeners.Put(key, is, listens || served || refused)
}

func (r *renderer) renderListener(l *pipeline.List, key string) (rank datapath.Precedence) {
	says, listens := r.listeners.Lookup(key)
	if !listens {
		return rank
	}
	svc := r.Services.Get(key)
	addrs := ""
	if len(r.Cfg.NodePortAddresses) > 0 {
		var list []string
		for _, a := range r.NodePortAddresses() {
			list = append(list, a.String())
		}
		addrs = strings.Join(list, ",")
		if addrs == "" {
			return rank
		}
	}
	h, err := host.NewHealth(host.Health{Port: uint16(svc.Spec.HealthCheckNodePort), Service: key,
		LocalEndpoints: says.endpoints, Unhealthy: says.unhealthy, Addrs: addrs})
	pipeline.Add(l, h, err)
	r.pipeline().HealthPort(l, h.Port, r.healthCheckAddresses(svc))
	if why, refused := r.refusals.Lookup(unit.ServiceHealth.Of(key)); refused {
		l.Say(refOf(svc), "FailedToStartServiceHealthcheck", "node %s failed to start the health check on port %d: %s",
			r.Cfg.NodeName, h.Port, why)
	}
	return oldestFirst(svc)
}

// healthCheckAddresses returns the load-balancer addresses of svc on which this node intercepts health checks. It omits
// the addresses of nodes and the addresses in Pod CIDRs, because nodes and Pods answer for themselves.
func (r *renderer) healthCheckAddresses(svc *corev1.Service) []netip.Addr {
	var out []netip.Addr
	for _, a := range servedAddresses(r.Cfg, svc) {
		if ip := a.Addr; a.balancer && !r.Addresses.Has(ip) &&
			len(r.NodesAt.Get(ip)) == 0 && r.NodeOfPods(ip) == "" {
			out = append(out, ip)
		}
	}
	return out
}

// countLocalReady counts the distinct addresses of the ready endpoints of svc on this node. An endpoint that is serving
// but not ready does not count, because a node that is only draining should get no new traffic.
//
// kube-proxy counts each IP family separately. One listener serves both families here, and reports the larger count.
func countLocalReady(v *state.View, svc *corev1.Service) int {
	key := svc.Namespace + "/" + svc.Name
	count := 0
	for _, v6 := range v.Cfg.Families() {
		if !isServed(v.Cfg, svc, v6) { // the Service may still have slices of a family that it has given up
			continue
		}
		seen := map[netip.Addr]bool{}
		for _, port := range svc.Spec.Ports {
			for _, e := range collectEndpoints(v, key, port.Name, protocolOf(&port), v6) {
				if e.Local && e.Ready {
					seen[e.Addr()] = true
				}
			}
		}
		count = max(count, len(seen))
	}
	return count
}
