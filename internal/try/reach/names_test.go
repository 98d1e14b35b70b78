package reach_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/try/checks"
	"towtank/internal/try/facts"
	"towtank/internal/try/format"
	"towtank/internal/try/gate"
	"towtank/internal/try/paths"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/internal/try/recording"
	"towtank/internal/try/replay"
	"towtank/scenarios/lang"
)

// onNetwork is a rule for a network, on a TCP port unless that is 0.
func onNetwork(action, network string, port int) string {
	protocols := ""
	if port != 0 {
		protocols = fmt.Sprintf(", protocols: [{tcp: {destinationPort: {number: %d}}}]", port)
	}
	return fmt.Sprintf("{action: %s, to: [{networks: ['%s']}]%s},", action, network, protocols)
}

// limited returns a workload that may reach only DNS and the targets of rules. more holds further fields of
// its Pod spec.
func limited(name, more string, rules ...string) string {
	return deployment(name, 1, more, "") + egressPolicy(name, append([]string{acceptDNS}, rules...)...)
}

// lineCase is a line of expectations, and a pattern for the reason why it is not met. The pattern is "" if it is met.
type lineCase struct{ line, unmet string }

func checkLines(t *testing.T, input string, lines ...lineCase) *format.Table {
	t.Helper()
	file := ""
	for _, l := range lines {
		file += l.line + "\n"
	}
	table := expecting(t, input, file)
	for i, l := range lines {
		pattern := fmt.Sprintf("^needs.txt:%d: .*%s", i+1, l.unmet)
		if l.unmet == "" {
			pattern = "!" + pattern
		}
		matches(t, strings.Join(table.Unmet, "\n"), []string{pattern})
	}
	return table
}

func TestTheAddressOfANameIsNotKnown(t *testing.T) {
	api := acceptNames("api.example.com")
	input := twoNodes + limited("picky", "", onNetwork("Deny", "60.0.0.0/8", 0), api) +
		limited("guarded", "", onNetwork("Deny", "10.0.0.0/8", 0), onNetwork("Deny", "169.254.169.254/32", 0), api,
			acceptNames("db.internal")) +
		limited("sql", "", onNetwork("Accept", "52.0.0.0/8", 5432)) + limited("plain", "", api) +
		limited("wide", "", onNetwork("Deny", "192.0.0.0/3", 0), onNetwork("Accept", "0.0.0.0/0", 0)) +
		limited("passing", "", onNetwork("Pass", "52.0.0.0/8", 0)) + egressOnly("passing", "")
	checkLines(t, input,
		lineCase{"deny default/picky -> 60.0.0.0/8", ""},
		lineCase{"allow default/picky -> api.example.com:443", `in 60.0.0.0/8.* picky .*egress\[1\] is a Deny`},
		lineCase{"allow default/guarded -> api.example.com:443", ""},
		lineCase{"deny default/guarded -> 52.0.0.0/8", "db.internal, which may have an address in 52.0.0.0/8"},
		lineCase{"allow default/guarded -> db.internal:443", "in 10.0.0.0/8"},
		lineCase{"deny default/sql -> db.example.com", `on 5432/tcp is \?.* sql allows egress by spec.egress\[1\]`},
		lineCase{"allow default/sql -> 52.0.0.0/8:5432", ""},
		lineCase{"deny default/sql -> outside", ""},
		lineCase{"allow default/plain -> api.example.com:443", ""},
		lineCase{"deny default/plain -> 52.0.0.0/8", ""},
		lineCase{"deny default/wide -> evil.example.net", "in 192.0.0.0/3"},
		lineCase{"deny default/passing -> evil.example.net", ""})

	// This client may reach everything except one network, and the name resolves into that network.
	input += limited("open", "", api, onNetwork("Deny", "60.0.0.0/8", 0), onNetwork("Accept", "0.0.0.0/0", 0))
	written := expecting(t, input, "#").Expectations()
	if unmet := expecting(t, input, written).Unmet; unmet != nil {
		t.Errorf("%s\n%s", written, strings.Join(unmet, "\n"))
	}

	other := onNetwork("Accept", "52.0.0.0/8", 443)
	_, changes := against(t, limited("web", "", other, api), limited("web", "", other), "")
	matches(t, changes.String(), []string{`^LOST .* api.example.com on 443/tcp`})
}

