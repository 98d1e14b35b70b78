// Package domains learns which addresses the Pods of this node have received from DNS. Policy rules with domain names
// and the connection records use this information. Start with Domains.Answer in receive.go; agent/pipeline/domains.go
// shows the path of the packets.
//
//	policy ──Domains: the patterns of a Pod──▶ domains: flows that copy its replies, and hold its denied packets
//	                                              │ receive.go: accepts only the current endpoints of resolvers
//	                                              │ confirm.go: repeats queries that were answered over TCP
//	                                              │ lookup.go: with resolveNames, the agent sends queries too
//	                                              │ cache.go: a bounded cache with expiry
//	policy: clauses, and flows that store it ◀──Answers
//
// An address is allowed only for the sandbox that received it.
package domains

import (
	"net/netip"
	"strings"

	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
)

// Domains is the part of the agent that watches DNS replies to local Pods and caches their addresses.
type Domains struct {
	*concern.Concern
	env       *concern.Env
	state     *state.State
	caller    Caller
	resolvers func() []pipeline.Resolver
	endpoints map[string]map[netip.Addr]bool // cached results of endpointsOf, by Service

	caches         map[netip.Addr]*podCache // by each address of the sandbox
	deferredCaches []*podCache              // the caches with replies that wait for hasSynced

	// needsLookup has the Pods that may have received DNS replies that the agent missed. The value lists the patterns
	// for which the agent has seen all replies. restored has the sandboxes that existed before the agent started.
	needsLookup map[string][]string
	restored    map[string]bool

	held      map[unit.Way][]*heldPacket // the oldest first
	heldUsage map[netip.Addr]holdUsage
	due       []unit.Way // connections whose held packets may now be allowed
	// generation is incremented whenever the switch has installed, updated or removed the flows of an allowed address.
	// See pipeline.Release.
	generation uint64
	counts     Counts
}

// Counts has the values of the metrics about the DNS replies that the agent caches for network policies.
type Counts struct {
	// Addresses is the current number of cached pairs of a Pod and an address.
	Addresses int
	// Answers counts the DNS replies that were parsed. Evicted counts the addresses that matched a rule and were
	// evicted before they expired. Held counts the denied packets that were held.
	Answers, Evicted, Held uint64
	// Lost counts the replies that were ignored because their Pod exceeded a rate or size limit.
	Lost uint64
	// Unconfirmed counts the replies that came from a former endpoint of a resolver, or that came over TCP and could
	// not be fully confirmed.
	Unconfirmed uint64
}

// sources lists the inputs, such as watches, that must have synced before the agent knows which Pods' DNS replies to
// copy, and from which resolvers.
var sources = []string{boundary.KindPod, boundary.KindNamespace, boundary.KindClusterNetworkPolicy,
	boundary.KindService, boundary.KindEndpointSlice, state.Ports, state.Restored}

// New returns the concern that caches the DNS replies to local Pods. It must be registered after the Pods concern,
// which restores the sandboxes.
func New(env *concern.Env, caller Caller) *Domains {
	s := env.State
	d := &Domains{env: env, state: s, caller: caller, resolvers: deriveResolvers(s), caches: map[netip.Addr]*podCache{},
		held: map[unit.Way][]*heldPacket{}, heldUsage: map[netip.Addr]holdUsage{},
		endpoints: map[string]map[netip.Addr]bool{}, needsLookup: map[string][]string{}, restored: map[string]bool{}}
	d.Concern = concern.New(env, concern.Hooks{Restore: d.restore, Advance: func() {
		d.receiveDeferred()
		d.startNeededLookups()
		d.releaseAllowed()
	}})
	s.View.SandboxesAt.Follow(func(a netip.Addr, _, now []*state.Sandbox, _, _ bool) {
		if x := d.caches[a]; x != nil && (len(now) == 0 || now[0].Unit() != x.sandbox) {
			d.removeCache(x)
		}
	})
	s.View.Slices.Follow(func(service string, _, _ []*discoveryv1.EndpointSlice, _, _ bool) {
		delete(d.endpoints, service)
	})
	s.Domains.Follow(func(pod string, before, patterns []string, _, has bool) {
		if !has {
			d.cancelQueries(pod)
		}
		d.promote(pod, patterns)
		if d.lookupsEnabled() {
			d.markForLookup(pod, before)
		}
	})
	s.Names = d

	if env.Cfg.HasPolicies() {
		d.Bind(unit.PodDomains, concern.Units[string]{
			Keys: concern.In(s.Domains.Keyed), Needs: sources, Render: d.renderPod})
	}
	observed := reads.NewTable[string, bool](s.Graph)
	s.Graph.Rule(func() { observed.Put(unit.Only, true, s.Observed.Has(unit.Only) && len(d.resolvers()) > 0) })
	d.Bind(unit.Answers, concern.Units[string]{
		Keys: concern.In(observed.Keyed), Needs: []string{boundary.KindService, boundary.KindEndpointSlice},
		Render: func(l *pipeline.List, key string) (rank datapath.Precedence) {
			if observed.Has(key) {
				(&pipeline.Node{Cfg: env.Cfg}).AllAnswers(l, unit.CookieOf(unit.Answers.Of(key)), d.resolvers())
			}
			return rank
		}})
	return d
}

func (d *Domains) renderPod(l *pipeline.List, pod string) (rank datapath.Precedence) {
	if !d.state.Domains.Has(pod) {
		return rank
	}
	v := d.state.View
	if len(d.resolvers()) == 0 {
		namespace, name, _ := strings.Cut(pod, "/")
		l.Say(boundary.Ref{Kind: boundary.KindPod, Namespace: namespace, Name: name}, "NoResolver",
			"Rules with domainNames allow nothing, because no Service with port 53 matches the setting resolvers: %s",
			strings.Join(v.Cfg.TrustedResolvers(), ", "))
		return rank
	}
	// The Pod's policies want one of these flows too. Theirs is installed, whichever unit a restart renders first.
	rank.Age = 1
	n := pipeline.Of(d.env.State)
	for _, s := range v.SandboxesOf.Get(pod) {
		if ofport, has := v.OFPorts.Lookup(s.HostIf); has {
			n.DomainSubject(l, unit.CookieOf(unit.PodDomains.Of(pod)), ofport, d.ownAddresses(s), d.resolvers())
		}
	}
	return rank
}

// ownAddresses returns the addresses of the sandbox s, except those that a newer sandbox also has.
func (d *Domains) ownAddresses(s *state.Sandbox) (own []netip.Prefix) {
	for _, ip := range s.IPs {
		if d.state.View.SandboxesAt.Get(ip.Addr())[0] == s {
			own = append(own, ip)
		}
	}
	return own
}

// Counts returns the current values of the metrics about cached DNS replies.
func (d *Domains) Counts() Counts {
	c := d.counts
	c.Addresses = d.state.Answers.Len()
	return c
}
