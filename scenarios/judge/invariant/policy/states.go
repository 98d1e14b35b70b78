package policy

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/sim"
	"towtank/sim/belief"
	"towtank/sim/netpol"
)

// stateHistory holds all versions of the network policies that a node may be enforcing. There can be several, because a
// busy agent may not have applied the latest changes yet. Each version is called a state. It consists of the
// policy-related objects that the node had at some moment since its agent was last idle. States are numbered in the
// order in which they are superseded.
//
// The incomplete objects of an agent whose watches have not synced do not form a state. Otherwise the checks would
// accept an agent that allows all traffic during a restart. The diagram shows the states S1 to S5 across two runs
// (lives) of an agent:
//
//	life 1: ── S1 ── S2 ── S3 ─┤killed     life 2: ├─ (listing) ─ S4 ── S5 now
//	                     ▲ ADD of a Pod: for that Pod, S1 does not count
type stateHistory struct {
	lives      []*agentLife // the runs of the agent, the current one last
	life       int
	endedCount int // the number of states that have ended
	// peersSyncedAt is the value of endedCount when a watch of peers last started, synced or stopped.
	peersSyncedAt int
	// sandboxByNetns is keyed by network namespace, because two sandboxes may have the same Pod name.
	sandboxByNetns map[string]sandbox
	// mayHaveOtherFlows is set on a node that was taken over from Antrea, until the agent is first idle.
	mayHaveOtherFlows bool
}

// sandbox describes the CNI ADD of one Pod sandbox. uid is the Pod's UID. The field named after counts the versions of
// the node's policies that had been superseded before the ADD.
type sandbox struct {
	uid   string
	after int
}

// sandboxOf returns the record of the CNI ADD of pod, or the zero value if there is none.
func (h *stateHistory) sandboxOf(pod *sim.Source) sandbox {
	if pod.NS == nil {
		return sandbox{}
	}
	return h.sandboxByNetns[pod.NS.Name()]
}

// agentLife holds the objects that an agent has received between its start and its exit, and the undo records that
// restore earlier versions of these objects.
type agentLife struct {
	readReceived  func() sim.Told
	names         func(client, server netip.Addr) netpol.Names
	unsyncedKinds []string               // kinds that have not synced
	peers         map[string]*corev1.Pod // the watched Pods of all nodes
	peerLists     *belief.PeerLists
	undo          []undoRecord // the newest last
	end           int          // the number of the run's last state, or 0 for the current run
}

// undoRecord holds a policy-related object, or the set of all Pods, as a node knew it before an event changed it. The
// record is used to restore an earlier version of the node's policies.
type undoRecord struct {
	kind, key string         // an empty kind means that a watch of peers has started, synced or stopped
	before    runtime.Object // nil if the object did not exist
	peers     map[string]*corev1.Pod
	peerLists *belief.PeerLists
	end       int // the number of the state that the event ended
}

// policyKinds are the kinds of objects that a node needs in order to evaluate network policies. The list omits
// boundary.KindPeerPod, the separate watch for the Pods of other nodes.
var policyKinds = []string{boundary.KindNetworkPolicy, boundary.KindClusterNetworkPolicy, boundary.KindPod,
	boundary.KindNamespace, boundary.KindNode}

// statesOf returns the up-to-date history of the versions of the policies that node n may be enforcing. If the agent
// has restarted, it adds the new run to the history. If the agent has synced and is idle, it drops all versions except
// the current one.
func (c *Checker) statesOf(n *sim.Node) *stateHistory {
	h := c.nodes[n]
	if h == nil {
		h = &stateHistory{life: -1, sandboxByNetns: map[string]sandbox{}}
		c.nodes[n] = h
	}
	if len(h.lives) > 0 {
		h.followPeerWatches()
	}
	if h.life != n.Life() {
		h.endedCount++
		if len(h.lives) > 0 {
			h.lives[len(h.lives)-1].end = h.endedCount
		}
		h.life = n.Life()
		next := &agentLife{
			readReceived:  n.Hearing(),
			names:         c.Answers.NamesOn(n),
			unsyncedKinds: slices.Clone(policyKinds),
		}
		h.lives = append(h.lives, next)
		h.mayHaveOtherFlows = h.mayHaveOtherFlows || n.TakenOver()
		h.followPeerWatches()
	}
	l := h.lives[len(h.lives)-1]
	hasEarlierStates := len(h.lives) > 1 || len(l.undo) > 0 || h.mayHaveOtherFlows
	if hasEarlierStates && n.Idle() && len(l.unsyncedKinds) == 0 && !awaitsPeers(l) {
		h.lives = append(h.lives[:0], l)
		l.undo = nil
		h.mayHaveOtherFlows = false
	}
	return h
}

// followPeerWatches ends the current state if a watch for the Pods of other nodes has started, synced or stopped since
// the last call.
func (h *stateHistory) followPeerWatches() {
	l := h.currentLife()
	if t := l.readReceived(); t.PeerLists != l.peerLists {
		h.endState(undoRecord{peers: l.peers, peerLists: l.peerLists})
		l.peers, l.peerLists = t.Peers, t.PeerLists
		h.peersSyncedAt = h.endedCount
	}
}

// awaitsPeers reports whether an agent waits for a list of Pods on other nodes. l is the record of one run of the
// agent.
func awaitsPeers(l *agentLife) bool { return l.peerLists.IsWaiting() }

