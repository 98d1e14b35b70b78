package cli

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/internal/diagnose/bundle"
)

// readableShop is the scenario of realShop without the node that cannot be read.
func readableShop(commands string) string {
	return strings.Replace(fmt.Sprintf(shopScenario, commands), "nodes n1 n2 n3", "nodes n1 n2", 1)
}

// unpackBundle makes a new current directory with the bundle of a cluster, a policy, expectations and ConfigMaps.
func unpackBundle(t *testing.T, s *bundle.Source) (unpacked string) {
	g := NewWithT(t)
	dir := t.TempDir()
	g.Expect(exec.Command("tar", "-xzf", bundleOf(t, s), "-C", dir).Run()).To(Succeed())
	t.Chdir(dir)
	files := map[string]string{
		"closed.yaml": "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: all}, " +
			"spec: {podSelector: {}}}",
		"deny.txt": "deny default/client -> default/web", "allow.txt": "allow default/client -> default/web",
	}
	for _, mode := range []string{"audit", "enforce"} {
		files[mode+".yaml"] = "{apiVersion: v1, kind: ConfigMap, metadata: {name: towtank-agent, " +
			"namespace: kube-system}, data: {settings.yaml: 'networkPolicy: " + mode + "'}}"
	}
	for name, text := range files {
		g.Expect(os.WriteFile(name, []byte(text), 0o600)).To(Succeed())
	}
	return "towtank-bundle"
}

func setMode(t *testing.T, unpacked, node, from, to string) {
	g := NewWithT(t)
	name := filepath.Join(unpacked, "nodes", node, "node.json")
	data, err := os.ReadFile(name)
	old := fmt.Appendf(nil, "%q", from)
	g.Expect(string(data), err).To(ContainSubstring(string(old)))
	g.Expect(os.WriteFile(name, bytes.ReplaceAll(data, old, fmt.Appendf(nil, "%q", to)), 0o600)).To(Succeed())
}

func TestModesOfABundle(t *testing.T) {
	g := NewWithT(t)
	s, _ := realCluster(t, readableShop(""))
	b := unpackBundle(t, s)
	const marker = "if policies were enforced"

	// A ConfigMap that ends enforcement does not hide what a policy would lose.
	g.Expect(outputOf(t, exitFailed, "try", b, "closed.yaml", "audit.yaml", "--against", b)).
		To(ContainSubstring(marker))

	// If only some nodes enforce policies, all simulated nodes do.
	setMode(t, b, "n1", "enforce", "audit")
	g.Expect(outputOf(t, exitFailed, "try", b, "closed.yaml", "--expect", "allow.txt")).To(And(
		ContainSubstring("is blocked"), ContainSubstring("networkPolicy is not enforce on n1")))

	// If none does, the bundle is tested only in that mode. An agent without the setting enforces nothing.
	setMode(t, b, "n2", "enforce", "audit")
	g.Expect(outputOf(t, exitOK, "try", b, "closed.yaml", "--against", b, "--expect", "allow.txt")).To(
		ContainSubstring("they cannot make this comparison fail"))
	g.Expect(outputOf(t, exitFailed, "try", b, "closed.yaml", "--against", b, "--enforce")).
		To(ContainSubstring("LOST"))
	setMode(t, b, "n1", "audit", "")
	g.Expect(outputOf(t, exitFailed, "try", b, "closed.yaml", "--expect", "deny.txt")).To(And(
		ContainSubstring("networkPolicy is off"), ContainSubstring("is ✓")))
}

func TestTraceFollowsTheModeOfABundle(t *testing.T) {
	g := NewWithT(t)
	const closed = "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: all}, " +
		"spec: {podSelector: {}}}\n"
	s, _ := realCluster(t, readableShop("")+closed)
	b := unpackBundle(t, s)
	trace := []string{"trace", b, "default/client", "svc/default/web"}
	g.Expect(outputOf(t, exitOK, trace...)).To(ContainSubstring("verdict: drop"))

	s, _ = realCluster(t, strings.Replace(readableShop(""), "option ", "option networkPolicy=audit ", 1)+closed)
	unpackBundle(t, s) // under the same name, in a new current directory
	g.Expect(outputOf(t, exitOK, trace...)).To(ContainSubstring("verdict: ok"))
	g.Expect(outputOf(t, exitOK, append(trace, "--enforce")...)).To(ContainSubstring("verdict: drop"))
}

// The agent of a node that was not read may not enforce policies, as one of version 0.1 does not.
func TestUnreadNodesFailDenyLines(t *testing.T) {
	g := NewWithT(t)
	s, _ := realShop(t, "")
	b := unpackBundle(t, s)
	gate := []string{"try", b, "closed.yaml", "--expect", "deny.txt"}
	g.Expect(outputOf(t, exitFailed, gate...)).To(ContainSubstring("default/web: the settings of n3 were not read"))
	outputOf(t, exitOK, append(gate, "--enforce")...)
	g.Expect(outputOf(t, exitFailed, append(gate, "enforce.yaml")...)).
		To(ContainSubstring("the settings of n3 were not"))
	outputOf(t, exitOK, "try", b, "closed.yaml")

	// The ConfigMap may be what makes n3 enforce the policy.
	unchanged := []string{"try", b, "closed.yaml", "--against", b, "--against", "closed.yaml"}
	outputOf(t, exitOK, unchanged...)
	g.Expect(outputOf(t, exitFailed, append(unchanged, "enforce.yaml")...)).To(ContainSubstring("LOST"))

	g.Expect(os.RemoveAll(filepath.Join(b, "nodes"))).To(Succeed())
	g.Expect(outputOf(t, exitFailed, gate...)).To(ContainSubstring("the settings of n1 and 2 more were not read"))
}

