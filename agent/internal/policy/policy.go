// Package policy enforces NetworkPolicies and ClusterNetworkPolicies. All that it renders follows from these tables, of
// which only the first row grows with the cluster:
//
//	policies of the API                      members: sandboxes, and Pods of other nodes
//	   │ subjects.go: with a Pod here           │ members.go
//	   ▼                                        ├──▶ holders: who has an address
//	compiled ──▶ numbered ──▶ selectors ──▶ picked: the selectors of a member
//	   budget.go    │ rules.go                  │
//	                ▼                           ▼
//	   uses: the rules of a selector, a network, a port ──▶ render.go: one flow for each match
//
// Its units are guards: see unit.Kind.
package policy

import (
	"net/netip"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/internal/concern"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/rule"
	"towtank/agent/internal/selection"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/internal/plugin/unit"
)

type enforcer struct {
	*state.State
	env      *tables.Env
	pipeline func() *pipeline.Node

	// members are by the namespace/name of a Pod of another node, and by localMember of a Pod with a sandbox here.
	members reads.Mutable[string, *member]
	owners  *reads.Table[netip.Addr, []addressOwner]
	// selectedBy has the selectors that pick a member, sorted: the names of the policies whose subject it is, and the texts
	// of peers.
	selectedBy reads.Mutable[string, []string]
	// closed are the members here that policies may apply to, and whose labels are not known.
	closed reads.Mutable[string, bool]
	// subjectPods has the namespace/name of the Pods here that are closed or the subject of a policy.
	subjectPods reads.Mutable[string, bool]

	// Policies are by their kind, a slash and their key. applied has those with a subject here, and the others are
	// in none of these tables.
	applied       reads.Mutable[string, bool]
	subjectCounts reads.Mutable[string, int] // how many
	compiled      reads.Mutable[string, *rule.Policy]
	scopes        *reads.Table[string, policyScope]
	// withPodPeers has the policies whose rules select Pods as peers.
	withPodPeers *reads.Table[string, bool]
	// overBudget has the namespaces that are over their budget. Their policies are not compiled.
	overBudget reads.Mutable[string, budgetExcess]
	// covered has, by namespace, how many Pods its peer selectors cover at most. It is
	// cleared when a Namespace changes. podChanges counts the changes of Pods.
	covered    map[string]coverageBound
	podChanges int
	rules      *reads.Table[string, []*numberedRule] // one each
	byID       *reads.Table[uint32, []*numberedRule] // one each

	peers      *selection.Index[string]
	selectors  *reads.Table[string, []peerSelector] // of peers, by their text
	bySelector *reads.Table[string, []ruleClause]
	byNetwork  *reads.Table[netip.Prefix, []ruleClause]
	byPorts    *reads.Table[string, []ruleClause]

	// domainMatches has the addresses that rules with domain names allow.
	domainMatches reads.Mutable[unit.Way, domainMatch]

	// podMatched has the addresses whose flows, as last rendered, are there for a Pod and not only for an ipBlock.
	podMatched map[netip.Prefix]bool
}

// sources are all that decides which policies apply to the Pods of this node.
var sources = []string{boundary.KindPod, boundary.KindNamespace, boundary.KindNode, boundary.KindNetworkPolicy,
	boundary.KindClusterNetworkPolicy, state.Restored}

// Restore has the flows of policies wanted that an earlier agent left, until all is known. If the switch starts anew
// before, they come back with those of the Pods; and the first rendering replaces them in one bundle.
func Restore(env *tables.Env, dump []datapath.Object) {
	env.Store.Set(unit.PolicyTables.Of(unit.Only), datapath.Precedence{},
		slices.DeleteFunc(slices.Clone(dump), func(o datapath.Object) bool {
			f, is := o.(*openflow.Flow)
			return !is || !unit.IsGuard(f.Cookie())
		}))
}

// Bind gives a concern the units of policies.
func Bind(c *concern.Concern, env *tables.Env) {
	s := state.Of(env)
	e := &enforcer{
		State: s, env: env, pipeline: concern.Pipeline(env), members: reads.NewTable[string, *member](s.Graph),
		selectedBy: reads.Over(s.Graph, map[string][]string{}, func(_, _ []string) bool { return false }),
		closed:     reads.NewTable[string, bool](s.Graph), applied: reads.NewTable[string, bool](s.Graph),
		compiled: reads.NewTable[string, *rule.Policy](s.Graph), subjectPods: reads.NewTable[string, bool](s.Graph),
		overBudget: reads.NewTable[string, budgetExcess](s.Graph), subjectCounts: reads.NewTable[string, int](s.Graph),
		podMatched: map[netip.Prefix]bool{}, covered: map[string]coverageBound{},
		domainMatches: reads.NewTable[unit.Way, domainMatch](s.Graph),
	}
	// In this order: each rule reads what those before it derive.
	e.deriveMembers()
	d := newPeerFlusher(e) // it hears of a new member before a selector picks it
	e.deriveSubjects()
	e.peers = e.newIndex(func(string) bool { return true }, func(string, bool) {})
	e.deriveCompiled()
	e.deriveRules()
	addresses := e.derivePeers()
	s.Judge = e

	concern.Bind(c, unit.PolicyTables, concern.Units[string]{
		Keys: concern.Only(env), Needs: sources, Waits: e.missingPeerSource, Spares: e.canStartWithoutPeers, Render: e.renderTables})
	concern.Bind(c, unit.Shortcuts, concern.Units[string]{
		Keys: concern.Only(env), Needs: sources, Waits: e.missingPeerSource, Render: e.renderShortcuts})
	concern.Bind(c, unit.PodPolicy, concern.Units[string]{
		Keys: concern.In(e.subjectPods.Keyed), Needs: sources, Waits: e.missingPeerSource, Render: e.renderPod})
	concern.Bind(c, unit.PolicyRule, concern.Units[string]{
		Keys: concern.In(e.rules.Keyed), Needs: sources, Waits: e.missingPeerSource, Render: e.renderRule, About: policyOfRule})
	concern.Bind(c, unit.PolicyPorts, concern.Units[string]{
		Keys: concern.In(e.byPorts.Keyed), Needs: sources, Waits: e.missingPeerSource, Render: e.renderPorts})
	concern.Bind(c, unit.PolicyAddress, concern.Units[netip.Prefix]{
		Keys: concern.In(e.byNetwork.Keyed, addresses), Needs: sources, Waits: e.missingPeerSource, Render: e.renderAddress,
		Allocate: e.updatePodMatched})
	concern.Bind(c, unit.PolicyDomain, concern.Units[unit.Way]{
		Keys: concern.In(e.domainMatches.Keyed), Needs: sources, Waits: e.missingPeerSource, Render: e.renderDomain,
		Realised: func(way unit.Way) { s.Names.Opened(way) }})
	concern.Bind(c, unit.PeerPod, concern.Units[netip.Addr]{Keys: concern.In(d.generations.Keyed), Needs: sources,
		Render: d.render})
}
