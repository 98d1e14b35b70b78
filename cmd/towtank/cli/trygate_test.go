package cli_test

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"towtank/lib/slow"
)

// edit is an input with a placeholder, and the placeholder's text before and after a change.
type edit struct {
	name, input, before, after string
	// code is the exit status with --strict, and want is a regular expression.
	code int
	want string
}

const quiet = `^Nobody loses`

func expectEdits(t *testing.T, edits []edit) {
	for _, e := range edits {
		t.Run(e.name, func(t *testing.T) {
			old := write(t, "old.yaml", strings.ReplaceAll(e.input, "___", e.before))
			code, out, errs := call(t, strings.ReplaceAll(e.input, "___", e.after), "try", "-", "--strict", "--against",
				old)
			text := strings.Join(strings.Fields(out+errs), " ")
			if code != e.code || !regexp.MustCompile(e.want).MatchString(text) ||
				(!strings.Contains(e.want, "Nobody") && strings.Contains(text, "Nobody loses")) {
				t.Errorf("status %d, want %d and %s:\n%s%s", code, e.code, e.want, out, errs)
			}
		})
	}
}

func TestTryListsWhatItDidNotCheck(t *testing.T) {
	release := func(spec string) string { return resource("helm.toolkit.fluxcd.io/v2", "HelmRelease", "r", spec) }
	values := api + release("valuesFrom: [{kind: ConfigMap, name: v}]") +
		object("ConfigMap", "v", `data: {values.yaml: "___\n"}`)
	mesh := func(name string) string { return resource("policy.linkerd.io/v1beta3", "Server", name, "port: 81") }
	dnsRule := func(pattern string) string {
		return resource("cilium.io/v2", "CiliumNetworkPolicy", "p",
			"endpointSelector: {}, egress: [{toEntities: "+
				"[all]}, {toEntities: [all], toPorts: [{ports: [{port: '53'}], "+
				"rules: {dns: [{matchPattern: '"+pattern+"'}]}}]}]")
	}
	expectEdits(t, []edit{
		{"values in a ConfigMap", values, "port: 1", "port: 2", 1,
			`values.yaml.port \[input-not-read\].* 1 not checked`},
		{"a tag in such values", values, "image: {tag: a}", `# new\nimage: {tag: b}`, 0, quiet},
		{"an inline tag", api + release("values: {image: 'a:___'}"), "1", "2", 0, quiet},
		{"a default that is removed", api + release("values: {___}"), "", "policy: null", 1, `spec.values.policy`},
		{"the tag of a chart", api + release("chartRef: {kind: OCIRepository, name: o}") +
			resource("source.toolkit.fluxcd.io/v1", "OCIRepository", "o", "ref: {tag: ___}"), "a", "b", 1, `ref.tag`},
		{"the version of a chart", api + resource("helm.cattle.io/v1", "HelmChart", "r", "chart: c, version: ___"),
			"1.0.0", "9.0.0", 1, `spec.version`},
		{"a list of images", api + release("values: {images: {a: {repository: r___, tag: t___}, b: x___}}"), "1", "2",
			0,
			quiet},
		{"an application named images", api + release("values: {images: {service: {port: ___}}}"), "1", "2", 1,
			`images.service.port`},
		{"the port of a domain name", api + resource("cilium.io/v2", "CiliumNetworkPolicy", "p",
			"endpointSelector: {}, egress: [{toEntities: [cluster]}, {toFQDNs: [{matchName: a.example}], "+
				"toPorts: [{ports: [{port: '___'}]}]}]"), "443", "4430", 1, `spec.egress\[1\].toPorts.* 1 not checked`},
		{"a selector that is not understood", api + resource("projectcalico.org/v3", "NetworkPolicy", "p",
			`selector: all(), ingress: [{action: Allow, source: {selector: "(app == '___') && has(app)"}}]`), "a", "b",
			1,
			`source.selector.* 1 not checked`},
		{"a rule without a backend", api + httpRoute("rules: [{backendRefs: [{name: api, port: 80}]}, ___]"), "",
			"{matches: [{path: {value: /pay}}], backendRefs: [{name: api, port: 80, weight: 0}]}", 1,
			`spec.rules\[1\].* 1 not checked`},
		{"a name like that of a mesh", api + object("ConfigMap", "uptime-kuma", "data: {TZ: ___}"), "a", "b", 0, quiet},
		{"a deleted release", api + "___", release(""), "", 1, `HelmRelease default/r .* is gone`},
		{"a hidden copy", deployment("api") + service("api", "___") + service("api", ""), "", "type: NodePort,", 1,
			`copy of Service default/api is hidden.* spec.type \[duplicate-object\]`},
		{"equal copies", deployment("api") + strings.Repeat(service("api", "___"), 2), "", "type: ClusterIP,", 0,
			quiet},
		{"an unknown kind", api + "___", "", mesh("s"), 1, `Server default/s is not evaluated.* is new`},
		{"an accepted kind", api + "___", "", mesh("s, annotations: {towtank/ignore: change-not-checked}"), 0,
			`1 not checked`},
		{"a rule for all names", api + "___", "", dnsRule("*"), 0, quiet},
		{"a rule for some names", api + dnsRule("___"), "*.example", "a.example", 1, `rules.dns\[0\].matchPattern`},
		{"a kind without effect", api + "___", "", object("Secret", "s", "stringData: {a: b}"), 0, quiet},
		{"a probe that is left behind", workload("Deployment", "api", "", "containers: [{name: c, image: x, ports: "+
			"[{containerPort: ___}], livenessProbe: {tcpSocket: {port: 81}}}]"), "81", "82", 1,
			`Nobody .* Warnings: .*\[probe-port-undeclared\]`},
	})
}

