package policy

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/internal/invariant"
	"towtank/internal/invariant/history"
	"towtank/internal/netpol"
	"towtank/sim"
)

// stateHistory are the states whose policies may be in force on a node: those that it was told of since its agent was
// last done. What an agent knows before its lists are complete is no state, or a restart could open everything.
//
//	life 1: ── S1 ── S2 ── S3 ─┤killed     life 2: ├─ (listing) ─ S4 ── S5 now
//	                     ▲ ADD of a Pod: for that Pod, S1 does not count
type stateHistory struct {
	lives      []*agentLife // the present one last
	life       int
	endedCount int // how many states have ended
	// peersSyncedAt is how many states had ended when the list of all Pods last arrived.
	peersSyncedAt int
	// sandboxByNetns is by network namespace, because two sandboxes may have the same Pod name.
	sandboxByNetns map[string]sandbox
	// mayHaveOtherFlows is set until the agent is first done, if the node's flows may be another program's.
	mayHaveOtherFlows bool
}

// sandbox is what the ADD of a Pod said, and how many states had ended then.
type sandbox struct {
	uid   string
	after int
}

// sandboxOf returns what is known of the sandbox of a Pod.
func (h *stateHistory) sandboxOf(pod *sim.Source) sandbox {
	if pod.NS == nil {
		return sandbox{}
	}
	return h.sandboxByNetns[pod.NS.Name()]
}

// agentLife is what one agent was told.
type agentLife struct {
	readReceived  func() sim.Told
	names         func(client, server netip.Addr) netpol.Names
	unsyncedKinds []string               // kinds that have not synced
	peers         map[string]*corev1.Pod // nil unless they have synced
	undo          []undoRecord           // the newest last
	end           int                    // the number of its last state, 0 while it lives
}

// undoRecord is how things were in the state that an event has ended.
type undoRecord struct {
	kind, key string         // no kind: the watch of peers has synced or ended
	before    runtime.Object // nil: there was none
	peers     map[string]*corev1.Pod
	end       int // the number of that state
}

// policyKinds are the kinds that a verdict depends on, but for the Pods of other nodes.
var policyKinds = []string{boundary.KindNetworkPolicy, boundary.KindClusterNetworkPolicy, boundary.KindPod,
	boundary.KindNamespace, boundary.KindNode}

// statesOf returns the states of a node, brought in line with its agent.
func (c *Checker) statesOf(n *sim.Node) *stateHistory {
	h := c.nodes[n]
	if h == nil {
		h = &stateHistory{life: -1, sandboxByNetns: map[string]sandbox{}}
		c.nodes[n] = h
	}
	if h.life != n.Life() {
		h.endedCount++
		if len(h.lives) > 0 {
			h.lives[len(h.lives)-1].end = h.endedCount
		}
		h.life = n.Life()
		next := &agentLife{readReceived: n.Hearing(), names: c.Answers.NamesOn(n), unsyncedKinds: slices.Clone(policyKinds)}
		h.lives = append(h.lives, next)
		h.mayHaveOtherFlows = h.mayHaveOtherFlows || n.TakenOver()
	}
	l := h.lives[len(h.lives)-1]
	if l.peers != nil && l.readReceived().Peers == nil {
		h.endState(undoRecord{peers: l.peers})
		l.peers = nil
	}
	if (len(h.lives) > 1 || len(l.undo) > 0 || h.mayHaveOtherFlows) && n.Idle() && len(l.unsyncedKinds) == 0 && !awaitsPeers(l) {
		h.lives = append(h.lives[:0], l)
		l.undo = nil
		h.mayHaveOtherFlows = false
	}
	return h
}

// awaitsPeers reports whether an agent waits for its first list of all Pods.
func awaitsPeers(l *agentLife) bool { return l.peers == nil && l.readReceived().Peers != nil }

// endState ends the present state. Without policies all states are alike, and none is kept.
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

// BeforeTold notes what an event is about to replace.
func (c *Checker) BeforeTold(n *sim.Node, ev any) {
	if !c.enforced || n == c.world.Controller() {
		return
	}
	c.Answers.Follow(n)
	h := c.statesOf(n)
	l := h.lives[len(h.lives)-1]
	switch e := ev.(type) {
	case boundary.SyncedEvent:
		if e.Kind == boundary.KindPeerPod && l.peers == nil {
			h.endState(undoRecord{})
			l.peers = l.readReceived().Peers
			h.peersSyncedAt = h.endedCount
		}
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
			if _, otherProxy := svc.Labels["service.kubernetes.io/service-proxy-name"]; otherProxy {
				for _, a := range invariant.Addresses(svc.Spec.ClusterIPs) {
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
		u.before, _ = history.Current(t, boundary.ObjectEvent{Kind: kind, Key: key})
	case boundary.KindPeerPod:
		if l.peers == nil {
			return
		}
		u.before = history.Lookup(l.peers, key)
	default:
		return
	}
	h.endState(u)
}

// state returns the last state of a life.
func (l *agentLife) state(node string) *netpol.State {
	t := l.readReceived()
	return &netpol.State{Node: node, Policies: t.Policies, ClusterPolicies: t.ClusterPolicies, Namespaces: t.Namespaces,
		Nodes: t.Nodes, Pods: t.Pods, Peers: l.peers, Names: l.names}
}

// changesSince returns the changes of a life that ended a state after a number, the newest last.
func (l *agentLife) changesSince(after int) []undoRecord {
	first, _ := slices.BinarySearchFunc(l.undo, after+1, func(u undoRecord, end int) int { return u.end - end })
	return l.undo[first:]
}

// Client returns a Pod as the end of a connection from one of its addresses.
func (c *Checker) Client(pod *sim.Source, a netip.Addr) netpol.End {
	return netpol.End{Addr: a, Pod: pod.Pod, UID: c.statesOf(pod.Node).sandboxOf(pod).uid}
}

// Domains returns the domain names that the rules for a client have in the last state of its node.
func (c *Checker) Domains(n *sim.Node, client netpol.End) []string {
	return c.statesOf(n).currentLife().state(n.Name()).Domains(client)
}

// Awaited returns the kinds of objects whose lists the node's agent has not received yet.
func (c *Checker) Awaited(n *sim.Node) []string { return c.statesOf(n).currentLife().unsyncedKinds }

// EarlierStates returns how many states before the last one may still be in force on a node.
func (c *Checker) EarlierStates(n *sim.Node) (count int) {
	for _, l := range c.statesOf(n).lives {
		count += len(l.undo) + 1
	}
	return count - 1
}

func (h *stateHistory) currentLife() *agentLife { return h.lives[len(h.lives)-1] }
