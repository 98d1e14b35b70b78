package cli_test

import (
	"path/filepath"
	"strings"
	"testing"

	"towtank/lib/slow"
)

func agentSettings(name, namespace, text string) string {
	return "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: " + name + ", namespace: " + namespace +
		"}, data: {settings.yaml: '" + text + "'}}\n"
}

// A deny line passes only if the settings in the input enforce the policy, or if the user gives --enforce.
func TestTryFollowsTheModeOfPolicies(t *testing.T) {
	slow.Test(t)
	const agents = "---\n{apiVersion: v1, kind: Pod, metadata: {name: agent, namespace: kube-system, labels: " +
		"{app.kubernetes.io/component: agent}}, spec: {hostNetwork: true, containers: [{name: c, image: c}], " +
		"volumes: [{name: v, configMap: {name: towtank-agent-5f7}}]}}\n"
	usual := func(text string) string { return agentSettings("towtank-agent", "kube-system", text) }
	audit := usual("networkPolicy: audit")
	enforce := usual("networkPolicy: enforce")
	with := func(text string) string { return usual("{networkPolicy: enforce, " + text + "}") }
	const encrypted = "encryption: required, clusterCIDRs: "
	const node = "---\n{apiVersion: v1, kind: Node, metadata: {name: n1}, spec: {podCIDR: 10.8.1.0/24}, " +
		"status: {addresses: [{type: InternalIP, address: 10.1.0.1}]}}\n"
	windows := strings.NewReplacer("n1", "w1, labels: {kubernetes.io/os: windows}", "10.8.1", "10.9.1", "10.1.0.1",
		"10.1.0.2", "spec: {", "spec: {taints: [{key: os, effect: NoSchedule}], ").Replace(node)
	const missing = "kube-system/towtank-agent-5f7, which Towtank's agents mount"
	const daemonSet = "---\n{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: agent, namespace: kube-system}, " +
		"spec: {selector: {matchLabels: &l {app.kubernetes.io/component: agent}}, template: {metadata: {labels: *l}, " +
		"spec: {hostNetwork: true, containers: [{name: c, image: c}], " +
		"volumes: [{name: v, configMap: {name: towtank-agent-5f7}}]}}}}\n"
	mounted := agentSettings("towtank-agent-5f7", "kube-system", "networkPolicy: enforce")
	newer := strings.NewReplacer("name: agent,", "name: newer,", "-5f7", "").Replace(agents)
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
		{"no mode", usual("proxyAll: true"), "", 0, "blocked"},
		{"an empty mode", usual("networkPolicy: null"), "", 0, "blocked"},
		{"a wrong resolver", usual("{networkPolicy: audit, resolvers: [a_b]}"), "", 2, `resolvers`},
		{"a misspelt setting", with("resolver: []"), "", 2, `unknown setting "resolver"`},
		{"a misspelt setting, with the flag", with("resolver: []"), "--enforce", 0, "agents would not start"},
		{"a wrong duration", with("minDomainTTL: soon"), "", 2, `minDomainTTL "soon"`},
		{"encryption without networks", with("encryption: required"), "", 2, "needs clusterCIDRs"},
		{"encryption", with(encrypted+"[10.8.0.0/16]") + node, "", 0, "encryption is not simulated"},
		{"a Pod CIDR left out", with(encrypted+"[10.9.0.0/16]") + node, "", 2, "the Pod CIDR of node n1"},
		{"a node without an agent", with(encrypted+"[10.8.0.0/16]") + node + windows, "", 0, "are met"},
		{"a node among the Pods", with(encrypted+"[10.0.0.0/12]") + node, "", 2, "the address of node n1"},
		{"a wrong mode", usual("networkPolicy: [audti]"), "", 2, `audti`},
		{"no YAML", usual("{networkPolicy: audit"), "", 2, "ConfigMap kube-system/towtank-agent"},
		{"a copy elsewhere", agentSettings("towtank-agent", "old", "networkPolicy: enforce") + audit, "", 1, "is ✓"},
		{"a generated name", enforce + agents + strings.Replace(mounted, "enforce", "off", 1), "", 1, "is ✓"},
		{"agents with their settings", agents + mounted, "", 0, "All expectations are met"},
		{"agents without settings", agents, "", 1, "default/db: the input lacks ConfigMap " + missing},
		{"agents without settings, with the flag", agents, "--enforce", 0, "Notes: the input lacks ConfigMap"},
		{"a DaemonSet without settings", daemonSet, "", 1, missing},
		{"agents with other settings", agents + enforce, "", 1, missing},
		{"some agents without settings", newer + enforce + agents, "", 1, missing},
		{"some agents that audit", agents + mounted + newer + audit, "", 1, "networkPolicy is audit"},
	} {
		t.Run(c.name, func(t *testing.T) {
			args := append([]string{"try", "-", "--expect", expect}, strings.Fields(c.flags)...)
			code, out, errs := call(t, twoTiers+fromWeb(8080)+c.settings, args...)
			if code != c.code {
				t.Errorf("status %d, want %d: %s%s", code, c.code, out, errs)
			}
			contains(t, "the output", strings.Join(strings.Fields(out+errs), " "), c.want)
		})
	}

	before := filepath.Join(dir(t, map[string]string{"old.yaml": twoTiers + fromWeb(8080) + audit}), "old.yaml")
	trace := []string{"trace", before, "default/job-0", "default/db-0:8080"}
	_, out, _ := call(t, "", trace...)
	contains(t, "the trace", out, "verdict: ok")
	_, out, _ = call(t, "", append(trace, "--enforce")...)
	contains(t, "the trace with the flag", out, "verdict: drop")

	for _, c := range []struct {
		name, input, flags string
		code               int
		want               string
	}{
		{"enforcement begins", fromWeb(8080) + enforce, "", 1, "LOST"},
		{"nothing changes", fromWeb(8080) + audit, "", 0, "the versions are compared twice"},
		{"a policy changes", fromWeb(9090) + audit, "", 1, "was ✓, is blocked if policies were enforced"},
		{"a policy changes, with the flag", fromWeb(9090) + audit, "--enforce", 1, "LOST"},
	} {
		t.Run(c.name, func(t *testing.T) {
			args := append([]string{"try", "-", "--against", before}, strings.Fields(c.flags)...)
			code, out, errs := call(t, twoTiers+c.input, args...)
			if code != c.code {
				t.Errorf("status %d, want %d: %s%s", code, c.code, out, errs)
			}
			contains(t, "the output", unwrapped(out), c.want)
		})
	}
}

