package cli_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"unicode/utf8"

	"towtank/lib/slow"
)

// object returns one YAML document. rest holds the fields other than kind and metadata.
func object(kind, meta, rest string) string {
	version := map[string]string{
		"Deployment": "apps/v1", "StatefulSet": "apps/v1", "DaemonSet": "apps/v1", "Job": "batch/v1",
		"CronJob": "batch/v1",
		"Egress":  "crd.antrea.io/v1beta1", "ExternalIPPool": "crd.antrea.io/v1beta1",
		"IPPool":  "crd.antrea.io/v1beta1",
		"Ingress": "networking.k8s.io/v1", "HTTPRoute": "gateway.networking.k8s.io/v1",
		"Rollout": "argoproj.io/v1alpha1",
		"Kafka":   "example.org/v1",
	}[kind]
	if version == "" {
		version = "v1"
	}
	return fmt.Sprintf("---\n{apiVersion: %s, kind: %s, metadata: {name: %s}, %s}\n", version, kind, meta, rest)
}

const at81 = "containers: [{name: c, image: x, ports: [{containerPort: 81}]}]"

func template(app, spec string) string {
	return fmt.Sprintf("template: {metadata: {labels: {app: %s}}, spec: {%s}}", app, spec)
}

// workload returns a workload whose label app is its name. more holds further fields of its spec, each followed by a
// comma.
func workload(kind, name, more, pod string) string {
	return object(kind, name, fmt.Sprintf("spec: {%s selector: {matchLabels: {app: %s}}, %s}", more, name,
		template(name, pod)))
}

func deployment(name string) string { return workload("Deployment", name, "", at81) }

// service returns a Service that forwards port 80 to port 81 of the Pods of the same name.
func service(name, more string) string {
	return object("Service", name, fmt.Sprintf("spec: {%s selector: {app: %s}, ports: [{port: 80, targetPort: 81}]}",
		more, name))
}

// dumped returns a Pod as it appears in a dump of a running cluster.
func dumped(name, meta, node, status string) string {
	return object("Pod", fmt.Sprintf("%s, uid: %[1]s, %s labels: {app: %[1]s}", name, meta),
		fmt.Sprintf("spec: {nodeName: %s, %s}, status: {%s phase: Running}", node, at81, status))
}

func egressOf(selector, first string) string {
	return object("ExternalIPPool", "out", fmt.Sprintf("spec: {nodeSelector: {}, ipRanges: [{start: %s, end: %[1]s}]}",
		first)) +
		object("Egress", "out", "spec: {externalIPPool: out, appliedTo: {"+selector+"}}")
}

func utf16LE(ascii string) string {
	return "\xff\xfe" + strings.Join(strings.Split(strings.ReplaceAll(ascii, "\n", "\r\n"), ""), "\x00") + "\x00"
}

func apart(key, app, topology string) string {
	return fmt.Sprintf("affinity: {%s: {requiredDuringSchedulingIgnoredDuringExecution: "+
		"[{topologyKey: %s, labelSelector: {matchLabels: {app: %s}}}]}}, ", key, topology, app)
}

// reached matches the row of a Service that all clients reach, including the external host.
const (
	apiReached = `(?m)^Service default/api:80/tcp( +✓)+ +-$`
	apiOpen    = `(?m)^Service default/api:80/tcp( +✓)+( \(1\))?$`
)

var (
	api  = deployment("api") + service("api", "")
	long = strings.Repeat("x", 60)
)

