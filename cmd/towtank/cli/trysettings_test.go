package cli_test

import (
	"path/filepath"
	"strings"
	"testing"
)

func agentSettings(name, namespace, text string) string {
	return "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: " + name + ", namespace: " + namespace +
		"}, data: {settings.yaml: '" + text + "'}}\n"
}

// A deny line passes only if the settings in the input enforce the policy, or if the user gives --enforce.
func TestTryFollowsTheModeOfPolicies(t *testing.T) {
	const agents = "---\n{apiVersion: v1, kind: Pod, metadata: {name: agent, namespace: kube-system, labels: " +
		"{app.kubernetes.io/component: agent}}, spec: {hostNetwork: true, containers: [{name: c, image: c}], " +
		"volumes: [{name: v, configMap: {name: towtank-agent-5f7}}]}}\n"
	usual := func(text string) string { return agentSettings("towtank-agent", "kube-system", text) }
	audit, enforce := usual("networkPolicy: audit"), usual("networkPolicy: enforce")
	expect := filepath.Join(dir(t, map[string]string{"e.txt": "deny default/job -> default/db"}), "e.txt")
	for _, c := range []struct {
		name, settings, flags string
		code                  int
		want                  string
	}{
		{"enforce", enforce, "", 0, "blocked"},
		{"audit", audit, "", 1, "networkPolicy is audit, so your agents block nothing"},
		{"audit with the flag", audit, "--enforce", 0, "The results show what enforcing would do"},
		{"off", usual("networkPolicy: off"), "", 1, "networkPolicy is off"},
		{"no mode", usual("proxyAll: true"), "", 1, "networkPolicy is off"},
		{"a wrong resolver", usual("{networkPolicy: audit, resolvers: [a_b]}"), "", 1, "resolvers is not valid"},
		{"a wrong mode", usual("networkPolicy: [audti]"), "", 2, `networkPolicy: found "[audti]"`},
		{"no YAML", usual("{networkPolicy: audit"), "", 2, "ConfigMap kube-system/towtank-agent"},
		{"a copy elsewhere", agentSettings("towtank-agent", "old", "networkPolicy: enforce") + audit, "", 1, "is ✓"},
		{"a generated name", enforce + agents + agentSettings("towtank-agent-5f7", "kube-system", ""), "", 1, "is ✓"},
		{"agents without settings", agents, "", 0, "the input lacks the ConfigMap"},
	} {
		t.Run(c.name, func(t *testing.T) {
			args := append([]string{"try", "-", "--expect", expect}, strings.Fields(c.flags)...)
			code, out, errs := call(twoTiers+fromWeb(8080)+c.settings, args...)
			if code != c.code {
				t.Errorf("status %d, want %d: %s%s", code, c.code, out, errs)
			}
			contains(t, "the output", unwrapped(out)+errs, c.want)
		})
	}

	before := filepath.Join(dir(t, map[string]string{"old.yaml": twoTiers + fromWeb(8080) + audit}), "old.yaml")
	trace := []string{"trace", before, "default/job-0", "default/db-0:8080"}
	_, out, _ := call("", trace...)
	contains(t, "the trace", out, "verdict: ok")
	_, out, _ = call("", append(trace, "--enforce")...)
	contains(t, "the trace with the flag", out, "verdict: drop")

	for _, c := range []struct {
		name, input, flags string
		code               int
		want               string
	}{
		{"enforcement begins", fromWeb(8080) + enforce, "", 1, "LOST"},
		{"a policy changes", fromWeb(9090) + audit, "", 0, "they cannot make this comparison fail"},
		{"a policy changes, with the flag", fromWeb(9090) + audit, "--enforce", 1, "LOST"},
	} {
		t.Run(c.name, func(t *testing.T) {
			args := append([]string{"try", "-", "--against", before}, strings.Fields(c.flags)...)
			code, out, errs := call(twoTiers+c.input, args...)
			if code != c.code {
				t.Errorf("status %d, want %d: %s%s", code, c.code, out, errs)
			}
			contains(t, "the output", unwrapped(out), c.want)
		})
	}
}
