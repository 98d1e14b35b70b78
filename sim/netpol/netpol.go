// Package netpol is the reference model of NetworkPolicy and ClusterNetworkPolicy. It decides whether one connection is
// allowed, and explains why. It evaluates the API objects rule by rule, knows nothing about flows, and shares no code
// with the agent. Where the API leaves the verdict undefined, it permits both outcomes.
//
// The subject of a connection is the Pod whose policies are evaluated: the client for egress, and the server for
// ingress. The other end is the peer. Start with Read and State.Judge.
package netpol

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/runtime"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/sim/kube"
)

// State holds the objects that policies are evaluated against. These are either the objects that one node has received,
// or all objects in the API server. The maps are keyed by namespace/name, or by name. The policies must have the API
// server's defaults applied.
type State struct {
	Node            string // "" for the API
	Policies        map[string]*networkingv1.NetworkPolicy
	ClusterPolicies map[string]*policyv1beta1.ClusterNetworkPolicy
	Namespaces      map[string]*corev1.Namespace
	Nodes           map[string]*corev1.Node
	Pods            map[string]*corev1.Pod // the Pods that End.Pod can refer to
	Peers           map[string]*corev1.Pod // the Pods that are looked up by address
	// LacksPeers reports whether Pods of a namespace may be missing from Peers. If it is nil, Peers is complete.
	LacksPeers func(namespace string) bool
	// Names returns what a client has received from DNS. If it is nil, rules with domainNames match nothing.
	Names func(client, server netip.Addr) Names

	// Only a State from Read has these caches. Such a State must not be modified.
	byNamespace map[string][]string
	byAddress   map[netip.Addr][]*corev1.Pod
	blocks      map[string]*Block
	indexes
}

// Lister is the part of the Kubernetes API that Read needs.
type Lister interface {
	List(kind kube.Kind) []runtime.Object
}

// Read returns a State with the current objects of the API, or nil if there is no policy.
func Read(api Lister) *State {
	policies := api.List(kube.KindNetworkPolicy)
	clusterPolicies := api.List(kube.KindClusterNetworkPolicy)
	if len(policies)+len(clusterPolicies) == 0 {
		return nil
	}
	s := &State{
		Policies:        map[string]*networkingv1.NetworkPolicy{},
		ClusterPolicies: map[string]*policyv1beta1.ClusterNetworkPolicy{},
		Namespaces:      map[string]*corev1.Namespace{}, Nodes: map[string]*corev1.Node{},
		Pods: map[string]*corev1.Pod{}, byNamespace: map[string][]string{}, byAddress: map[netip.Addr][]*corev1.Pod{},
	}
	s.Peers = s.Pods
	s.blocks = map[string]*Block{}
	for _, list := range [][]runtime.Object{policies, clusterPolicies, api.List(kube.KindNamespace),
		api.List(kube.KindNode), api.List(kube.KindPod)} {
		for _, o := range list {
			switch o := o.(type) {
			case *networkingv1.NetworkPolicy:
				key := o.Namespace + "/" + o.Name
				s.Policies[key] = o
				s.byNamespace[o.Namespace] = append(s.byNamespace[o.Namespace], key)
			case *policyv1beta1.ClusterNetworkPolicy:
				s.ClusterPolicies[o.Name] = o
			case *corev1.Namespace:
				s.Namespaces[o.Name] = o
			case *corev1.Node:
				s.Nodes[o.Name] = o
			case *corev1.Pod:
				s.Pods[keyOf(o)] = o
				for _, a := range Addresses(o) {
					s.byAddress[a] = append(s.byAddress[a], o)
				}
			}
		}
	}
	return s
}

// End is one end of a connection.
type End struct {
	Addr netip.Addr
	// Pod is set if the address is known to be that of the Pod's sandbox. Otherwise Pods are found by their status.
	Pod string
	UID string // UID of the Pod that the sandbox was created for; "" accepts any Pod with the name
	// Holder is the node that holds the address for an Egress or a load balancer. A Deny rule for that node covers it.
	Holder string
	// Namespace is the Namespace of the remote Pod that has this address, or "". Only NeedsPeers reads it.
	Namespace string
}