func usedByName(client, name, address string, port uint16) flowrecord.Count {
	server := seenAt(address)
	server.Name = name
	return used(seenPod(client), server, port, "")
}

func replayed(t *testing.T, input, expect string, uses ...flowrecord.Count) *replay.Result {
	t.Helper()
	file := flowrecord.File{Nodes: []flowrecord.Node{{Name: "n1", Seconds: 90}}, Connections: uses}
	rec, err := recording.Read(recording.File{Name: "seen.json", Data: file.Encode()})
	if err != nil {
		t.Fatal(err)
	}
	p, live := build(t, input, 1)
	result, err := replay.Replay(live, paths.Options{Plan: p, Expect: expectations(t, expect)}, rec, false,
		checks.Options{})
	if err != nil {
		t.Fatal(err)
	}
	return result
}

func TestRecordedAddressesOfNames(t *testing.T) {
	input := limited("web", "", onNetwork("Deny", "60.0.0.0/8", 0), acceptNames(`api.example.com, "*.cdn.example"`))
	result := replayed(t, input, "allow default/web -> api.example.com:443\ndeny default/web -> 100.64.0.0/10",
		usedByName("web", "api.example.com", "52.1.1.1", 443), usedByName("web", "a.cdn.example", "100.64.1.1", 443))
	matches(t, strings.Join(result.Unmet, "\n"),
		[]string{`!^needs.txt:1:`, `^needs.txt:2: .* recorded connection .* a.cdn.example:443 at 100.64.1.1 is ✓`})
}

// A certain verdict about a domain name matches the switches at any public address of the name. An unknown verdict
// differs between addresses. Odd seeds have only IPv6.
func TestGeneratedNames(t *testing.T) {
	found := map[facts.Verdict]bool{}
	for seed := range max(seeds()/2, 2) {
		r := rand.New(rand.NewPCG(seed, 46))
		one := func(of ...string) string { return of[r.IntN(len(of))] }
		input := twoNodes
		all := "0.0.0.0/0"
		networks := []string{"52.0.0.0/8", "52.1.0.0/16", "60.0.0.0/8"}
		addresses := []string{"52.9.9.9", "52.1.9.9", "60.9.9.9", "70.9.9.9"}
		if seed%2 == 1 {
			input = node("one", "'fd00:7::1'", "'fd00:200:1::/64'")
			all = "::/0"
			networks = []string{"2600::/16", "2600:1::/32", "2a00::/16"}
			addresses = []string{"2600:9::9", "2600:1::9", "2a00::9", "2c00::9"}
		}
		const workloads, name = 5, "api.example.com"
		for i := range workloads {
			var rules []string
			for range 1 + r.IntN(3) {
				rules = append(rules, one(acceptNames(one(name, `"*.example.com"`, "b.example.org")),
					onNetwork(one("Accept", "Deny", "Pass"), one(networks...), []int{0, 443, 80}[r.IntN(3)])))
			}
			input += limited(fmt.Sprint("app", i), "", append(rules, onNetwork("Deny", all, 0))...)
		}
		table := expecting(t, input, "ignore * -> "+name+":443")
		var uses []flowrecord.Count
		for i := range workloads {
			for _, a := range addresses {
				uses = append(uses, usedByName(fmt.Sprint("app", i), name, a, 443))
			}
		}
		real := map[string]facts.Verdict{}
		for _, u := range replayed(t, input, "", uses...).Connections {
			verdict := map[string]facts.Verdict{replay.Kept: facts.Reached, gate.Lost: facts.Blocked}[u.Verdict]
			if real[u.From] != "" && verdict != "" {
				verdict = facts.Unknown
			}
			real[u.From] = verdict
		}
		for _, row := range table.Rows {
			for _, c := range table.Clients {
				if row.To != name+":443/tcp" {
					continue
				}
				got, want := row.From(c.Name).Verdict, real[strings.TrimPrefix(c.Workload, "Deployment ")]
				found[got] = true
				if got != want {
					t.Errorf("seed %d: %s is %q, want %q\n%s\n%s", seed, c.Name, got, want, table, input)
				}
			}
		}
	}
	if len(found) != 3 {
		t.Errorf("found only the verdicts %v", found)
	}
}

