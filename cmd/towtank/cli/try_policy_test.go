package cli_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// twoTiers is web and db, two Pods each, and a job.
var twoTiers = func() (text string) {
	for i, name := range []string{"web", "db", "job"} {
		text += fmt.Sprintf(`apiVersion: apps/v1
kind: Deployment
metadata: {name: %s}
spec:
  replicas: %d
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s}}
    spec: {containers: [{name: c, image: c, ports: [{containerPort: 8080}, {containerPort: 9090}]}]}
---
`, name, 2-i/2)
	}
	return text + "apiVersion: v1\nkind: Service\nmetadata: {name: db}\n" +
		"spec: {type: NodePort, selector: {app: db}, ports: [{port: 80, targetPort: 8080}]}\n"
}()

func policyOf(app, rest string) string {
	return fmt.Sprintf("---\napiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: %s}\n"+
		"spec:\n  podSelector: {matchLabels: {app: %[1]s}}\n  %s\n", app, rest)
}

func fromWeb(port int) string {
	return policyOf("db",
		fmt.Sprintf("ingress: [{from: [{podSelector: {matchLabels: {app: web}}}], ports: [{port: %d}]}]",
			port))
}

// cellsOf returns the cells of a row, by the columns' headings and without the numbers of their reasons.
func cellsOf(out, row string) (cells string) {
	split := regexp.MustCompile(`   +`).Split
	var headings []string
	for line := range strings.Lines(regexp.MustCompile(` \(\d\)`).ReplaceAllString(out, "")) {
		switch words := split(strings.TrimSpace(line), -1); {
		case strings.HasPrefix(line, "TO "):
			headings = words
		case words[0] == row && len(words) == len(headings):
			var all []string
			for i := 1; i < len(words); i++ {
				all = append(all, strings.TrimPrefix(headings[i], "default/")+": "+words[i])
			}
			slices.Sort(all)
			cells = strings.Join(all, ", ")
		}
	}
	return cells
}

func TestTryShowsWhatPoliciesBlock(t *testing.T) {
	code, out, errs := call(t, twoTiers+fromWeb(8080), "try", "-")
	if code != 0 || errs != "" || strings.Contains(out, "Warnings") || strings.Contains(out, "Left out") {
		t.Errorf("status %d: %s%s", code, out, errs)
	}
	for row, want := range map[string]string{
		"Service default/db:80/tcp": "db-0: blocked 1 of 2, ext: blocked, job-0: blocked, web-0: ✓",
		"default/db-0":              "db-0: blocked, ext: -, job-0: blocked, web-0: blocked 2 of 4",
		"default/job-0":             "db-0: ✓, ext: -, job-0: -, web-0: ✓",
	} {
		if got := cellsOf(out, row); got != want {
			t.Errorf("%s: found %s, want %s\n%s", row, got, want, out)
		}
	}
	contains(t, "stdout", unwrapped(out),
		"(1) NetworkPolicy default/db denies all ingress except from Pods with app=web in "+
			"namespace default on 8080/TCP.\n")

	office := policyOf("job", "egress: [{ports: [{port: 443}]}]") +
		strings.Replace(policyOf("db", "ingress: [{from: [{ipBlock: {cidr: 198.51.100.0/24}}]}]"), "name: db",
			"name: o", 1)
	_, scenario, _ := call(t, twoTiers+fromWeb(8080)+office, "try", "--scenario", "-")
	if code, out, errs := call(t, "", "run", write(t, "tried.scenario", scenario)); code != 0 {
		t.Errorf("the table as a scenario: status %d: %s%s", code, out, errs)
	}
}

func TestAgainstShowsWhatAPolicyCutsOff(t *testing.T) {
	for _, c := range []struct {
		before, after string
		code          int
		want          string
	}{
		{"", fromWeb(8080), 1,
			"Deployment default/job, a Pod in another namespace (assumed) -> Service default/db:80/tcp: was ✓, is " +
				"blocked"},
		{"", fromWeb(8080), 1, "Cause: NetworkPolicy default/db is new."},
		{fromWeb(9090), fromWeb(8080), 1,
			"LOST      Deployment default/web -> Pods of Deployment default/db on 9090/tcp: was ✓, is blocked"},
		{fromWeb(8080), "", 0, "Cause: NetworkPolicy default/db is gone."},
	} {
		code, out, errs := call(t, twoTiers+c.after, "try", "-", "--against", write(t, "old.yaml", twoTiers+c.before))
		if code != c.code || !strings.Contains(out, c.want) {
			t.Errorf("status %d, want %d and %q:\n%s%s", code, c.code, c.want, out, errs)
		}
	}
}

