//go:build linux

package operator

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/internal/peer"
	"towtank/internal/remote"
)

// Three of four Services are broken: by a wrong selector, by a manually added flow, and by a policy. Real packets
// confirm the failures. towtank trace must name each cause, and so must towtank try on a support bundle, without access
// to the cluster.
func TestDiagnose(t *testing.T) {
	c := newShop(t, "sound", "selector", "flow", "policy")
	api, err := remote.Connect("", "")
	c.Expect(err).NotTo(HaveOccurred())
	client, _, err := api.Peer("shop", "client")
	c.Expect(err).NotTo(HaveOccurred())
	verdict := func(service string) (peer.Verdict, error) {
		r, err := client.Dial(peer.Flow{Proto: "tcp", To: c.address("service/"+service, ".spec.clusterIP"), Port: 80})
		return r.Verdict, err
	}
	manualFlow := fmt.Sprintf("table=0,priority=500,ip,nw_dst=%s", c.address("pod/flow", ".status.podIP"))
	cases := []struct {
		name    string
		verdict peer.Verdict
		cause   string
	}{
		{"sound", peer.OK, ""},
		{"selector", peer.Reject, "selector app=selectro matches no Pod"},
		{"flow", peer.Drop, "node2 has a flow that Towtank did not write: cookie=0x0, " +
			strings.Replace(manualFlow, ",", ", ", 1) + " actions=drop"},
		{"policy", peer.Drop, "NetworkPolicy shop/closed denies "},
	}
	for _, x := range cases {
		server, _, err := api.Peer("shop", x.name)
		c.Expect(err).NotTo(HaveOccurred())
		c.Expect(server.Serve(peer.Port{Proto: "tcp", Port: 8080, Name: x.name})).To(Succeed())
		c.Eventually(verdict, time.Minute, time.Second).WithArguments(x.name).Should(Equal(peer.OK))
	}

	c.run(`kubectl -n shop patch service selector -p '{"spec": {"selector": {"app": "selectro"}}}'`)
	c.run("../node 2 ovs-ofctl -O OpenFlow15 add-flow br-int " + manualFlow + ",actions=drop")
	t.Cleanup(func() { c.run("../node 2 ovs-ofctl -O OpenFlow15 --strict del-flows br-int " + manualFlow) })
	c.apply(`{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed, namespace: shop},
  spec: {podSelector: {matchLabels: {app: policy}}, policyTypes: [Ingress]}}`)
	for _, x := range cases {
		c.Eventually(verdict, time.Minute, time.Second).WithArguments(x.name).Should(Equal(x.verdict), x.name)
	}

	for _, x := range cases {
		out := c.run("kubectl towtank trace shop/client svc/shop/" + x.name)
		t.Log(out)
		c.Expect(out).To(And(ContainSubstring(x.cause), MatchRegexp(`\nverdict: %s\b[^\n]*$`, x.verdict)))
	}
	c.addReporterContext()
	file := filepath.Join(t.TempDir(), "bundle.tar.gz")
	c.Expect(c.run("towtank bundle --context reporter -o " + file)).To(HavePrefix("wrote "))
	c.Expect(c.run("tar -xzOf " + file + " | grep -c -e " + password + " -e '\"kind\":\"Secret\"' || true")).
		To(Equal("0"))
	out, err := c.try("unshare --net towtank try " + file)
	t.Log(out)
	c.Expect(err).To(MatchError("exit status 1"))
	out = strings.Join(strings.Fields(out), " ")
	c.Expect(out).To(ContainSubstring(cases[1].cause))
	c.Expect(out).To(ContainSubstring("no client can use port 80/TCP of Service shop/policy: " +
		"its Pods are selected by NetworkPolicy shop/closed, and no rule admits 8080/TCP"))
	c.Expect(out).To(ContainSubstring("Real nodes: " + cases[2].cause + " node1: no difference"))
}

// addReporterContext adds the kubeconfig context "reporter", with exactly the RBAC rules of docs/reference/trace.md. It
// first checks that towtank trace names the missing permission when the rule for pods/exec is left out.
func (c *cluster) addReporterContext() {
	file := filepath.Join(c.t.TempDir(), "kubeconfig")
	c.run("cp " + kubeconfig + " " + file)
	c.t.Setenv("KUBECONFIG", file)
	c.run(`kubectl -n shop create serviceaccount reporter &&
		kubectl config set-credentials reporter --token "$(kubectl -n shop create token reporter)" &&
		kubectl config set-context reporter --cluster towtank --user reporter &&
		kubectl create clusterrolebinding reporter --clusterrole reporter --serviceaccount shop:reporter`)
	c.t.Cleanup(func() { c.run("kubectl delete clusterrolebinding/reporter clusterrole/reporter") })
	page, err := os.ReadFile("../../../docs/reference/trace.md")
	c.Expect(err).NotTo(HaveOccurred())
	rules := regexp.MustCompile(`(?m)^- \{apiGroups.*$`).FindAllString(string(page), -1)
	give := func(rules ...string) {
		c.apply("apiVersion: rbac.authorization.k8s.io/v1\nkind: ClusterRole\nmetadata: {name: reporter}\nrules:\n" +
			strings.Join(rules, "\n"))
	}
	trace := func() string {
		out, _ := c.try("towtank trace --context reporter shop/client svc/shop/sound")
		return out
	}
	give(slices.Delete(slices.Clone(rules), 1, 2)...)
	c.Eventually(trace, time.Minute).Should(MatchRegexp(`^missing rights: [^\n]*pods/exec[^\n]*$`))
	give(rules...)
	c.Eventually(trace, time.Minute).Should(ContainSubstring("node1: no difference"))
}