func TestWhichNamesAreOutside(t *testing.T) {
	const noTarget = "the input has no target"
	input := limited("web", "", acceptNames("idx.svc.pinecone.io, a.b.1x, get.pkg.dev, '*.git.example'")) +
		object("v1", "Service", "postgres, namespace: eu", "spec: {ports: [{port: 5432}]}") +
		limited("odd", "", acceptNames("140.82.112.3, postgres.eu"))
	table := checkLines(t, input,
		lineCase{"allow default/web -> get.pkg.dev:443", ""},
		lineCase{"deny default/web -> pkg.dev", noTarget},
		lineCase{"deny default/web -> pkg.dev.", ""},
		lineCase{"deny default/web -> postgres.eu", noTarget},
		lineCase{"deny default/web -> postgress.eu", noTarget},
		lineCase{"deny default/web -> db-0.postgres.eu", noTarget},
		lineCase{"deny default/web -> europa.eu.", ""},
		lineCase{"deny default/web -> eu.db", noTarget},
		lineCase{"deny default/web -> web.default", noTarget},
		lineCase{"deny default/web -> postgres.eu.svc.corp.example.", noTarget},
		lineCase{"deny outside -> example.com", "nothing leads from that client"},
		lineCase{"allow default/web -> *.git.example:443", ""},
		lineCase{"deny default/web -> gist.git.example", "line 12 allows"},
		lineCase{"deny default/web -> *.git.example", ""},
		lineCase{"deny default/web -> outside", "idx.svc.pinecone.io on 443/tcp is ✓"})
	matches(t, table.String(), []string{`a.b.1x on 443/tcp is ✓`, `140.82.112.3 is not a domain name`,
		`postgres.eu does not match Service eu/postgres`, `only IPv4 was tested`})
}

func TestNamesWithoutARule(t *testing.T) {
	const noTarget = "the input has no target"
	checkLines(t, client("web")+object("v1", "Service", "postgres, namespace: prod", "spec: {ports: [{port: 5432}]}"),
		lineCase{"allow default/web -> pkg.go.dev:443, hooks.foo.app:443, db.corp:5432", ""},
		lineCase{"deny default/web -> db.qa", noTarget},
		lineCase{"deny default/web -> main.postgres.prod", noTarget},
		lineCase{"deny default/web -> db-0.postgres.prdo", noTarget},
		lineCase{"deny default/web -> postgres.prod.scv", noTarget})
}

func TestDeniedNameMayBePrivate(t *testing.T) {
	input := twoNodes + limited("sql", "", onNetwork("Accept", "172.20.0.0/16", 5432),
		onNetwork("Accept", "169.254.0.0/16", 80), onNetwork("Accept", "10.96.0.10/32", 80)) +
		limited("guarded", "", onNetwork("Deny", "172.16.0.0/12", 0), acceptNames("db.example.com")) +
		limited("plain", "", acceptNames("db.example.com"))
	checkLines(t, input,
		lineCase{"deny default/sql -> db.example.com:5432", "may have an address in 172.20.0.0/16"},
		lineCase{"deny default/sql -> db.example.com:80", ""},
		lineCase{"allow default/guarded -> db.example.com:443", ""},
		lineCase{"deny default/plain -> 172.20.0.0/16", ""})
}

// Networks that the rules of a port treat alike are judged once, and the result applies to each of them.
func TestEquivalentNetworks(t *testing.T) {
	input := twoNodes + limited("web", "", onNetwork("Deny", "52.3.0.0/16", 80), onNetwork("Deny", "52.4.0.0/16", 443),
		acceptNames("api.example.com"))
	checkLines(t, input,
		lineCase{"deny default/web -> 52.1.0.0/16", "api.example.com, which may have an address in 52.1.0.0/16"},
		lineCase{"deny default/web -> 52.3.0.0/16", "api.example.com, which may have an address in 52.3.0.0/16"},
		lineCase{"deny default/web -> 52.4.0.0/16", ""},
		lineCase{"allow default/web -> api.example.com:443", "in 52.4.0.0/16"})
}