// Agents that do not start connect nothing, even if there are no policies.
func TestTryRefusesWrongSettingsWithoutPolicies(t *testing.T) {
	code, _, errs := call(t, twoTiers+agentSettings("towtank-agent", "kube-system", "encryption: requried"), "try", "-")
	if code != 2 {
		t.Errorf("status %d, want 2: %s", code, errs)
	}
	contains(t, "the error", errs, `encryption "requried"`)
}

// Wrong settings in the earlier version neither block their repair nor hide a loss.
func TestGateAcceptsTheRepairOfSettings(t *testing.T) {
	version := func(text string) string {
		return twoTiers + fromWeb(8080) + agentSettings("towtank-agent", "kube-system", text)
	}
	for earlier, want := range map[string]int{
		"{networkPolicy: enforce, resolver: []}": 0,
		"{networkPolicy: audit, resolver: []}":   1,
		"networkPolicy: enfroce":                 1,
	} {
		before := filepath.Join(dir(t, map[string]string{"old.yaml": version(earlier)}), "old.yaml")
		code, out, errs := call(t, version("networkPolicy: enforce"), "try", "-", "--against", before)
		if code != want {
			t.Errorf("%s: status %d, want %d: %s%s", earlier, code, want, out, errs)
		}
	}
}

// The agents' networks may be the only sign that the cluster has IPv6.
func TestTryTakesIPv6FromTheSettings(t *testing.T) {
	const policy = "---\n{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: " +
		"{name: closed}, spec: {tier: Admin, priority: 1, subject: {namespaces: {matchLabels: " +
		"{kubernetes.io/metadata.name: default}}}, egress: [{action: Deny, to: [{networks: [0.0.0.0/0]}]}]}}\n"
	expect := filepath.Join(dir(t, map[string]string{"e.txt": "deny default/job -> default/db"}), "e.txt")
	const four, six = "10.96.0.0/12", `"fd00:96::/112"`
	for _, c := range []struct {
		networks, flags string
		code            int
		clusterIP       string
	}{
		{"serviceCIDRs: [" + four + "]", "", 0, "10."},
		{"serviceCIDRs: [" + four + ", " + six + "]", "", 1, "10."},
		{"serviceCIDRs: [" + four + ", " + six + "], wrong: 1", "--enforce", 1, "10."},
		{`clusterCIDRs: [10.244.0.0/16, "fd00:244::/56"]`, "", 1, "10."},
		{"serviceCIDRs: [" + six + ", " + four + "]", "", 1, "fd"},
		{"serviceCIDRs: [" + six + "]", "", 1, "fd"},
	} {
		settings := agentSettings("towtank-agent", "kube-system", "{networkPolicy: enforce, "+c.networks+"}")
		args := append([]string{"try", "-", "--expect", expect}, strings.Fields(c.flags)...)
		code, out, errs := call(t, twoTiers+policy+settings, args...)
		if code != c.code {
			t.Errorf("%+v: status %d: %s%s", c, code, out, errs)
		}
		contains(t, "the output", strings.Join(strings.Fields(out), " "), "db NodePort "+c.clusterIP)
	}
}

