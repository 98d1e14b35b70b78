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

// states are the states whose policies may be in force on a node: those that it was told of since its agent was
// last done. What an agent knows before its lists are complete is no state, or a restart could open everything.
//
//	life 1: ── S1 ── S2 ── S3 ─┤killed     life 2: ├─ (listing) ─ S4 ── S5 now
//	                     ▲ ADD of a Pod: for that Pod, S1 does not count
type states struct {
	lives []*life // the present one last
	life  int
	ended int // how many states have ended
	// blindUntil is how many states had ended when the list of all Pods last arrived.
	blindUntil int
	// added is by network namespace, because two sandboxes may have the same Pod name.
	added map[string]sandbox
	// unknown is set until the agent is first done, if the node's flows may be another program's.
	unknown bool
}

// sandbox is what the ADD of a Pod said, and how many states had ended then.
type sandbox struct {
	uid   string
	after int
}

// sandboxOf returns what is known of the sandbox of a Pod.
func (h *states) sandboxOf(pod *sim.Source) sandbox {
	if pod.NS == nil {
		return sandbox{}
	}
	return h.added[pod.NS.Name()]
}

// life is what one agent was told.
type life struct {
	told    func() sim.Told
	names   func(client, server netip.Addr) netpol.Names
	waiting []string               // kinds that have not synced
	peers   map[string]*corev1.Pod // nil unless they have synced
	undo    []change               // the newest last
	end     int                    // the number of its last state, 0 while it lives
}

// change is how things were in the state that an event has ended.
type change struct {
	kind, key string         // no kind: the watch of peers has synced or ended
	before    runtime.Object // nil: there was none
	peers     map[string]*corev1.Pod
	end       int // the number of that state
}

// policyKinds are the kinds that a verdict depends on, but for the Pods of other nodes.
var policyKinds = []string{boundary.KindNetworkPolicy, boundary.KindClusterNetworkPolicy, boundary.KindPod,
	boundary.KindNamespace, boundary.KindNode}

// statesOf returns the states of a node, brought in line with its agent.
func (c *Checker) statesOf(n *sim.Node) *states {
	h := c.nodes[n]
	if h == nil {
		h = &states{life: -1, added: map[string]sandbox{}}
		c.nodes[n] = h
	}
	if h.life != n.Life() {
		h.ended++
		if len(h.lives) > 0 {
			h.lives[len(h.lives)-1].end = h.ended
		}
		h.life = n.Life()
		next := &life{told: n.Hearing(), names: c.Answers.NamesOn(n), waiting: slices.Clone(policyKinds)}
		h.lives = append(h.lives, next)
		h.unknown = h.unknown || n.TakenOver()
	}
	l := h.lives[len(h.lives)-1]
	if l.peers != nil && l.told().Peers == nil {
		h.note(change{peers: l.peers})
		l.peers = nil
	}
	if (len(h.lives) > 1 || len(l.undo) > 0 || h.unknown) && n.Idle() && len(l.waiting) == 0 && !blind(l) {
		h.lives = append(h.lives[:0], l)
		l.undo = nil
		h.unknown = false
	}
	return h
}

// blind reports whether an agent waits for its first list of all Pods.
func blind(l *life) bool { return l.peers == nil && l.told().Peers != nil }

// note ends the present state. Without policies all states are alike, and none is kept.
func (h *states) note(u change) {
	l := h.lives[len(h.lives)-1]
	if len(l.waiting) > 0 {
		return
	}
	if t := l.told(); len(l.undo)+len(t.Policies)+len(t.ClusterPolicies) > 0 || isPolicy(u.kind) {
		h.ended++
		u.end = h.ended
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
			h.note(change{})
			l.peers = l.told().Peers
			h.blindUntil = h.ended
		}
		l.waiting = slices.DeleteFunc(l.waiting, func(kind string) bool { return kind == e.Kind })
	case *boundary.CNIRequest:
		pod := e.PodNamespace + "/" + e.PodName
		if e.Verb == boundary.CNIAdd && e.Ifname == boundary.FirstInterface && !c.world.PodRuns(pod) {
			h.added[e.Netns] = sandbox{e.PodUID, h.ended}
			if c.policed && !slices.Contains(c.starting, pod) {
				c.starting = append(c.starting, pod)
			}
		}
	case boundary.ObjectEvent:
		c.policed = c.policed || isPolicy(e.Kind)
		c.noteObject(h, e.Kind, e.Key)
		if svc, ok := e.Object.(*corev1.Service); ok && svc != nil {
			for _, t := range externalPorts(svc) {
				c.everExternal[t] = true
			}
			if _, left := svc.Labels["service.kubernetes.io/service-proxy-name"]; left {
				for _, a := range invariant.Addresses(svc.Spec.ClusterIPs) {
					c.everLeft[a] = true
				}
			}
		}
	}
}

func (c *Checker) noteObject(h *states, kind, key string) {
	if !c.policed {
		return
	}
	l := h.lives[len(h.lives)-1]
	t := l.told()
	u := change{kind: kind, key: key}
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
	h.note(u)
}

// state returns the last state of a life.
func (l *life) state(node string) *netpol.State {
	t := l.told()
	return &netpol.State{Node: node, Policies: t.Policies, ClusterPolicies: t.ClusterPolicies, Namespaces: t.Namespaces,
		Nodes: t.Nodes, Pods: t.Pods, Peers: l.peers, Names: l.names}
}

// since returns the changes of a life that ended a state after a number, the newest last.
func (l *life) since(after int) []change {
	first, _ := slices.BinarySearchFunc(l.undo, after+1, func(u change, end int) int { return u.end - end })
	return l.undo[first:]
}

// Client returns a Pod as the end of a connection from one of its addresses.
func (c *Checker) Client(pod *sim.Source, a netip.Addr) netpol.End {
	return netpol.End{Addr: a, Pod: pod.Pod, UID: c.statesOf(pod.Node).sandboxOf(pod).uid}
}

// Domains returns the domain names that the rules for a client have in the last state of its node.
func (c *Checker) Domains(n *sim.Node, client netpol.End) []string {
	return c.statesOf(n).present().state(n.Name()).Domains(client)
}

// Awaited returns the kinds of objects whose lists the node's agent has not received yet.
func (c *Checker) Awaited(n *sim.Node) []string { return c.statesOf(n).present().waiting }

// EarlierStates returns how many states before the last one may still be in force on a node.
func (c *Checker) EarlierStates(n *sim.Node) (count int) {
	for _, l := range c.statesOf(n).lives {
		count += len(l.undo) + 1
	}
	return count - 1
}

func (h *states) present() *life { return h.lives[len(h.lives)-1] }
