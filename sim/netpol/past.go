package netpol

import (
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"
)

// Past keeps the policy verdict for one connection up to date while policies, Pods and other objects change one at a
// time. The cost of a change does not grow with the number of policies, unless the change affects the connection's
// client or server.
//
// Policies with the same effect on the connection are interchangeable, and there are few possible effects. A Past
// therefore groups the policies by their effect, and evaluates only one policy from each group.
type Past struct {
	d Direction
	c Connection
	// ends has the Pods and Nodes that matter to the connection, all Namespaces, and one policy of each group.
	ends State

	policies        map[string]*networkingv1.NetworkPolicy
	clusterPolicies map[string]*policyv1beta1.ClusterNetworkPolicy
	groups          map[policyOutcome]int // the number of policies in each
	// regroup is set if an end has changed, and rejudge if the set of groups has.
	regroup, rejudge bool
	verdict          Verdict
}

// policyOutcome summarises the effect of one policy on one connection, such as whether the policy may allow or deny it.
// Policies with equal outcomes are interchangeable for the verdict.
type policyOutcome struct {
	tier                                policyv1beta1.Tier // empty for a NetworkPolicy
	priority                            int32
	allow, deny, blind, passes, decided bool
}

// key encodes the outcome y as a string. That string is the map key under which updateGroup stores one policy with this
// outcome.
func (y policyOutcome) key() string {
	key := []byte{byte(y.priority >> 8), byte(y.priority), 0}
	for i, set := range [...]bool{y.allow, y.deny, y.blind, y.passes, y.decided} {
		if set {
			key[2] |= 1 << i
		}
	}
	return string(y.tier) + string(key)
}

// Past returns an evaluator that keeps the verdict for the connection c in direction d up to date as objects change.
// The evaluator starts with the objects of s, and never modifies s. The State s must hold the objects that one node has
// received, not all objects in the API server.
func (s *State) Past(d Direction, c Connection) *Past {
	p := &Past{d: d, c: c, regroup: true, groups: map[policyOutcome]int{},
		policies:        map[string]*networkingv1.NetworkPolicy{},
		clusterPolicies: map[string]*policyv1beta1.ClusterNetworkPolicy{}}
	p.ends = State{Node: s.Node, Names: s.Names, Pods: map[string]*corev1.Pod{}, Nodes: map[string]*corev1.Node{},
		Namespaces:      map[string]*corev1.Namespace{},
		Policies:        map[string]*networkingv1.NetworkPolicy{},
		ClusterPolicies: map[string]*policyv1beta1.ClusterNetworkPolicy{}}
	maps.Copy(p.ends.Namespaces, s.Namespaces)
	maps.Copy(p.clusterPolicies, s.ClusterPolicies)
	for key, policy := range s.Policies { //determinism:ignore each is stored and counted
		p.SetPolicy(key, policy)
	}
	for name, node := range s.Nodes { //determinism:ignore each is stored under its own name
		p.SetNode(name, node)
	}
	p.SetPod(c.From.Pod, s.Pods[c.From.Pod])
	p.SetPod(c.To.Pod, s.Pods[c.To.Pod])
	p.SetPeers(s.Peers, s.LacksPeers)
	return p
}

// put stores the object o in the map m under the given key, or deletes the key if o is nil. It reports whether the map
// has changed.
func put[T any](m map[string]*T, key string, o *T) bool {
	if m[key] == o {
		return false
	}
	delete(m, key)
	if o != nil {
		m[key] = o
	}
	return true
}

// SetPolicy replaces the NetworkPolicy with the given namespace/name key, or deletes it if policy is nil. It ignores
// policies outside the namespace of the Pod whose policies are evaluated.
func (p *Past) SetPolicy(key string, policy *networkingv1.NetworkPolicy) {
	if subject, _ := p.c.ends(p.d); namespaceOf(key) != namespaceOf(subject.Pod) {
		return
	}
	if !p.regroup {
		p.count(p.policies[key], -1)
		p.count(policy, 1)
	}
	put(p.policies, key, policy)
}

// SetClusterPolicy replaces the ClusterNetworkPolicy with the given name, or deletes it if policy is nil.
func (p *Past) SetClusterPolicy(name string, policy *policyv1beta1.ClusterNetworkPolicy) {
	if !p.regroup {
		p.countCluster(p.clusterPolicies[name], -1)
		p.countCluster(policy, 1)
	}
	put(p.clusterPolicies, name, policy)
}

// SetPod replaces the Pod with the given namespace/name key among the Pods that run on this node, or deletes it if pod
// is nil. It ignores the call unless the connection names that Pod as its client or server.
func (p *Past) SetPod(key string, pod *corev1.Pod) {
	if key == p.c.From.Pod || key == p.c.To.Pod {
		p.regroup = put(p.ends.Pods, key, pod) || p.regroup
	}
}

// SetPeers replaces the whole set of Pods in which the address of the connection's remote end is looked up. The
// arguments are the new values of State.Peers and State.LacksPeers.
func (p *Past) SetPeers(peers map[string]*corev1.Pod, lacks func(namespace string) bool) {
	p.ends.Peers = map[string]*corev1.Pod{}
	p.ends.LacksPeers = lacks
	p.regroup = true
	for key, pod := range peers { //determinism:ignore each is stored under its own key
		p.SetPeer(key, pod)
	}
}