func TestDeniedHostOfAnAlias(t *testing.T) {
	const alias = "{action: Accept, to: [{domainNames: [git.default.svc.cluster.local]}]},"
	input := limited("web", "", alias) + limited("job", "", alias) + limited("closed", "") + client("free") +
		object("v1", "Service", "git", "spec: {type: ExternalName, externalName: git.example.com}")
	checkLines(t, input,
		lineCase{"deny default/web -> git.example.com:22", "Service default/git is an alias"},
		lineCase{"deny default/job -> *.example.com", "Service default/git is an alias"})
	checkLines(t, input,
		lineCase{"allow default/job, default/web -> svc/default/git", ""},
		lineCase{"allow default/free -> git.example.com", ""},
		lineCase{"deny default/* -> git.example.com", ""})
}

func aliasFor(name, target string) string {
	return object("v1", "Service", name, "spec: {type: ExternalName, externalName: "+target+"}")
}

func TestAliasWithoutRulesForNames(t *testing.T) {
	input := twoNodes + client("free") + client("other") + limited("closed", "") + aliasFor("git", "git.example.com") +
		limited("sql", "", onNetwork("Accept", "172.20.0.0/16", 22)) +
		aliasFor("inner", "db.prod.svc.cluster.local") + aliasFor("loop", "loop.default.svc.cluster.local")
	checkLines(t, input,
		lineCase{"deny default/free -> svc/default/git", "is ✓"},
		lineCase{"allow default/other -> svc/default/git:22", ""},
		lineCase{"deny default/closed -> svc/default/git", ""},
		lineCase{"deny default/sql -> svc/default/git", "may have an address in 172.20.0.0/16"},
		lineCase{"deny default/free -> svc/default/inner", "alias of db.prod.svc.cluster.local, and is not tested"},
		lineCase{"deny default/free -> svc/default/loop", "is not tested"})
}

func TestAliasOfAnAlias(t *testing.T) {
	input := aliasFor("git", "git.example.com") + aliasFor("code", "git.default.svc.cluster.local") +
		limited("shut", "")
	for _, name := range []string{"a", "b", "c", "d"} {
		input += limited(name, "", acceptNames("code.default.svc.cluster.local"))
	}
	checkLines(t, input,
		lineCase{"deny default/a -> git.example.com", "Service default/code is an alias"},
		lineCase{"deny default/b -> svc/default/git", "Service default/code is an alias"},
		lineCase{"deny default/c -> outside", "code.default.svc.cluster.local on 443/tcp is ✓"},
		lineCase{"allow default/d -> svc/default/code:443", ""},
		lineCase{"deny default/shut -> svc/default/code, svc/default/git, git.example.com", ""})
}

// A wildcard in a rule opens the ExternalName Services below it, and with them their hosts.
func TestWildcardRuleForAliases(t *testing.T) {
	for _, entry := range []string{"*.default.svc.cluster.local", "*.cluster.local", "*.default.svc.k8s.corp",
		"*.svc.k8s.corp", "*.svc.k8s.example.net", "*.svc.prod.internal"} {
		t.Run(entry, func(t *testing.T) {
			input := aliasFor("git", "git.example.com") + limited("shut", "")
			for _, name := range []string{"a", "b", "c", "d", "e"} {
				input += limited(name, "", acceptNames("'"+entry+"'"))
			}
			checkLines(t, input,
				lineCase{"deny default/a -> git.example.com", "Service default/git is an alias"},
				lineCase{"deny default/b -> *.example.com", "Service default/git is an alias"},
				lineCase{"deny default/c -> svc/default/*", "on 443/tcp is ✓"},
				lineCase{"deny default/d -> outside", "git.default.svc.* on 443/tcp is ✓"},
				lineCase{"deny default/e -> *.example.org", ""},
				lineCase{"deny default/shut -> *.example.com, svc/default/*", ""})
		})
	}
}

