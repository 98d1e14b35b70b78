package reach_test

import (
	"net/netip"
	"strings"
	"testing"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/try/checks"
	"towtank/internal/try/paths"
	"towtank/internal/try/recording"
	"towtank/internal/try/replay"
)

func seenPod(name string) flowrecord.End {
	namespace, name, found := strings.Cut(name, "/")
	if !found {
		namespace, name = "default", namespace
	}
	return flowrecord.End{Namespace: namespace, Kind: "Deployment", Workload: name}
}

func seenAt(address string) flowrecord.End {
	return flowrecord.End{Address: netip.MustParseAddr(address)}
}

func used(from, to flowrecord.End, port uint16, service string) flowrecord.Count {
	c := flowrecord.Count{Count: 3, Edge: flowrecord.Edge{Client: from, Server: to, Protocol: "TCP", Port: port,
		Service: service, Verdict: flowrecord.Allowed}}
	if service != "" {
		c.ServicePort = 80
	}
	return c
}

func TestReplay(t *testing.T) {
	const port, forward = "{containerPort: 8080}", "{port: 80, targetPort: 8080}"
	web := deployment("web", 2, "", port)
	job := deployment("job", 1, "", "")
	db := deployment("db", 2, "", port)
	dbService := service("db", "db", "", forward)
	db = strings.Replace(db, "image: x,", "image: x, readinessProbe: {tcpSocket: {port: 8080}},", 1)
	shop := web + job + db + dbService
	only := func(peer string) string { return policy("db", "ingress: [{from: ["+peer+"]}]") }
	exit := func(rules string) string { return policy("web", "policyTypes: [Egress], egress: ["+rules+"]") }
	webToDB := used(seenPod("web"), seenPod("db"), 8080, "default/db")
	dropped := used(seenPod("job"), seenPod("db"), 8080, "")
	probe := used(seenAt("10.99.0.1"), seenPod("db"), 8080, "")
	dropped.Verdict = flowrecord.Dropped
	probe.Client.Node = "n1"
	probe.Local = true
	audited := dropped
	remote := probe
	audited.Verdict = flowrecord.Audited
	remote.Local = false
	metrics := used(seenPod("watch/metrics"), seenPod("db"), 8080, "")
	// An autoscaler decides how many Pods this one has.
	scaled := strings.Replace(db, "replicas: 2", "", 1)
	gossip := used(seenPod("db"), seenPod("db"), 8080, "")
	hairpin := used(seenPod("db"), seenPod("db"), 8080, "default/db")
	exposed := func(kind, more string) string {
		return web + db + service("db", "db", kind, "{port: 80, targetPort: 8080"+more+"}")
	}
	// The entry node has masqueraded these clients.
	balanced := used(remote.Client, seenPod("db"), 8080, "default/db")
	nodePort := balanced
	balanced.Entry, nodePort.Entry = netip.MustParseAddrPort("192.0.2.1:80"), netip.MustParseAddrPort("192.0.2.2:30080")
	with := func(more ...flowrecord.Count) []flowrecord.Count { return append(more, webToDB) }
	for _, c := range []struct {
		name, manifests string
		uses            []flowrecord.Count
		expect          string
		ok              bool
		want            string
	}{
		{"an unused connection is closed", shop + only(app("web")), with(), "", true, "1 kept, 0 lost, 0 not known"},
		{"a dropped one stays closed", shop + only(app("web")), with(dropped), "", true, "1 kept"},
		{"an audited one was delivered", shop + only(app("web")), with(audited), "", false, "LOST default/job"},
		{"a used one is closed", shop + only(app("job")), with(), "", false,
			"LOST default/web -> svc/default/db:80 (default/db:8080), used 3 times NetworkPolicy default/db denies"},
		{"that is expected", shop + only(app("job")), with(audited), "deny default/web -> default/db", true,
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
		{"the Service leads to another workload", web + db + service("db", "web", "", forward), with(), "", false,
			"Service default/db no longer leads to default/db"},
		{"it leads to another port that the Pods do not declare", web + deployment("db", 1, "", "") +
			service("db", "db", "", "{port: 80, targetPort: 8081}"), with(), "", false, "listens on 8081"},
		{"a deny does not accept a broken Service", web + db + service("db", "none", "", forward),
			with(used(seenPod("db"), seenPod("web"), 8080, "")), "deny default/web -> default/db", false, "1 lost,"},
		{"every loss is expected", shop + only(app("job")), with(), "ignore * -> *", false, "loss of every connection"},
		{"a load balancer stays", exposed("type: LoadBalancer,", ""), with(balanced), "", true, "2 kept"},
		{"it becomes a node port", exposed("type: NodePort,", ""), with(balanced), "", false, "has no load balancer"},
		{"a node port stays", exposed("type: NodePort,", ", nodePort: 30080"), with(nodePort), "", true, "2 kept"},
		{"it gets another number", exposed("type: NodePort,", ", nodePort: 30081"), with(nodePort), "", false,
			"has no node port 30080"},
		{"it is removed", shop, with(nodePort), "", false, "has no node port 30080"},
		{"only probes were seen", shop + only(app("job")), []flowrecord.Count{probe}, "", false, "concerns the input"},
		{"a workload had only probes", shop, []flowrecord.Count{probe, used(seenPod("job"), seenPod("web"), 8080, "")},
			"", true, "Workloads without a seen connection: default/db"},
		{"its node uses a port that is not probed", web + deployment("db", 1, "", port) + dbService + only(app("web")),
			with(probe), "", false, "LOST node/n1"},
		{"DNS was not seen, and is cut off", shop + exit("{to: ["+app("db")+"]}"), with(), "", false,
			"LOST default/web -> dns"},
		{"the client needs no DNS", shop + exit("{to: ["+app("db")+"]}"), with(), "ignore default/web -> dns", true,
			"1 kept"},
		{"replicas that the manifests do not show", web + scaled + dbService + only(app("web")), with(gossip), "",
			false, "LOST default/db -> default/db:8080"},
		{"they use their Service", web + scaled + dbService + only(app("web")), with(hairpin), "", false,
			"LOST default/db -> svc/default/db:80"},
		{"they are allowed", web + scaled + dbService + only(app("web")+", "+app("db")), with(gossip, hairpin), "",
			true, "3 kept"},
		{"a single replica uses its Service", web + deployment("db", 1, "", port) + dbService + only(app("web")),
			with(hairpin), "", true, "2 kept"},
		{"replicas of a workload that the input lacks", only(app("web")), with(gossip), "", false, "1 kept, 1 lost"},
		{"a probe of the kubelet", shop + only(app("web")), with(probe), "", true, "2 kept"},
		{"another node", shop + only(app("web")), with(remote), "", false, "LOST node/n1"},
		{"an address outside",
			shop + exit("{to: ["+app("db")+", {ipBlock: {cidr: 198.51.100.0/24}}]}, "+toDNS),
			with(used(seenPod("web"), seenAt("198.51.100.7"), 443, ""),
				used(seenPod("web"), seenAt("192.0.2.7"), 443, "")), "", false, "2 kept, 1 lost"},
		{"the API server", shop + exit("{to: ["+app("db")+"]}"),
			with(used(seenPod("web"), seenAt("192.168.7.1"), 6443, flowrecord.APIService)), "", false, "-> api-server"},
		{"a namespace that the recording lacks", shop + strings.Replace(policy("db", "ingress: []"),
			"name: db", "name: db, namespace: bank", 1), with(), "", false, "no connection in the namespace bank"},
		{"a recording of something else", shop, []flowrecord.Count{used(seenPod("x/a"), seenPod("x/b"), 80, "")},
			"", false, "no connection of the recording concerns the input"},
	} {
		t.Run(c.name, func(t *testing.T) {
			file := flowrecord.File{Connections: c.uses, Nodes: []flowrecord.Node{{Name: "n1", Seconds: 90}}}
			file.APIServer = []netip.AddrPort{netip.MustParseAddrPort("192.168.7.1:6443")}
			file.Nodes[0].PodCIDRs = []netip.Prefix{netip.MustParsePrefix("10.99.0.0/24")}
			for _, name := range []string{"web", "db", "job", "watch/metrics"} {
				e := seenPod(name)
				file.Workloads = append(file.Workloads, flowrecord.Workload{Namespace: e.Namespace, Kind: e.Kind,
					Name: e.Workload, Labels: map[string]string{"app": e.Workload}})
			}
			file.Workloads[3].NamespaceLabels = map[string]string{"team": "ops"}
			rec, err := recording.Read(recording.File{Name: "seen.json", Data: file.Encode()})
			if err != nil {
				t.Fatal(err)
			}
			p, live := build(t, c.manifests, 1)
			result, err := replay.Replay(live, paths.Options{Plan: p, Expect: expectations(t, c.expect)}, rec, false,
				checks.Options{})
			text := ""
			ok := false
			if err != nil {
				text = err.Error()
			} else {
				text = result.String()
				ok = result.OK
			}
			if ok != c.ok || !strings.Contains(strings.Join(strings.Fields(text), " "), c.want) {
				t.Errorf("found ok=%t, want %t and %q:\n%s", ok, c.ok, c.want, text)
			}
		})
	}
}

// A client finds a Service by its name, so an allow line for a Service also needs DNS.
func TestAllowNeedsDNS(t *testing.T) {
	const allowed = "allow default/web -> svc/default/db\n"
	manifests := deployment("web", 1, "", "") + deployment("db", 1, "", "") + service("db", "db", "", "{port: 80}") +
		policy("web", "policyTypes: [Egress], egress: [{to: ["+app("db")+"]}]")
	if unmet := expecting(t, manifests, allowed).Unmet; len(unmet) != 1 || !strings.Contains(unmet[0], "DNS") {
		t.Errorf("found %q", unmet)
	}
	if unmet := expecting(t, manifests, allowed+"ignore * -> dns").Unmet; len(unmet) > 0 {
		t.Errorf("found %q", unmet)
	}
}
