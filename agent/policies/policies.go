// Package policies enforces NetworkPolicies and ClusterNetworkPolicies. Start with New. All flows are derived from the
// following tables, of which only the first row grows with the cluster:
//
//	policies of the API                        members: sandboxes, and Pods of other nodes
//	   │ subjects.go: with a Pod here             │ members.go
//	   ▼                                          ├──▶ owners: the members with an address
//	compiled ──▶ numberedRule ──▶ selectors ──▶ selectedBy: the selectors that match a member
//	   budget.go    │ rules.go                    │
//	                ▼                             ▼
//	   ruleClause: by selector, network and port ──▶ render.go: one flow for each match
//
// A subject is a Pod that a policy applies to. The policy flows are written to the switch all together or not at all;
// see unit.Kind.Guard. scope.go and watches.go decide which Pods of other nodes the agent receives.
package policies

import (
	"net/netip"
	"slices"

	networkingv1 "k8s.io/api/networking/v1"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/pipeline"
	"towtank/agent/policies/rule"
	"towtank/agent/reads"
	"towtank/agent/selection"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// enforcer turns network policies into flows. It holds the derived tables from which these flows are rendered, and
// implements state.Judge.
type enforcer struct {
	*state.State
	env      *concern.Env
	pipeline func() *pipeline.Node

	// members is keyed by namespace/name for Pods on other nodes, and by the names from localMembers for local
	// sandboxes.
	members reads.Mutable[string, *member]
	owners  *reads.Table[netip.Addr, []addressOwner]
	// selectedBy has the sorted selectors that match each member. A subject selector is listed by its policy's name,
	// and a peer selector by its Text.
	selectedBy reads.Mutable[string, []string]
	// closed has the local members that fail closed, because policies may apply to them but the labels of the Pod or
	// its Namespace are unknown.
	closed reads.Mutable[string, bool]
	// subjectPods has the namespace/name of each local Pod that is the subject of a policy or fails closed.
	subjectPods reads.Mutable[string, bool]

	// The following tables are keyed by policy name, which is the kind, a slash and the object's key. applied has the
	// policies with a subject on this node; other policies are in none of these tables.
	applied       reads.Mutable[string, bool]
	subjectCounts reads.Mutable[string, int] // number of local subjects
	compiled      reads.Mutable[string, *rule.Policy]
	scopes        *reads.Table[string, policyScope]
	// withPodPeers has the policies whose rules select Pods as peers.
	withPodPeers *reads.Table[string, bool]
	// neededNamespaces has the Namespaces in which these rules can select Pods, or only metav1.NamespaceAll.
	neededNamespaces reads.Mutable[string, bool]
	// awaitsPeers is set until the Pods of all these Namespaces have been listed.
	awaitsPeers *reads.Value[bool]
	// sized has the version of each NetworkPolicy whose peers have been listed, so that its size is known.
	sized map[string]*networkingv1.NetworkPolicy
	// needsPodCount has the namespaces whose budget depends on the number of all Pods in the cluster.
	needsPodCount reads.Mutable[string, bool]
	// overBudget has the namespaces that are over their budget. Their policies are not in compiled.
	overBudget reads.Mutable[string, budgetExcess]
	// covered caches, by namespace, an upper bound on the Pods that its peer selectors cover. It is cleared when a
	// Namespace changes. podChanges counts all changes of members.
	covered    map[string]coverageBound
	podChanges int
	rules      *reads.Table[string, []*numberedRule] // by name; each list has one rule
	byID       *reads.Table[uint32, []*numberedRule] // each list has one rule

	peers      *selection.Index[string]
	selectors  *reads.Table[string, []peerSelector] // by Selector.Text
	bySelector *reads.Table[string, []ruleClause]
	byNetwork  *reads.Table[netip.Prefix, []ruleClause]
	byPorts    *reads.Table[string, []ruleClause]

	// domainMatches has the pairs of a Pod and an address that rules with domain names allow.
	domainMatches reads.Mutable[unit.Way, domainMatch]

	// podMatched has the addresses whose last rendered flows match a selected Pod, and not only an ipBlock.
	podMatched map[netip.Prefix]bool
}

// sources lists the inputs, such as watches, that must have synced before the agent knows which policies apply to the
// Pods of this node.
var sources = []string{boundary.KindPod, boundary.KindNamespace, boundary.KindNode, boundary.KindNetworkPolicy,
	boundary.KindClusterNetworkPolicy, state.Restored}

// New creates the part of the agent that handles network policies. It renders policy flows only if the configuration
// enforces or audits policies.
func New(env *concern.Env) *concern.Concern {
	w := &warnings{env: env, pendingWarnings: map[string]*boundary.Event{}}
	if !env.Cfg.HasPolicies() {
		return concern.New(env, concern.Hooks{Event: w.handleEvent})
	}
	restore := func(dump []datapath.Object) { restoreDestinations(env, dump) }
	c := concern.New(env, concern.Hooks{Restore: restore, Event: w.handleEvent})
	bind(c, env)
	return c
}

// restoreDestinations keeps the policy flows that the previous agent left in the switch, by marking them as wanted
// until the policies have synced. The parameter dump has all objects found on the node. If the switch restarts before
// the policies have synced, the old flows are reinstalled together with the Pods' flows. The first rendering replaces
// them in one bundle.
func restoreDestinations(env *concern.Env, dump []datapath.Object) {
	env.Store.Set(unit.PolicyTables.Of(unit.Only), datapath.Precedence{},
		slices.DeleteFunc(slices.Clone(dump), func(o datapath.Object) bool {
			f, is := o.(*openflow.Flow)
			return !is || !unit.IsGuardCookie(f.Cookie())
		}))
	node := pipeline.Of(env.State)
	destinations := map[uint32][]netip.Addr{}
	for _, o := range dump {
		a, ids := node.RulesOfDestination(o)
		for _, id := range ids {
			destinations[id] = append(destinations[id], a)
		}
	}
	reads.Replace(env.FormerRuleDestinations, destinations)
}

// bind sets up the enforcement of network policies. It creates the tables that are derived from the policies, and
// registers with c the functions that compute the policy flows.
func bind(c *concern.Concern, env *concern.Env) {
	s := env.State
	e := &enforcer{
		State: s, env: env, pipeline: concern.Pipeline(env), members: reads.NewTable[string, *member](s.Graph),
		selectedBy: reads.Over(s.Graph, map[string][]string{}, func(_, _ []string) bool { return false }),
		closed:     reads.NewTable[string, bool](s.Graph), applied: reads.NewTable[string, bool](s.Graph),
		compiled: reads.NewTable[string, *rule.Policy](s.Graph), subjectPods: reads.NewTable[string, bool](s.Graph),
		overBudget: reads.NewTable[string, budgetExcess](s.Graph), subjectCounts: reads.NewTable[string, int](s.Graph),
		podMatched: map[netip.Prefix]bool{}, covered: map[string]coverageBound{},
		domainMatches:    reads.NewTable[unit.Way, domainMatch](s.Graph),
		neededNamespaces: reads.NewTable[string, bool](s.Graph), needsPodCount: reads.NewTable[string, bool](s.Graph),
		sized: map[string]*networkingv1.NetworkPolicy{},
	}
	// The order matters: each step reads tables that the earlier steps derive.
	e.deriveMembers()
	d := newPeerFlusher(e) // must see a new member before a selector matches it
	e.deriveSubjects()
	e.peers = e.newIndex(func(string) bool { return true }, func(string, bool) {})
	e.deriveCompiled()
	e.deriveRules()
	addresses := e.derivePeers()
	s.Judge = e

	c.Bind(unit.PolicyTables, concern.Units[string]{
		Keys: concern.Only(env), Needs: sources, Waits: e.missingPeerSource, Render: e.renderTables,
		Spares: e.canStartWithoutPeers})
	c.Bind(unit.Shortcuts, concern.Units[string]{
		Keys: concern.Only(env), Needs: sources, Waits: e.missingPeerSource, Render: e.renderShortcuts})
	c.Bind(unit.PodPolicy, concern.Units[string]{
		Keys: concern.In(e.subjectPods.Keyed), Needs: sources, Waits: e.missingPeerSource, Render: e.renderPod})
	c.Bind(unit.PolicyRule, concern.Units[string]{
		Keys: concern.In(e.rules.Keyed), Needs: sources, Waits: e.missingPeerSource, Render: e.renderRule,
		About: policyOfRule})
	c.Bind(unit.PolicyPorts, concern.Units[string]{
		Keys: concern.In(e.byPorts.Keyed), Needs: sources, Waits: e.missingPeerSource, Render: e.renderPorts})
	c.Bind(unit.PolicyAddress, concern.Units[netip.Prefix]{
		Keys: concern.In(e.byNetwork.Keyed, addresses), Needs: sources, Waits: e.missingPeerSource,
		Render: e.renderAddress, Allocate: e.updatePodMatched})
	c.Bind(unit.PolicyDomain, concern.Units[unit.Way]{
		Keys: concern.In(e.domainMatches.Keyed), Needs: sources, Waits: e.missingPeerSource, Render: e.renderDomain,
		Realised: func(way unit.Way) { s.Names.Opened(way) }})
	c.Bind(unit.PeerPod, concern.Units[netip.Addr]{Keys: concern.In(d.generations.Keyed), Needs: sources,
		Render: d.render})
}