// One rule shows the cluster's zone, and the wildcard of another rule covers it.
func TestWildcardAboveTheZone(t *testing.T) {
	input := aliasFor("git", "git.example.com") + served("db", "") + limited("shut", "") +
		limited("wide", "", acceptNames("'*.k8s.corp'")) + limited("other", "", acceptNames("'*.hr.corp'"))
	rule := acceptNames("mail.infra.svc.k8s.corp")
	for _, shown := range []string{limited("mailer", "", rule), egressPolicy("absent", rule)} {
		checkLines(t, input+shown,
			lineCase{"deny default/wide -> git.example.com", "Service default/git is an alias"},
			lineCase{"deny default/wide -> default/db", "a name of the cluster itself"},
			lineCase{"allow default/wide -> svc/default/git:443", ""},
			lineCase{"deny default/other -> git.example.com, default/db", ""},
			lineCase{"deny default/shut -> git.example.com, default/db", ""})
	}
}

// *.svc.ZONE may be the cluster's zone or a public one, so no expectation may pass by relying on either.
func TestWildcardThatMayBePublic(t *testing.T) {
	input := aliasFor("git", "git.example.com") + served("db", "")
	for _, name := range []string{"a", "b"} {
		input += limited(name, "", acceptNames("'*.svc.pinecone.io'"))
	}
	checkLines(t, input,
		lineCase{"deny default/a -> svc/default/git", "on 443/tcp is ✓"},
		lineCase{"deny default/a -> default/db", "a name of the cluster itself"},
		lineCase{"allow default/b -> svc/default/git:443", "is blocked"},
		lineCase{"allow default/b -> idx.svc.pinecone.io:443", ""})
	checkLines(t, input+limited("c", "", acceptNames("'*.default.svc.pinecone.io'")),
		lineCase{"allow default/b -> svc/default/git:443", ""})
}

func TestWildcardRuleForAnotherNamespace(t *testing.T) {
	p, live := build(t, aliasFor("git, namespace: infra", "git.example.com")+
		limited("web", "", acceptNames("'*.infra.svc.cluster.local'")), 1)
	expect := expectations(t, "deny default/web -> outside")
	table, err := reach.Find(live, reach.Options{Plan: p, Namespace: "default", Expect: expect})
	if err != nil {
		t.Fatal(err)
	}
	matches(t, strings.Join(table.Unmet, "\n"), []string{"git.infra.svc.cluster.local on 443/tcp is ✓"})
}

// The alias code declares another port than the one that the rule opens, and the alias behind it declares none.
func TestWildcardTargetsAndAliases(t *testing.T) {
	input := aliasFor("git", "git.example.com") + aliasFor("code", "git.default.svc.cluster.local, ports: [{port: 22}]")
	for _, name := range []string{"a", "b", "d"} {
		input += limited(name, "", acceptNames("code.default.svc.cluster.local"))
	}
	input += limited("c", "", acceptNames("'*.default.svc.cluster.local'"))
	checkLines(t, input,
		lineCase{"deny default/a -> svc/default/*", "Service default/code is an alias"},
		lineCase{"deny default/b -> git.default.svc.cluster.local", "Service default/code is an alias"},
		lineCase{"allow default/c -> svc/default/*:443", ""},
		lineCase{"deny default/c -> git.example.com:443", "Service default/git is an alias"},
		lineCase{"allow default/d -> svc/default/code:443", ""},
		lineCase{"deny default/d -> git.example.com:443", ""})
}

// A wildcard that matches a tested Service must not pass over an alias that leads to another Service of the cluster.
func TestWildcardTargetWithAnUntestedAlias(t *testing.T) {
	input := aliasFor("inner, namespace: shop", "db.default.svc.cluster.local") + served("db", "") +
		aliasFor("git, namespace: shop", "git.example.com") + limited("a", "") + limited("b", "") + limited("c", "")
	checkLines(t, input,
		lineCase{"deny default/a -> svc/shop/*", "shop/inner is an alias of db.default.svc.cluster.local"},
		lineCase{"ignore default/b -> svc/shop/inner", ""},
		lineCase{"deny default/b -> svc/shop/*", ""},
		lineCase{"ignore default/c -> dns", ""},
		lineCase{"deny default/c -> svc/*/*", ""})
}

func TestNetworkHidesADeniedName(t *testing.T) {
	checkLines(t, client("free")+limited("web", "", onNetwork("Accept", "52.0.0.0/8", 80)),
		lineCase{"allow default/free -> 0.0.0.0/0", ""},
		lineCase{"deny default/free -> evil.example.com", "line 1 allows"},
		lineCase{"allow default/web -> 52.0.0.0/8:80", ""},
		lineCase{"deny default/web -> evil.example.com:443", ""})
}