// A gate still checks the policies of a cluster that does not enforce them, and says in which mode it has failed.
func TestGateChecksBothModes(t *testing.T) {
	slow.Test(t)
	const marker = "if policies were enforced"
	mode := func(name string) string {
		return agentSettings("towtank-agent", "kube-system", "networkPolicy: "+name)
	}
	good, bad := twoTiers+fromWeb(8080), twoTiers+fromWeb(9090)
	withoutService, _, _ := strings.Cut(twoTiers, "apiVersion: v1\nkind: Service")
	t.Chdir(dir(t, map[string]string{
		"audit.yaml": good + mode("audit"), "enforce.yaml": good + mode("enforce"), "open.yaml": twoTiers,
		"allow.txt":    "allow default/web -> default/db:8080",
		"both.txt":     "allow default/web -> default/db:8080\ndeny default/job -> default/db",
		"ignore.txt":   "ignore * -> default/db",
		"misspelt.txt": "allow default/wbe -> default/db",
		"down.txt":     "allow default/web -> default/db:8080\ndeny default/web -> svc/default/down",
	}))
	const down = "---\n{apiVersion: v1, kind: Service, metadata: {name: down}, " +
		"spec: {selector: {app: none}, ports: [{port: 80}]}}\n"
	checkGates(t, []gateCase{
		{"allow holds", good + mode("audit"), "--expect allow.txt", 0, "All expectations are met", marker},
		{"allow would fail", bad + mode("audit"), "--expect allow.txt", 1,
			"allow.txt:1: allow default/web -> default/db:8080: " + marker + ": ", "All expectations are met"},
		{"allow would fail, off", bad + mode("off"), "--expect allow.txt --json", 1, marker, `"ok":true`},
		{"allow with the flag", bad + mode("audit"), "--expect allow.txt --enforce", 1, "is blocked", marker},
		{"allow fails in both modes", good + mode("audit"), "--expect misspelt.txt", 1, "has no client", marker},
		{"deny fails as it is", good + mode("audit"), "--expect both.txt", 1, "both.txt:2: ", marker},
		{"deny holds as it is", good + down + mode("audit"), "--expect down.txt --against audit.yaml", 0,
			"All expectations are met", "down.txt:2"},
		{"allow in a comparison", bad + mode("audit"), "--expect allow.txt --against audit.yaml", 1,
			"Some expectations are not met", "All expectations are met"},
		{"a loss", bad + mode("audit"), "--against audit.yaml", 1, "1 lost " + marker, "Nobody loses"},
		{"the line of a loss", bad + mode("audit"), "--against audit.yaml", 1,
			"LOST Deployment default/web -> Service default/db:80/tcp: was ✓, is blocked " + marker, "GAINED"},
		{"a loss in JSON", bad + mode("off"), "--against audit.yaml --json", 1, `"ifEnforced":true`, `"ok":true`},
		{"a loss in SARIF", bad + mode("audit"), "--against audit.yaml --format sarif", 1,
			"is blocked " + marker, "GAINED"},
		{"a loss in Markdown", bad + mode("audit"), "--against audit.yaml --format markdown", 1,
			"| blocked " + marker + " |", "passed"},
		{"a first policy", good + mode("audit"), "--against open.yaml", 1, "is blocked " + marker, "GAINED"},
		{"enforcement ends", bad + mode("audit"), "--against enforce.yaml", 1, "is blocked " + marker, "Nobody loses"},
		{"an accepted loss", bad + mode("audit"), "--against audit.yaml --expect ignore.txt", 0, "Nobody", "LOST"},
		{"a loss in both modes", withoutService + fromWeb(8080) + mode("audit"), "--against audit.yaml --json", 1,
			`"what":"lost"`, "ifEnforced"},
		{"writing a file", good + mode("audit"), "--format expect", 0, "Add --enforce both to write", marker},
	}...)
}