// Each entry of truths covers one way in which try could misread an input, build a wrong cluster, or miss a failure.
var truths = []struct {
	name, input string
	code        int
	want        string // a regular expression
}{
	{"UTF-16", utf16LE(deployment("db") + service("api", "")), 1, `Service default/api:80/tcp +✗`},
	{"a stream of JSON", `{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"a"}} ` +
		`{"apiVersion":"v1","kind":"Service",
		"metadata":{"name":"api"},"spec":{"selector":{"a\/b":"c"},"ports":[{"port":80}]}}`,
		1, `selector a/b=c matches no Pod`},
	{"typed lists", deployment("api") + "---\n{apiVersion: v1, kind: ServiceList, items: [{metadata: {name: api}, " +
		"spec: {selector: {app: api}, ports: [{port: 80, targetPort: 81}]}}]}", 0, apiReached},
	{"a key twice", deployment("api") + service("api", "type: NodePort, type: ClusterIP,"), 0,
		apiReached + `(?s).*Warnings:\n  stdin:4: the key "type" is given twice`},
	{"an object twice", service("api", "type: NodePort,") + api, 0, apiReached +
		`(?s).*stdin:6: Service default/api is in stdin:2`},

	{"a beta label", workload("Deployment", "api", "", "nodeSelector: {beta.kubernetes.io/arch: amd64}, "+at81), 0,
		`api-0 +1/1 .* n1 `},
	{"a label of a cloud", workload("Deployment", "api", "", "nodeSelector: {kubernetes.io/arch: arm64}, "+at81), 0,
		`Assumed:\n  the input has no Nodes: n4 is assumed to have kubernetes.io/arch=arm64`},
	{"a surge of a DaemonSet", service("api", "") +
		workload("DaemonSet", "api", "updateStrategy: {rollingUpdate: {maxSurge: 10%, maxUnavailable: 0}},", at81), 0,
		apiReached},
	{"labels of a Namespace", object("Namespace", "default, labels: {app.kubernetes.io/name: x}", "") +
		deployment("api") +
		egressOf("namespaceSelector: {matchLabels: {app.kubernetes.io/name: x}}", "172.18.0.60"), 0,
		`✓ as 172.18.0.60`},
	{"a pool in another network", deployment("api") + egressOf("podSelector: {}", "198.51.100.9"), 0,
		`✓ as 198.51.100.9`},
	{"a pool where nodes would be", deployment("api") + egressOf("podSelector: {}", "172.18.0.11"), 0,
		`✓ as 172.18.0.11`},
	{"a pool with a gateway", strings.Replace(deployment("api")+egressOf("podSelector: {}", "198.51.100.9"),
		"nodeSelector",
		"subnetInfo: {gateway: 198.51.100.1, prefixLength: 24, vlan: 7}, nodeSelector", 1), 0, `✓ as 198.51.100.9`},
	{"a pool with an untagged gateway", strings.Replace(deployment("api")+egressOf("podSelector: {}", "198.51.100.9"),
		"nodeSelector", "subnetInfo: {gateway: 198.51.100.254, prefixLength: 24}, nodeSelector", 1), 0,
		`✓ as 198.51.100.9(?s).*198.51.100.254, the gateway of ExternalIPPool out, answers`},
	{"an IPPool", object("IPPool", "own", "spec: {ipRanges: [{cidr: 10.77.0.8/32}]}") +
		object("Namespace", "default, annotations: {ipam.antrea.io/ippools: own}", "") + api, 0,
		`api-0 .* 10.77.0.8 (?s).*` + apiReached},
	{"words as names of nodes", dumped("api", "", "controller", "") + dumped("db", "", "ext", "") + dumped("web", "",
		"api", "") +
		service("api", "type: NodePort,"), 0, apiOpen},
	{"addresses of a cluster", object("Node", "a", "spec: {podCIDR: 10.42.0.0/24}, status: {addresses: [{type: "+
		"InternalIP, address: 10.0.0.4}]}") +
		dumped("api", "", "a", "podIP: 10.42.0.77,") + dumped("db", "", "b", "hostIP: 192.168.3.3,") +
		deployment("web") +
		service("api", "type: NodePort, clusterIP: 10.0.32.9,"), 0,
		`(?s)10.42.0.77 .*10.0.32.9 .*` + apiOpen + `.*✓ as 10.0.0.4 +✓ as 192.168.3.3 `},
	{"IPv6 alone", object("Node", "a", "status: {addresses: [{type: InternalIP, address: '2001:db8::7'}]}") + api, 0,
		apiReached + `(?s).*✓ as 2001:db8::7`},
	{"a wider range of node ports", dumped("api", "", "a", "") + object("Service", "api, uid: s",
		"spec: {type: NodePort, selector: {app: api}, ports: [{port: 80, targetPort: 81, nodePort: 443}]}"), 0,
		apiOpen},
	{"endpoints that people wrote", dumped("api", "", "a", "") + object("Service", "db, uid: s",
		"spec: {ports: [{port: 5}]}") +
		object("Endpoints", "db, uid: e", "subsets: [{addresses: [{ip: 203.0.113.8}], ports: [{port: 5}]}]"), 0,
		`db:5/tcp +\? \(1\)(?s).*leads to 203.0.113.8`},
	{"endpoints at a dumped Pod", dumped("db", "", "a", "podIP: 10.244.3.9,") + object("Service", "api",
		"spec: {ports: [{port: 80}]}") +
		object("Endpoints", "api", "subsets: [{addresses: [{ip: 10.244.3.9}], ports: [{port: 81}]}]"), 0, apiReached},
	{"a dump without Pods", strings.Replace(service("api", ""), "name: api", "name: api, uid: s", 1), 0,
		`\? \(1\)(?s).*kubectl get pods`},
	{"Pods of an operator", service("api", "") + object("Kafka", "api", "spec: {replicas: 3}"), 0,
		`\? \(1\)(?s).*Kafka default/api`},
	{"a terminating Pod", dumped("api", "deletionTimestamp: '2026-02-02T00:00:00Z',", "a", "") + dumped("db", "", "a",
		"") +
		service("api", ""), 0, `Terminating(?s).*` + apiReached},
	{"a node that is not ready", object("Node", "a", "status: {conditions: [{type: Ready, status: Unknown}]}") +
		object("Node", "b", "") + dumped("db", "", "a", "") + api, 0, `default/db +\? \(1\)(?s).*which is not ready`},
	{"a ReplicationController", service("api", "") + object("ReplicationController", "api", "spec: {"+template("api",
		at81)+"}"),
		0, apiReached},
	{"a CronJob", service("api", "") + object("CronJob", "api", "spec: {jobTemplate: {spec: {"+template("api", at81)+
		"}}}"),
		0, apiReached},
	{"a custom workload", service("api", "") + workload("Rollout", "api", "replicas: 2,", at81), 0, `api-1 (?s).*` +
		apiReached},
	{"two workloads of one name", api + object("Job", "api", "spec: {"+template("job", at81)+"}"), 0,
		`api-0 .*\n.*api-job-0 `},
	{"a podAffinity", service("db", "internalTrafficPolicy: Local,") + deployment("db") +
		workload("Deployment", "api", "replicas: 2,", apart("podAffinity", "db", "kubernetes.io/hostname")+at81), 0,
		`db:80/tcp +✓ +✓`},
	{"a podAntiAffinity", workload("StatefulSet", "db", "replicas: 5,", apart("podAntiAffinity", "db",
		"kubernetes.io/hostname")+at81),
		0, `db-4 .* n5 `},
	{"too few nodes for a podAntiAffinity", object("Node", "a", "") +
		workload("Deployment", "db", "replicas: 2,", apart("podAntiAffinity", "db", "kubernetes.io/hostname")+at81), 1,
		`default/db-0 +✗ (?s).*Pod default/db-1 is on no node: .*its podAntiAffinity`},
	{"taints and cordons", object("Node", "a", "spec: {taints: [{key: gpu, effect: NoSchedule}]}") +
		object("Node", "b", "spec: {unschedulable: true}") + workload("DaemonSet", "log", "", at81) +
		deployment("api") +
		workload("Deployment", "db", "", "tolerations: [{key: gpu, operator: Exists}], "+at81), 1,
		`db-0 .* a .*\n.*log-b .*\n\n(?s).*default/api-0 is on no node: .* the taint gpu, .* or a cordon`},
	{"a probed port", service("api", "") + workload("Deployment", "api", "",
		"containers: [{name: c, image: x, ports: [{containerPort: 9}], livenessProbe: {tcpSocket: {port: 81}}}]"), 0,
		apiReached},
	{"a sidecar's port", object("Secret", "s", "") + strings.Replace(service("api", ""), "81", "tls", 1) +
		workload("Deployment", "api", "",
			"initContainers: [{name: p, image: x, restartPolicy: Always, ports: [{name: tls, containerPort: 9}]}], "+
				at81),
		0, apiReached},
	{"the tunnel's port", api + deployment("db") + workload("DaemonSet", "cni", "",
		"hostNetwork: true, containers: [{name: c, image: x, ports: [{containerPort: 6081, protocol: UDP}]}]"), 0,
		apiReached},

	{"many clients", deployment("a") + deployment("b") + deployment("c") + deployment("d") + deployment("e") +
		deployment("f") +
		deployment("g") + egressOf("podSelector: {matchLabels: {app: g}}", "172.18.0.60"), 0,
		`  outside ← every workload\n  outside, as 172.18.0.60 ← g\n(?s).*8 reached, 0 not reached`},
	{"one bad endpoint", workload("Deployment", "api", "replicas: 6,", at81) + service("api",
		"sessionAffinity: ClientIP,") +
		object("Pod", "odd, labels: {app: api}", "spec: {containers: [{name: c, image: x, ports: [{containerPort: "+
			"9}]}]}"), 1,
		`✗ 1 of 7 (?s).*default/odd was reached, .* port 81 .*Change spec.selector`},
	{"an endpoint that declares nothing", api + object("Pod", "odd, labels: {app: api}",
		"spec: {containers: [{name: c, image: x}]}"),
		0, `api:80/tcp +\? (?s).*default/odd is selected`},
	{"one client without a local endpoint", workload("Deployment", "api", "replicas: 2,", at81) +
		service("api", "internalTrafficPolicy: Local,") + workload("DaemonSet", "log", "", at81), 1,
		`api:80/tcp +✓ +✗ 1 of 3 `},
	{"a balancer and policy Local", deployment("a") + deployment("api") +
		service("api", "type: LoadBalancer, externalTrafficPolicy: Local,"), 0, apiOpen},
	{"node ports and policy Local", deployment("api") + service("api",
		"type: NodePort, externalTrafficPolicy: Local,"), 1,
		`api:80/tcp +✓ +✗ 2 of 3 `},
	{"an external IP", deployment("api") + service("api", "externalIPs: [203.0.113.5],"), 0, apiOpen},
	{"a balancer that is a proxy", deployment("api") + strings.Replace(service("api", "type: LoadBalancer,"), "spec:",
		"status: {loadBalancer: {ingress: [{ip: 203.0.113.5, ipMode: Proxy}]}}, spec:", 1), 0, apiOpen},
	{"source ranges", deployment("api") + service("api",
		"type: LoadBalancer, loadBalancerSourceRanges: [203.0.113.0/24],"), 0,
		`api:80/tcp +✓ +blocked 1 of 2 (?s).*admits only 203.0.113.0/24`},
	{"a host port", workload("Deployment", "api", "replicas: 4,", strings.Replace(at81, "81", "81, hostPort: 80", 1)),
		0,
		`(?m)^default/api-0 +- +✓$`},
	{"Pods on their nodes' network", api + workload("DaemonSet", "a", "", "hostNetwork: true, "+
		strings.Replace(at81, "81", "8080", 1)) + workload("DaemonSet", "b", "",
		"hostNetwork: true, containers: [{name: c, image: x}]"), 0, `default/a-n1 +- +✓ +✓ +✓`},
	{"an operator of something else", service("api", "") + object("Kafka", "k", "spec: {replicas: 3}"), 1, `no Pod`},
	{"a slip beside an operator", service("api", "") + deployment("apl") + object("Kafka", "api",
		"spec: {replicas: 3}"),
		1, `default/apl-0 has app=apl`},
	{"a manifest over a dump", dumped("api", "ownerReferences: [{kind: Deployment, name: api}],", "a", "") +
		strings.Replace(api, "containerPort: 81", "containerPort: 82", 1), 1, `it declares 82/TCP(?s).*are replaced`},
	{"the port of a Pod that declares none", strings.Replace(service("api", ""), "81", "8080", 1) +
		workload("DaemonSet", "api", "", "hostNetwork: true, "+at81) +
		workload("DaemonSet", "z", "", "hostNetwork: true, containers: [{name: c, image: x}]"), 1, `on port 8080`},
	{"an endpoint on Windows", object("Node", "a, labels: {kubernetes.io/os: windows}", "") + object("Node", "b", "") +
		workload("DaemonSet", "api", "", at81) + service("api", ""), 0, `api:80/tcp +\? (?s).*runs Windows`},
	{"an address and port twice", deployment("api") + deployment("db") + service("api", "externalIPs: [203.0.113.5],") +
		service("db", "externalIPs: [203.0.113.5],"), 1, `db:80/tcp +✓ +✓ +✗(?s).*leads to default/api-0`},
	{"a headless Service's port", workload("StatefulSet", "db", "serviceName: dbs,", at81) +
		strings.Replace(service("db", "clusterIP: None,"), "81", "82", 1), 0,
		`(?s)Warnings:.*serviceName is "dbs".*leads to port 82/TCP`},
	{"a probe of no port", service("api", "") + workload("Deployment", "api", "",
		strings.Replace(at81, "x,", "x, readinessProbe: {httpGet: {port: htp}},", 1)), 1, `never get ready: .*"htp"`},
	{"a readiness gate", service("api", "") +
		workload("Deployment", "api", "", "readinessGates: [{conditionType: a.b/c}], "+at81), 0, `api:80/tcp +\? `},
	{"an Ingress to UDP", strings.Replace(api, "port: 80,", "port: 80, protocol: UDP,", 1) +
		strings.Repeat(object("Ingress", "in", "spec: {defaultBackend: {service: {name: api, port: {number: 80}}}}"),
			2),
		1, `which has only 80/UDP(?s).*Ingress default/in is in stdin`},
	{"a host port twice", workload("DaemonSet", "a", "", strings.Replace(at81, "81", "81, hostPort: 80", 1)) +
		workload("DaemonSet", "b", "", strings.Replace(at81, "81", "81, hostPort: 80", 1)), 1,
		`change the hostPort of DaemonSet default/b`},
	{"a headless Service of nobody", deployment("db") + service("api", "clusterIP: None,"), 1,
		`has no endpoints: selector app=api`},
	{"no replicas", workload("Deployment", "api", "replicas: 0,", at81) + service("api", ""), 1,
		`spec.replicas of Deployment default/api is 0`},
	{"endpoints of another port", object("Service", "db", "spec: {ports: [{name: sql, port: 5}]}") +
		object("Endpoints", "db", "subsets: [{addresses: [{ip: 203.0.113.8}], ports: [{port: 5}]}]"), 1,
		`spec.ports\[0\].name is "sql"`},
	{"no targetPort", strings.Replace(api, ", targetPort: 81", "", 1), 1, `Set spec.ports\[0\].targetPort`},
	{"a wrong protocol", strings.Replace(api, "targetPort: 81", "targetPort: 81, protocol: UDP", 1), 1,
		`Change spec.ports\[0\].protocol of Service default/api from UDP to TCP`},
	{"an Ingress to no Service", api + object("Ingress", "in",
		"spec: {defaultBackend: {service: {name: apii, port: {number: 80}}}}"),
		1, `Ingress default/in +- +✗(?s).*change spec.defaultBackend.service.name; there is "api"`},
	{"a route to no port", api + object("HTTPRoute", "r", "spec: {rules: [{backendRefs: [{name: api, port: 80}, "+
		"{name: api, port: 81}]}]}"),
		1, `✗ 1 of 2 (?s).*port 81/TCP .*change spec.rules\[0\].backendRefs\[1\].port`},
	{"long names and labels", deployment(long) + service(long, "") + object("Pod",
		strings.Repeat("p", 200)+", labels: {a: "+strings.Repeat("v", 63)+"}", "spec: {"+at81+"}"), 0,
		`x:81 \(Service x+:80\) ← p+ ?p+\n`},

	{"a line break in a label", object("Node", `a, labels: {k: "v\nnode-down a"}`, ""), 2,
		`stdin:2: Node a: metadata.labels: Invalid`},
	{"a line break in a name", dumped("api", "", `"a\nnode-down a"`, ""), 2,
		`stdin:2: Pod default/api: spec.nodeName: found "a\\n`},
	{"an escape sequence in a name", object("Service", `"a\e[2J"`, "spec: {ports: [{port: 1}]}"), 2,
		`Service default/a\\x1b\[2J: `},
	{"an escape sequence in a kind", api + `--- {apiVersion: a.b/v1, kind: "A\e[2J\nsettle"}`, 0,
		`1 A\\x1b\[2J\\nsettle of a.b`},
	{"too many ports", object("Service", "a", "spec: {ports: [{port: 1}"+strings.Repeat(",{}", 20_000)+"]}"), 2,
		`spec.ports: found 20001 ports, allowed: at most 20000\n$`},
	{"too many Pods", workload("Deployment", "a", "replicas: 2000000000,", at81), 2, `allowed: 30000 in all`},
}