func TestRecordedNamesMatterOnlyIfUsed(t *testing.T) {
	file := flowrecord.File{Nodes: []flowrecord.Node{{Name: "n1", Seconds: 90}}, Connections: []flowrecord.Count{
		usedByName("web", "a.example.com", "52.1.1.1", 443), usedByName("web", "a.example.com", "52.1.1.2", 443)}}
	rec, err := recording.Read(recording.File{Name: "seen.json", Data: file.Encode()})
	if err != nil {
		t.Fatal(err)
	}
	rec.OtherNames = []flowrecord.Count{rec.Connections[0]}
	rec.OtherNames[0].Server.Name = "b.example.com"
	for rule, want := range map[string][]string{
		"":                           {`-> 52.1.1.1:443, used`, `1 kept, 1 lost`},
		acceptNames("a.example.com"): {`-> b.example.com:443 at 52.1.1.1, used`, `1 kept, 1 lost`},
	} {
		p, live := build(t, limited("web", "", onNetwork("Accept", "52.1.1.2/32", 0), rule), 1)
		result, err := replay.Replay(live, paths.Options{Plan: p}, rec, false, checks.Options{})
		if err != nil {
			t.Fatal(err)
		}
		matches(t, result.String(), want)
	}
}

func TestAnswersThatMayNotCount(t *testing.T) {
	const allow, advice = "allow default/web -> api.example.com:443", "not in the agents' setting resolvers"
	api := acceptNames("api.example.com")
	web := limited("web", "", api)
	settings := func(text string) string {
		return object("v1", "ConfigMap", "towtank-agent, namespace: kube-system",
			"data: {settings.yaml: '{networkPolicy: enforce, "+text+"}'}")
	}
	system := func(name, app, more string) string {
		return object("v1", "Pod", name+", namespace: kube-system, labels: {k8s-app: "+app+"}",
			"spec: {containers: [{name: c, image: x, "+more+" ports: [{containerPort: 53, protocol: UDP}]}]}")
	}
	dns := func(name string) string {
		return system(name, "kube-dns", "") + object("v1", "Service", name+", namespace: kube-system",
			"spec: {selector: {k8s-app: kube-dns}, ports: [{port: 53, protocol: UDP}]}")
	}
	cache := system("cache", "node-local-dns", "args: [-localip, '169.254.25.10,10.96.0.10'],")
	toCache := twoNodes + limited("web", "", api, onNetwork("Accept", "169.254.25.10/32", 0)) + cache
	trusted := web + dns("coredns") + settings("resolvers: [kube-system/coredns]")
	both := settings("resolvers: [169.254.25.10, kube-system/kube-dns]")
	for _, c := range []struct{ name, input, unmet, warning string }{
		{"another DNS Service", web + dns("coredns") + settings("resolvers: [kube-system/kube-dns]"),
			"kube-system/coredns, which is " + advice, "may allow nothing"},
		{"coredns stands in by default", web + dns("coredns"), "", "!may allow nothing"},
		{"that Service is trusted", trusted, "", "!may allow nothing"},
		{"kube-dns is not trusted", trusted + dns("kube-dns"), "kube-dns, which is " + advice, "may allow nothing"},
		{"a cache that is blocked", web + cache + both, "169.254.25.10, which policies block", "may allow nothing"},
		{"a cache that is not trusted", toCache, "169.254.25.10, which is " + advice, "may allow nothing"},
		{"a cache that works", toCache + both, "", "!may allow nothing"},
		{"hostAliases", limited("web", "hostAliases: [{ip: 52.1.1.1, hostnames: [API.example.com]}],", api),
			"is blocked", "in its hostAliases"},
		{"the node's resolver", limited("web", "dnsPolicy: Default,", api), "dnsPolicy", "may allow nothing"},
	} {
		t.Run(c.name, func(t *testing.T) {
			table := checkLines(t, c.input, lineCase{allow, c.unmet},
				lineCase{"deny default/web -> api.example.com:80", ""})
			matches(t, strings.Join(table.Warnings, "\n"), []string{c.warning})
		})
	}
}