func TestTryListsFilesThatItDidNotRead(t *testing.T) {
	app := resource("argoproj.io/v1alpha1", "Application", "a", "sources: [{repoURL: example.com, chart: c, "+
		"helm: {valueFiles: [$v/values/a.yaml]}}, {ref: v}]") +
		resource("argoproj.io/v1alpha1", "Application", "b", "source: {path: b, plugin: {name: p}}")
	for _, c := range []struct{ file, before, after, want string }{
		{"values/a.yaml", "port: 1", "port: 2", "values/a.yaml belongs to Application default/a"},
		{"values/a.yaml", "image: {tag: a}", "# new\nimage: {tag: b}", ""},
		{"b/templates/s.yaml", "port: {{ .a }}", "port: {{ .b }} 1", "b/templates/s.yaml belongs to Application"},
		{"apps/main.jsonnet", "{a: 1 + 1}", "{a: 1 + 2}", "apps/main.jsonnet was not read"},
		{"apps/README.md", "a", "b", ""},
	} {
		t.Run(c.file, func(t *testing.T) {
			repository(t, map[string]string{"apps/all.yaml": api + app, c.file: c.before})
			rewrite(t, c.file, c.after)
			expectTry(t, "apps --strict --against main", min(1, len(c.want)), cmp.Or(c.want, "Nobody loses"))
		})
	}
}

func TestTryListsAnApplicationWhoseManifestsStay(t *testing.T) {
	app := func(name string) string {
		return resource("argoproj.io/v1alpha1", "Application", name, "source: {repoURL: example.com, path: apps/api}")
	}
	repository(t, map[string]string{"apps/api/all.yaml": api, "argo/api.yaml": app("api")})
	rewrite(t, "argo/api.yaml", app("renamed"))
	expectTry(t, ". --strict --against main", 0, "Nobody loses")
	rewrite(t, "argo/api.yaml", "")
	expectTry(t, ". --strict --against main", 1, "Application default/api applied manifests that are still")
}

func TestTryThatReachesNothingIsNoPass(t *testing.T) {
	input := deployment("web") + resource("helm.toolkit.fluxcd.io/v2", "HelmRelease", "r", "")
	expectOf(t, input, "--format markdown", 0, "is incomplete", "No target is known to be reached", "nothing-reached")
	expectOf(t, input+api, "--format markdown", 0, "connections passed")
}