func (e End) isHeldBy(node string) bool { return e.Holder != "" && e.Holder == node }

// pod returns the Pod that the connection end e names in e.Pod, or nil if that Pod is unknown. It also returns nil if
// e.UID is set and differs from the Pod's UID. The UID is not compared for the mirror Pod of a static Pod.
func (s *State) pod(e End) *corev1.Pod {
	p := s.Pods[e.Pod]
	if p == nil {
		return nil
	}
	isMirror := p.Annotations[corev1.MirrorPodAnnotationKey] != ""
	if e.UID != "" && e.UID != string(p.UID) && !isMirror {
		return nil
	}
	return p
}

// Connection is a new connection as policies see it. For a connection to a Service, To is the endpoint.
type Connection struct {
	From, To End
	Proto    corev1.Protocol // "" for a protocol without ports
	Port     uint16
	// FromNode is set if the client is a process of the server's node.
	FromNode bool
}

// Direction is the direction of a connection, as seen by the Pod whose policies are evaluated.
type Direction string

// The values of Direction: Ingress is towards the Pod whose policies are evaluated, and Egress is away from that Pod.
const (
	Ingress Direction = "ingress"
	Egress  Direction = "egress"
)

// ends returns the end whose policies apply in direction d, and the opposite end.
func (c *Connection) ends(d Direction) (subject, peer End) {
	if d == Egress {
		return c.From, c.To
	}
	return c.To, c.From
}

// Verdict says whether policies allow or deny a connection in one direction. At least one of Allow and Deny is set.
// Both are set if the outcome is uncertain, for example because the API leaves it undefined. A node may then do either.
type Verdict struct {
	Allow, Deny bool
	// NeedsPeers is set if a rule depends on the Pods in the peer's End.Namespace, and the State lacks them.
	NeedsPeers bool
	// AllowedByDefault is set if the connection is allowed by default, because no policy decides on it.
	AllowedByDefault bool

	allowed, denied decidingRule // the first reason found for each outcome
}

// decidingRule records why a connection is allowed or denied. The reason is either a rule of a policy, or a special
// case such as a Pod that connects to itself.
type decidingRule struct {
	kind   decisionKind
	policy string
	rule   int
}

type decisionKind int

const (
	noPolicy decisionKind = iota
	toSelf
	fromOwnNode
	closed
	isolated
	byRule
	byClusterRule
)

func (v *Verdict) allow(g decidingRule) {
	if !v.Allow {
		v.Allow = true
		v.allowed = g
	}
}

func (j *evaluation) deny(g decidingRule) {
	if !j.Deny {
		j.Deny = true
		j.denied = g
	}
	j.denials = append(j.denials, g)
}

// evaluation has the working state while the policies are evaluated for one direction of one connection.
type evaluation struct {
	Verdict
	s          *State
	c          *Connection
	d          Direction
	subject    *corev1.Pod
	peer       End
	peers      []*corev1.Pod // the Pods with the peer's address; valid if peersFound is set
	peersFound bool
	denials    []decidingRule // every reason for a denial
}

// Judge evaluates the policies for the connection c in direction d. A nil State allows everything.
func (s *State) Judge(d Direction, c Connection) Verdict { return s.judge(d, &c).Verdict }

func (s *State) judge(d Direction, c *Connection) *evaluation { return s.judgeWith(d, c, nil) }

// judgeWith evaluates the policies for the connection c in direction d. If peerPods is not nil, judgeWith assumes that
// these Pods have the address of the remote end, instead of looking the address up.
func (s *State) judgeWith(d Direction, c *Connection, peerPods []*corev1.Pod) *evaluation {
	subject, peer := c.ends(d)
	j := &evaluation{s: s, c: c, d: d, peer: peer, peers: peerPods, peersFound: peerPods != nil}
	if s == nil || subject.Pod == "" {
		j.Allow = true
		j.AllowedByDefault = true
		return j
	}
	j.subject = s.pod(subject)
	namespace := namespaceOf(subject.Pod)
	switch unknown := j.subject == nil || hasEnded(j.subject); {
	case c.From.Addr == c.To.Addr:
		j.allow(decidingRule{kind: toSelf})
	case d == Ingress && c.FromNode:
		j.allow(decidingRule{kind: fromOwnNode})
	case len(s.ClusterPolicies) > 0 && (unknown || s.Namespaces[namespace] == nil),
		unknown && len(s.policiesOf(namespace)) > 0:
		j.deny(decidingRule{kind: closed})
	case unknown || j.subject.Spec.HostNetwork:
		j.Allow = true
		j.AllowedByDefault = true
	case j.evalTier(policyv1beta1.AdminTier) && j.evalNetworkPolicies() && j.evalTier(policyv1beta1.BaselineTier):
		j.AllowedByDefault = !j.Allow && !j.Deny
		j.allow(decidingRule{})
	}
	return j
}