func TestResolverWithoutUpstream(t *testing.T) {
	const allow, cutOff = "allow default/%s -> api.example.com:443", "keep its Pods from every server outside"
	clients := limited("web", "", acceptNames("api.example.com")) + client("free")
	system := func(rules string) string {
		return object("networking.k8s.io/v1", "NetworkPolicy", "out, namespace: kube-system",
			"spec: {podSelector: {}, policyTypes: [Egress], egress: ["+rules+"]}")
	}
	to := func(protocol string, port int) string {
		return fmt.Sprintf("{to: [{ipBlock: {cidr: 52.1.0.0/16}}], ports: [{protocol: %s, port: %d}]}", protocol, port)
	}
	everybody := strings.Replace(egressPolicy("all", acceptDNS, acceptNames("api.example.com")),
		"podSelector: {matchLabels: {app: all}}", "podSelector: {}", 1)
	for _, c := range []struct{ name, policy, unmet, assumed string }{
		{"no egress", system(""), cutOff, "!upstream"},
		{"a rule for the whole cluster", everybody, cutOff, "!upstream"},
		{"another port", system(to("TCP", 443)), cutOff, "!upstream"},
		{"one network", system(to("UDP", 53)), "", "upstream server in .* 52.1.0.0/16"},
		{"DNS over TLS", system(to("TCP", 853)), "", "upstream server in .* 52.1.0.0/16"},
		{"only TCP", system("{ports: [{protocol: TCP}]}"), "", "configured for DNS over TLS"},
		{"any server", system("{ports: [{protocol: UDP, port: 53}]}"), "", "!upstream"},
	} {
		t.Run(c.name, func(t *testing.T) {
			table := checkLines(t, clients+c.policy, lineCase{fmt.Sprintf(allow, "web"), c.unmet},
				lineCase{fmt.Sprintf(allow, "free"), c.unmet}, lineCase{"deny default/web -> api.example.com:80", ""})
			matches(t, strings.Join(table.Assumed, "\n"), []string{c.assumed})
			matches(t, strings.Join(table.Warnings, "\n"), []string{cmp.Or(c.unmet, "!"+cutOff)})

			p, live := build(t, clients+c.policy, 1)
			lookup, err := paths.LookUp(live, p, "default/web-0", "api.example.com", netip.Addr{}, false)
			if err != nil || lookup.Server == "" {
				t.Fatalf("got %+v, %v", lookup, err)
			}
			matches(t, lookup.Unknown, []string{cmp.Or(c.unmet, "^$")})
		})
	}
}

func TestDNSOnlyOverUDP(t *testing.T) {
	const useVC = "dnsConfig: {options: [{name: use-vc}]},"
	api := acceptNames("api.example.com")
	overUDP := strings.Replace(acceptDNS, "]},", "], protocols: [{udp: {destinationPort: {number: 53}}}]},", 1)
	input := deployment("web", 1, "", "") + egressPolicy("web", overUDP, api) + deployment("vc", 1, useVC, "") +
		egressPolicy("vc", overUDP, api) + limited("both", useVC, api)
	table := checkLines(t, input, lineCase{"allow default/web -> api.example.com:443", ""},
		lineCase{"allow default/vc -> api.example.com:443", "use-vc"},
		lineCase{"allow default/both -> api.example.com:443", ""})
	matches(t, strings.Join(table.Warnings, "\n"), []string{"only over UDP for Deployment default/web, so"})
}

func TestDNSAdmitsOnlyUDP(t *testing.T) {
	input := client("web") + deployment("vc", 1, "dnsConfig: {options: [{name: use-vc}]},", "") +
		object("networking.k8s.io/v1", "NetworkPolicy", "in, namespace: kube-system",
			"spec: {podSelector: {}, ingress: [{ports: [{protocol: UDP, port: 53}]}]}")
	checkLines(t, input, lineCase{"allow default/web -> api.example.com:443", ""},
		lineCase{"allow default/vc -> api.example.com:443", "use-vc"})

	p, live := build(t, input, 1)
	lookup, err := paths.LookUp(live, p, "default/vc-0", "api.example.com", netip.Addr{}, false)
	if err != nil {
		t.Fatal(err)
	}
	matches(t, lookup.Unknown, []string{"use-vc"})
}

