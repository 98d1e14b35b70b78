//go:build linux

package daemon_test

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/deploy"
	"towtank/e2e/apiserver"
)

// On a bridge that Antrea left, the agent writes nothing and is unready while a takeover may drop a protection.
func TestTakeoverWaitsForTheSetting(t *testing.T) {
	const antreaFlow = "cookie=0x5020000000000,priority=999,tcp,tp_dst=8080,actions=drop"
	for name, c := range map[string]struct {
		flow, reason string
		prepare      func(t *testing.T, node *realNode)
	}{
		"encryption": {antreaFlow, "would drop encryption (trafficEncryptionMode: ipsec",
			func(t *testing.T, node *realNode) {
				node.apply(t, "{apiVersion: v1, kind: ConfigMap, "+
					"metadata: {name: antrea-config, namespace: kube-system}, "+
					"data: {antrea-agent.conf: 'trafficEncryptionMode: ipsec'}}")
			}},
		"cookies like ours": {"cookie=0x105020000000000,priority=999,tcp,tp_dst=8080,actions=drop", "antrea-wg0",
			func(t *testing.T, node *realNode) {
				node.run(t, "ovs-vsctl", "--db=unix:"+node.options.Database, "add-port", "br-int", "antrea-gw0", "--",
					"set", "interface", "antrea-gw0", "type=internal")
				node.run(t, "ip", "link", "add", "antrea-wg0", "type", "bridge")
			}},
		"no right to look": {antreaFlow, "cannot tell what they protect", func(t *testing.T, node *realNode) {
			roles, err := apiserver.ReadRoles(bytes.ReplaceAll(deploy.Agent, []byte("antrea-config"), []byte("other")))
			NewWithT(t).Expect(errors.Join(err, node.api.Restrict("n1", deploy.AgentAccount, roles))).To(Succeed())
		}},
	} {
		t.Run(name, func(t *testing.T) {
			g := NewWithT(t)
			node := newNode(t, "takeover")
			ofctl := func(args ...string) string {
				return node.run(t, append([]string{"ovs-ofctl", "-O", "OpenFlow15", "--no-stats", args[0],
					"unix:" + node.options.OpenFlow}, args[1:]...)...)
			}
			ofctl("add-flow", c.flow)
			c.prepare(t, node)
			before := ofctl("dump-flows")
			stop := start(t, node.options)
			g.Eventually(func(g Gomega) {
				answer, err := http.Get("http://" + node.options.MetricsAddress + "/readyz")
				g.Expect(err).NotTo(HaveOccurred())
				defer answer.Body.Close()
				g.Expect(answer.StatusCode).To(Equal(http.StatusServiceUnavailable))
				g.Expect(io.ReadAll(answer.Body)).To(And(ContainSubstring(c.reason),
					ContainSubstring("dropAntreaProtection")))
			}, "1m", "20ms").Should(Succeed())
			stop()
			g.Expect(ofctl("dump-flows")).To(Equal(before))
			g.Expect(node.run(t, "iptables-save")).NotTo(ContainSubstring("TOWTANK"))

			node.options.Settings.DropAntreaProtection = true
			stop = start(t, node.options)
			settled(t, node.options.StatusSocket, node.api)
			g.Expect(ofctl("dump-flows")).NotTo(ContainSubstring("priority=999"))
			stop()

			// A node that was taken over no longer needs the setting.
			node.options.Settings.DropAntreaProtection = false
			start(t, node.options)
			settled(t, node.options.StatusSocket, node.api)
		})
	}
}
