// Package domains learns which addresses the Pods of this node have received from DNS, for rules with domain names and
// for the records of connections. agent/pipeline/domains.go shows the way of the packets.
//
//	policy ──Domains: the patterns of a Pod──▶ domains: flows that copy its answers, and hold its denied packets
//	                                              │ receive.go: only from the current endpoints of resolvers
//	                                              │ confirm.go: answers over TCP are asked for again
//	                                              │ lookup.go: with resolveNames, the agent asks too
//	                                              │ memory.go: bounded, and expiring
//	policy: clauses, and flows that store it ◀──Answers
//
// An address is open only to the sandbox that has received it.
package domains

import (
	"net/netip"
	"strings"

	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/boundary"
	"towtank/agent/internal/concern"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/internal/plugin/unit"
)

// Domains is the concern.
type Domains struct {
	*base
	env       *tables.Env
	state     *state.State
	caller    Caller
	resolvers func() []pipeline.Resolver
	endpoints map[string]map[netip.Addr]bool // the results of endpointsOf, until they change

	caches         map[netip.Addr]*podCache // by each address of their sandbox
	deferredCaches []*podCache              // that have early answers

	// needsLookup has the Pods that may have answers that the agent lacks, with the patterns for which it has them all.
	// restored has the sandboxes that were there before the agent.
	needsLookup map[string][]string
	restored    map[string]bool

	held      map[unit.Way][]*heldPacket // the oldest first
	heldUsage map[netip.Addr]holdUsage
	due       []unit.Way // whose held packets may be allowed now
	// generation counts the units that have allowed an address, see pipeline.Release.
	generation uint64
	counts     Counts
}

type base = concern.Concern

// Counts is what the metrics show.
type Counts struct {
	// Addresses is how many pairs of a Pod and an address are known now.
	Addresses int
	// Answers have been read, addresses that a rule allowed have been Evicted early, and packets have been Held.
	Answers, Evicted, Held uint64
	// Lost answers were ignored because their Pod receives too many addresses.
	Lost uint64
	// Unconfirmed answers came from a former endpoint, or over TCP with addresses that the resolver did not repeat.
	Unconfirmed uint64
}

// sources decide whose answers are copied, and from where.
var sources = []string{boundary.KindPod, boundary.KindNamespace, boundary.KindClusterNetworkPolicy,
	boundary.KindService, boundary.KindEndpointSlice, state.Ports, state.Restored}

// New returns the concern. It has to come after the concern of Pods, which restores the sandboxes.
func New(env *tables.Env, caller Caller) *Domains {
	s := state.Of(env)
	d := &Domains{env: env, state: s, caller: caller, resolvers: deriveResolvers(s), caches: map[netip.Addr]*podCache{},
		held: map[unit.Way][]*heldPacket{}, heldUsage: map[netip.Addr]holdUsage{},
		endpoints: map[string]map[netip.Addr]bool{}, needsLookup: map[string][]string{}, restored: map[string]bool{}}
	d.base = concern.New(env, concern.Hooks{Restore: d.restore, Advance: func() {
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
		concern.Bind(d.base, unit.PodDomains, concern.Units[string]{
			Keys: concern.In(s.Domains.Keyed), Needs: sources, Render: d.renderPod})
	}
	observed := reads.NewTable[string, bool](s.Graph)
	s.Graph.Rule(func() { observed.Put(unit.Only, true, s.Observed.Has(unit.Only) && len(d.resolvers()) > 0) })
	concern.Bind(d.base, unit.Answers, concern.Units[string]{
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
	n := pipeline.Of(d.env.Tables)
	for _, s := range v.SandboxesOf.Get(pod) {
		if ofport, has := v.OFPorts.Lookup(s.HostIf); has {
			n.DomainSubject(l, unit.CookieOf(unit.PodDomains.Of(pod)), ofport, d.ownAddresses(s), d.resolvers())
		}
	}
	return rank
}

// ownAddresses returns the addresses of a sandbox that no newer sandbox has.
func (d *Domains) ownAddresses(s *state.Sandbox) (own []netip.Prefix) {
	for _, ip := range s.IPs {
		if d.state.View.SandboxesAt.Get(ip.Addr())[0] == s {
			own = append(own, ip)
		}
	}
	return own
}

// Counts returns the present counts.
func (d *Domains) Counts() Counts {
	c := d.counts
	c.Addresses = d.state.Answers.Len()
	return c
}