func httpRoute(spec string) string {
	return resource("gateway.networking.k8s.io/v1", "HTTPRoute", "r", spec)
}

const toAPI = "rules: [{backendRefs: [{name: api, port: 80}]}]"

func TestTrySaysWhereConnectionsLead(t *testing.T) {
	selecting := func(meta string) string {
		return deployment("blue") + deployment("green") + resource("v1", "Service", meta,
			"selector: {app: ___}, ports: [{port: 81}]")
	}
	two := api + deployment("db") + service("db", "")
	rule := func(path, name string) string {
		return "{matches: [{path: {value: " + path + "}}], backendRefs: [{name: " + name + ", port: 80}]},"
	}
	paths := two + httpRoute("hostnames: [a.example], rules: [___]")
	expectEdits(t, []edit{
		{"another workload", selecting("s"), "blue", "green", 1,
			`REROUTED .* Service default/s:81/tcp: was to default/blue:81, is to default/green:81`},
		{"an accepted switch", selecting("s, annotations: {towtank/ignore: connection-rerouted}"), "blue", "green", 0,
			`EXPECTED`},
		{"another port", workload("Deployment", "api", "",
			strings.Replace(at81, "81}", "81}, {containerPort: 82}", 1)) +
			strings.Replace(service("api", ""), "81", "___", 1), "81", "82", 1, `REROUTED`},
		{"another host", api + resource("v1", "Service", "x", "type: ExternalName, externalName: ___.example"),
			"a", "b", 1, `was to a.example, is to b.example`},
		{"another backend", paths, rule("/a", "api"), rule("/a", "db"), 1, `REROUTED .* at a.example/a`},
		{"a path is removed", paths, rule("/a", "api") + rule("/b", "db"), rule("/a", "api"), 1,
			`LOST .* at a.example/b`},
		{"a path falls to another", paths, rule("/", "api") + rule("/b", "db"), rule("/", "api"), 1,
			`REROUTED .* at a.example/b`},
		{"a path is added", paths, rule("/a", "api"), rule("/a", "api") + rule("/b", "db"), 0,
			`GAINED .* at a.example/b`},
		{"the order of rules", paths, rule("/a", "api") + rule("/b", "db"), rule("/b/", "db") + rule("/a", "api"), 0,
			quiet},
	})
	to := func(app string) string { return strings.Replace(selecting("s"), "___", app, 1) }
	for clients, code := range map[string]int{"default/blue": 1, "*": 0} {
		file := write(t, "e.txt", "ignore "+clients+" -> svc/default/s")
		expectOf(t, to("green"), "--strict --expect "+file+" --against "+write(t, "old.yaml", to("blue")), code)
	}
}

func TestTryEvaluatesTheRulesOfAnIngress(t *testing.T) {
	ingress := func(spec string) string {
		return api + deployment("db") + service("db", "") + resource("networking.k8s.io/v1", "Ingress", "i", spec)
	}
	path := func(path, name string) string {
		return "{path: " + path + ", pathType: Prefix, backend: {service: {name: " + name + ", port: {number: 80}}}},"
	}
	rule := func(host, paths string) string { return "{host: " + host + ", http: {paths: [" + paths + "]}}," }
	const bucket = "{path: /b, pathType: Prefix, backend: {resource: {kind: Bucket, name: b}}}"
	a := path("/a", "api")
	b := path("/b", "db")
	first := rule("a.example", a)
	paths := ingress("rules: [" + rule("a.example", "___") + "]")
	rules := ingress("rules: [" + first + "___]")
	action := strings.Replace(b, "number: 80", "name: use-annotation", 1)
	expectEdits(t, []edit{
		{"a path is added", paths, a, a + b, 0, `GAINED .* at a.example/b`},
		{"a host is added", rules, "", rule("b.example", b), 0, `GAINED .* at b.example/b`},
		{"the order of paths", paths, a + b, b + a, 0, quiet},
		{"a path is removed", paths, a + b, a, 1, `LOST .* at a.example/b`},
		{"another host", rules, rule("b.example", b), rule("c.example", b), 1, `LOST .* at b.example/b`},
		{"another backend", paths, a, path("/a", "db"), 1, `REROUTED .* at a.example/a`},
		{"a prefix becomes exact", paths, a, strings.Replace(a, "Prefix", "Exact", 1), 1, `LOST .* at a.example/a`},
		{"a path to a resource", paths, a, a + bucket, 1, `spec.rules\[a.example/b Prefix\].*1 not checked`},
		{"the host of a resource", rules, rule("b.example", bucket), rule("c.example", bucket), 1,
			`spec.rules\[b.example/b Prefix\].*1 not checked`},
		{"a path to an action", paths, a, a + action, 1, `spec.rules\[a.example/b Prefix\].*1 not checked`},
		{"a path is inserted before an action", paths, a + action, a + path("/c", "db") + action, 0,
			`GAINED .* at a.example/c`},
		{"a host without paths", rules, "", "{host: b.example}", 1, `spec.rules\[b.example\].*1 not checked`},
	})
}