// policiesOf returns the namespace/name keys of the NetworkPolicies in the given namespace, in a fixed order.
func (s *State) policiesOf(namespace string) []string {
	if s.byNamespace != nil {
		return s.byNamespace[namespace]
	}
	var keys []string
	for key, p := range s.Policies {
		if p.Namespace == namespace {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

// isolatingPolicies returns the sorted namespace/name keys of the NetworkPolicies that isolate the Pod j.subject. A
// policy isolates the Pod if it selects the Pod, and its policyTypes include the direction j.d.
func (j *evaluation) isolatingPolicies() (keys []string) {
	for _, key := range j.s.candidatePolicies(j.subject) {
		if j.isolates(j.s.Policies[key]) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

func (j *evaluation) isolates(p *networkingv1.NetworkPolicy) bool {
	return hasPolicyType(p, j.d) && selects(&p.Spec.PodSelector, j.subject.Labels) == yes
}

// evalNetworkPolicies updates the verdict from the NetworkPolicies that select the Pod j.subject for the direction j.d.
// It returns true if there is no such policy. In that case, the caller must go on to the ClusterNetworkPolicies of the
// Baseline tier.
func (j *evaluation) evalNetworkPolicies() (next bool) {
	keys := j.isolatingPolicies()
	blindBefore := j.NeedsPeers
	for _, key := range keys {
		if j.evalNetworkPolicy(key, j.s.Policies[key]) {
			// A rule that matches while the peers are unknown needs none, and the other rules do not matter.
			j.NeedsPeers = blindBefore
			return false
		}
	}
	if len(keys) > 0 {
		j.deny(decidingRule{kind: isolated})
	}
	return len(keys) == 0
}

// evalNetworkPolicy evaluates the NetworkPolicy p, whose namespace/name is key. If one of its rules matches the
// connection, or might match, the verdict's Allow field is set. The result is true only if a rule matches for certain.
func (j *evaluation) evalNetworkPolicy(key string, p *networkingv1.NetworkPolicy) bool {
	for i, r := range rulesOf(p, j.d) {
		m := j.matches(&r)
		if m != no {
			j.allow(decidingRule{byRule, key, i})
		}
		if m == yes {
			return true
		}
	}
	return false
}

// clusterNames returns the names of the ClusterNetworkPolicies, sorted.
func (s *State) clusterNames() []string {
	names := make([]string, 0, len(s.ClusterPolicies))
	for name := range s.ClusterPolicies {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// evalTier updates the verdict from the ClusterNetworkPolicies of the tier t (Admin or Baseline), in order of priority.
// It returns true if evaluation must continue after this tier, because a Pass rule may match or because no rule matches
// for certain. The API does not order policies of equal priority, so the verdict permits the outcome of each of them.
func (j *evaluation) evalTier(t policyv1beta1.Tier) (next bool) {
	var order []string // priority in two bytes, then name
	for name, p := range j.s.ClusterPolicies {
		if p.Spec.Tier == t {
			order = append(order, string([]byte{byte(p.Spec.Priority >> 8), byte(p.Spec.Priority)})+name)
		}
	}
	slices.Sort(order)
	decided := ""
	for _, o := range order {
		priority := o[:2]
		name := o[2:]
		if decided != "" && decided != priority {
			break
		}
		passes, decides := j.evalClusterPolicy(name, j.s.ClusterPolicies[name])
		next = next || passes
		if decides {
			decided = priority
		}
	}
	return next || decided == ""
}

// evalClusterPolicy updates the verdict from the rules of the ClusterNetworkPolicy p, which has the given name. It
// evaluates the rules in order, and stops at the first that matches the connection for certain. The result hasMatch is
// true if there is such a rule. The result mayPass is true if a rule with the action Pass matches or might match.
func (j *evaluation) evalClusterPolicy(name string, p *policyv1beta1.ClusterNetworkPolicy) (mayPass, hasMatch bool) {
	applies := j.s.selectsPod(subjectOf(p), j.subject)
	if applies == no {
		return false, false
	}
	for i, r := range clusterRulesOf(p, j.d) {
		m := min(applies, j.matches(&r))
		if m == no {
			continue
		}
		switch r.action {
		case accept:
			j.allow(decidingRule{byClusterRule, name, i})
		case deny:
			j.deny(decidingRule{byClusterRule, name, i})
		default:
			mayPass = true
		}
		if m == yes {
			return mayPass, true
		}
	}
	return mayPass, false
}

// peerPods returns the Pods at the connection's remote end: the server for egress, and the client for ingress. Several
// Pods can have that end's address. The first call looks them up, and later calls reuse the result.
func (j *evaluation) peerPods() []*corev1.Pod {
	if !j.peersFound {
		j.peersFound = true
		j.peers = j.s.podsAt(j.peer)
	}
	return j.peers
}

// podsAt returns the Pods at the connection end e. If e.Pod is set, it looks the Pod up by that name. Otherwise it
// returns the Pods whose status has the address e.Addr, with these exceptions:
//   - If s holds the objects of one node (s.Node is set), the Pods on that node are left out.
//   - Pods that are being deleted count only if no other Pod has the address.
//
// Pods that have succeeded or failed, or that use hostNetwork, are never returned.
func (s *State) podsAt(e End) []*corev1.Pod {
	if e.Pod != "" {
		if p := s.pod(e); p != nil && !hasEnded(p) && !p.Spec.HostNetwork {
			return []*corev1.Pod{p}
		}
		return nil
	}
	all := s.byAddress[e.Addr]
	if s.byAddress == nil {
		text := e.Addr.String()
		for _, p := range s.Peers {
			for _, ip := range p.Status.PodIPs {
				if ip.IP == text && p.Spec.NodeName != s.Node && !hasEnded(p) && !p.Spec.HostNetwork {
					all = append(all, p)
				}
			}
		}
		slices.SortFunc(all, func(a, b *corev1.Pod) int {
			return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
		})
	}
	var staying []*corev1.Pod
	for _, p := range all {
		if p.DeletionTimestamp == nil {
			staying = append(staying, p)
		}
	}
	if len(staying) > 0 {
		return staying
	}
	return all
}

// EndAt returns the End for the address a. The Pod field of the result is set if exactly one Pod has the address.
func (s *State) EndAt(a netip.Addr) End {
	if s != nil {
		if pods := s.podsAt(End{Addr: a}); len(pods) == 1 {
			return End{Addr: a, Pod: keyOf(pods[0])}
		}
	}
	return End{Addr: a}
}

// Addresses returns the addresses by which policies recognise the Pod p as a peer. There are none if the Pod has
// terminated or uses hostNetwork.
func Addresses(p *corev1.Pod) (out []netip.Addr) {
	for _, ip := range p.Status.PodIPs {
		if a, err := netip.ParseAddr(ip.IP); err == nil && !hasEnded(p) && !p.Spec.HostNetwork {
			out = append(out, a)
		}
	}
	return out
}

func hasEnded(p *corev1.Pod) bool {
	return p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed
}

func keyOf(p *corev1.Pod) string { return p.Namespace + "/" + p.Name }

func namespaceOf(key string) string {
	namespace, _, _ := strings.Cut(key, "/")
	return namespace
}

// Protocol returns the Kubernetes name of an IP protocol number, or "" unless it is TCP, UDP or SCTP.
func Protocol(number uint8) corev1.Protocol {
	for _, p := range []corev1.Protocol{corev1.ProtocolTCP, corev1.ProtocolUDP, corev1.ProtocolSCTP} {
		if kube.ProtocolNumber(p) == number {
			return p
		}
	}
	return ""
}
