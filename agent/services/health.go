package services

import (
	"net/netip"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/config"
	"towtank/agent/internal/concern"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/internal/plugin/unit"
)

// health derives what the health check listeners say. They are units apart from the Service ports, because a node must
// not ask for traffic before it serves: a listener comes once all ports of its Service are realised, or one is refused.
type health struct {
	env       *tables.Env
	listeners reads.Mutable[string, listener]
	outages   *reads.Value[outages]
}

// outages counts how often the switch went away.
type outages struct {
	count int
	now   bool
}

// listener is what the health port of a Service says.
type listener struct {
	endpoints int // on this node. One that goes counts no more at once; one that comes counts when it is served.
	// unhealthy is set from when the switch goes away until the Service is served again.
	unhealthy bool
	outages   int // that it has seen
}

func newHealth(env *tables.Env) *health {
	s := state.Of(env)
	h := &health{env, reads.NewTable[string, listener](s.Graph), reads.NewValue(s.Graph, &outages{})}
	reads.Each(reads.Project(s.View.Services,
		func(_ string, svc *corev1.Service) (bool, bool) { return true, hasHealthPort(env.Cfg, svc) }),
		strings.Compare, h.derive)
	return h
}

// hasHealthPort reports whether this agent answers the health checks of a Service. Without proxyAll kube-proxy does,
// which serves the traffic that they are for.
func hasHealthPort(cfg *config.Config, svc *corev1.Service) bool {
	return cfg.ProxyAll && svc != nil && svc.Spec.HealthCheckNodePort != 0 &&
		svc.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal && len(portsOf(cfg, "", svc)) > 0
}

func (h *health) event(ev any, _ runtime.Object) {
	if e, ok := ev.(datapath.DisconnectEvent); ok {
		h.outages.Set(outages{h.outages.Get().count + b2i(!e.Connected), !e.Connected})
	}
}

func (h *health) derive(key string) {
	s := state.Of(h.env)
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
	is := listener{endpoints: localReady(s.View, svc), outages: away.count}
	if !served {
		is.endpoints = min(is.endpoints, was.endpoints)
	}
	is.unhealthy = away.now || (!served && listens && (was.unhealthy || was.outages != away.count))
	h.listeners.Put(key, is, listens || served || refused)
}

func (r *renderer) listener(l *pipeline.List, key string) (rank datapath.Precedence) {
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
	r.pipeline().HealthPort(l, h.Port, r.balancers(svc))
	if why, refused := r.refusals.Lookup(unit.ServiceHealth.Of(key)); refused {
		l.Say(refOf(svc), "FailedToStartServiceHealthcheck", "node %s failed to start the health check on port %d: %s",
			r.Cfg.NodeName, h.Port, why)
	}
	return oldestFirst(svc)
}

// balancers returns the load-balancer addresses of a Service at which this node answers health checks. At addresses of
// other Nodes those answer, each for itself, and Pods at theirs.
func (r *renderer) balancers(svc *corev1.Service) []netip.Addr {
	var out []netip.Addr
	for _, a := range servedAddresses(r.Cfg, svc) {
		if ip := a.Addr; a.balancer && !r.Addresses.Has(ip) &&
			len(r.NodesAt.Get(ip)) == 0 && r.NodeOfPods(ip) == "" {
			out = append(out, ip)
		}
	}
	return out
}

// localReady counts the ready endpoints of a Service on this node, each address once. Terminating
// ones do not count: a node that only drains is to get no new traffic.
func localReady(v *state.View, svc *corev1.Service) int {
	key := svc.Namespace + "/" + svc.Name
	seen := map[netip.Addr]bool{}
	for _, port := range svc.Spec.Ports {
		for _, v6 := range v.Cfg.Families() {
			for _, e := range collect(v, key, port.Name, protocolOf(&port), v6) {
				if e.Local && e.Ready {
					seen[e.Addr()] = true
				}
			}
		}
	}
	return len(seen)
}