// Agents restart when a ConfigMap changes their mode, which overwrites flows that were changed by hand.
func TestANewModeDropsTheDifferencesOfABundle(t *testing.T) {
	g := NewWithT(t)
	s, _ := realCluster(t, readableShop("host n2 : ovs-ofctl del-flows br-int table=40,ip,nw_dst=10.10.2.2"))
	b := unpackBundle(t, s)
	const open = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: open}, " +
		"spec: {podSelector: {}, ingress: [{}]}}"
	g.Expect(os.WriteFile("open.yaml", []byte(open), 0o600)).To(Succeed())
	g.Expect(outputOf(t, exitFailed, "try", b, "open.yaml", "enforce.yaml")).To(ContainSubstring("lacks a flow"))
	g.Expect(outputOf(t, exitOK, "try", b, "open.yaml", "audit.yaml")).NotTo(ContainSubstring("lacks a flow"))
}

// A bundle does not say what its agents mount. The agents in the files replace those of the same DaemonSet only.
func TestAgentsInFilesWithABundle(t *testing.T) {
	g := NewWithT(t)
	s, _ := realCluster(t, readableShop(""))
	b := unpackBundle(t, s)
	const agents = "---\n{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: %s, namespace: kube-system}, " +
		"spec: {selector: {matchLabels: &l {app.kubernetes.io/component: agent}}, template: {metadata: {labels: *l}, " +
		"spec: {hostNetwork: true, containers: [{name: c, image: c}], volumes: [{name: v, configMap: {name: %s}}]}}}}\n"
	const settings = "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: %s}, " +
		"data: {settings.yaml: 'networkPolicy: %s'}}\n"
	const usual, hashed = "towtank-agent", "towtank-agent-5f7"
	enforcing := fmt.Sprintf(settings, hashed+", namespace: kube-system", "enforce")
	for name, text := range map[string]string{
		"agents.yaml": fmt.Sprintf(agents, usual, usual), "bare.yaml": fmt.Sprintf(settings, usual, "audit"),
		"hashed.yaml": fmt.Sprintf(agents, usual, hashed) + enforcing,
		"canary.yaml": fmt.Sprintf(agents, "canary", hashed) + enforcing,
	} {
		g.Expect(os.WriteFile(name, []byte(text), 0o600)).To(Succeed())
	}
	deny := func(code int, files ...string) string {
		out := outputOf(t, code, append([]string{"try", b, "closed.yaml", "--expect", "deny.txt"}, files...)...)
		return strings.Join(strings.Fields(out), " ")
	}
	const missing = "default/web: the input lacks ConfigMap kube-system/towtank-agent,"
	g.Expect(deny(exitFailed, "bare.yaml")).To(ContainSubstring("networkPolicy is audit"))
	g.Expect(deny(exitFailed, "agents.yaml")).To(ContainSubstring(missing))
	g.Expect(deny(exitFailed, "agents.yaml", "bare.yaml")).To(And(ContainSubstring(missing),
		ContainSubstring("no agent mounts ConfigMap default/towtank-agent")))
	g.Expect(deny(exitOK, "hashed.yaml", "audit.yaml")).To(ContainSubstring("no agent mounts"))
	g.Expect(deny(exitFailed, "canary.yaml", "audit.yaml")).To(ContainSubstring("networkPolicy is audit"))
	deny(exitOK, "agents.yaml", "enforce.yaml")
	deny(exitOK, "canary.yaml")

	setMode(t, b, "n1", "enforce", "audit")
	setMode(t, b, "n2", "enforce", "audit")
	g.Expect(deny(exitFailed, "canary.yaml")).To(ContainSubstring("networkPolicy is audit in the bundle"))
	deny(exitOK, "canary.yaml", "enforce.yaml")
	deny(exitOK, "hashed.yaml")
	outputOf(t, exitFailed, "try", b, "closed.yaml", "agents.yaml", "--against", b, "--against", "closed.yaml")
}

// A node that was not read may enforce policies although the others do not.
func TestUnreadNodesMayEnforce(t *testing.T) {
	g := NewWithT(t)
	s, _ := realShop(t, "")
	b := unpackBundle(t, s)
	setMode(t, b, "n1", "enforce", "audit")
	setMode(t, b, "n2", "enforce", "audit")
	const marker = "if policies were enforced"
	g.Expect(outputOf(t, exitFailed, "try", b, "closed.yaml", "--expect", "allow.txt")).To(ContainSubstring(marker))
	g.Expect(outputOf(t, exitFailed, "try", b, "closed.yaml", "--against", b)).To(ContainSubstring(marker))
	g.Expect(outputOf(t, exitFailed, "try", b, "closed.yaml", "--expect", "deny.txt")).To(ContainSubstring("is ✓"))
	outputOf(t, exitOK, "try", b, "closed.yaml", "--against", b, "--against", "closed.yaml")
}