func TestTryAttachesRoutesToListeners(t *testing.T) {
	const all = "allowedRoutes: {namespaces: {from: All}}"
	input := func(listener, parent, more string) string {
		return api + resource("gateway.networking.k8s.io/v1", "Gateway", "g, namespace: edge",
			"gatewayClassName: c, listeners: [{name: web, "+listener+"}]") +
			httpRoute("parentRefs: [{"+parent+"}], hostnames: [a.example, b.example], "+toAPI) + more
	}
	const http, parent = "port: 80, protocol: HTTP, ", "name: g, namespace: edge"
	const lost = `LOST ext -> HTTPRoute default/r.* `
	selected := http + "allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {team: ___}}}}"
	expectEdits(t, []edit{
		{"namespaces", input(http+"___", parent, ""), all, "", 1, lost + `accepts no route of namespace default`},
		{"a selector", input(selected, parent, object("Namespace", "default, labels: {team: a}", "")), "a", "b", 1,
			lost + `does not select namespace default`},
		{"labels that are not known", input("___", parent, ""), http + all, strings.Replace(selected, "___", "a", 1), 0,
			`UNKNOWN .* the input lacks Namespace default`},
		{"a protocol", input("port: 80, protocol: ___, "+all, parent, ""), "HTTP", "TCP", 1, lost + `only TCPRoute`},
		{"a port", input("port: ___, protocol: HTTP, "+all, parent, ""), "80", "81", 1, lost + `port 80 \(HTTP\)`},
		{"a section", input(http+all, parent+", sectionName: ___", ""), "web", "www", 1, lost + `no listener`},
		{"all hosts", input(http+all+", hostname: '___'", parent, ""), "*.example", "*.org", 1, lost + `only for`},
		{"one host", input(http+all+", hostname: '___'", parent, ""), "*.example", "a.example", 1, lost + `b.example`},
		{"a parent", input(http+all, "___", ""), parent, "name: g", 1, lost + `Gateway default/g, which is not`},
		{"the first route", api + resource("gateway.networking.k8s.io/v1", "Gateway", "g",
			"listeners: [{name: web, "+http+"}]") + "___", "", httpRoute("parentRefs: [{name: g}], " + toAPI), 0,
			`GAINED`},
		{"a Gateway elsewhere", api + httpRoute("parentRefs: [{name: g, sectionName: ___}], "+toAPI), "a", "b", 1,
			`spec.parentRefs.* 1 not checked`},
	})
	canary := api + httpRoute("rules: [{backendRefs: [{name: api, port: 80}, {name: next, port: 80, weight: ___}]}]")
	expectOf(t, strings.Replace(canary, "___", "0", 1), "", 0)
	expectOf(t, strings.Replace(canary, "___", "1", 1), "", 1, "Service default/next")
}