func TestTryTellsTheTruth(t *testing.T) {
	slow.Test(t)
	for i, c := range truths {
		t.Run(c.name, func(t *testing.T) {
			code, out, errs := call(t, c.input, "try", "--seed", fmt.Sprint(i), "-")
			if code != c.code || !regexp.MustCompile(c.want).MatchString(unwrapped(out)+errs) ||
				strings.Contains(out+errs, "\x1b") {
				t.Fatalf("status %d, want %d and %s:\n%s%s", code, c.code, c.want, out, errs)
			}
			for line := range strings.Lines(out) {
				if utf8.RuneCountInString(line) > 121 {
					t.Errorf("too wide: %s", line)
				}
			}
			// The generated scenario builds the same cluster, and its probes get the results in the table.
			if _, scenario, _ := call(t, c.input, "try", "--scenario", "-"); code != 2 {
				if code, out, errs := call(t, scenario, "get", "-", "pods"); code != 0 || errs != "" {
					t.Errorf("status %d of\n%s\n%s%s", code, scenario, out, errs)
				}
			}
		})
	}
}

// The agent's Pod declares ports that Pods may not send to.
func TestTryOfTowtankItself(t *testing.T) {
	if code, out, errs := call(t, api, "try", "-", "../../../deploy/towtank.yaml"); code != 0 {
		t.Errorf("status %d, %s%s", code, out, errs)
	}
}

