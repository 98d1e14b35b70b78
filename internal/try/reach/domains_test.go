package reach_test

import (
	"cmp"
	"fmt"
	"maps"
	"strings"
	"testing"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/try/gate"
	"towtank/internal/try/reach"
	"towtank/internal/try/replay"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// egressPolicy returns a ClusterNetworkPolicy for the Pods with the label app=name. Its last rule is a Deny.
func egressPolicy(name string, rules ...string) string {
	return fmt.Sprintf("---\n{apiVersion: policy.networking.k8s.io/v1beta1, kind: ClusterNetworkPolicy,\n"+
		"  metadata: {name: %s}, spec: {tier: Admin, priority: 5,\n"+
		"  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: %[1]s}}}},\n"+
		"  egress: [%s {action: Deny, to: [{networks: [0.0.0.0/0]}]}]}}\n", name, strings.Join(rules, ""))
}

const acceptDNS = "{action: Accept, to: [{pods: {namespaceSelector: {}, " +
	"podSelector: {matchLabels: {k8s-app: kube-dns}}}}]},"

func acceptNames(names string) string {
	return "{action: Accept, to: [{domainNames: [" + names + "]}], " +
		"protocols: [{tcp: {destinationPort: {number: 443}}}]},"
}

func words(text string) string { return strings.Join(strings.Fields(text), " ") }

// The workload web may use DNS and reach two names. mute has the same rule without DNS, own uses another name server,
// other has a rule for another name, and deaf may reach any address but not DNS.
var named = strings.Replace(deployment("web", 2, "", ""), "image: x,", "image: x, env: ["+
	"{name: A, value: 'https://api.example.com/v1'}, {name: B, value: 'https://pay.example.org'}],", 1) +
	deployment("mute", 1, "", "") + deployment("other", 1, "", "") + deployment("deaf", 1, "", "") +
	deployment("own", 1, "dnsPolicy: Default,", "") + deployment("free", 1, "", "") +
	egressPolicy("web", acceptDNS, acceptNames(`API.example.com., "*.cdn.example"`)) +
	egressPolicy("mute", acceptNames("api.example.com")) +
	egressPolicy("own", acceptDNS, acceptNames("api.example.com")) +
	egressPolicy("other", acceptDNS, acceptNames("x.cdn.example")) +
	egressPolicy("deaf", "{action: Accept, to: [{networks: [0.0.0.0/0]}], "+
		"protocols: [{tcp: {destinationPort: {number: 443}}}]},")

func TestDomainNames(t *testing.T) {
	p, live := build(t, named, 1)
	table, err := reach.Find(live, reach.Options{Plan: p})
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]string{}
	for _, row := range table.Rows {
		for _, app := range []string{"web", "mute", "own", "other", "deaf", "free"} {
			for _, c := range table.Clients {
				if c.Workload == "Deployment default/"+app {
					got[row.To] += string(row.From(c.Name).Verdict) + " "
				}
			}
		}
	}
	for to, want := range map[string]string{
		"api.example.com:443/tcp": "reached blocked unknown blocked unknown reached ",
		"*.cdn.example:443/tcp":   "reached blocked blocked blocked unknown reached ",
		"x.cdn.example:443/tcp":   "reached blocked blocked reached unknown reached ",
		"pay.example.org:443/tcp": "blocked blocked blocked blocked unknown reached ",
	} {
		if got[to] != want {
			t.Errorf("%s: got %q, want %q", to, got[to], want)
		}
	}
	text := words(table.String())
	for part, want := range map[string]bool{"api.example.com:443 ← web": true, "svc/kube-system": false,
		"configured to dial pay.example.org:443 (env B)": true, "configured to dial api.example.com": false} {
		if strings.Contains(text, part) != want {
			t.Errorf("want %t that the output has %q", want, part)
		}
	}
	if !table.OK || t.Failed() {
		t.Fatal(table)
	}
	// The probes of the cells give the same verdicts in a scenario, with the invariants.
	file, err := lang.Parse("probes", table.WithProbes(p.File, false).Format())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := runner.Run(file, runner.Options{NoEnd: true}, mustPass{t: t}); err != nil {
		t.Fatal(err)
	}
}

