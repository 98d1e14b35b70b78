package rule

import (
	"fmt"
	"testing"

	. "github.com/onsi/gomega"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
)

func TestRulesWithEqualPeersAreMerged(t *testing.T) {
	g := NewWithT(t)
	all := []networkingv1.NetworkPolicyPeer{{NamespaceSelector: &metav1.LabelSelector{}}}
	own := []networkingv1.NetworkPolicyPeer{{PodSelector: &metav1.LabelSelector{}}}
	port := func(n int) []networkingv1.NetworkPolicyPort {
		return []networkingv1.NetworkPolicyPort{{Port: new(intstr.FromInt(n))}}
	}
	np := &networkingv1.NetworkPolicy{ObjectMeta: metav1.ObjectMeta{Namespace: "shop"}}
	for i := range 10_000 {
		rule := networkingv1.NetworkPolicyIngressRule{From: all, Ports: port(80 + i%2)}
		np.Spec.Ingress = append(np.Spec.Ingress, rule)
	}
	np.Spec.Ingress = append(np.Spec.Ingress,
		networkingv1.NetworkPolicyIngressRule{From: own, Ports: port(1)},
		networkingv1.NetworkPolicyIngressRule{From: own},
		networkingv1.NetworkPolicyIngressRule{From: own, Ports: port(2)})
	np.Spec.Egress = []networkingv1.NetworkPolicyEgressRule{{To: all, Ports: port(53)}}
	var texts []string
	for _, r := range FromNetworkPolicy(np).Rules {
		texts = append(texts, r.String())
	}
	g.Expect(texts).To(Equal([]string{
		"egress[0]: to Pods, TCP 53",
		"ingress[0] and 9999 more with the same peers: from Pods, TCP 80 or TCP 81",
		"ingress[10000] and 2 more with the same peers: from Pods in namespace shop, any port",
	}))
}

func TestExceptionsAreNotExpandedWithoutLimit(t *testing.T) {
	block := &networkingv1.IPBlock{CIDR: "::/0"}
	for i := range 5_000 {
		block.Except = append(block.Except, fmt.Sprintf("%x::1/128", i+1))
	}
	p := FromNetworkPolicy(&networkingv1.NetworkPolicy{Spec: networkingv1.NetworkPolicySpec{
		Ingress: []networkingv1.NetworkPolicyIngressRule{{From: []networkingv1.NetworkPolicyPeer{{IPBlock: block}}}},
	}})
	g := NewWithT(t)
	g.Expect(p.TooLarge).To(BeTrue())
	g.Expect(p.Rules[0].Networks).To(HaveLen(MaxFlows + 1))
}
