package domains

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/dns"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/rule"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/internal/plugin/unit"
)

// With resolveNames, the agent looks up the exact names of a Pod's rules whenever the Pod may have an answer in its
// cache that the agent lacks:
//
//   - after the agent has started,
//   - when a rule begins to apply to a running Pod, and
//   - when the Pod connects to an address that has expired.
//
// It sends the query as the Pod would, so the answer is trusted and learned like any other.

const (
	// maxLookups is how many queries of a sandbox are under way at once. With the other ports at rest, a late reply
	// is not taken for that of a later query.
	maxLookups    = pipeline.AgentPorts / 4
	lookupTimeout = time.Second
)

// lookup is one question that the agent asks for a sandbox.
type lookup struct {
	nameKey
	tries int
	// port is 0 while the lookup waits for its turn.
	port  uint16
	timer boundary.Timer
}

// lookupQueue has the lookups of one sandbox. The oldest come first.
type lookupQueue struct {
	lookups []*lookup
	queries uint16 // how many were sent
	// expired has the newest addresses of each exact name that have expired.
	expired map[nameKey][]netip.Addr
}

// markRestoredForLookup notes the sandboxes whose answers no agent has read for a while.
func (d *Domains) markRestoredForLookup() {
	for _, name := range reads.Keys(d.state.Sandboxes.Keyed, strings.Compare) {
		s := d.state.Sandboxes.Peek(name)
		d.restored[s.Unit()], d.needsLookup[s.PodKey()] = true, nil
	}
}

// markForLookup notes that a Pod's patterns have changed. A Pod that does not run yet has no answers.
func (d *Domains) markForLookup(pod string, before []string) {
	isRunning := slices.ContainsFunc(d.state.View.SandboxesOf.Peek(pod), func(s *state.Sandbox) bool {
		return d.restored[s.Unit()] || d.hasFlows(s)
	})
	if covered, noted := d.needsLookup[pod]; noted {
		before = slices.DeleteFunc(slices.Clone(covered), func(p string) bool { return !slices.Contains(before, p) })
	}
	if isRunning {
		d.needsLookup[pod] = before
	}
}

// hasFlows reports whether the switch has flows of a sandbox.
func (d *Domains) hasFlows(s *state.Sandbox) bool {
	return slices.ContainsFunc(d.env.Store.OnNode(s.Unit()), func(o datapath.Object) bool {
		_, isFlow := o.(*openflow.Flow)
		return isFlow
	})
}

// startNeededLookups begins the lookups of the Pods whose answers the switch copies now.
func (d *Domains) startNeededLookups() {
	if len(d.needsLookup) == 0 || !d.hasSynced() {
		return
	}
	for _, pod := range slices.Sorted(maps.Keys(d.needsLookup)) {
		patterns := d.state.Domains.Peek(pod)
		copies := unit.PodDomains.Of(pod)
		if len(patterns) > 0 && !(d.env.IsClean(copies) && d.env.Store.Realised(copies)) {
			continue
		}
		covered := d.needsLookup[pod]
		delete(d.needsLookup, pod)
		for _, s := range d.state.View.SandboxesOf.Peek(pod) {
			for _, ip := range s.IPs {
				x := d.cacheFor(ip.Addr())
				for _, name := range patterns {
					if x != nil && !strings.HasPrefix(name, "*") && !matchesAny(covered, name) {
						d.lookUp(x, nameKey{name, ip.Addr().Is6()})
					}
				}
			}
		}
	}
}

// recordExpiry notes that an address has expired.
func (d *Domains) recordExpiry(x *podCache, e *entry) {
	if !d.lookupsEnabled() || !slices.Contains(d.state.Domains.Peek(x.pod), e.Name) {
		return
	}
	if x.expired == nil {
		x.expired = map[nameKey][]netip.Addr{}
	}
	addresses := x.expired[e.nameKey()]
	if !slices.Contains(addresses, e.Server) {
		x.expired[e.nameKey()] = append(addresses[max(0, len(addresses)+1-d.capacity()/4):], e.Server)
	}
}

