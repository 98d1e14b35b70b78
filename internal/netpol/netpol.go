// Package netpol is the reference model of NetworkPolicy and ClusterNetworkPolicy: it says of one connection whether it
// passes, and why. It reads the objects rule by rule, knows no flows, and shares no code with the agent. Where the API
// leaves the verdict open, it allows both.
package netpol

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/runtime"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/sim/kube"
)

// State is what one node was told, or all that the API has. The maps are by namespace/name, or name. Policies have
// their defaults.
type State struct {
	Node            string // "" for the API
	Policies        map[string]*networkingv1.NetworkPolicy
	ClusterPolicies map[string]*policyv1beta1.ClusterNetworkPolicy
	Namespaces      map[string]*corev1.Namespace
	Nodes           map[string]*corev1.Node
	Pods            map[string]*corev1.Pod // those that End.Pod names
	Peers           map[string]*corev1.Pod // those that are found by their addresses; nil: they are not known
	// Names returns what a client has received from DNS. If it is nil, rules with domainNames match nothing.
	Names func(client, server netip.Addr) Names

	// A State of the API does not change, and has indexes.
	byNamespace map[string][]string
	byAddress   map[netip.Addr][]*corev1.Pod
	blocks      map[string]*Block
	indexes
}

// Lister is the Kubernetes API, as far as it is read.
type Lister interface {
	List(kind kube.Kind) []runtime.Object
}

// Read returns the State of the API, nil if it has no policy.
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
				s.Policies[key], s.byNamespace[o.Namespace] = o, append(s.byNamespace[o.Namespace], key)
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
	UID string // of the Pod that the sandbox was made for; "": any of its name
	// Holder is the node that holds the address for an Egress or a load balancer. A Deny rule for that node covers it.
	Holder string
}

func (e End) isHeldBy(node string) bool { return e.Holder != "" && e.Holder == node }

// pod returns the Pod of a sandbox, nil if it is not known.
func (s *State) pod(e End) *corev1.Pod {
	p := s.Pods[e.Pod]
	if p == nil || (e.UID != "" && e.UID != string(p.UID) && p.Annotations[corev1.MirrorPodAnnotationKey] == "") {
		return nil
	}
	return p
}

// Connection is a new connection as the node sees it that judges it: To is the endpoint, not the Service.
type Connection struct {
	From, To End
	Proto    corev1.Protocol // "": one without ports
	Port     uint16
	// FromNode is set if the client is a process of the server's node.
	FromNode bool
}

// Direction is as the subject sees it.
type Direction string

// The directions.
const (
	Ingress Direction = "ingress"
	Egress  Direction = "egress"
)

// ends returns the subject of a direction, and its peer.
func (c *Connection) ends(d Direction) (subject, peer End) {
	if d == Egress {
		return c.From, c.To
	}
	return c.To, c.From
}

// Verdict says what may become of a connection in one direction. One of Allow and Deny is set, or both.
type Verdict struct {
	Allow, Deny bool
	// Blind is set if the verdict needs Pods of other nodes, and the State lacks them.
	Blind bool
	// Open is set if no policy has a say.
	Open bool

	allowed, denied decidingRule // the first of each
}

// decidingRule is what has decided.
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

// evaluation is one direction of a connection while it is judged.
type evaluation struct {
	Verdict
	s          *State
	c          *Connection
	d          Direction
	subject    *corev1.Pod
	peer       End
	peers      []*corev1.Pod // that have the peer's address, once found is set
	peersFound bool
	denials    []decidingRule // all of them
}

// Judge returns the verdict of one direction. A nil State allows everything.
func (s *State) Judge(d Direction, c Connection) Verdict { return s.judge(d, &c).Verdict }

func (s *State) judge(d Direction, c *Connection) *evaluation { return s.judgeWith(d, c, nil) }

// judgeWith judges as if these Pods had the peer's address, unless there are none.
func (s *State) judgeWith(d Direction, c *Connection, peers []*corev1.Pod) *evaluation {
	subject, peer := c.ends(d)
	j := &evaluation{s: s, c: c, d: d, peer: peer, peers: peers, peersFound: peers != nil}
	if s == nil || subject.Pod == "" {
		j.Allow = true
		j.Open = true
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
		j.Open = true
	case j.evalTier(policyv1beta1.AdminTier) && j.evalNetworkPolicies() && j.evalTier(policyv1beta1.BaselineTier):
		j.Open = !j.Allow && !j.Deny
		j.allow(decidingRule{})
	}
	return j
}

// policiesOf returns the keys of the NetworkPolicies of a namespace. They are sorted only in a State of the API.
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
	return keys
}

// isolatingPolicies returns the sorted keys of the NetworkPolicies that isolate the subject.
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

// evalNetworkPolicies judges by NetworkPolicies, and reports whether they leave the verdict to the next tier.
func (j *evaluation) evalNetworkPolicies() (next bool) {
	keys := j.isolatingPolicies()
	blindBefore := j.Blind
	for _, key := range keys {
		if j.evalNetworkPolicy(key, j.s.Policies[key]) {
			// A rule that matches while the peers are unknown needs none, and the other rules do not matter.
			j.Blind = blindBefore
			return false
		}
	}
	if len(keys) > 0 {
		j.deny(decidingRule{kind: isolated})
	}
	return len(keys) == 0
}

// evalNetworkPolicy judges by the rules of a NetworkPolicy, and reports whether one of them certainly matches.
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

// evalTier judges by the ClusterNetworkPolicies of a tier, and reports whether they may leave the verdict to the next one.
// Of several of one priority, any may decide.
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

// evalClusterPolicy judges by the rules of a ClusterNetworkPolicy. It reports whether a Pass may match, and whether any
// rule certainly does.
func (j *evaluation) evalClusterPolicy(name string, p *policyv1beta1.ClusterNetworkPolicy) (passes, decides bool) {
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
			passes = true
		}
		if m == yes {
			return passes, true
		}
	}
	return passes, false
}

// peerPods returns the Pods that count as the peer.
func (j *evaluation) peerPods() []*corev1.Pod {
	if !j.peersFound {
		j.peersFound, j.peers = true, j.s.podsAt(j.peer)
		j.Blind = j.peer.Pod == "" && j.s.Peers == nil
	}
	return j.peers
}

// podsAt returns the Pods that have an address. Terminating ones count only if all are.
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

// EndAt returns the end that has an address, with its Pod if exactly one has it.
func (s *State) EndAt(a netip.Addr) End {
	if s != nil {
		if pods := s.podsAt(End{Addr: a}); len(pods) == 1 {
			return End{Addr: a, Pod: keyOf(pods[0])}
		}
	}
	return End{Addr: a}
}

// Addresses returns those by which a Pod is a peer: none if it has ended, or uses its node's network.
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

// Protocol returns an IP protocol as Kubernetes writes it, "" if it has no ports.
func Protocol(number uint8) corev1.Protocol {
	for _, p := range []corev1.Protocol{corev1.ProtocolTCP, corev1.ProtocolUDP, corev1.ProtocolSCTP} {
		if kube.ProtocolNumber(p) == number {
			return p
		}
	}
	return ""
}