func TestTryTreatsCiliumsProxyAsNoPod(t *testing.T) {
	site := api + resource("networking.k8s.io/v1", "Ingress", "i",
		"ingressClassName: cilium, defaultBackend: {service: {name: api, port: {number: 80}}}")
	everywhere := func(rules string) string {
		return site + resource("cilium.io/v2", "CiliumClusterwideNetworkPolicy", "p", "endpointSelector: {}, "+rules)
	}
	const lost = `LOST ext -> Ingress default/i`
	expectEdits(t, []edit{
		{"all namespaces", site + admitting("___"), "", "from: [{namespaceSelector: {}}]", 1, lost},
		{"its clients", everywhere("ingress: [{fromEntities: [cluster___]}]"), ", world", "", 1, lost},
		{"its backends", everywhere("egress: [{toEntities: [___]}]"), "all", "world", 1, lost},
	})
}

func TestTryAcceptsTheRepairOfASelector(t *testing.T) {
	shop := api + deployment("worker")
	exit := resource("networking.k8s.io/v1", "NetworkPolicy", "w", "podSelector: {matchLabels: {app: worker}}, "+
		"policyTypes: [Egress], egress: [{ports: [{port: 53, protocol: UDP}]}, "+
		"{to: [{podSelector: {matchLabels: {app: ___}}}], ports: [{port: 81}]}]")
	expectEdits(t, []edit{
		{"a client", shop + admitting(fromApp("___")), "old", "worker", 0, `GAINED Deployment default/worker`},
		{"a server", shop + exit, "old", "api", 0, `GAINED Deployment default/worker`},
		{"no real workload", shop + admitting(fromApp("___")), "old", "older", 1, `LOST a Pod with app=old `},
		{"the next rule moves up", shop + admitting("___"+fromApp("worker")+", ports: [{port: 81}]"),
			fromApp("old") + ", ports: [{port: 81}]}, {", "", 1, `LOST a Pod with app=old `},
		{"another rule", shop + admitting("___"), fromApp("old") + ", ports: [{port: 81}]",
			"ports: [{port: 9}]}, {" + fromApp("worker"), 1, `LOST a Pod with app=old `},
	})
}

func TestTryLetsOwnersAcceptFailures(t *testing.T) {
	empty := func(meta string) string {
		return resource("v1", "Service", meta, "selector: {app: none}, ports: [{port: 80}]")
	}
	accepted := empty("a, annotations: {towtank/ignore: connection-fails}")
	expectOf(t, api+accepted, "--strict", 0, "Notes:", "accepted: Service default/a has no ready endpoint")
	expectOf(t, api+accepted, "--strict --against "+write(t, "old.yaml", api), 0, "EXPECTED")
	expectOf(t, api+accepted+empty("b"), "", 1)
	expectOf(t, api+accepted+httpRoute("rules: [{backendRefs: [{name: a, port: 80}]}]"), "", 1)
}

func TestTryHasNotesAboutOtherNamespaces(t *testing.T) {
	for peer, code := range map[string]int{"edge proxy": 0, "default proxy": 1, "defualt proxy": 1, "edge api": 1} {
		namespace, app, _ := strings.Cut(peer, " ")
		rule := "from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: " + namespace + "}}, " +
			"podSelector: {matchLabels: {app: " + app + "}}}]"
		expectOf(t, api+admitting(rule), "--strict", code, []string{"Notes:", "Warnings:"}[code], "matches nothing")
	}
}

func TestTryReadsPortsAndOutsideHostsInSettings(t *testing.T) {
	with := func(fields string) string {
		return api + workload("Deployment", "web", "", "containers: [{name: c, image: x, "+fields+"}]")
	}
	web := resource("networking.k8s.io/v1", "NetworkPolicy", "w", "podSelector: {matchLabels: {app: web}}, "+
		"policyTypes: [Egress], egress: [{ports: [{port: 53, protocol: UDP}, {port: 443}]}]")
	for _, c := range []struct{ input, right, wrong, check string }{
		{with("env: [{name: A_HOST, value: api}, {name: A_PORT, value: '___'}]"), "80", "82",
			"configured-port-missing"},
		{with("args: [--a-host=api, --a-port, '___']"), "80", "82", "configured-port-missing"},
		{with("envFrom: [{configMapRef: {name: c}}]") + object("ConfigMap", "c", "data: {aHost: api, aPort: '___'}"),
			"80", "82", "configured-port-missing"},
		{with("args: ['___://pay.example.com']") + web, "https", "http", "configured-connection-blocked"},
	} {
		expectOf(t, strings.Replace(c.input, "___", c.right, 1), "--strict", 0)
		expectOf(t, strings.Replace(c.input, "___", c.wrong, 1), "--strict", 1, c.check)
	}
}