// agentsOf returns a DaemonSet of agents that mount the ConfigMap of the same name.
func agentsOf(name string) string {
	return "---\n{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: " + name + ", namespace: kube-system}, " +
		"spec: {selector: {matchLabels: &l {app.kubernetes.io/component: agent}}, template: {metadata: {labels: *l}, " +
		"spec: {hostNetwork: true, containers: [{name: c, image: c}], " +
		"volumes: [{name: v, configMap: {name: " + name + "}}]}}}}\n"
}

func agentsIn(name, mode string) string {
	return agentsOf(name) + agentSettings(name, "kube-system", "networkPolicy: "+mode)
}

type gateCase struct {
	name, input, flags string
	code               int
	want, not          string
}

// checkGates runs try on each input. Its output must have the text want, and lack the text not unless that is empty.
func checkGates(t *testing.T, cases ...gateCase) {
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			code, out, errs := call(t, c.input, append([]string{"try", "-"}, strings.Fields(c.flags)...)...)
			text := strings.Join(strings.Fields(out+errs), " ")
			if code != c.code || !strings.Contains(text, c.want) || (c.not != "" && strings.Contains(text, c.not)) {
				t.Errorf("status %d, want %d with %q and without %q:\n%s%s", code, c.code, c.want, c.not, out, errs)
			}
		})
	}
}

