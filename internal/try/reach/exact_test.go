package reach_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"towtank/lib/slow"
	"towtank/sim/netpol"
)

// shopWith has three clients and a database, whose policy admits one peer.
func shopWith(peer string) (text string) {
	for _, name := range []string{"web", "api", "job", "db"} {
		text += object("v1", "Pod", name+", namespace: shop, labels: {app: "+name+"}",
			"spec: {containers: [{name: c, image: x, ports: [{containerPort: 5432}]}]}")
	}
	return text + object("v1", "Service", "db, namespace: shop", "spec: {selector: {app: db}, ports: [{port: 5432}]}") +
		object("networking.k8s.io/v1", "NetworkPolicy", "db, namespace: shop",
			"spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: ["+peer+"], ports: [{port: 5432}]}]}")
}

func TestNetworksAreExactClientsOfAService(t *testing.T) {
	for line, want := range map[string]bool{
		"allow 192.168.0.0/24 -> svc/shop/db": true,
		"allow 192.168.0.0/16 -> svc/shop/db": false,
		"deny 192.168.0.5 -> svc/shop/db":     false,
	} {
		if got := expecting(t, shopWith("{ipBlock: {cidr: 192.168.0.0/24}}"), line).OK; got != want {
			t.Errorf("%s: passes: %v, want %v", line, got, want)
		}
	}
}

func TestLinesCoverAllThatTheyMatch(t *testing.T) {
	slow.Test(t)
	db := client("web") + served("db", "")
	admits := func(peers string) string { return db + policy("db", from(peers)) }
	onPorts := func(ports string) string { return policy("db", "ingress: [{ports: ["+ports+"]}]") }
	idle := deployment("batch", 0, "", "{containerPort: 81}")
	closed := policy("db", "policyTypes: [Ingress]")
	suspended := object("batch/v1", "CronJob", "batch", "spec: {suspend: true, schedule: '@daily', jobTemplate: "+
		"{spec: {template: {metadata: {labels: {app: batch}}, spec: {containers: [{name: c, image: x}]}}}}}")
	site := served("site", "") + ingress
	const office, route = "{ipBlock: {cidr: 198.51.100.0/24}}", "allow outside -> ingress/default/site"
	for _, c := range []struct{ name, input, file, unmet string }{
		{"any address", admits("{ipBlock: {cidr: 0.0.0.0/0}}"), "deny outside -> default/db", "route to Pods"},
		{"a rule without peers", db + onPorts("{port: 81}"), "deny 0.0.0.0/0 -> svc/default/db", "route to Pods"},
		{"no policy", db, "deny outside -> default/db", "ignore assumed/outside/routed"},
		{"no routes", db, "ignore assumed/outside/routed -> *\ndeny outside -> default/db", ""},
		{"only Pods", admits("{namespaceSelector: {}}"), "deny outside -> default/db", ""},
		{"only one network", admits(office), "allow outside -> default/db", "is blocked"},
		{"a network uses a route", site + policy("site", from("{namespaceSelector: {}}")),
			"deny 198.51.100.0/24 -> default/site", "Ingress default/site is ✓"},
		{"a network uses a node's port", deployment("db", 1, "hostNetwork: true,", "{containerPort: 81}"),
			"deny 198.51.100.0/24 -> default/db", "on 81/tcp is ✓"},

		{"no replicas", idle + admits(app("batch")), "deny default/* -> default/db", "Deployment default/batch"},
		{"a CronJob", suspended + admits(appAnywhere("batch")), "deny default/b* -> default/db", "CronJob"},
		{"no replicas and no rule", idle + db + closed, "deny default/* -> default/db", ""},
		{"a target without replicas", idle + db + closed, "deny default/web -> default/*:81", "default/batch"},
		{"egress without replicas", idle + client("web") + egressOnly("web", ""), "deny */* -> outside", "batch"},
		{"a Pod that the input lacks", admits(app("ghost")), "deny default/* -> default/db", "app=ghost"},
		{"that Pod is not needed", admits(app("web")) + policy("web", from(app("ghost"))),
			"allow default/* -> default/db", ""},
		{"all namespaces", admits("{namespaceSelector: {}}"),
			"allow default/web -> default/db\ndeny default/* -> default/db", "any Pod in namespace default"},

		{"a range around a rule", db + onPorts("{port: 22}"), "allow default/web -> default/db:21-22", "21/tcp"},
		{"the port of a rule", db + onPorts("{port: 22}"), "allow default/web -> default/db:22", ""},
		{"that port and a wildcard", db + deployment("dbx", 1, "", "{containerPort: 22}") +
			policy("db", "ingress: [{from: ["+app("dbx")+"], ports: [{port: 22}]}]"),
			"allow default/web -> default/db*:22", "default/db on 22/tcp is blocked"},

		{"a controller without its namespace", site + policy("site", from(app("ingress-nginx"))), route, "is ?"},
		{"a controller in any namespace", site + policy("site", from(appAnywhere("ingress-nginx"))), route, ""},
		{"a label for the controller", site + policy("site", from("{namespaceSelector: {}, podSelector: "+
			"{matchLabels: {example.org/ingress: allowed}}}")), route, ""},
		{"another kind of gateway", site + policy("site", from(appAnywhere("payment-gateway"))), route, "is ?"},
	} {
		t.Run(c.name, func(t *testing.T) {
			table := expecting(t, c.input, c.file)
			if unmet := strings.Join(table.Unmet, "\n"); table.OK != (c.unmet == "") ||
				!strings.Contains(unmet, c.unmet) {
				t.Errorf("ok is %t, want %q in\n%s", table.OK, c.unmet, unmet)
			}
			file := checkStrictly(t, c.input, "#").Expectations()
			if table := checkStrictly(t, c.input, file); !table.OK {
				t.Errorf("the written file fails: %s %s\n%s", table.Unmet, table.Warnings, file)
			}
		})
	}
}

