//go:build linux

package daemon_test

import (
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/onsi/gomega"
	"k8s.io/client-go/dynamic"

	"towtank/agent/shell"
	"towtank/sim/kube"
)

// withPolicies sets the networkPolicy mode of the node's agent.
func (node *realNode) withPolicies(mode string) {
	node.options.Settings.NetworkPolicy = mode
	node.options.Dynamic = dynamic.NewForConfigOrDie(node.api.RESTConfig("n1", node.url))
}

func (node *realNode) apply(tb testing.TB, text string) {
	node.api.Do(func(c *kube.Cluster) {
		if results, err := c.Apply([]byte(text), "objects.yaml"); err != nil {
			tb.Fatalf("%v %v", results, err)
		}
	})
}

// For a denied connection, the production agent reports the policy and the rules that did not match. In audit mode it
// reports the same, but allows the connection.
func TestDropsAreExplained(t *testing.T) {
	node := newNode(t, "drops")
	node.apply(t, `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress: [{from: [{podSelector: {matchLabels: {app: front}}}], ports: [{port: 8080}]}]
---
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: no-node}
spec:
  tier: Admin
  priority: 1
  subject: {namespaces: {}}
  egress: [{action: Deny, to: [{networks: [172.18.0.0/16]}]}]
`)
	node.withPolicies("audit")
	stop := start(t, node.options)
	pods := map[string]*thread{}
	ips := map[string]string{}
	for _, pod := range []string{"client", "web"} {
		pods[pod] = namespace(t, node.name+"-"+pod)
		a := call(node.options.Socket, "ADD", pods[pod], pod, nil)
		if a.Code != 0 {
			t.Fatalf("ADD %s: %+v", pod, a)
		}
		ips[pod] = a.IPs[0].Addr().String()
	}
	pods["web"].serve(t, ":8080", "web")
	node.serve(t, ":9090", "node")
	web := net.JoinHostPort(ips["web"], "8080")
	expectDrops := func(texts ...string) {
		t.Helper()
		g := gomega.NewWithT(t)
		for _, text := range texts {
			g.Eventually(func() (string, error) {
				var list []shell.Drop
				var b strings.Builder
				err := shell.Ask(t.Context(), node.options.StatusSocket, "/drops", &list)
				for i := range list {
					list[i].Print(&b)
				}
				return b.String(), err
			}, "1m", "20ms").Should(gomega.ContainSubstring(text))
		}
	}

	pods["client"].eventually(t, web, "web "+ips["client"]).Close()
	pods["client"].eventually(t, "172.18.0.11:9090", "node "+ips["client"]).Close()
	expectDrops(ips["client"]+" (default/client) -> "+ips["web"]+" (default/web), TCP 8080: would drop 1 on ingress, "+
		"by NetworkPolicy default/web\n  default/web is isolated, and the connection matches none of: "+
		"default/web ingress[0]: from Pods app=front in namespace default, TCP 8080\n",
		"-> 172.18.0.11, TCP 9090: would drop 1 on egress, by ClusterNetworkPolicy no-node\n"+
			"  it is denied by egress[0]: to 172.18.0.0/16, any port\n")
	scrape(t, node.options.MetricsAddress, "towtank_agent_network_policies_not_enforced 1",
		`towtank_agent_policy_denied_packets_total`+
			`{direction="ingress",mode="audit",policy="NetworkPolicy default/web"} 1`)

	stop()
	node.withPolicies("enforce")
	start(t, node.options)
	settled(t, node.options.StatusSocket, node.api)
	gomega.NewWithT(t).Eventually(func() error { // the switch may forward by cached flows for a moment
		c, _, err := pods["client"].dial(web)
		if err == nil {
			_ = c.Close()
		}
		return err
	}, "1m").Should(gomega.MatchError(gomega.ContainSubstring("timeout")))
	expectDrops("TCP 8080: dropped ")
	scrape(t, node.options.MetricsAddress, "towtank_agent_network_policies_not_enforced 0")

	// A series ends with its policy, and other series stay.
	_, _, _ = pods["client"].dial("172.18.0.11:9090")
	g := gomega.NewWithT(t)
	metrics := func() (*http.Response, error) { return http.Get("http://" + node.options.MetricsAddress + "/metrics") }
	for _, p := range []struct {
		kind                   kube.Kind
		namespace, name, label string
	}{
		{kube.KindNetworkPolicy, "default", "web", "NetworkPolicy default/web"},
		{kube.KindClusterNetworkPolicy, "", "no-node", "ClusterNetworkPolicy no-node"},
	} {
		g.Expect(metrics()).To(gomega.HaveHTTPBody(gomega.ContainSubstring(p.label)))
		var err error
		node.api.Do(func(c *kube.Cluster) { err = c.Delete(p.kind, p.namespace, p.name) })
		g.Expect(err).To(gomega.Succeed())
		settled(t, node.options.StatusSocket, node.api)
		g.Expect(metrics()).NotTo(gomega.HaveHTTPBody(gomega.ContainSubstring(p.label)))
	}
}