// Denied looks up the names of an expired address that a Pod has connected to. That happens once for each expiry.
func (d *Domains) Denied(drop rule.Drop) {
	x := d.caches[drop.From]
	if x == nil || len(x.expired) == 0 || drop.Direction != rule.Egress {
		return
	}
	for _, name := range d.state.Domains.Peek(x.pod) {
		f := nameKey{name, drop.To.Is6()}
		if slices.Contains(x.expired[f], drop.To) {
			remove(x.expired, f, drop.To)
			d.lookUp(x, f)
		}
	}
}

func (d *Domains) lookupsEnabled() bool { return d.env.Cfg.ResolveNames && d.caller.PacketOut != nil }

func (d *Domains) lookUp(x *podCache, f nameKey) {
	if !slices.ContainsFunc(x.lookups, func(l *lookup) bool { return l.nameKey == f }) {
		x.lookups = append(x.lookups, &lookup{nameKey: f})
		d.sendPendingQueries(x)
	}
}

// sendPendingQueries sends the queries whose turn has come, and gives up on those that have been tried often enough.
func (d *Domains) sendPendingQueries(x *podCache) {
	for i := 0; i < min(len(x.lookups), maxLookups); {
		if l := x.lookups[i]; l.port != 0 || d.sendQuery(x, l) {
			i++
			continue
		}
		x.lookups = slices.Delete(x.lookups, i, i+1)
	}
}

// sendQuery sends a query, each time by the next route. It returns false if there is none left.
func (d *Domains) sendQuery(x *podCache, l *lookup) bool {
	routes := d.routesOf(x)
	if len(routes) == 0 || l.tries >= max(maxTries, len(routes)) {
		return false
	}
	port := x.nextPort()
	query, err := dns.Query(x.queries, l.name, l.v6)
	if err != nil {
		return false
	}
	route := routes[l.tries%len(routes)]
	l.tries++
	l.port = port
	try := l.tries
	l.timer = d.env.Clock.AfterFunc(lookupTimeout, boundary.Work, func() {
		if l.port != 0 && l.tries == try { // a timer that was due may run although it was stopped
			l.port = 0
			d.sendPendingQueries(x)
		}
	})
	actions, frame := pipeline.Of(d.env.Tables).QueryAsPod(route, l.port, query)
	d.caller.PacketOut(route.Port, actions, frame)
	return true
}

// nextPort counts a query, and returns a port that no lookup is using.
func (x *lookupQueue) nextPort() uint16 {
	for {
		x.queries++
		port := pipeline.FirstAgentPort + x.queries%pipeline.AgentPorts
		if !slices.ContainsFunc(x.lookups, func(l *lookup) bool { return l.port == port }) {
			return port
		}
	}
}

// routesOf returns the ways by which a sandbox reaches the trusted resolvers over UDP.
func (d *Domains) routesOf(x *podCache) (routes []pipeline.Route) {
	for _, r := range d.resolvers() {
		for _, own := range x.addresses {
			s := d.state.View.SandboxesAt.Peek(own)[0]
			mac, err := openflow.ParseMAC(s.MAC)
			port := d.state.View.OFPorts.Peek(s.HostIf)
			if r.Proto == openflow.ProtoUDP && r.Address.Is6() == own.Is6() && err == nil && port != 0 {
				routes = append(routes, pipeline.Route{Port: port, MAC: mac, Pod: own, Resolver: r.Address})
			}
		}
	}
	return routes
}

// finishLookup ends the lookup that a datagram replies to, if there is one.
func (d *Domains) finishLookup(x *podCache, p dns.Packet) {
	if len(x.lookups) == 0 {
		return
	}
	port, ok := p.ClientPort()
	if i := slices.IndexFunc(x.lookups, func(l *lookup) bool { return ok && l.port == port }); i >= 0 {
		x.lookups[i].end()
		x.lookups = slices.Delete(x.lookups, i, i+1)
		d.sendPendingQueries(x)
	}
}

func (l *lookup) end() {
	if l.port != 0 {
		l.timer.Stop()
		l.port = 0
	}
}

func (x *lookupQueue) dropLookups() {
	for _, l := range x.lookups {
		l.end()
	}
	x.lookups = nil
	x.expired = nil
}

// isLookingUp reports whether an answer for a Pod's address may still come.
func (d *Domains) isLookingUp(client netip.Addr) bool {
	x := d.caches[client]
	return x != nil && len(x.lookups) > 0
}