func TestWrittenWildcardsFollowThePolicies(t *testing.T) {
	three := app("web") + ", " + app("api") + ", " + app("job")
	for _, more := range []string{"", client("elsewhere")} {
		file := expecting(t, shopWith(three)+more, "#").Expectations()
		for _, peers := range []string{three, "{podSelector: {}}", three + ", " + app("ghost")} {
			if got := expecting(t, shopWith(peers)+more, file).OK; got != (peers == three) {
				t.Errorf("%s: passes: %t\n%s", peers, got, file)
			}
		}
		file = expecting(t, shopWith("{podSelector: {}}")+more, "#").Expectations()
		matches(t, file, []string{`^allow +(shop|\*)/\* -> shop/db:5432$`})
	}
}

// With expectations, a workload without Pods gets an assumed Pod, which must not hide the loss.
func TestScalingToZeroIsALoss(t *testing.T) {
	with := func(replicas int) string {
		return client("web") + deployment("db", replicas, "", "{containerPort: 81}")
	}
	_, changes := against(t, with(1), with(0), "allow default/web -> dns")
	matches(t, changes.String(), []string{`^LOST +Deployment default/web, .* -> Pods of Deployment default/db`})
}

// The sets and the reference model could misread a field in the same way, so each is compared with a literal answer.
func TestPortsOfRules(t *testing.T) {
	accepting := func(protocols string) string {
		return policy("db", "policyTypes: [Ingress]") + object("policy.networking.k8s.io/v1beta1",
			"ClusterNetworkPolicy", "c", "spec: {tier: Admin, priority: 1, subject: {namespaces: {}}, ingress: "+
				"[{action: Accept, from: [{namespaces: {}}], protocols: ["+protocols+"]}]}")
	}
	allowing := func(ports string) string { return policy("db", "ingress: [{ports: ["+ports+"]}]") }
	for _, c := range []struct{ policies, open string }{
		{accepting("{tcp: {destinationPort: {number: 2}}}"), "2/TCP"},
		{accepting("{udp: {destinationPort: {range: {start: 2, end: 3}}}}"), "2/UDP 3/UDP"},
		{accepting("{sctp: {destinationPort: {number: 1}}}, {destinationNamedPort: four}"), "4/UDP 1/SCTP"},
		{allowing("{port: 2, endPort: 3}"), "2/TCP 3/TCP"},
		{allowing("{protocol: SCTP}"), "1/SCTP 2/SCTP 3/SCTP 4/SCTP 65535/SCTP"},
		{allowing("{port: four, protocol: UDP}"), "4/UDP"},
		{allowing("{port: four}"), ""},
	} {
		input := client("web") + deployment("db", 1, "", "{name: four, containerPort: 4, protocol: UDP}") + c.policies
		_, live := build(t, input, 1)
		state := netpol.Read(live.World().Kube)
		var bySets, byModel []string
		unmet := strings.Join(expecting(t, input, "deny default/web -> "+eachPortOf("default/db")).Unmet, "\n")
		for _, protocol := range protocols {
			for _, number := range fewPorts {
				port := fmt.Sprint(number, "/", protocol)
				if strings.Contains(unmet, " on "+strings.ToLower(port)+" is ✓") {
					bySets = append(bySets, port)
				}
				k := netpol.Connection{Proto: protocol, Port: number,
					From: netpol.End{Addr: netip.MustParseAddr("10.0.0.1"), Pod: "default/web-0"},
					To:   netpol.End{Addr: netip.MustParseAddr("10.0.0.2"), Pod: "default/db-0"}}
				if state.Judge(netpol.Ingress, k).Allow {
					byModel = append(byModel, port)
				}
			}
		}
		if strings.Join(bySets, " ") != c.open || strings.Join(byModel, " ") != c.open {
			t.Errorf("the sets open %s and the model %s, want %s:\n%s", bySets, byModel, c.open, c.policies)
		}
	}
}