type mustPass struct {
	runner.Discard
	t *testing.T
}

func (m mustPass) Step(s runner.Step) {
	if s.Outcome == runner.Fail {
		m.t.Errorf("%s: %s", s.Text, s.Detail)
	}
}

func (m mustPass) Invariant(i runner.Invariant) { m.t.Errorf("%+v", i) }

func TestExpectationsWithDomainNames(t *testing.T) {
	input := named + deployment("old", 1, "", "") + service("db", "old", "", "{port: 80}") +
		egressPolicy("old", acceptDNS, "{action: Accept, to: [{networks: [52.0.0.0/8]}]},")
	lines := []struct {
		text string
		met  bool
	}{
		{"allow default/web -> api.example.com:443", true},
		{"allow default/web -> a.b.cdn.example:443", true},
		{"allow default/web -> api.example.com:80", false},
		{"allow default/web -> cdn.example:443", false},
		{"allow default/mute -> api.example.com:443", false},
		{"allow default/other -> *.cdn.example:443", false},
		{"deny default/web -> evil.example.net", true},
		{"deny default/deaf -> evil.example.net", false},
		{"deny default/old -> evil.example.net", false},
		{"deny default/free -> evil.example.net", false},
		{"deny default/mute -> db.default", false},
		{"deny default/mute -> outside", true},
		{"deny default/web -> outside", false},
	}
	file := ""
	for _, l := range lines {
		file += l.text + "\n"
	}
	table := expecting(t, input, file)
	for i, l := range lines {
		if strings.Contains(fmt.Sprint(table.Unmet), fmt.Sprintf("needs.txt:%d:", i+1)) == l.met {
			t.Errorf("%s: want met=%t in\n%s", l.text, l.met, strings.Join(table.Unmet, "\n"))
		}
	}
	written := expecting(t, named, "#").Expectations()
	if unmet := expecting(t, named, written).Unmet; unmet != nil || !strings.Contains(written, "api.example.com:443") {
		t.Errorf("%s\n%s", written, strings.Join(unmet, "\n"))
	}
}

func TestLostDomainName(t *testing.T) {
	web := deployment("web", 1, "", "")
	_, changes := against(t, web+egressPolicy("web", acceptDNS, acceptNames("a.example.com, b.example.com")),
		web+egressPolicy("web", acceptDNS, acceptNames("b.example.com")), "")
	const want = "LOST Deployment default/web -> a.example.com on 443/tcp: was ✓, is blocked"
	if changes.OK || len(changes.Changes) != 1 || changes.Changes[0].String() != want {
		t.Errorf("want only %s in\n%s", want, changes)
	}
}

// All connections go to one address, so an answer for one name must not count for the next connection.
func TestReplayByName(t *testing.T) {
	var uses []flowrecord.Count
	want := map[string]string{}
	for _, c := range [][4]string{
		{"web", "api.example.com", "52.1.1.1", replay.Kept},
		{"web", "b.example.com", "52.1.1.1", gate.Lost},
		{"web", "", "52.1.1.1", gate.Lost},
		{"web", "img.cdn.example", "52.1.1.1", replay.Kept},
		{"mute", "api.example.com", "52.1.1.1", gate.Lost},
		{"picky", "api.example.com", "60.1.1.1", gate.Lost},
		{"picky", "img.cdn.example", "52.1.1.1", replay.Kept},
	} {
		uses = append(uses, usedByName(c[0], c[1], c[2], 443))
		want[fmt.Sprintf("default/%s %s:443", c[0], cmp.Or(c[1], c[2]))] = c[3]
	}
	result := replayed(t, named+limited("picky", "", onNetwork("Deny", "60.0.0.0/8", 0),
		acceptNames(`api.example.com, "*.cdn.example"`)), "", uses...)
	got := map[string]string{}
	for _, u := range result.Connections {
		got[u.From+" "+u.To] = u.Verdict
	}
	want["default/mute dns"] = gate.Lost
	if !maps.Equal(got, want) {
		t.Errorf("got %v\nwant %v\n%s", got, want, result)
	}
}