func TestTryOfDirectories(t *testing.T) {
	root := dir(t, map[string]string{
		"plain/api.yaml": deployment("api"), "plain/a/b/service.yml": service("api", ""),
		"plain/values.yaml": "replicas: 3\n",
		"plain/README.md":   "", "plain/chart/Chart.yaml": "name: chart\n",
		"kustomized/base/kustomization.yaml": "resources: [all.yaml]\n", "kustomized/base/all.yaml": api,
		"kustomized/prod/kustomization.yaml": "resources: [../base]\nnamePrefix: prod-\n",
		"kustomized/base/forgotten.yaml":     service("db", ""),
		"plain/line.json":                    `{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}}`,
		"remote/kustomization.yaml":          "resources: ['http://127.0.0.1:1/all.yaml']\n",
		"bin/helm":                           "#!/bin/sh\nprintf '%s' '" + service("db", "") + "'\n",
	})
	t.Chdir(root)
	t.Setenv("PATH", "")
	for _, c := range []struct {
		path string
		code int
		want []string
	}{
		{"plain", 0, []string{"Service default/api:80/tcp   ✓", "plain/values.yaml (not read: no Kubernetes object " +
			"in it)",
			"plain/README.md (not read: ", "1 Secret", "helm template plain/chart | towtank try -"}},
		{"plain/chart", 2, []string{"helm template plain/chart | towtank try -"}},
		{"kustomized/prod", 0, []string{"base/forgotten.yaml (not read: its kustomization does not list it)",
			"Service default/prod-api:80/tcp   ✓"}},
		{"kustomized", 0, []string{"Service default/prod-api:80/tcp   ✓                    -\ndefault/prod-api-0"}},
		{"remote", 2, []string{"nothing is fetched here", "kubectl kustomize remote | towtank try -"}},
	} {
		code, out, errs := call(t, "", "try", c.path)
		contains(t, c.path, unwrapped(out)+errs, c.want...)
		if code != c.code {
			t.Errorf("%s: status %d, %s", c.path, code, errs)
		}
	}
	if err := os.Chmod("bin/helm", 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", filepath.Join(root, "bin"))
	_, out, errs := call(t, "", "try", "plain/chart")
	contains(t, "with helm", out+errs, "Service default/db:80/tcp   ✗")
}

func TestTryAgainst(t *testing.T) {
	clients := deployment("a") + deployment("b")
	open := func(more string) string { return clients + deployment("api") + service("api", more) }
	nodePort := func(n string) string {
		return strings.Replace(open("type: NodePort,"), "targetPort: 81", "targetPort: 81, nodePort: "+n, 1)
	}
	before := clients + api
	many := func(node string) string {
		text := dumped("api", "", "a", "") + service("api", "internalTrafficPolicy: Local,") + dumped("moves", "",
			node, "")
		for i := range 61 {
			text += dumped(fmt.Sprint("p", i), "", "a", "")
		}
		return text
	}
	for _, c := range []struct {
		name, before, after string
		code                int
		want                string
	}{
		{"more replicas, another image and another order", before + egressOf("podSelector: {}", "172.18.0.60"),
			egressOf("podSelector: {}", "172.18.0.60") + service("api", "") + clients +
				workload("Deployment", "api", "replicas: 3,", strings.Replace(at81, "x", "y2", 1)), 0, `^Nobody loses`},
		{"a selector", before, strings.Replace(before, "selector: {app: api}", "selector: {app: apl}", 1), 1,
			`^LOST +all 3 workloads -> Service default/api:80/tcp: was ✓, is ✗\n.*matches no Pod.*\n +` +
				`Cause: Service default/api: spec.selector.app.\n\n1 lost, 0 gained`},
		{"a container's port", before, clients + strings.Replace(api, "containerPort: 81", "containerPort: 82", 1), 1,
			`Cause: Deployment default/api: spec.template.spec.containers\[0\].ports\[0\].containerPort.\n\n1 lost`},
		{"no load balancer", open("type: LoadBalancer,"), open("type: NodePort,"), 1,
			`^LOST +ext .* at a load balancer`},
		{"a route less", before + object("HTTPRoute", "r", "spec: {rules: [{backendRefs: [{name: api, port: 80}]}]}"),
			before, 1, `^LOST +ext -> HTTPRoute default/r: was ✓, is -`},
		{"a broken Service more", before, before + service("db", ""), 0, `^BROKEN .*Service default/db`},
		{"Pods left to an operator", deployment("front") + api,
			deployment("front") + service("api", "") + object("Kafka", "api",
				"spec: {replicas: 3}"),
			1, `LOST .*Service default/api:80/tcp: was ✓, is \?`},
		{"one client of many moves", many("a"), many("b"), 1, `^LOST +Pod default/moves -> Service default/api`},
		{"a Service less", before, clients + deployment("api"), 1, `was ✓, is -\n +Cause: Service default/api is gone`},
		{"a Service more", clients + deployment("api"), before, 0, `^GAINED .*\n +Cause: Service default/api is new`},
		{"what failed before", service("db", "") + before, service("db", "") + before, 0, `^Nobody loses`},
		{"closed to the outside", open("type: NodePort,"), before, 1,
			`^LOST +ext -> Service default/api:80/tcp.*\n.*spec.type`},
		{"another node port", nodePort("30001"), nodePort("30002"), 1, `^LOST +ext -> .* at node port 30001`},
		{"a client's address", open("type: LoadBalancer, externalTrafficPolicy: Local,"), open("type: LoadBalancer,"),
			0,
			`^ADDRESS +ext -> .*: was its own address, is a node's address`},
		{"an Egress", before, before + egressOf("podSelector: {matchLabels: {app: b}}", "172.18.0.60"), 0,
			`^ADDRESS +Deployment default/b -> outside the cluster: was its node's address, is ` +
				`172.18.0.60(?s).*Egress out is new`},
		{"another address of a pool", before + egressOf("podSelector: {}", "172.18.0.60"),
			before + egressOf("podSelector: {}", "172.18.0.61"), 0,
			`^ADDRESS (?s).*172.18.0.60.*172.18.0.61.*ExternalIPPool out: `},
		{"a route", before + object("HTTPRoute", "r", "spec: {rules: [{backendRefs: [{name: api, port: 80}]}]}"),
			before + object("HTTPRoute", "r", "spec: {rules: [{backendRefs: [{name: api, port: 81}]}]}"), 1,
			`^LOST +ext -> HTTPRoute default/r(?s).*Cause: HTTPRoute default/r: spec.rules\[0\].backendRefs\[0\].port`},
	} {
		code, out, errs := call(t, c.after, "try", "-", "--against", write(t, "old.yaml", c.before))
		if code != c.code || !regexp.MustCompile(c.want).MatchString(out) {
			t.Errorf("%s: status %d, want %d and %s:\n%s%s", c.name, code, c.code, c.want, out, errs)
		}
	}
}

func TestTryOptions(t *testing.T) {
	broken := api + strings.Replace(service("db", ""), "name: db", "name: db, namespace: data", 1)
	page := filepath.Join(t.TempDir(), "page.html")
	code, out, errs := call(t, broken, "try", "--json", "--report", page, "-")
	var table struct {
		OK      bool
		Reasons []string
		Rows    []struct {
			To     string
			Inside struct {
				Verdict string
				Reasons []int
			}
		}
	}
	if err := json.Unmarshal([]byte(out), &table); err != nil || code != 1 || table.OK ||
		fmt.Sprint(table.Rows[:2]) != "[{Service data/db:80/tcp {unreached [1]}} {Service default/api:80/tcp "+
			"{reached []}}]" {
		t.Errorf("status %d, %v: %s%s", code, err, out, errs)
	}
	html, err := os.ReadFile(page)
	contains(t, "the page", string(html), "svc/data/db:80/tcp", "matches no Pod")
	if err != nil {
		t.Error(err)
	}
	code, out, errs = call(t, broken, "try", "-n", "shop", "-")
	contains(t, "-n", out, "Service shop/api:80/tcp   ✓", "the Pods and Services of data (not tested)")
	if code != 0 {
		t.Errorf("status %d, %s", code, errs)
	}
	for _, c := range []struct{ args, want string }{
		{"get - svc", "ClusterIP"}, {"trace - default/api-0 svc/default/api", "verdict: ok"}, {"dump - n1 switch",
			"table=33"},
	} {
		code, out, errs := call(t, api, strings.Fields(c.args)...)
		contains(t, c.args, out, c.want)
		if code != 0 {
			t.Errorf("%s: status %d, %s", c.args, code, errs)
		}
	}
}

// The printed replay command is quoted correctly for a shell.
func TestReplayQuotesItsFile(t *testing.T) {
	path := write(t, "a b;c.scenario", "nodes n1\npod default/a node=n1\nsettle\nprobe default/a -> node/n1:9 "+
		"expect ok\n")
	_, out, _ := call(t, "", "run", path)
	contains(t, "stdout", out, "--seed 1 '"+path+"'")
}
