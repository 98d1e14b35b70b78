package shell

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"k8s.io/utils/ptr"

	"towtank/agent"
	"towtank/agent/addresses/addresshealth"
	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/serviceip"
	"towtank/agent/state"
	"towtank/datapath"
)

// natUsageMaxAge is how long a reading of conntrack is cached between scrapes. The table can have a million entries.
const natUsageMaxAge = 15 * time.Second

// NATUsage provides the metrics about the conntrack entries of Egress IPs. It caches the result of Read.
type NATUsage struct {
	Read func() (datapath.NATUsage, error)

	mu     sync.Mutex
	last   datapath.NATUsage
	err    error
	readAt time.Time
}

// sample adds the conntrack metrics for this node's egressIPs to the Prometheus scrape s. It adds nothing if u is nil,
// egressIPs is empty, or conntrack cannot be read. Reading conntrack can be slow, so sample must not run on the queue's
// goroutine.
func (u *NATUsage) sample(s *sample, egressIPs []netip.Addr) {
	if u == nil || len(egressIPs) == 0 {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if time.Since(u.readAt) > natUsageMaxAge {
		u.last, u.err = u.Read()
		u.readAt = time.Now()
	}
	if u.err != nil {
		return
	}
	for _, ip := range egressIPs {
		s.gauge("egress_connections", "Number of conntrack entries that use an Egress IP of this node, by address.",
			u.last.Connections[ip], "address", ip.String())
	}
	s.counter("egress_port_failures_total",
		"Number of packets for which conntrack could not add an entry, mostly for lack of a source port.",
		u.last.Clashes)
}

// sampleEgresses adds a gauge to the scrape s: the number of Egresses whose status does not show them as assigned to a
// node. It also stores this node's Egress IPs in s.egressIPs, for NATUsage.
func sampleEgresses(s *sample, loop *agent.Loop) {
	env := loop.Env()
	without := 0
	isEgressIP := map[netip.Addr]bool{}
	for _, eg := range env.Egresses.All() {
		if serviceip.IsService(eg) {
			continue
		}
		if !eg.Status.Assigned() {
			without++
		}
		for _, ip := range state.EgressAddresses(eg) {
			isEgressIP[ip] = true
		}
	}
	s.gauge("egresses_without_holder", "Number of Egresses that lack an address, or a healthy node for an address.",
		without)
	s.egressIPs = slices.DeleteFunc(env.Marks.All(), func(ip netip.Addr) bool { return !isEgressIP[ip] })
}

// samplePools adds the gauges about the addresses of ExternalIPPools to the scrape s.
func samplePools(s *sample, loop *agent.Loop) {
	env := loop.Env()
	// The alerts take the maximum of all agents, so one outdated cache would keep them firing.
	if !env.View.IsStale() {
		samplePoolAddresses(s, env)
	}
	for name, pool := range env.Pools.All() {
		if usage := pool.Status.Usage; usage.Total > 0 { // otherwise the controller has not counted them
			s.gauge("pool_free_addresses", "Number of addresses that an ExternalIPPool can still allocate.",
				max(usage.Total-usage.Used, 0), "pool", name)
		}
	}
	for dependency, n := range env.LostDependencies() {
		s.gauge("lost_dependencies", "Number of things that this node needs for pool addresses and has lost, by kind.",
			n, "dependency", dependency)
	}
}

// samplePoolAddresses adds the gauge pool_addresses to the scrape s.
func samplePoolAddresses(s *sample, env *concern.Env) {
	type series struct {
		kind   string
		state  addresshealth.State
		reason string
	}
	counts := map[series]int{{kind: boundary.KindEgress}: 0, {kind: boundary.KindService}: 0}
	for _, eg := range env.Egresses.All() {
		health := addresshealth.Of(eg)
		kind := boundary.KindEgress
		if serviceip.IsService(eg) {
			kind = boundary.KindService
			health, _ = addresshealth.WithEndpoints(env.Services.Peek(eg.Name), hasReadyEndpoint(env, eg.Name))
		}
		key := series{kind, health.State, health.Reason}
		for _, a := range eg.Spec.Addresses() {
			if a.Pool != "" {
				counts[key]++
			}
		}
	}
	for key, n := range counts {
		s.gauge("pool_addresses",
			"Number of addresses that Egresses and Services request from pools, by whether they work, or why not.",
			n, "kind", key.kind, "state", key.state.String(), "reason", key.reason)
	}
}

// hasReadyEndpoint reports whether the Service with the given namespace/name has a ready endpoint.
func hasReadyEndpoint(env *concern.Env, service string) bool {
	for _, slice := range env.View.Slices.Get(service) {
		for i := range slice.Endpoints {
			if ptr.Deref(slice.Endpoints[i].Conditions.Ready, true) {
				return true
			}
		}
	}
	return false
}