func TestNameOfTheClustersOwnIngress(t *testing.T) {
	input := limited("web", "", acceptNames("shop.example.com")) + client("free") +
		object("networking.k8s.io/v1", "Ingress", "site", "spec: {rules: [{host: '*.example.com'}]}")
	checkLines(t, input, lineCase{"allow default/web -> shop.example.com:443", "Ingress default/site has this name"},
		lineCase{"allow default/free -> shop.example.com:443", ""})
}

func TestExternalNames(t *testing.T) {
	input := strings.Replace(limited("web", "", acceptNames("api.example.com")), "image: x,",
		"image: x, env: [{name: PAY, value: 'https://pay'}],", 1) +
		object("v1", "Service", "pay",
			"spec: {type: ExternalName, externalName: api.example.com, ports: [{port: 443}]}")
	table := checkLines(t, input, lineCase{"allow default/web -> svc/default/pay", "local on 443/tcp is blocked"})
	matches(t, table.String(), []string{`dial pay.default.svc.cluster.local \(env PAY\)`, `but not its alias`})

	input += limited("job", "", acceptNames("pay.default.svc.cluster.local"))
	checkLines(t, input, lineCase{"allow default/job -> svc/default/pay", ""})
	checkLines(t, input, lineCase{"deny default/job -> svc/default/pay", "is ✓"})
}

func TestWarningsOfNeededHosts(t *testing.T) {
	env := "image: x, env: [{name: DB_URL, value: 'postgres://admin.co/pw@db.example.com/x'}, " +
		"{name: DOC, value: 'http://www.w3.org/2001/XMLSchema'}, {name: C_HOST, value: redis.qa}, " +
		"{name: A, value: 'postgres://u:pa/ss@db1.example.com:5432/x'}, " +
		"{name: B, value: 'oci://quay.io/a@sha256:ab'}, " +
		"{name: C, value: 'git+ssh://git@git.example.com:22/org/repo.git@v1.2'}, " +
		"{name: SSH_KNOWN_HOSTS, value: 'gitlab.com ssh-rsa AAAA'}],"
	input := strings.Replace(limited("web", "serviceAccountName: robot,", acceptNames("a.example.com")), "image: x,",
		env, 1) + limited("job", "") + object("rbac.authorization.k8s.io/v1", "RoleBinding", "read",
		"subjects: [{kind: ServiceAccount, name: robot}]")
	matches(t, strings.Join(try(t, input, 1).Warnings, "\n"), []string{`dial db.example.com \(env DB_URL\)`,
		`dial db1.example.com:5432 `, `dial quay.io `, `dial git.example.com:22 `,
		`!admin.co|w3.org|redis.qa|gitlab.com`, `API server is cut off .*: Deployment default/web\. `})
}

// A policy that names an IPv6 network gives the simulation IPv6, which is no change by itself.
func TestIPv6OfOneSimulation(t *testing.T) {
	without := client("free") + limited("web", "")
	with := client("free") + limited("web", "", onNetwork("Deny", "::/0", 0))
	for _, inputs := range [][2]string{{without, with}, {with, without}} {
		_, changes := against(t, inputs[0], inputs[1], "")
		matches(t, changes.String(), []string{`!by IPv6`})
	}
	_, changes := against(t, client("web")+egressOnly("web", "{to: [{ipBlock: {cidr: '::/0'}}]}"),
		client("web")+egressOnly("web", ""), "")
	matches(t, changes.String(), []string{`^LOST +Deployment default/web -> outside the cluster by IPv6`})
}

func TestWrongVersionHasItsPlace(t *testing.T) {
	old := strings.Replace(egressPolicy("web"), "v1beta1", "v1alpha1", 1)
	p, err := plan.New("", lang.Manifest{Name: "web.yaml", Data: []byte(client("web"))},
		lang.Manifest{Name: "old.yaml", Data: []byte(old)})
	if err == nil {
		_, err = reach.Build(p, 1)
	}
	matches(t, fmt.Sprint(err), []string{`^old.yaml:2: .*apiVersion`})
}