// The earlier version may have delivered what its policies deny, so a change of the agents' settings can lose that.
func TestEarlierModeIsNotKnown(t *testing.T) {
	slow.Test(t)
	const name, assumed = "towtank-agent", "so that version is simulated without enforcement"
	good, bad := twoTiers+fromWeb(8080), twoTiers+fromWeb(9090)
	canary := agentsIn(name+"-canary", "enforce")
	unknown, mixed := good+agentsOf(name), good+agentsIn(name, "audit")+canary
	enforce := good + agentsIn(name, "enforce")
	t.Chdir(dir(t, map[string]string{"unknown.yaml": unknown, "mixed.yaml": mixed}))
	checkGates(t, []gateCase{
		{"enforcement may begin", enforce, "--against unknown.yaml", 1, "LOST Deployment default/job", ""},
		{"the reason", enforce, "--against unknown.yaml", 1, assumed, ""},
		{"with the flag", enforce, "--against unknown.yaml --enforce", 0, "Nobody loses", assumed},
		{"another absent ConfigMap", good + agentsOf(name+"-5f7"), "--against unknown.yaml", 1, assumed, ""},
		{"the same absent ConfigMap", unknown, "--against unknown.yaml", 0, "in both versions, the input lacks", ""},
		{"a policy changes", bad + agentsOf(name), "--against unknown.yaml", 1, "LOST Deployment default/web", assumed},
		{"audit", good + agentsIn(name, "audit"), "--against unknown.yaml", 0, "Nobody loses", ""},
		{"a canary stays", mixed, "--against mixed.yaml", 0, "Nobody loses", assumed},
		{"all nodes follow a canary", enforce + canary, "--against mixed.yaml", 1, "LOST Deployment default/job", ""},
	}...)
}

// A canary blocks connections on its nodes, while the other nodes still deliver them.
func TestAgentsWithDifferentModes(t *testing.T) {
	audit := twoTiers + fromWeb(8080) + agentsIn("towtank-agent", "audit")
	canary := "towtank-agent-canary"
	mixed := audit + agentsIn(canary, "enforce")
	t.Chdir(dir(t, map[string]string{"audit.yaml": audit, "deny.txt": "deny default/job -> default/db"}))
	checkGates(t,
		gateCase{"a canary starts", mixed, "--against audit.yaml", 1, "LOST Deployment default/job", "if policies"},
		gateCase{"a canary of unknown mode", audit + agentsOf(canary), "--against audit.yaml", 1, "LOST", ""},
		gateCase{"a canary that audits", audit + agentsIn(canary, "audit"), "--against audit.yaml", 0, "0 lost", ""},
		gateCase{"deny", mixed, "--expect deny.txt", 1, "is audit in ConfigMap kube-system/towtank-agent,", ""},
		gateCase{"deny with the flag", mixed, "--expect deny.txt --enforce", 0, "All expectations are met", ""},
		gateCase{"a wrong mode", audit + agentsIn(canary, "enfroce"), "", 2, `networkPolicy "enfroce"`, ""})
}

func TestSettingsAreNotLeftOut(t *testing.T) {
	input := twoTiers + fromWeb(8080) + agentsIn("towtank-agent", "enforce")
	checkGates(t,
		gateCase{"alone", input, "", 0, "blocked", "ConfigMap"},
		gateCase{"with a canary", input + agentsIn("towtank-agent-canary", "enforce"), "", 0, "blocked", "ConfigMap"},
		gateCase{"with another", input + agentSettings("other", "default", ""), "", 0, "1 ConfigMap (no effect", ""})
}

func TestTryTellsAPodsAddressFromItsNodes(t *testing.T) {
	input := twoTiers + agentSettings("towtank-agent", "kube-system", "{trafficMode: noEncap, noSNAT: true}")
	for source, want := range map[string]int{"pod": 0, "node": 1} {
		files := dir(t, map[string]string{"e.txt": "allow default/web -> outside as " + source})
		code, out, errs := call(t, input, "try", "-", "--expect", filepath.Join(files, "e.txt"))
		if code != want {
			t.Errorf("as %s: status %d, want %d: %s%s", source, code, want, out, errs)
		}
	}
}

// Agents accept these entries, which match no address. A chart renders the first from an empty list item.
func TestTryAcceptsUnusualNetworksInSettings(t *testing.T) {
	for _, entry := range []string{"null", `""`, `"::ffff:192.0.2.0/120"`} {
		input := twoTiers + agentSettings("towtank-agent", "kube-system", "exceptCIDRs: ["+entry+"]")
		if code, out, errs := call(t, input, "try", "-"); code != 0 {
			t.Errorf("%s: status %d: %s%s", entry, code, out, errs)
		}
	}
}