// endState adds the undo record u to the history, so that the current version of the node's policies can be restored
// later. It must be called when the agent receives a change of a policy-related object. It adds nothing in two cases:
//   - The agent's watches have not synced yet.
//   - The changed object is not a policy, and the node has neither policies nor undo records, so no verdict can change.
func (h *stateHistory) endState(u undoRecord) {
	l := h.lives[len(h.lives)-1]
	if len(l.unsyncedKinds) > 0 {
		return
	}
	if t := l.readReceived(); len(l.undo)+len(t.Policies)+len(t.ClusterPolicies) > 0 || isPolicy(u.kind) {
		h.endedCount++
		u.end = h.endedCount
		l.undo = append(l.undo, u)
	}
}

func isPolicy(kind string) bool {
	return kind == boundary.KindNetworkPolicy || kind == boundary.KindClusterNetworkPolicy
}

// BeforeTold must be called before the agent of node n receives the event ev. It saves the policy-related objects that
// the event replaces, because the node may still enforce the old versions. It also records CNI ADDs and the addresses
// of Services.
func (c *Checker) BeforeTold(n *sim.Node, ev any) {
	if !c.enforced || n == c.world.Controller() {
		return
	}
	c.Answers.Follow(n)
	h := c.statesOf(n)
	l := h.lives[len(h.lives)-1]
	switch e := ev.(type) {
	case boundary.SyncedEvent:
		l.unsyncedKinds = slices.DeleteFunc(l.unsyncedKinds, func(kind string) bool { return kind == e.Kind })
	case *boundary.CNIRequest:
		pod := e.PodNamespace + "/" + e.PodName
		if e.Verb == boundary.CNIAdd && e.Ifname == boundary.FirstInterface && !c.world.PodRuns(pod) {
			h.sandboxByNetns[e.Netns] = sandbox{e.PodUID, h.endedCount}
			if c.inUse && !slices.Contains(c.starting, pod) {
				c.starting = append(c.starting, pod)
			}
		}
	case boundary.ObjectEvent:
		c.inUse = c.inUse || isPolicy(e.Kind)
		c.recordObjectChange(h, e.Kind, e.Key)
		if svc, ok := e.Object.(*corev1.Service); ok && svc != nil {
			for _, t := range externalPorts(svc) {
				c.everExternal[t] = true
			}
			if c.cluster.Options.Skips(svc) {
				for _, a := range invariant.ParseAddresses(svc.Spec.ClusterIPs) {
					c.everOtherProxy[a] = true
				}
			}
		}
	}
}

func (c *Checker) recordObjectChange(h *stateHistory, kind, key string) {
	if !c.inUse {
		return
	}
	l := h.lives[len(h.lives)-1]
	t := l.readReceived()
	u := undoRecord{kind: kind, key: key}
	switch kind {
	case boundary.KindNetworkPolicy:
		u.before = history.Lookup(t.Policies, key)
	case boundary.KindClusterNetworkPolicy:
		u.before = history.Lookup(t.ClusterPolicies, key)
	case boundary.KindPod, boundary.KindNamespace, boundary.KindNode:
		u.before, _ = history.ReplacedObject(t, boundary.ObjectEvent{Kind: kind, Key: key})
	case boundary.KindPeerPod:
		u.before = history.Lookup(l.peers, key)
	default:
		return
	}
	h.endState(u)
}

// state returns the latest objects that this run of the agent has received, in the form that the policy model
// evaluates.
func (l *agentLife) state(node string) *netpol.State {
	t := l.readReceived()
	return &netpol.State{Node: node, Policies: t.Policies, ClusterPolicies: t.ClusterPolicies, Namespaces: t.Namespaces,
		Nodes: t.Nodes, Pods: t.Pods, Peers: l.peers, LacksPeers: l.peerLists.Lacks, Names: l.names}
}

// changesSince returns the undo records that restore the versions of the node's policies after version number
// stateNumber. Versions are numbered in the order in which they were superseded. The newest record comes last.
func (l *agentLife) changesSince(stateNumber int) []undoRecord {
	first, _ := slices.BinarySearchFunc(l.undo, stateNumber+1, func(u undoRecord, end int) int { return u.end - end })
	return l.undo[first:]
}

// Client returns the netpol.End that describes the given Pod as the client of a connection with the source address a.
func (c *Checker) Client(pod *sim.Source, a netip.Addr) netpol.End {
	return netpol.End{Addr: a, Pod: pod.Pod, UID: c.statesOf(pod.Node).sandboxOf(pod).uid}
}

// Domains returns the domain names in the policy rules that apply to the client, according to the latest objects that
// node n has received.
func (c *Checker) Domains(n *sim.Node, client netpol.End) []string {
	return c.statesOf(n).currentLife().state(n.Name()).Domains(client)
}

// UnsyncedKinds returns the kinds of objects that policies depend on and whose watches have not synced yet in the agent
// of node n.
func (c *Checker) UnsyncedKinds(n *sim.Node) []string {
	return c.statesOf(n).currentLife().unsyncedKinds
}

// EarlierStates returns the number of outdated versions of the policy-related objects that node n may still be
// enforcing.
func (c *Checker) EarlierStates(n *sim.Node) (count int) {
	for _, l := range c.statesOf(n).lives {
		count += len(l.undo) + 1
	}
	return count - 1
}

func (h *stateHistory) currentLife() *agentLife { return h.lives[len(h.lives)-1] }