var (
	protocols = []corev1.Protocol{corev1.ProtocolTCP, corev1.ProtocolUDP, corev1.ProtocolSCTP}
	fewPorts  = []uint16{1, 2, 3, 4, 65535}
)

func eachPortOf(target string) string {
	var out []string
	for _, protocol := range protocols {
		for _, number := range fewPorts {
			out = append(out, fmt.Sprint(target, ":", number, "/", protocol))
		}
	}
	return strings.Join(out, ", ")
}

// An expectations file written by version 0.3.0 fails only for the connections that it did not show.
func TestFilesWrittenFromSamples(t *testing.T) {
	const header = "# Connections that must work (allow) and that must not (deny). " +
		"The first line that matches decides.\n"
	db := client("web") + served("db", "")
	idle := deployment("batch", 0, "", "")
	onPort22 := func(peer string) string { return policy("db", "ingress: [{from: ["+peer+"], ports: [{port: 22}]}]") }
	for _, c := range []struct {
		input, file string
		passes      bool
	}{
		{db + egressOnly("web", "{to: [{ipBlock: {cidr: 0.0.0.0/0, except: [10.10.1.0/24]}}]}"),
			"allow default/web -> outside", true},
		{db + idle + policy("db", from(app("web"))), "allow default/* -> default/db:81", true},
		{db + idle, "allow default/web, assumed/other-namespace/pod -> default/db:81\ndeny * -> default/db", true},
		{db + onPort22("{ipBlock: {cidr: 10.10.0.0/16}}"), "deny default/web -> default/db", true},
		{db + onPort22(app("web")), "ignore * -> outside, api-server, dns, assumed/*/*, default/web\ndeny * -> *",
			true},
		{db + onPort22(app("web")), "deny * -> default/db", false},
		{db, "deny outside -> default/db", false},
	} {
		if table := expecting(t, c.input, header+c.file); table.OK != c.passes {
			t.Errorf("%s: passes: %t %s", c.file, table.OK, table.Unmet)
		}
		if expecting(t, c.input, c.file).OK {
			t.Errorf("%s passes without the header", c.file)
		}
	}
}

func TestOverBudgetIsOneReason(t *testing.T) {
	slow.Test(t)
	var rules []string
	for i := range 3500 {
		rules = append(rules, fmt.Sprintf("{from: [{ipBlock: {cidr: 0.0.0.0/0, except: [127.0.%d.%d/32]}}]}",
			i/256, i%256))
	}
	table := try(t, client("web")+served("db", "")+policy("db", "ingress: ["+strings.Join(rules, ", ")+"]"), 1)
	if n := strings.Count(fmt.Sprint(table.Reasons), "namespace default may be over their budget"); table.OK || n != 1 {
		t.Errorf("ok is %t, with the reasons %.1000q", table.OK, table.Reasons)
	}
}