// SetPeer updates one Pod, given by its namespace/name key, in the set in which the address of the connection's remote
// end is looked up. It stores pod only if pod has that address. If pod is nil or lacks the address, SetPeer deletes the
// key.
func (p *Past) SetPeer(key string, pod *corev1.Pod) {
	_, peer := p.c.ends(p.d)
	has := func(ip corev1.PodIP) bool {
		a, _ := netip.ParseAddr(ip.IP)
		return a == peer.Addr
	}
	if pod != nil && !slices.ContainsFunc(pod.Status.PodIPs, has) {
		pod = nil
	}
	p.regroup = put(p.ends.Peers, key, pod) || p.regroup
}

// SetNode updates the Node with the given name. It stores node only if the address of the connection's remote end
// belongs to that Node, or is held by it (End.Holder). Otherwise, or if node is nil, SetNode deletes the entry.
func (p *Past) SetNode(name string, node *corev1.Node) {
	if _, peer := p.c.ends(p.d); node != nil && !isAddressOf(node, peer.Addr) && !peer.isHeldBy(name) {
		node = nil
	}
	p.regroup = put(p.ends.Nodes, name, node) || p.regroup
}

// SetNamespace replaces the Namespace with the given name, or deletes it if namespace is nil.
func (p *Past) SetNamespace(name string, namespace *corev1.Namespace) {
	put(p.ends.Namespaces, name, namespace)
	p.regroup = p.regroup || name == namespaceOf(p.c.From.Pod) || name == namespaceOf(p.c.To.Pod)
	p.regroup = p.regroup || name == p.c.From.Namespace || name == p.c.To.Namespace
	for key := range p.ends.Peers {
		p.regroup = p.regroup || name == namespaceOf(key)
	}
}

// Verdict returns what State.Judge would return after all changes so far.
func (p *Past) Verdict() Verdict {
	if p.regroup {
		p.regroup = false
		p.rejudge = true
		clear(p.groups)
		clear(p.ends.Policies)
		clear(p.ends.ClusterPolicies)
		for _, policy := range p.policies { //determinism:ignore it counts
			p.count(policy, 1)
		}
		for _, policy := range p.clusterPolicies { //determinism:ignore it counts
			p.countCluster(policy, 1)
		}
	}
	if p.rejudge {
		p.rejudge = false
		p.verdict = p.ends.Judge(p.d, p.c)
	}
	return p.verdict
}

// newEvaluation returns a fresh evaluation of the connection, with an empty verdict. It returns nil if the Pod whose
// policies are evaluated (the client for egress, the server for ingress) is unknown.
func (p *Past) newEvaluation() *evaluation {
	subject, peer := p.c.ends(p.d)
	pod := p.ends.pod(subject)
	if pod == nil {
		return nil
	}
	return &evaluation{s: &p.ends, c: &p.c, d: p.d, subject: pod, peer: peer}
}

// count adds a NetworkPolicy to its group if delta is 1, or removes it if delta is -1. A group consists of the policies
// that have the same effect on the connection. count does nothing if policy is nil.
func (p *Past) count(policy *networkingv1.NetworkPolicy, delta int) {
	if policy == nil {
		return
	}
	var y policyOutcome
	if j := p.newEvaluation(); j != nil && j.isolates(policy) {
		y.deny = true
		y.decided = j.evalNetworkPolicy("", policy)
		y.allow = j.Allow
		y.blind = j.NeedsPeers
	}
	updateGroup(p, p.ends.Policies, y, policy, delta)
}

// countCluster adds a ClusterNetworkPolicy to its group if delta is 1, or removes it if delta is -1. A group consists
// of the policies that have the same effect on the connection. countCluster does nothing if policy is nil.
func (p *Past) countCluster(policy *policyv1beta1.ClusterNetworkPolicy, delta int) {
	if policy == nil {
		return
	}
	y := policyOutcome{tier: policy.Spec.Tier}
	if j := p.newEvaluation(); j != nil {
		y.passes, y.decided = j.evalClusterPolicy("", policy)
		y.allow = j.Allow
		y.deny = j.Deny
		y.blind = j.NeedsPeers
	}
	if y != (policyOutcome{tier: y.tier}) {
		y.priority = policy.Spec.Priority
	}
	updateGroup(p, p.ends.ClusterPolicies, y, policy, delta)
}

// updateGroup adds delta (1 or -1) to the number of policies whose effect on the connection is y. The map
// representatives holds one policy for each effect. The given policy is stored there if it is the first with the effect
// y. That entry is deleted when the number drops to zero.
func updateGroup[T any](p *Past, representatives map[string]*T, y policyOutcome, policy *T, delta int) {
	p.groups[y] += delta
	switch {
	case p.groups[y] == 0:
		delete(representatives, y.key())
		p.rejudge = true
	case p.groups[y] == delta:
		representatives[y.key()] = policy
		p.rejudge = true
	}
}
