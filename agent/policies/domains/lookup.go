package domains

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/policies/dns"
	"towtank/agent/policies/rule"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// With the setting resolveNames, the agent resolves the non-wildcard names in a Pod's rules whenever the Pod may have
// cached a DNS reply that the agent does not have:
//
//   - after the agent has started,
//   - when a rule begins to apply to a running Pod, and
//   - when the Pod connects to an address that has expired.
//
// The agent sends the query from the Pod's address, so the reply is trusted and cached like any other.

const (
	// maxLookups limits the concurrent queries of one sandbox. It leaves most ports unused, so that a late reply is not
	// mistaken for the reply to a later query on the same port.
	maxLookups    = pipeline.AgentPorts / 4
	lookupTimeout = time.Second
)

// lookup is a DNS query that the agent sends on behalf of a sandbox, with its retry state.
type lookup struct {
	nameKey
	tries int
	// port is the client port of the query in progress, or 0 while the lookup is queued.
	port  uint16
	timer boundary.Timer
}

// lookupQueue has the agent's DNS lookups for one sandbox, oldest first.
type lookupQueue struct {
	lookups []*lookup
	queries uint16 // number of queries sent; gives the next ID and port
	// expired has the most recently expired addresses of each non-wildcard name in the Pod's rules.
	expired map[nameKey][]netip.Addr
}

// markRestoredForLookup schedules DNS lookups of the names in the policy rules of all Pods whose sandboxes existed
// before the agent started. No agent saw the DNS replies that these Pods received during the restart.
func (d *Domains) markRestoredForLookup() {
	for _, name := range reads.Keys(d.state.Sandboxes.Keyed, strings.Compare) {
		s := d.state.Sandboxes.Peek(name)
		d.restored[s.Unit()] = true
		d.needsLookup[s.PodKey()] = nil
	}
}

// markForLookup schedules DNS lookups for a Pod whose policy rules have new domain name patterns. The slice oldList
// has the previous patterns; names that match them need no new lookup. A Pod that is not running yet is skipped,
// because it cannot have cached any DNS replies.
func (d *Domains) markForLookup(pod string, oldList []string) {
	isRunning := slices.ContainsFunc(d.state.View.SandboxesOf.Peek(pod), func(s *state.Sandbox) bool {
		return d.restored[s.Unit()] || d.hasFlows(s)
	})
	if covered, noted := d.needsLookup[pod]; noted {
		oldList = slices.DeleteFunc(slices.Clone(covered), func(p string) bool { return !slices.Contains(oldList, p) })
	}
	if isRunning {
		d.needsLookup[pod] = oldList
	}
}

// hasFlows reports whether the switch has any flow of sandbox s.
func (d *Domains) hasFlows(s *state.Sandbox) bool {
	return slices.ContainsFunc(d.env.Store.OnNode(s.Unit()), func(o datapath.Object) bool {
		_, isFlow := o.(*openflow.Flow)
		return isFlow
	})
}

// startNeededLookups resolves the non-wildcard domain names in the policy rules of the Pods in d.needsLookup, whose DNS
// replies the agent may have missed. A Pod stays in that map until the switch has the flows that copy the Pod's DNS
// replies to the agent.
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

// recordExpiry remembers the address of the expired DNS cache entry e. If the Pod later connects to that address,
// Domains.Denied resolves the entry's name again. recordExpiry does nothing unless the setting resolveNames is on and a
// policy rule of the Pod has exactly that name.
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

// Denied looks up a domain name again when policies have denied a Pod's outgoing connection to an expired address of
// that name. It considers only the addresses that recordExpiry has remembered, and looks the name up only once for each
// expiry. It is called for connections that policies have denied.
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

// sendPendingQueries sends the DNS queries that are queued for one sandbox, until maxLookups are in progress. It drops
// the lookups that cannot be sent, for example because they have no retries left.
func (d *Domains) sendPendingQueries(x *podCache) {
	for i := 0; i < min(len(x.lookups), maxLookups); {
		if l := x.lookups[i]; l.port != 0 || d.sendQuery(x, l) {
			i++
			continue
		}
		x.lookups = slices.Delete(x.lookups, i, i+1)
	}
}

// sendQuery sends the DNS query of the lookup l from the sandbox's address, and starts its timeout. Each retry goes to
// the next trusted resolver. sendQuery returns false if there is no usable resolver, no retries are left, or the name
// is invalid.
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
	actions, frame := pipeline.Of(d.env.State).QueryAsPod(route, l.port, query)
	d.caller.PacketOut(route.Port, actions, frame)
	return true
}

// nextPort advances the query counter and returns a client port that no lookup is using.
func (x *lookupQueue) nextPort() uint16 {
	for {
		x.queries++
		port := pipeline.FirstAgentPort + x.queries%pipeline.AgentPorts
		if !slices.ContainsFunc(x.lookups, func(l *lookup) bool { return l.port == port }) {
			return port
		}
	}
}

// routesOf returns the parameters for sending a DNS query from the sandbox to each trusted UDP resolver in one of the
// sandbox's IP families. It returns none while the sandbox has no OpenFlow port.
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

// finishLookup checks whether the packet p is addressed to the client port of one of the agent's own DNS lookups for
// the sandbox. If so, it ends that lookup and sends the next queued query.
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

// isLookingUp reports whether the agent has queued or running lookups for the sandbox with the address client.
func (d *Domains) isLookingUp(client netip.Addr) bool {
	x := d.caches[client]
	return x != nil && len(x.lookups) > 0
}
