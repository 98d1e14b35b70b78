package netpol_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/sim/netpol"
)

// dice generates objects from few labels and addresses, so that they often match.
type dice struct{ *rand.Rand }

func oneOf[T any](d dice, list ...T) T { return list[d.IntN(len(list))] }

func (d dice) labels() map[string]string { return map[string]string{"l": oneOf(d, "x", "y")} }

func (d dice) selector() *metav1.LabelSelector {
	invalid := &metav1.LabelSelector{MatchExpressions: []metav1.LabelSelectorRequirement{{Key: "l", Operator: "In"}}}
	return oneOf(d, &metav1.LabelSelector{}, &metav1.LabelSelector{MatchLabels: d.labels()},
		&metav1.LabelSelector{MatchLabels: d.labels()}, invalid)
}

func (d dice) pod(namespace, name, node string) *corev1.Pod {
	return &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name, Labels: d.labels()},
		Spec:   corev1.PodSpec{NodeName: node},
		Status: corev1.PodStatus{PodIPs: []corev1.PodIP{{IP: oneOf(d, "10.0.1.2", "10.0.1.3")}}}}
}

func (d dice) policy(namespace string) *networkingv1.NetworkPolicy {
	p := &networkingv1.NetworkPolicy{ObjectMeta: metav1.ObjectMeta{Namespace: namespace}}
	p.Spec.PodSelector = *d.selector()
	p.Spec.PolicyTypes = []networkingv1.PolicyType{networkingv1.PolicyTypeEgress}
	for range d.IntN(3) {
		peers := []networkingv1.NetworkPolicyPeer{{NamespaceSelector: d.selector(), PodSelector: d.selector()},
			{IPBlock: &networkingv1.IPBlock{CIDR: oneOf(d, "10.0.1.2/32", "10.0.9.0/24", "10.0.8.0/24")}}}
		p.Spec.Egress = append(p.Spec.Egress, networkingv1.NetworkPolicyEgressRule{To: oneOf(d, peers, peers[:1],
			peers[1:])})
	}
	return p
}

func (d dice) clusterPolicy() *policyv1beta1.ClusterNetworkPolicy {
	p := &policyv1beta1.ClusterNetworkPolicy{}
	p.Spec.Tier, p.Spec.Priority = oneOf(d, policyv1beta1.AdminTier, policyv1beta1.BaselineTier), d.Int32N(2)
	p.Spec.Subject.Namespaces = d.selector()
	for range d.IntN(3) {
		p.Spec.Egress = append(p.Spec.Egress, policyv1beta1.ClusterNetworkPolicyEgressRule{
			Action: oneOf[policyv1beta1.ClusterNetworkPolicyRuleAction](d, "Accept", "Deny", "Pass"),
			To: []policyv1beta1.ClusterNetworkPolicyEgressPeer{oneOf(d,
				policyv1beta1.ClusterNetworkPolicyEgressPeer{Namespaces: d.selector()},
				policyv1beta1.ClusterNetworkPolicyEgressPeer{Nodes: d.selector()})}})
	}
	return p
}

// change stores an object in a State and in its Past, or sometimes deletes it from both.
func change[T any](d dice, m map[string]*T, set func(string, *T), key string, o *T) {
	m[key] = o
	if d.IntN(4) == 0 {
		delete(m, key)
	}
	set(key, m[key])
}

func TestPastAgreesWithJudge(t *testing.T) {
	seen := map[[4]bool]bool{}
	for seed := range uint64(100) {
		d := dice{rand.New(rand.NewPCG(seed, 0))}
		s := &netpol.State{Node: "n1", Pods: map[string]*corev1.Pod{}, Nodes: map[string]*corev1.Node{},
			Namespaces: map[string]*corev1.Namespace{}, Policies: map[string]*networkingv1.NetworkPolicy{},
			ClusterPolicies: map[string]*policyv1beta1.ClusterNetworkPolicy{}}
		c := netpol.Connection{From: netpol.End{Addr: netip.MustParseAddr("10.0.0.2"), Pod: "a/p"},
			To: netpol.End{Addr: netip.MustParseAddr("10.0.1.2"), Pod: oneOf(d, "", "", "b/q")}}
		if c.To.Pod == "" {
			c.To.Namespace = oneOf(d, "a", "b")
		}
		past := s.Past(netpol.Egress, c)
		for step := range 200 {
			namespace := oneOf(d, "a", "b")
			name := oneOf(d, "p", "q", "r")
			key := namespace + "/" + name
			switch d.IntN(12) {
			case 0:
				change(d, s.Pods, past.SetPod, key, d.pod(namespace, name, "n1"))
			case 1:
				meta := metav1.ObjectMeta{Labels: d.labels()}
				change(d, s.Namespaces, past.SetNamespace, namespace, &corev1.Namespace{ObjectMeta: meta})
			case 2:
				node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Labels: d.labels()}}
				node.Status.Addresses = []corev1.NodeAddress{{Address: oneOf(d, "10.0.1.2", "10.0.1.3")}}
				change(d, s.Nodes, past.SetNode, name, node)
			case 3:
				s.Peers = oneOf(d, nil, map[string]*corev1.Pod{key: d.pod(namespace, name, "n2")})
				s.LacksPeers = func(ns string) bool { return ns == namespace }
				past.SetPeers(s.Peers, s.LacksPeers)
			case 4:
				if s.Peers != nil {
					change(d, s.Peers, past.SetPeer, key, d.pod(namespace, name, "n2"))
				}
			case 5:
				past = s.Past(netpol.Egress, c)
			case 6, 7, 8:
				if seed%4 != 0 {
					change(d, s.ClusterPolicies, past.SetClusterPolicy, name+namespace, d.clusterPolicy())
				}
			default:
				change(d, s.Policies, past.SetPolicy, key, d.policy(namespace))
			}
			bits := func(v netpol.Verdict) [4]bool { return [4]bool{v.Allow, v.Deny, v.NeedsPeers, v.AllowedByDefault} }
			got := bits(past.Verdict())
			want := bits(s.Judge(netpol.Egress, c))
			if got != want {
				t.Fatalf("seed %d, step %d: allow, deny, blind and open are %v, want %v", seed, step, got, want)
			}
			seen[want] = true
		}
	}
	if len(seen) < 8 {
		t.Error("too few kinds of verdicts were generated:", fmt.Sprint(seen))
	}
}
