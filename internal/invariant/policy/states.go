package check

import (
	"maps"
	"net/netip"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/internal/netpol"
	"towtank/sim"
	"towtank/sim/kube"
)

// policyStates are the states whose policies may be in force on a node: those that it was told of since its agent was
// last done. What an agent knows before its lists are complete is no state, or a restart could open everything.
//
//	life 1: ── S1 ── S2 ── S3 ─┤killed     life 2: ├─ (listing) ─ S4 ── S5 now
//	                     ▲ ADD of a Pod: for that Pod, S1 does not count
type policyStates struct {
	lives []*policyLife // the present one last
	life  int
	ended int // how many states have ended
	// blindUntil is how many states had ended when the list of all Pods last arrived.
	blindUntil int
	// added is by network namespace, because two sandboxes may have the same Pod name.
	added map[string]sandbox
	// had is the last Pod of the node that had each address, until the agent has removed its flows.
	had map[netip.Addr]*sim.Source
	// unknown is set until the agent is first done, if the node's flows may be another program's.
	unknown bool
}

// sandbox is what the ADD of a Pod said, and how many states had ended then.
type sandbox struct {
	uid   string
	after int
}

// sandboxOf returns what is known of the sandbox of a Pod.
func (h *policyStates) sandboxOf(pod *sim.Source) sandbox {
	if pod.NS == nil {
		return sandbox{}
	}
	return h.added[pod.NS.Name()]
}

// policyLife is what one agent was told.
type policyLife struct {
	told    func() sim.Told
	names   func(client, server netip.Addr) netpol.Names
	waiting []string               // kinds that have not synced
	peers   map[string]*corev1.Pod // nil unless they have synced
	undo    []policyChange         // the newest last
	end     int                    // the number of its last state, 0 while it lives
}

// policyChange is how things were in the state that an event has ended.
type policyChange struct {
	kind, key string         // no kind: the watch of peers has synced or ended
	before    runtime.Object // nil: there was none
	peers     map[string]*corev1.Pod
	end       int // the number of that state
}

// policyKinds are the kinds that a verdict depends on, but for the Pods of other nodes.
var policyKinds = []string{boundary.KindNetworkPolicy, boundary.KindClusterNetworkPolicy, boundary.KindPod,
	boundary.KindNamespace, boundary.KindNode}

// statesOf returns the states of a node, brought in line with its agent.
func (c *Checker) statesOf(n *sim.Node) *policyStates {
	h := c.states[n]
	if h == nil {
		h = &policyStates{life: -1, added: map[string]sandbox{}, had: map[netip.Addr]*sim.Source{}}
		c.states[n] = h
	}
	if h.life != n.Life() {
		if h.ended++; len(h.lives) > 0 {
			h.lives[len(h.lives)-1].end = h.ended
		}
		h.life = n.Life()
		next := &policyLife{told: n.Hearing(), names: c.namesOn(n), waiting: slices.Clone(policyKinds)}
		h.lives = append(h.lives, next)
		h.unknown = h.unknown || n.TakenOver()
	}
	l := h.lives[len(h.lives)-1]
	if l.peers != nil && l.told().Peers == nil {
		h.note(policyChange{peers: l.peers})
		l.peers = nil
	}
	if (len(h.lives) > 1 || len(l.undo) > 0 || h.unknown) && n.Idle() && len(l.waiting) == 0 && !blind(l) {
		h.lives, l.undo, h.unknown = append(h.lives[:0], l), nil, false
	}
	return h
}

// blind reports whether an agent waits for its first list of all Pods.
func blind(l *policyLife) bool { return l.peers == nil && l.told().Peers != nil }