func TestTryGivesTheLabelsOfJobsToCronJobs(t *testing.T) {
	job := object("CronJob", "job", "spec: {schedule: '@daily', jobTemplate: {spec: {"+template("job", at81)+"}}}")
	rule := "from: [{podSelector: {matchExpressions: [{key: job-name, operator: DoesNotExist}]}}]"
	expectOf(t, api+job+admitting(rule), "--expect "+write(t, "e.txt", "allow default/job -> default/api"), 1,
		"blocked")
}

func TestTryListsManyOpenTargetsInOneLine(t *testing.T) {
	input := api + admitting(fromApp("w0"))
	for i := range 21 {
		input += deployment(fmt.Sprint("w", i))
	}
	expectOf(t, input, "", 0, "21 ports ← every workload: w0:81, ", "api:81 (Service api:80) ← w0")
}

// Each of these changes must fail against the expectations file that was written before it, with or without --against.
func TestTryWritesAFileThatWeakensNothing(t *testing.T) {
	slow.Test(t)
	client := deployment("web") + deployment("api")
	const ranges = "type: LoadBalancer, externalTrafficPolicy: Local, loadBalancerSourceRanges: [198.51.100.0/24],"
	egress := func(spec string) string {
		return resource("crd.antrea.io/v1beta1", "Egress", "e", "appliedTo: {podSelector: {}}, externalIPPool: p"+spec)
	}
	pool := client + resource("crd.antrea.io/v1beta1", "ExternalIPPool", "p",
		"nodeSelector: {}, ipRanges: [{start: 172.18.0.60, end: 172.18.0.69}]")
	for _, e := range []edit{
		{"ranges are removed", client + service("api", "___"), ranges, "type: LoadBalancer,", 1, "partial outside"},
		{"ranges are replaced", client + service("api", "___"), ranges, strings.Replace(ranges, "198", "199", 1), 1,
			"198.51.100.0/24 -> svc/default/api:80\npartial outside"},
		{"a load balancer is removed", client + service("api", "___"), ranges, "", 1, "svc/default/api:80"},
		{"a Service's port", client + strings.Replace(service("api", ""), "80", "___", 1), "80", "8", 1,
			"svc/default/api:80"},
		{"a headless Service", client + "___", service("api", "clusterIP: None,"), "", 1,
			"keep   * -> svc/default/api"},
		{"a route", client + service("api", "") + "___", httpRoute(toAPI), "", 1, "httproute/default/r"},
		{"an Egress's address", pool + egress(", egressIP: 172.18.0.___"), "60", "61", 1, "outside as 172.18.0.60"},
		{"an Egress", pool + "___", egress(""), "", 1, "outside as egress/e"},
	} {
		t.Run(e.name, func(t *testing.T) {
			before := strings.ReplaceAll(e.input, "___", e.before)
			after := strings.ReplaceAll(e.input, "___", e.after)
			_, text, errs := call(t, before, "try", "-", "--format=expect")
			contains(t, "the file", text+errs, e.want)
			if strings.Contains(text, "\nignore") {
				t.Errorf("the file accepts losses:\n%s", text)
			}
			file := "--expect " + write(t, "e.txt", text)
			expectOf(t, before, file+" --strict", 0)
			expectOf(t, after, file, e.code)
			expectOf(t, after, file+" --against "+write(t, "old.yaml", before), e.code)
		})
	}
	expectOf(t, api, "--expect "+write(t, "e.txt", "allow * -> outside as there"), 2,
		`e.txt:1: found the source "there"`)
}
