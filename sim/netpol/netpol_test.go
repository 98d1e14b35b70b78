package netpol_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/sim/kube"
	"towtank/sim/netpol"
)

// pods are web at .2 and db at .3 of default, and api at .4 of shop. The port sql is 5432 in db, and 3306 in api.
var pods = "{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {team: x}}}\n" +
	pod("default", "web", 2, 1) +
	pod("default", "db", 3, 5432) + pod("shop", "api", 4, 3306)

func pod(namespace, name string, address, sql int) string {
	return fmt.Sprintf(`---
apiVersion: v1
kind: Pod
metadata: {namespace: %s, name: %s, labels: {app: %[2]s}}
spec: {containers: [{name: c, image: c, ports: [{name: sql, containerPort: %[4]d}]}]}
status: {podIPs: [{ip: 10.0.0.%[3]d}]}
`, namespace, name, address, sql)
}

func policy(name, spec string) string {
	return fmt.Sprintf("---\napiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: %s}\nspec: {%s}\n",
		name, spec)
}

// cluster returns the YAML of a ClusterNetworkPolicy with one rule that matches all egress.
func cluster(tier string, priority int, action string) string {
	return fmt.Sprintf(`---
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: %s}
spec: {tier: %s, priority: %d, subject: {namespaces: {}}, egress: [{action: %s, to: [{networks: [0.0.0.0/0]}]}]}
`, strings.ToLower(fmt.Sprint(tier, priority, action)), tier, priority, action)
}

// Each case has the verdicts on web's egress to db:5432, to api:3306, and to 10.0.0.9:5432, where no Pod is: + is
// allowed, - denied, ? either.
func TestEgressVerdicts(t *testing.T) {
	egress := func(rule string) string { return policy("p", "egress: [{"+rule+"}]") }
	const outside = "to: [{ipBlock: {cidr: 10.0.0.0/24, except: [10.0.0.0/29]}}]"
	for _, c := range [][2]string{
		{policy("p", "podSelector: {}"), "+++"},
		{policy("p", "policyTypes: [Ingress], egress: [{ports: [{port: 1}]}]"), "+++"},
		{policy("p", "policyTypes: [Egress]"), "---"},
		{egress("to: [{podSelector: {}}]"), "+--"},
		{egress("to: [{namespaceSelector: {}}]"), "++-"},
		{egress("to: [{namespaceSelector: {matchLabels: {team: x}}, podSelector: {matchLabels: {app: db}}}]"), "---"},
		{egress("to: [{namespaceSelector: {matchExpressions: [{key: team, operator: NotIn, values: [x]}]}}]"), "+--"},
		{egress("ports: [{port: sql}]"), "++-"},
		{egress("ports: [{port: sql, protocol: UDP}]"), "---"},
		{egress("ports: [{port: 3307, endPort: 5432}]"), "+-+"},
		{egress(outside), "--+"},
		{egress(outside) + policy("q", "egress: [{to: [{podSelector: {}}]}]"), "+-+"},
		{egress("to: [{podSelector: {}}]") + pod("shop", "twin", 3, 5432), "---"},
		{egress(outside) + cluster("Admin", 1, "Accept"), "+++"},
		{egress(outside) + cluster("Baseline", 1, "Deny"), "--+"},
		{egress(outside) + cluster("Admin", 255, "Pass") + cluster("Admin", 256, "Deny"), "--+"},
		{cluster("Admin", 1, "Pass") + cluster("Baseline", 1, "Deny"), "---"},
		{cluster("Baseline", 1, "Pass") + cluster("Baseline", 2, "Deny"), "+++"},
		{cluster("Admin", 1, "Accept") + cluster("Admin", 1, "Deny"), "???"},
	} {
		k, err := kube.New(kube.Config{Now: func() time.Time { return time.Time{} }, IPv4: true})
		if err == nil {
			_, err = k.Apply([]byte(pods+c[0]), "in.yaml")
		}
		if err != nil {
			t.Fatal(err)
		}
		s := netpol.Read(k)
		got := ""
		for _, to := range []string{"10.0.0.3:5432", "10.0.0.4:3306", "10.0.0.9:5432"} {
			at := netip.MustParseAddrPort(to)
			v := s.Judge(netpol.Egress, netpol.Connection{From: s.EndAt(netip.MustParseAddr("10.0.0.2")),
				To: netpol.End{Addr: at.Addr()}, Proto: corev1.ProtocolTCP, Port: at.Port()})
			got += map[[2]bool]string{{true, false}: "+", {false, true}: "-",
				{true, true}: "?"}[[2]bool{v.Allow, v.Deny}]
		}
		if got != c[1] {
			t.Errorf("found %s, want %s, with\n%s", got, c[1], c[0])
		}
	}
}

func TestOnlyADenyCoversTheAddressesThatANodeHolds(t *testing.T) {
	toNodes := func(priority int, action string) string {
		return strings.Replace(cluster("Admin", priority, action), "networks: [0.0.0.0/0]", "nodes: {}", 1)
	}
	const node = "---\n{apiVersion: v1, kind: Node, metadata: {name: n1}}\n"
	for _, first := range []string{"Accept", "Pass"} {
		k, err := kube.New(kube.Config{Now: func() time.Time { return time.Time{} }, IPv4: true})
		if err == nil {
			_, err = k.Apply([]byte(pods+node+toNodes(1, first)+toNodes(2, "Deny")), "in.yaml")
		}
		if err != nil {
			t.Fatal(err)
		}
		s := netpol.Read(k)
		for _, holder := range []string{"", "n1"} {
			c := netpol.Connection{From: s.EndAt(netip.MustParseAddr("10.0.0.2")),
				To: netpol.End{Addr: netip.MustParseAddr("172.18.0.80"), Holder: holder}}
			for _, v := range []netpol.Verdict{s.Judge(netpol.Egress, c), s.Past(netpol.Egress, c).Verdict()} {
				if denied := holder != ""; v.Deny != denied || v.Allow == denied {
					t.Errorf("%s before Deny, holder %q: found %+v", first, holder, v)
				}
			}
		}
	}
}
