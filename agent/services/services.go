// Package services implements Kubernetes Services on a node. Each Service port is handled separately in each IP family:
// the package selects its endpoints, and renders the flows and host rules for its addresses. Start with New, and with
// renderPort in render.go.
package services

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
)

// Services is the part of the agent that renders the flows, host rules and health check listeners of Kubernetes
// Services.
type Services struct {
	*concern.Concern
	env        *concern.Env
	view       *state.View
	renderer   *renderer
	virtualIPs *virtualIPs
	health     *healthChecks
	// urgent requests that dirty Service ports are rendered without delay. It is set when the node gains or loses an
	// address, because the node itself answers on that address until its Services are rendered. It is also set when a
	// pool address waits for its Service rules, when a Service's direct server return changes, and when an Egress takes
	// or releases an address of a Service.
	urgent bool
}

var needs = []string{boundary.KindService, boundary.KindEndpointSlice, boundary.KindNode, state.Ports, state.Links,
	state.Addresses, state.OwnPorts}

// New creates the part of the agent that implements Services, and registers it with the agent's environment env.
func New(env *concern.Env) *Services {
	g, v := env.Graph, env.View
	claims := newClaimIndex(v.Cfg, v.Services)
	s := &Services{env: env, view: v, virtualIPs: newVirtualIPs(g, claims.byExternalIP)}
	s.virtualIPs.limit = cmp.Or(v.Cfg.Thresholds.StandIns, maxVirtualIPs)
	s.virtualIPs.hostRulesFirst = v.Cfg.HostRulesFirst
	s.health = newHealthChecks(env)
	r := &renderer{
		View: v, claims: claims, standIn: s.virtualIPs.standIns.Get, group: env.Groups.Of, onNode: concern.OnNode(env),
		listeners: s.health.listeners.Table, refusals: env.Refusals.Table,
		installed:     func(key datapath.Key) datapath.Object { return env.Store.Known(key) },
		endpointCache: map[unit.Port]*pipeline.Endpoints{},
		pipeline: reads.Derive(g, func() *pipeline.Node {
			n := pipeline.Of(env.State)
			n.GW, n.TUN = 0, 0 // no flow of a Service port names these ports
			return n
		}),
		withPorts: concern.Pipeline(env),
	}
	s.renderer = r
	env.Frontends = s
	allocates := func() bool { return v.Cfg.ProxyAll && v.Synced(state.Restored, boundary.KindService) }
	g.Rule(func() {
		if allocates() {
			s.virtualIPs.applyQuotas(v.Services)
		}
	})
	reads.Each(claims.byExternalIP, netip.Addr.Compare, func(ip netip.Addr) {
		if allocates() {
			s.virtualIPs.allocate(ip)
		}
	})
	v.Addresses.Follow(func(netip.Addr, []string, []string, bool, bool) { s.urgent = true })
	v.Held.OnKey(func(netip.Addr) { s.urgent = true })
	v.Direct.OnKey(func(string) { s.urgent = true }) // The node's flows for it change at once.
	v.EgressesAt.OnKey(func(ip netip.Addr) { s.urgent = s.urgent || claims.byExternalIP.Holds(ip) })

	s.Concern = concern.New(env, concern.Hooks{Restore: s.restore, Event: s.health.event, Advance: s.markServed})
	ports := reads.Index(v.Services, strings.Compare,
		func(key string, svc *corev1.Service, add func(unit.Port, string)) {
			for _, port := range portsOf(v.Cfg, key, svc) {
				add(port, key)
			}
		})
	s.Bind(unit.ServicePort, concern.Units[unit.Port]{
		Keys: concern.In(ports.Keyed), Needs: needs, Allocate: s.allocate, Render: r.renderPort, Realised: s.realised,
		Urgent: func() bool {
			urgent := s.urgent
			s.urgent = false
			return urgent
		},
	})
	skipped := reads.Project(v.Services,
		func(_ string, svc *corev1.Service) (bool, bool) {
			return true, hasClusterIP(svc) && state.IsSkipped(v.Cfg, svc)
		})
	s.Bind(unit.ServiceSkip,
		concern.Units[string]{Keys: concern.In(skipped.Keyed), Needs: needs, Render: r.renderSkipped})
	s.Bind(unit.ServiceHealth,
		concern.Units[string]{Keys: concern.In(r.listeners.Keyed), Needs: needs, Render: r.renderListener})
	relayed := reads.NewTable[netip.Addr, bool](g)
	reads.Each(claims.byExternalIP, netip.Addr.Compare, func(ip netip.Addr) {
		relayed.Put(ip, true, slices.ContainsFunc(claims.byExternalIP.Get(ip), v.Direct.Has))
	})
	s.Bind(unit.ServiceRelay,
		concern.Units[netip.Addr]{Keys: concern.In(relayed.Keyed), Needs: needs, Render: r.renderRelay})
	s.Bind(unit.ServiceRest,
		concern.Units[string]{Keys: concern.Only(env), Needs: needs, Render: r.renderRest})
	return s
}

// restore reads two kinds of allocations from a dump of the node, so that they survive a restart of the agent. These
// are the OpenFlow group IDs of Service ports, and the virtual addresses to which the host translates external
// addresses.
func (s *Services) restore(dump []datapath.Object) {
	restoreGroups(s.env.Groups, dump)
	s.virtualIPs.restore(dump)
}