// note ends the present state. Without policies all states are alike, and none is kept.
func (h *policyStates) note(u policyChange) {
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

// notePolicies notes what an event is about to replace.
func (c *Checker) notePolicies(n *sim.Node, ev any) {
	if !c.enforced || n == c.w.Controller() {
		return
	}
	c.followAnswers(n)
	h := c.statesOf(n)
	l := h.lives[len(h.lives)-1]
	switch e := ev.(type) {
	case boundary.SyncedEvent:
		c.noteStart(n)
		if e.Kind == boundary.KindPeerPod && l.peers == nil {
			h.note(policyChange{})
			l.peers, h.blindUntil = l.told().Peers, h.ended
		}
		l.waiting = slices.DeleteFunc(l.waiting, func(kind string) bool { return kind == e.Kind })
	case *boundary.CNIRequest:
		pod := e.PodNamespace + "/" + e.PodName
		if e.Verb == boundary.CNIAdd && e.Ifname == boundary.FirstInterface && !c.w.PodRuns(pod) {
			h.added[e.Netns] = sandbox{e.PodUID, h.ended}
			if c.policed && !slices.Contains(c.starting, pod) {
				c.starting = append(c.starting, pod)
			}
		}
	case boundary.ObjectEvent:
		c.policed = c.policed || isPolicy(e.Kind)
		c.noteObject(h, e.Kind, e.Key)
		if svc, ok := e.Object.(*corev1.Service); ok && svc != nil {
			for _, a := range c.resolverIPs(svc) {
				c.everTrusted[a] = true
			}
			for _, t := range externalPorts(svc) {
				c.everExternal[t] = true
			}
			if _, left := svc.Labels["service.kubernetes.io/service-proxy-name"]; left {
				for _, a := range parsed(svc.Spec.ClusterIPs) {
					c.everLeft[a] = true
				}
			}
		}
		if s, ok := e.Object.(*discoveryv1.EndpointSlice); ok && s != nil && !c.nesting {
			c.noteNesting(s)
		}
	}
}

func (c *Checker) noteObject(h *policyStates, kind, key string) {
	if !c.policed {
		return
	}
	l := h.lives[len(h.lives)-1]
	t, u := l.told(), policyChange{kind: kind, key: key}
	switch kind {
	case boundary.KindNetworkPolicy:
		u.before = lookup(t.Policies, key)
	case boundary.KindClusterNetworkPolicy:
		u.before = lookup(t.ClusterPolicies, key)
	case boundary.KindPod, boundary.KindNamespace, boundary.KindNode:
		u.before, _ = current(t, boundary.ObjectEvent{Kind: kind, Key: key})
	case boundary.KindPeerPod:
		if l.peers == nil {
			return
		}
		u.before = lookup(l.peers, key)
	default:
		return
	}
	h.note(u)
}

// state returns the last state of a life.
func (l *policyLife) state(node string) *netpol.State {
	t := l.told()
	return &netpol.State{Node: node, Policies: t.Policies, ClusterPolicies: t.ClusterPolicies, Namespaces: t.Namespaces,
		Nodes: t.Nodes, Pods: t.Pods, Peers: l.peers, Names: l.names}
}

// since returns the changes of a life that ended a state after a number, the newest last.
func (l *policyLife) since(after int) []policyChange {
	first, _ := slices.BinarySearchFunc(l.undo, after+1, func(u policyChange, end int) int { return u.end - end })
	return l.undo[first:]
}

// rewind reports whether the verdict on a connection satisfies a condition in one of the states that some changes have
// ended. It begins with the newest of those.
func rewind(past *netpol.Past, undo []policyChange, agrees func(netpol.Verdict) bool) bool {
	for _, u := range slices.Backward(undo) {
		switch u.kind {
		case "":
			past.SetPeers(u.peers)
		case boundary.KindNetworkPolicy:
			undoWith(past.SetPolicy, u)
		case boundary.KindClusterNetworkPolicy:
			undoWith(past.SetClusterPolicy, u)
		case boundary.KindPod:
			undoWith(past.SetPod, u)
		case boundary.KindPeerPod:
			undoWith(past.SetPeer, u)
		case boundary.KindNamespace:
			undoWith(past.SetNamespace, u)
		case boundary.KindNode:
			undoWith(past.SetNode, u)
		}
		if agrees(past.Verdict()) {
			return true
		}
	}
	return false
}

func undoWith[T any](set func(key string, o T), u policyChange) {
	before, _ := u.before.(T)
	set(u.key, before)
}

// largest returns a State that has the NetworkPolicies and Pods of a State, and those that some changes have replaced.
// None of the states in between needs more of a budget.
func largest(s *netpol.State, undo []policyChange) *netpol.State {
	if len(undo) == 0 {
		return s
	}
	all := &netpol.State{Node: s.Node, Policies: maps.Clone(s.Policies), Pods: maps.Clone(s.Pods),
		Peers: map[string]*corev1.Pod{}}
	maps.Copy(all.Peers, s.Peers)
	for i, u := range undo {
		maps.Copy(all.Peers, u.peers)
		switch before := u.before.(type) {
		case *networkingv1.NetworkPolicy:
			all.Policies[u.key+"/"+strconv.Itoa(i)] = before
		case *corev1.Pod:
			if u.kind == boundary.KindPod {
				all.Pods[u.key] = before
			} else {
				all.Peers[u.key] = before
			}
		}
	}
	return all
}

// may reports whether a node may allow a connection in a direction, or else deny it: whether one of its states does.
// If not, it returns the newest, and the connection as that sees it.
func (c *Checker) may(allow bool, n *sim.Node, d netpol.Direction, x netpol.Connection) (bool, *netpol.State,
	netpol.Connection,
) {
	if !c.policed {
		return allow, nil, x
	}
	c.followAnswers(n)
	h, after := c.statesOf(n), 0
	for _, e := range []*netpol.End{&x.From, &x.To} {
		if *e = (netpol.End{Addr: e.Addr, Holder: e.Holder}); c.nodeOfPodAt(e.Addr) != n {
			continue
		}
		e.Pod = c.podAt(e.Addr)
		added := h.sandboxOf(c.runningAt[e.Addr])
		e.UID = added.uid
		// A Pod may start while the node waits for the list of all Pods. As a peer it then meets the rules that are
		// still in force, as a Pod of another node would.
		isSubject := (e == &x.From) == (d == netpol.Egress)
		if isSubject || !blind(h.lives[len(h.lives)-1]) && added.after >= h.blindUntil {
			after = max(after, added.after)
		}
	}
	may, newest := c.inSomeState(allow, n, d, x, after)
	// An address of a pool may have moved on while the agent was away: its flows still treat it as the last Pod's.
	if !may && !n.AgentRuns() {
		as := x
		for _, e := range []*netpol.End{&as.From, &as.To} {
			if last := h.had[e.Addr]; last != nil && e.Pod == "" {
				e.Pod, e.UID = last.Pod, h.sandboxOf(last).uid
			}
		}
		may, _ = c.inSomeState(allow, n, d, as, after)
	}
	return may, newest, x
}

// inSomeState is may for a connection whose ends are known, and the states that ended after a number.
func (c *Checker) inSomeState(allow bool, n *sim.Node, d netpol.Direction, x netpol.Connection, after int) (bool,
	*netpol.State,
) {
	h := c.statesOf(n)
	var newest *netpol.State
	seen, isolated := false, false
	agrees := func(v netpol.Verdict) bool {
		seen, isolated = seen || !v.Blind, isolated || !v.Blind && !v.Open
		return !v.Blind && (allow && v.Allow || !allow && v.Deny)
	}
	for i, l := range slices.Backward(h.lives) {
		if len(l.waiting) > 0 || l.end != 0 && l.end <= after {
			continue
		}
		s := l.state(n.Name())
		if i == len(h.lives)-1 && l.told().Peers == nil && n.Idle() && s.Judge(d, x).Blind {
			s.Peers = c.allPods() // the agent holds that they don't matter
		}
		if newest == nil {
			newest = s
		}
		isolated = false
		undo := l.since(after)
		if agrees(s.Judge(d, x)) {
			return true, nil
		}
		if len(undo) > 0 && rewind(l.state(n.Name()).Past(d, x), undo, agrees) {
			return true, nil
		}
		if !allow && isolated && largest(s, undo).MayExceedBudget(d, x) {
			return true, nil
		}
	}
	return h.unknown || n.TakenOver() && !n.AgentRuns() || !seen && !allow, newest
}

func (c *Checker) allPods() map[string]*corev1.Pod {
	all := map[string]*corev1.Pod{}
	for _, o := range c.w.Kube.List(kube.KindPod) {
		pod := o.(*corev1.Pod)
		all[pod.Namespace+"/"+pod.Name] = pod
	}
	return all
}
