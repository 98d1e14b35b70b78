package cli_test

import (
	"regexp"
	"strings"
	"testing"
)

func TestTryStrict(t *testing.T) {
	policy := func(meta, spec string) string {
		return "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: " + meta + "}, spec: {" +
			spec + "}}\n"
	}
	ignoring := func(name, ids string) string { return name + ", annotations: {towtank/ignore: '" + ids + "'}" }
	const ghost, other = "{from: [{podSelector: {matchLabels: {app: ghost}}}]}", "{ports: [{port: 81}]}"
	admits := func(meta string, rules ...string) string {
		return api + policy(meta, "podSelector: {}, ingress: ["+strings.Join(rules, ", ")+"]")
	}
	closed := policy("closed", "podSelector: {}, policyTypes: [Egress]")
	release := "---\n{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: r}}\n"
	for _, c := range []struct {
		name, before, after, flags string
		code                       int
		want                       string
	}{
		{"a warning", "", admits("p", ghost), "", 0, `matches nothing.*\[selector-matches-nothing\]`},
		{"a warning fails", "", admits("p", ghost), "--strict", 1, `\[selector-matches-nothing\]`},
		{"no warning", "", admits("p", other), "--strict", 0, `✓`},
		{"a flag", "", admits("p", ghost), "--strict --disable selector-matches-nothing", 0, `✓`},
		{"a misspelt flag", "", api, "--disable dns-blokced", 2, `did you mean "dns-blocked"`},
		{"an error cannot be turned off", "", api, "--disable connection-fails", 2, `which is an error`},
		{"an annotation", "", admits(ignoring("p", "selector-matches-nothing"), ghost), "--strict", 0, `✓`},
		{"an unused annotation", "", admits(ignoring("p", "dns-blocked"), other), "--strict", 1,
			`dns-blocked has no finding about this object \[ignore-unused\]`},
		{"an annotation of one workload", "", closed + deployment("a") +
			strings.Replace(deployment("b"), "name: b", "name: "+ignoring("b", "dns-blocked"), 1), "--strict", 1,
			`DNS is cut off for Deployment default/a: `},
		{"unread input", "", api + release, "--strict", 1, `HelmRelease default/r only refers.*\[input-not-read\]`},
		{"JSON", "", admits("p", ghost), "--json", 0,
			`"checks":\[{"check":"selector-matches-nothing","level":"warning","object":"NetworkPolicy default/p"`},
		{"SARIF", "", admits("p", ghost), "--format sarif", 0,
			`(?s)"check": "selector-matches-nothing".*"ruleId": "warning"`},

		{"a new warning", admits("p", other), admits("p", other, ghost), "--strict", 1, `\[selector-matches-nothing\]`},
		{"an old warning that has moved", admits("p", ghost), "\n\n" + admits("p", other, ghost), "--strict", 0,
			`1 that the earlier version has too`},
		{"an old warning of a plan", api + api, "\n" + api + api, "--strict", 0, `2 that the earlier version has too`},
		{"one more workload suffers", closed + deployment("a"), closed + deployment("a") + deployment("b"), "--strict",
			1,
			`DNS is cut off for Deployment default/b: `},
		{"an old warning in SARIF", admits("p", ghost), admits("p", ghost), "--format sarif --strict", 0,
			`"results": \[\]`},
		{"a broken Service", api, api + service("db", ""), "--strict", 1, `^BROKEN`},
		{"a Service that was broken before", api + service("db", ""), api + service("db", "") + deployment("a"),
			"--strict", 0, ` 0 new and broken`},

		{"a rollout as SARIF", "", api, "--rollout --format sarif", 1, `"ruleId": "rollout-loses-`},
		{"a rollout as Markdown", "", api, "--rollout --format markdown", 1, `(?s)failed.*Errors.*rollout-loses-`},
	} {
		t.Run(c.name, func(t *testing.T) {
			args := append([]string{"try", "-"}, strings.Fields(c.flags)...)
			if c.before != "" {
				args = append(args, "--against", write(t, "old.yaml", c.before))
			}
			code, out, errs := call(t, c.after, args...)
			if code != c.code || !regexp.MustCompile(c.want).MatchString(unwrapped(out)+errs) {
				t.Errorf("status %d, want %d and %s:\n%.3000s%s", code, c.code, c.want, out, errs)
			}
		})
	}
}

func TestTrySeenAsFindings(t *testing.T) {
	flow := `{"verdict":"FORWARDED","IP":{"source":"10.0.0.1","destination":"10.0.0.2"},"Type":"L3_L4",` +
		`"l4":{"TCP":{"source_port":40000,"destination_port":81,"flags":{"SYN":true}}},"is_reply":false,` +
		`"source":{"namespace":"default","pod_name":"a-0","workloads":[{"name":"a","kind":"Deployment"}]},` +
		`"destination":{"namespace":"default","pod_name":"api-0","workloads":[{"name":"api","kind":"Deployment"}]},` +
		`"time":"2026-01-01T00:00:00Z","node_name":"n1"}` + "\n"
	closed := "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p}, " +
		"spec: {podSelector: {}}}\n"
	for format, want := range map[string]string{"sarif": `"ruleId": "connection-lost"`, "markdown": "LOST default/a"} {
		code, out, errs := call(t, deployment("a")+api+closed, "try", "-", "--seen", write(t, "flows.json", flow),
			"--format", format)
		contains(t, format, out+errs, want)
		if code != 1 {
			t.Errorf("%s: status %d", format, code)
		}
	}
}

// An unset variable in a script must not skip the gate.
func TestTryRefusesAnEmptyExpect(t *testing.T) {
	if code, _, errs := call(t, api, "try", "-", "--expect", ""); code != 2 || !strings.Contains(errs, "empty value") {
		t.Errorf("status %d: %s", code, errs)
	}
}

// The last line of a run that fails must not read like a pass.
func TestTryStrictSaysWhyItFails(t *testing.T) {
	file := write(t, "needs.txt", "allow default/a -> default/api:81\ndeny default/a -> default/api\n")
	for _, format := range []string{"text", "markdown"} {
		code, out, _ := call(t, deployment("a")+api, "try", "-", "--expect", file, "--strict", "--format", format)
		contains(t, format, out, "fails because --strict accepts no warning: undeclared-connection-open")
		if code != 1 || strings.Contains(out, "All expectations are met") {
			t.Errorf("status %d:\n%s", code, out)
		}
	}
}
