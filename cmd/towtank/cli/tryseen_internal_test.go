package cli

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/agent/observe/flowrecord"
)

// The bundle comes from a cluster that only audits policies. They must still be tested, or every change would pass.
func TestSuggestAndTrySeenOnABundle(t *testing.T) {
	g := NewWithT(t)
	dir := t.TempDir()
	s, _ := realCluster(t, readableShop(""))
	g.Expect(exec.Command("tar", "-xzf", bundleOf(t, s), "-C", dir).Run()).To(Succeed())
	unpacked := filepath.Join(dir, "towtank-bundle")
	write := func(name string, data []byte) string {
		g.Expect(os.WriteFile(filepath.Join(dir, name), data, 0o600)).To(Succeed())
		return filepath.Join(dir, name)
	}
	const closed = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: all}, " +
		"spec: {podSelector: {}}}"
	deny := write("deny.txt", []byte("deny default/client -> default/web"))
	gate := []string{"try", unpacked, write("closed.yaml", []byte(closed)), "--expect", deny}
	settings := func(mode string) string {
		return write(mode+".yaml", []byte("{apiVersion: v1, kind: ConfigMap, metadata: {name: towtank-agent, "+
			"namespace: kube-system}, data: {settings.yaml: 'networkPolicy: "+mode+"'}}"))
	}
	outputOf(t, exitOK, gate...)
	g.Expect(outputOf(t, exitFailed, append(gate, settings("audit"))...)).To(ContainSubstring("is ✓"))
	for _, node := range []string{"n2", "n1"} {
		name := filepath.Join("towtank-bundle/nodes", node, "node.json")
		data, err := os.ReadFile(filepath.Join(dir, name))
		g.Expect(string(data), err).To(ContainSubstring(`"enforce"`))
		write(name, bytes.ReplaceAll(data, []byte(`"enforce"`), []byte(`"audit"`)))
		g.Expect(outputOf(t, exitFailed, gate...)).To(MatchRegexp(`networkPolicy is (audit|not enforce on n2)`))
		outputOf(t, exitOK, append(gate, "--enforce")...)
	}
	outputOf(t, exitOK, append(gate, settings("enforce"))...)
	pod := func(name string) flowrecord.End {
		return flowrecord.End{Namespace: "default", Kind: "Pod", Workload: name}
	}
	file := flowrecord.File{
		Nodes: []flowrecord.Node{{Name: "n1", Seconds: 90}, {Name: "n2", Seconds: 80}, {Name: "n3", Seconds: 70}},
		Connections: []flowrecord.Count{{Count: 2, Edge: flowrecord.Edge{Client: pod("client"), Server: pod("web"),
			Protocol: "TCP", Port: 8080, Service: "default/web", ServicePort: 80, Verdict: flowrecord.Allowed}}}}
	write("towtank-bundle/"+flowrecord.BundleFile, file.Encode())

	var out, report bytes.Buffer
	code := Main([]string{"suggest", unpacked, "--seen", unpacked}, strings.NewReader(""), &out, &report)
	g.Expect(code).To(Equal(exitOK), report.String())
	g.Expect(report.String()).To(ContainSubstring("Connections from Pods that no rule names."))
	policies := write("policies.yaml", out.Bytes())
	g.Expect(outputOf(t, exitOK, "try", unpacked, policies, "--seen", unpacked)).To(And(
		ContainSubstring("n2: recorded for 1m20s; no record lost"), ContainSubstring("1 kept, 0 lost")))
	gate = []string{"try", unpacked, policies, "--seen", unpacked, "--expect",
		write("back.txt", []byte("deny default/web -> default/client"))}
	g.Expect(outputOf(t, exitFailed, gate...)).To(ContainSubstring("--enforce"))
	outputOf(t, exitOK, append(gate, "--enforce")...)
	wrong := write("wrong.yaml", bytes.ReplaceAll(out.Bytes(), []byte("8080"), []byte("80")))
	g.Expect(outputOf(t, exitFailed, "try", unpacked, wrong, "--seen", unpacked, "--json")).To(
		HavePrefix(`{"ok":false,"connections":[{"what":"lost","from":"default/client"`))

	file.Nodes[2].Unread = "timeout"
	partial := write("partial.json", file.Encode())
	g.Expect(outputOf(t, exitFailed, "try", unpacked, "--seen", partial)).To(ContainSubstring("n3 was not read"))
	outputOf(t, exitOK, "try", unpacked, "--seen", partial, "--allow-gaps")
	outputOf(t, exitInvalid, "try", unpacked, "--seen", "testdata/format-1.tar.gz")
	outputOf(t, exitInvalid, "try", unpacked, "--seen", "")
	outputOf(t, exitInvalid, "try", unpacked, "--seen", partial, "--against", unpacked)
	outputOf(t, exitInvalid, "suggest", unpacked, "--expect", "")
}
