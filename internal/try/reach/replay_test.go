package reach_test

import (
	"net/netip"
	"strings"
	"testing"

	"towtank/internal/plugin/seen"
	"towtank/internal/try/reach"
	"towtank/internal/try/recording"
)

func seenPod(name string) seen.End {
	namespace, name, found := strings.Cut(name, "/")
	if !found {
		namespace, name = "default", namespace
	}
	return seen.End{Namespace: namespace, Kind: "Deployment", Workload: name}
}

func seenAt(address string) seen.End { return seen.End{Address: netip.MustParseAddr(address)} }

func used(from, to seen.End, port uint16, service string) seen.Count {
	c := seen.Count{Count: 3, Edge: seen.Edge{Client: from, Server: to, Protocol: "TCP", Port: port, Service: service,
		Verdict: seen.Allowed}}
	if service != "" {
		c.ServicePort = 80
	}
	return c
}

func TestReplay(t *testing.T) {
	const port, forward = "{containerPort: 8080}", "{port: 80, targetPort: 8080}"
	web, job := deployment("web", 2, "", port), deployment("job", 1, "", "")
	db, dbService := deployment("db", 2, "", port), service("db", "db", "", forward)
	shop := web + job + db + dbService
	only := func(peer string) string { return policy("db", "ingress: [{from: ["+peer+"]}]") }
	exit := func(rules string) string { return policy("web", "policyTypes: [Egress], egress: ["+rules+"]") }
	webToDB := used(seenPod("web"), seenPod("db"), 8080, "default/db")
	dropped, probe := used(seenPod("job"), seenPod("db"), 8080, ""), used(seenAt("10.99.0.1"), seenPod("db"), 8080, "")
	dropped.Verdict, probe.Client.Node, probe.Local = seen.Dropped, "n1", true
	audited, remote := dropped, probe
	audited.Verdict, remote.Local = seen.Audited, false
	metrics := used(seenPod("watch/metrics"), seenPod("db"), 8080, "")
	// An autoscaler decides how many Pods this one has.
	scaled := strings.Replace(db, "replicas: 2", "", 1)
	gossip := used(seenPod("db"), seenPod("db"), 8080, "")
	hairpin := used(seenPod("db"), seenPod("db"), 8080, "default/db")
	with := func(more ...seen.Count) []seen.Count { return append(more, webToDB) }
	for _, c := range []struct {
		name, manifests string
		uses            []seen.Count
		expect          string
		ok              bool
		want            string
	}{
		{"an unused connection is closed", shop + only(app("web")), with(), "", true, "1 kept, 0 lost, 0 not known"},
		{"a dropped one stays closed", shop + only(app("web")), with(dropped), "", true, "1 kept"},
		{"an audited one was delivered", shop + only(app("web")), with(audited), "", false, "LOST default/job"},
		{"a used one is closed", shop + only(app("job")), with(), "", false,
			"LOST default/web -> svc/default/db:80 (default/db:8080), used 3 times NetworkPolicy default/db denies"},
		{"that is expected", shop + only(app("job")), with(), "deny default/web -> default/db", true,
			"1 lost as expected"},
		{"policies alone", only(app("job")), with(), "", false, "LOST default/web"},
		{"policies alone that keep it", only(app("web")), with(), "", true, "1 kept"},
		{"the Service is renamed", web + db + service("data", "db", "", forward), with(), "", false,
			"Service default/db is not in the input"},
		{"the Service has another port", web + db + service("db", "db", "", "{port: 81, targetPort: 8080}"), with(), "",
			false, "has no port 80/tcp"},
		{"the Pods move to another port", web + deployment("db", 1, "", "{containerPort: 9}") +
			service("db", "db", "", "{port: 80, targetPort: 9}"), with(), "", true, "1 kept"},
		{"the server is renamed behind its Service", web + deployment("data", 1, "", port) +
			service("db", "data", "", forward), with(), "", true,
			"default/db of the recording is Deployment default/data"},
		{"the client may be renamed", job + db + dbService + only(app("web")), with(), "", false,
			"may have been renamed to default/job"},
		{"a client of another namespace", shop + only(app("web")), with(metrics), "", false,
			"LOST watch/metrics -> default/db:8080"},
		{"it is allowed by the labels of its namespace", shop + only(app("web")+", {namespaceSelector: {matchLabels: "+
			"{team: ops}}}"), with(metrics), "", true, "2 kept"},
		{"a client without labels in the recording", shop, with(used(seenPod("x/gone"), seenPod("db"), 8080, "")), "",
			false, "UNKNOWN x/gone"},
		{"a Pod without a name", shop, with(used(seenAt("10.99.0.7"), seenPod("db"), 8080, "")), "", false,
			"does not say which Pod had it"},
		{"the Service leads to another workload", web + db + service("db", "web", "", forward), with(), "", true,
			"Service default/db no longer leads to default/db"},
		{"replicas that the manifests do not show", web + scaled + dbService + only(app("web")), with(gossip), "", false,
			"LOST default/db -> default/db:8080"},
		{"they use their Service", web + scaled + dbService + only(app("web")), with(hairpin), "", false,
			"LOST default/db -> svc/default/db:80"},
		{"they are allowed", web + scaled + dbService + only(app("web")+", "+app("db")), with(gossip, hairpin), "", true,
			"3 kept"},
		{"a single replica uses its Service", web + deployment("db", 1, "", port) + dbService + only(app("web")),
			with(hairpin), "", true, "2 kept"},
		{"replicas of a workload that the input lacks", only(app("web")), with(gossip), "", false, "1 kept, 1 lost"},
		{"a probe of the kubelet", shop + only(app("web")), with(probe), "", true, "2 kept"},
		{"another node", shop + only(app("web")), with(remote), "", false, "LOST node/n1"},
		{"an address outside", shop + exit("{to: ["+app("db")+", {ipBlock: {cidr: 198.51.100.0/24}}]}"),
			with(used(seenPod("web"), seenAt("198.51.100.7"), 443, ""),
				used(seenPod("web"), seenAt("192.0.2.7"), 443, "")), "", false, "2 kept, 1 lost"},
		{"the API server", shop + exit("{to: ["+app("db")+"]}"),
			with(used(seenPod("web"), seenAt("192.168.7.1"), 6443, seen.APIService)), "", false, "-> api-server"},
		{"a namespace that the recording lacks", shop + strings.Replace(policy("db", "ingress: []"),
			"name: db", "name: db, namespace: bank", 1), with(), "", false, "no connection in the namespace bank"},
		{"a recording of something else", shop, []seen.Count{used(seenPod("x/a"), seenPod("x/b"), 80, "")}, "", false,
			"no connection of the recording concerns the input"},
	} {
		t.Run(c.name, func(t *testing.T) {
			file := seen.File{Connections: c.uses, Nodes: []seen.Node{{Name: "n1", Seconds: 90}}}
			file.APIServer = []netip.AddrPort{netip.MustParseAddrPort("192.168.7.1:6443")}
			file.Nodes[0].PodCIDRs = []netip.Prefix{netip.MustParsePrefix("10.99.0.0/24")}
			for _, name := range []string{"web", "db", "job", "watch/metrics"} {
				e := seenPod(name)
				file.Workloads = append(file.Workloads, seen.Workload{Namespace: e.Namespace, Kind: e.Kind,
					Name: e.Workload, Labels: map[string]string{"app": e.Workload}})
			}
			file.Workloads[3].NamespaceLabels = map[string]string{"team": "ops"}
			rec, err := recording.Read(recording.File{Name: "seen.json", Data: file.Encode()})
			if err != nil {
				t.Fatal(err)
			}
			p, live := build(t, c.manifests, 1)
			result, err := reach.Replay(live, reach.Options{Plan: p, Expect: expectations(t, c.expect)}, rec, false)
			text, ok := "", false
			if err != nil {
				text = err.Error()
			} else {
				text, ok = result.String(), result.OK
			}
			if ok != c.ok || !strings.Contains(strings.Join(strings.Fields(text), " "), c.want) {
				t.Errorf("found ok=%t, want %t and %q:\n%s", ok, c.ok, c.want, text)
			}
		})
	}
}