func TestTryWarnsOfTheUsualMistakes(t *testing.T) {
	const dns = "egress: [{to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}], " +
		"ports: [{port: 53, protocol: UDP}]}]"
	out := tried(t, twoTiers+fromWeb(80)+policyOf("web", "policyTypes: [Egress]")+policyOf("job", dns)+
		policyOf("wbe", "ingress: [{from: [{namespaceSelector: {matchLabels: {team: x}}}]}]"))
	_, warnings, _ := strings.Cut(out, "Warnings:\n")
	want := "  stdin:43: DNS is cut off for Deployment default/web: NetworkPolicy default/web denies all egress. " +
		"Allow port 53, UDP and TCP, of the Pods with k8s-app=kube-dns in namespace kube-system [dns-blocked]\n" +
		"  stdin:41: NetworkPolicy default/db: spec.ingress[0].ports[0]: 80/TCP is a port of Service default/db; " +
		"policies see that of its Pods, 8080 [policy-names-service-port]\n" +
		"  stdin:61: NetworkPolicy default/wbe: spec.podSelector: matches nothing: there are no Pods with app=wbe " +
		"in namespace default [selector-matches-nothing]\n" +
		"\nNotes:\n  stdin:62: NetworkPolicy default/wbe: spec.ingress[0].from[0]: matches nothing: there are no " +
		"Pods in namespaces with team=x [selector-matches-nothing]\n"
	if warnings != want {
		t.Errorf("found\n%s\nwant\n%s", warnings, want)
	}
}

func TestTryTakesClusterPoliciesAndDoubtsOthers(t *testing.T) {
	input := twoTiers + `---
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: shut}
spec:
  {tier: Baseline, priority: 3, subject: {namespaces: {}}, egress: [{action: Deny, to: [{networks: [0.0.0.0/0]}]}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: old, uid: "1"}
spec: {podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 10.10.0.1/16}}]}]}
`
	out := tried(t, input)
	contains(t, "stdout", out, "ClusterNetworkPolicy shut (Baseline, priority 3) denies egress: spec.egress[0] is a "+
		"Deny for 0.0.0.0/0.")
	if got, want := cellsOf(out, "outside the cluster"),
		"db-0: blocked, ext: -, job-0: blocked, web-0: blocked"; got != want {
		t.Errorf("found %s, want %s", got, want)
	}
	out = tried(t, input+`---
{apiVersion: projectcalico.org/v3, kind: NetworkPolicy, metadata: {name: a}}
---
{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: a}}
`)
	contains(t, "stdout", out, "1 CiliumNetworkPolicy, 1 NetworkPolicy of projectcalico.org (not enforced here;")
	if got, want := cellsOf(out, "outside the cluster"), "db-0: ?, ext: -, job-0: ?, web-0: ?"; got != want {
		t.Errorf("found %s, want %s", got, want)
	}
}

func TestTraceDoubtsWhatTryDoubts(t *testing.T) {
	for policy, why := range map[string]string{
		"---\n{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: a}}\n": "CiliumNetworkPolicy",
		policyOf("db", "ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8}}]}]"):                "made up the addresses",
	} {
		code, out, errs := call(t, twoTiers+policy, "trace", "-", "default/web-0", "svc/default/db")
		contains(t, "stdout", strings.Join(strings.Fields(out), " "), "verdict: unknown", why)
		if code != 1 {
			t.Errorf("status %d: %s%s", code, out, errs)
		}
	}
}

func TestTryRefusesWhatHasNothingToTry(t *testing.T) {
	const release = "{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: site}, spec: {}}"
	for _, args := range [][]string{{"try", "-"}, {"try", "-", "--against", write(t, "old.yaml", release)}} {
		code, out, errs := call(t, release, args...)
		if code != 2 || out != "" || !strings.Contains(errs, "HelmRelease") {
			t.Errorf("%v: status %d: %s%s", args, code, out, errs)
		}
	}
}

func TestTryWritesAndChecksExpectations(t *testing.T) {
	code, text, errs := call(t, twoTiers+fromWeb(8080), "try", "-", "--format", "expect")
	contains(t, "the file", text+errs, "\nallow  default/web -> default/db:8080\n", "\ndeny   * -> *\n")
	file := write(t, "needs.txt", text)
	open := write(t, "open.yaml", twoTiers)
	for _, c := range []struct {
		input string
		args  []string
		code  int
		want  string
	}{
		{twoTiers + fromWeb(8080), []string{"--expect", file}, 0, "Service default/db"},
		{twoTiers + fromWeb(8080), []string{"--expect", file, "--against", open}, 0, "EXPECTED "},
		{twoTiers + fromWeb(9090), []string{"--expect", file}, 1,
			"allow default/web -> svc/default/db:80: web -> Service"},
		{twoTiers, []string{"--expect", file, "--format", "sarif"}, 1, "expectation-not-met"},
		{twoTiers, []string{"--expect", write(t, "bad.txt", "\nalow a/b -> c/d")}, 2, `bad.txt:2: found "alow"`},
		{twoTiers, []string{"--expect", write(t, "empty.txt", "# nothing\n")}, 2, "found no expectation"},
		{twoTiers, []string{"--format", "html"}, 2, "allowed: text, json, markdown"},
	} {
		got, out, errs := call(t, c.input, append([]string{"try", "-"}, c.args...)...)
		if code != 0 || got != c.code || !strings.Contains(unwrapped(out)+errs, c.want) {
			t.Errorf("%v: status %d, want %d and %q:\n%s%s", c.args, got, c.code, c.want, out, errs)
		}
	}
}
