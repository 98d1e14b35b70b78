package kube

import (
	"fmt"
	"strings"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
)

func networkPolicy(spec string) string {
	return "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: p}\nspec: {" + spec + "}\n"
}

func clusterPolicy(version, spec string) string {
	return "apiVersion: policy.networking.k8s.io/" + version + "\nkind: ClusterNetworkPolicy\nmetadata: {name: c}\n" +
		"spec: {" + spec + "}\n"
}

func TestPolicyDefaults(t *testing.T) {
	w := newWorld(t, "v4")
	for spec, want := range map[string]string{
		"":                                "[Ingress]",
		"egress: []":                      "[Ingress]",
		"egress: [{}]":                    "[Ingress Egress]",
		"policyTypes: [Egress]":           "[Egress]",
		"ingress: [{ports: [{}]}]":        "[Ingress] TCP",
		"ingress: [{ports: [{port: 1}]}]": "[Ingress] TCP",
	} {
		w.apply(networkPolicy(spec))
		s := mustGet[*networkingv1.NetworkPolicy](w, KindNetworkPolicy, "default", "p").Spec
		got := fmt.Sprint(s.PolicyTypes)
		if len(s.Ingress) > 0 {
			got += " " + string(*s.Ingress[0].Ports[0].Protocol)
		}
		w.equal(spec, got, want)
		w.equal(spec, w.apply(networkPolicy(spec)), "networkpolicy default/p unchanged")
	}
}

func TestPoliciesRefused(t *testing.T) {
	w := newWorld(t, "v4")
	port := func(s string) string { return networkPolicy("ingress: [{ports: [{" + s + "}]}]") }
	peer := func(s string) string { return networkPolicy("egress: [{to: [{" + s + "}]}]") }
	const head = "tier: Admin, priority: 0, subject: {namespaces: {}}, "
	rule := func(s string) string { return clusterPolicy("v1beta1", head+"egress: [{"+s+"}]") }
	to := func(s string) string { return rule("action: Deny, to: [{" + s + "}]") }
	protocol := func(s string) string { return rule("action: Deny, to: [{nodes: {}}], protocols: [{" + s + "}]") }
	for _, c := range [][2]string{
		{port("port: 0"), "f.yaml:4: NetworkPolicy default/p: spec.ingress[0].ports[0].port: found 0, allowed: 1 to"},
		{port(`port: "80"`), `port: found "80", allowed: a number without quotes`},
		{port("protocol: ICMP"), `found "ICMP", allowed: TCP, UDP, SCTP`},
		{port("port: 80, endPort: 79"), "endPort: found 79, allowed: 80, the port, to 65535"},
		{port("port: http, endPort: 79"), "endPort: found 79 without a number"},
		{port("endPort: 79"), "endPort: found 79 without a number"},
		{peer(""), "spec.egress[0].to[0]: found an empty peer"},
		{peer("podSelector: {}, ipBlock: {cidr: 10.0.0.0/8}"), "found ipBlock beside a selector"},
		{peer("ipBlock: {}"), "ipBlock.cidr: is required"},
		{peer("ipBlock: {cidr: 10.0.0.1/8}"), "without host bits: 10.0.0.0/8, or 10.0.0.1/32"},
		{peer("ipBlock: {cidr: 10.0.0.0/8, except: [10.0.0.0/8]}"),
			"except[0]: found \"10.0.0.0/8\", allowed: a small"},
		{peer("ipBlock: {cidr: 0.0.0.0/0, except: ['fd00::/8']}"), "a smaller network inside 0.0.0.0/0"},
		{peer("podSelector: {matchExpressions: [{key: a, operator: In}]}"), "to[0].podSelector.matchExpressions[0]"},
		{networkPolicy("policyTypes: [ingress]"), `found "ingress", allowed: Ingress, Egress`},
		{clusterPolicy("v1alpha1", head),
			"allowed: policy.networking.k8s.io/v1beta1, policy.networking.k8s.io/v1alpha2"},
		{clusterPolicy("v1alpha2", "tier: Admin, subject: {namespaces: {}}"), "c: spec.priority: is required"},
		{clusterPolicy("v1alpha2", "tier: Admin, priority: 1001, subject: {namespaces: {}}"), "allowed: 0 to 1000"},
		{clusterPolicy("v1beta1", "tier: Top, priority: 1, subject: {}"), "spec.subject: found nothing, allowed: exa"},
		{clusterPolicy("v1beta1",
			head+"ingress: ["+strings.Repeat("{action: Deny, from: [{namespaces: {}}]},", 26)+"]"),
			"f.yaml:4: ClusterNetworkPolicy c: spec.ingress: found 26 items, allowed: 0 to 25"},
		{rule("action: Allow, to: [{nodes: {}}]"), `found "Allow", allowed: Accept, Deny, Pass`},
		{rule("action: Deny"), "spec.egress[0].to: found 0 items"},
		{rule("action: Deny, to: [{nodes: {}}], protocols: []"), "protocols: found 0 items"},
		{to("nodes: {}, namespaces: {}"), "found namespaces and nodes, allowed: exactly one"},
		{to("pods: {namespaceSelector: {}}"), "to[0].pods.podSelector: is required"},
		{to("networks: [10.0.0.0/8, 10.0.0.0/8]"), `networks[1]: found "10.0.0.0/8" twice`},
		{to("domainNames: ['*']"), "allowed: a name as example.com"},
		{protocol("tcp: {}"), "tcp.destinationPort: is required"},
		{protocol("udp: {destinationPort: {range: {start: 5, end: 5}}}"), "allowed: start below end"},
		{protocol("destinationNamedPort: web"), "allowed: only with namespaces and pods"},
	} {
		w.wantRejected(c[0], c[1])
	}
	// The schema takes any selector.
	got := w.apply(to("namespaces: {matchExpressions: [{key: a, operator: Is}]}"))
	if !strings.Contains(got, "created; spec.egress[0].to[0].namespaces.matchExpressions[0].operator: ") {
		t.Errorf("a selector that is not valid: got %s", got)
	}
}
