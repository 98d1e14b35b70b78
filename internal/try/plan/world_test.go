package plan

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"towtank/scenarios/lang"
)

func mustPlan(t *testing.T, documents ...string) *Plan {
	t.Helper()
	p, err := New("", lang.Manifest{Name: "in", Data: []byte(strings.Join(documents, "\n---\n"))})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func expect(t *testing.T, what string, got any, want string) {
	t.Helper()
	if text := fmt.Sprint(got); text != want {
		t.Errorf("%s: found %s, want %s", what, text, want)
	}
}

func objectYAML(apiVersion, kind, metadata, rest string) string {
	return fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {%s}, %s}", apiVersion, kind, metadata, rest)
}

func podWith(name, spec, container string) string {
	return objectYAML("v1", "Pod", "name: "+name, "spec: {"+spec+" containers: [{name: c, image: x, "+container+"}]}")
}

func TestWorldHasTheAddressesOfTheInput(t *testing.T) {
	node := objectYAML("v1", "Node", "name: a",
		"spec: {podCIDR: 10.1.0.0/24}, status: {addresses: [{type: InternalIP, address: 192.168.0.1}]}")
	p := mustPlan(t, node,
		objectYAML("v1", "Pod", "name: dumped",
			"spec: {nodeName: a, containers: [{name: c, image: x}]}, status: {podIP: 10.9.0.7}"),
		podWith("own", "dnsPolicy: None, dnsConfig: {nameservers: [192.0.2.53]},", ""),
		podWith("default", "dnsPolicy: Default,", ""),
		podWith("host", "hostNetwork: true,", ""),
		podWith("both", "hostNetwork: true, dnsPolicy: ClusterFirstWithHostNet,", ""),
		objectYAML("v1", "Service", "name: kubernetes", "spec: {clusterIP: 10.96.0.1, clusterIPs: [10.96.0.1]}"),
		objectYAML("v1", "Endpoints", "name: kubernetes",
			"subsets: [{addresses: [{ip: 192.168.0.1}], ports: [{port: 6443}]}]"),
		objectYAML("discovery.k8s.io/v1", "EndpointSlice", "name: k, labels: {kubernetes.io/service-name: kubernetes}",
			"ports: [{port: 6443}], endpoints: [{addresses: [192.168.0.1]}, {addresses: [192.168.0.2]}]"))
	for name, want := range map[string]string{"dumped": "false [] true [10.9.0.7]", "own": "true [192.0.2.53] false []",
		"default": "true [] false []", "host": "true [] false []", "both": "false [] false []"} {
		w := p.Workload("Pod default/" + name)
		expect(t, name, []any{w.OwnResolver, w.Resolvers, w.HasFixedNode, w.Addresses}, "["+want+"]")
	}
	expect(t, "NodeAddresses", p.NodeAddresses, "map[a:[192.168.0.1]]")
	expect(t, "PodNetworks", p.PodNetworks, "[10.1.0.0/24]")
	expect(t, "APIServer", p.APIServer, "[192.168.0.1:6443 192.168.0.2:6443]")
	expect(t, "APIServerIPs", p.APIServerIPs, "[10.96.0.1]")
	if p := mustPlan(t, node, podWith("p", "nodeName: b,", "")); p.PodNetworks != nil {
		t.Errorf("found the Pod networks %s, though that of node b is not known", p.PodNetworks)
	}
}

func TestAPIServerBackends(t *testing.T) {
	p := mustPlan(t,
		objectYAML("admissionregistration.k8s.io/v1", "MutatingWebhookConfiguration", "name: m", `webhooks: [
  {name: a, clientConfig: {url: "https://example.org"}},
  {name: b, clientConfig: {service: {name: hook, namespace: ops}}}]`),
		objectYAML("apiregistration.k8s.io/v1", "APIService", "name: s",
			"spec: {service: {name: metrics, namespace: ops, port: 4443}}"),
		objectYAML("apiregistration.k8s.io/v1", "APIService", "name: local", "spec: {}"),
		objectYAML("apiextensions.k8s.io/v1", "CustomResourceDefinition", "name: c",
			"spec: {conversion: {strategy: Webhook, webhook: {clientConfig: {service: {name: c, namespace: ops}}}}}"))
	expect(t, "Called", p.APIServerBackends,
		"[{MutatingWebhookConfiguration m webhooks[1].clientConfig.service ops hook 443  0 []} "+
			"{APIService s spec.service ops metrics 4443  0 []} "+
			"{CustomResourceDefinition c spec.conversion.webhook.clientConfig.service ops c 443  0 []}]")
	expect(t, "Left", p.Omitted, "[1 APIService (no effect on the network)]")
	expect(t, "Where", p.Where(p.APIServerBackends[0].ObjectID, p.APIServerBackends[0].Field), "in:3: ")
	expect(t, "Objects", len(p.Objects), "3")
}

func TestForeign(t *testing.T) {
	const (
		cnp    = "cilium.io/v2 CiliumNetworkPolicy"
		ccnp   = "cilium.io/v2 CiliumClusterwideNetworkPolicy"
		calico = "projectcalico.org/v3 NetworkPolicy"
		global = "crd.projectcalico.org/v1 GlobalNetworkPolicy"
		antrea = "crd.antrea.io/v1beta1 ClusterNetworkPolicy"
		all    = "shop/db shop/web ops/db"
	)
	for _, c := range []struct{ kind, body, want string }{
		{cnp, "spec: {endpointSelector: {matchLabels: {'k8s:app': db}}, ingress: [{}]}", "in shop/db"},
		{cnp, "specs: [{endpointSelector: {matchLabels: {'any:app': db}}, egressDeny: [{}]}, " +
			"{endpointSelector: {matchLabels: {app: web}}, egress: [{}]}]", "out shop/db shop/web"},
		{cnp, "spec: {endpointSelector: {matchLabels: {io.cilium.k8s.policy.serviceaccount: x}}, egress: [{}]}",
			"out shop/db shop/web"},
		{ccnp, "spec: {endpointSelector: {matchLabels: {'k8s:io.kubernetes.pod.namespace': ops}}, ingress: [{}]}",
			"in ops/db"},
		{ccnp, "spec: {endpointSelector: {matchExpressions: [{key: io.cilium.k8s.namespace.labels.team, " +
			"operator: NotIn, values: [ops]}]}, enableDefaultDeny: {egress: true}}", "out shop/db shop/web"},
		{ccnp, "spec: {nodeSelector: {matchLabels: {a: b}}, ingress: [{}]}", "in out " + all},
		{calico, `spec: {selector: "app == 'db'"}`, "in shop/db"},
		{calico, `spec: {selector: "app not in {'db', 'x'} && has(app)", egress: [{}]}`, "out shop/web"},
		{calico, `spec: {selector: "!has(app) || app != 'web'", types: [Ingress, Egress]}`, "in out shop/db"},
		{calico, `spec: {selector: "!(app == 'db' && has(x))"}`, "in shop/db shop/web"},
		{global, `spec: {selector: "app in {'db'}", namespaceSelector: "projectcalico.org/name == 'ops'"}`,
			"in out ops/db"},
		{global, `spec: {selector: has(node), applyOnForward: true, types: [Ingress]}`, "in out " + all},
		{antrea, "spec: {appliedTo: [{namespaceSelector: {matchLabels: {team: ops}}}], ingress: [{}]}", "in ops/db"},
		{antrea, "spec: {egress: [{appliedTo: [{podSelector: {matchLabels: {app: db}}}]}]}", "out shop/db ops/db"},
		{antrea, "spec: {appliedTo: [{group: g}], ingress: [{}]}", "in " + all},
		{"example.org/v1 OtherNetworkPolicy", "spec: {}", "in out " + all},
		{"policy.networking.k8s.io/v1alpha1 AdminNetworkPolicy",
			"spec: {ingress: [{from: [{namespaces: {sameLabels: [a]}}]}]}", "in out " + all},
		{"policy.networking.k8s.io/v1alpha1 AdminNetworkPolicy",
			"spec: {ingress: [" + strings.Repeat("{action: Allow}, {action: Deny},", 16) + "]}", "in out " + all},
		{"projectcalico.org/v3 StagedNetworkPolicy", "spec: {}", ""},
	} {
		apiVersion, kind, _ := strings.Cut(c.kind, " ")
		p := mustPlan(t, objectYAML("networking.k8s.io/v1", "NetworkPolicy", "name: p, namespace: shop", "spec: {}"),
			objectYAML(apiVersion, kind, "name: p, namespace: shop", c.body))
		var got []string
		for _, f := range p.Foreign {
			if f.Ingress {
				got = append(got, "in")
			}
			if f.Egress {
				got = append(got, "out")
			}
			for _, pod := range strings.Fields(all) {
				namespace, app, _ := strings.Cut(pod, "/")
				if f.MaySelect(namespace, map[string]string{"team": namespace}, map[string]string{"app": app}) {
					got = append(got, pod)
				}
			}
			expect(t, f.ID, fmt.Sprint(p.Where(f.ID, "spec"), len(p.Objects)), "in:3: 2")
		}
		expect(t, c.kind+" "+c.body, strings.Join(got, " "), c.want)
	}
}

func TestNeeds(t *testing.T) {
	around := []string{
		objectYAML("v1", "Service", "name: web", "spec: {ports: [{port: 80}]}"),
		objectYAML("v1", "Service", "name: redis", "spec: {ports: [{port: 6379}]}"),
		objectYAML("v1", "Service", "name: db, namespace: data", "spec: {clusterIP: None, ports: [{port: 5432}]}"),
		objectYAML("v1", "Secret", "name: s", "stringData: {URL: 'http://web'}"),
		objectYAML("v1", "ConfigMap", "name: vars", "data: {NAME: redis, WEB_HOST: web}"),
		objectYAML("v1", "ConfigMap", "name: files",
			`data: {a.yaml: "# url: http://web\nname: web\nweb:\n  host: redis\n", b.json: '{"u": "db.data:5432"}'}`),
	}
	const fromKey = "valueFrom: {configMapKeyRef: {name: vars, key: NAME}}"
	env := func(name, value string) string { return fmt.Sprintf("env: [{name: %s, value: %q}]", name, value) }
	for container, want := range map[string]string{
		env("A", "web:80"):                                  "default/web:80 env A",
		env("A", "http://web/redis"):                        "default/web:0 env A",
		env("A", "dns:///web:81"):                           "default/web:81 env A",
		env("PGHOST", "web"):                                "default/web:0 env PGHOST",
		env("ADDRS", "web, redis"):                          "default/web:0 env ADDRS, default/redis:0 env ADDRS",
		env("A", "db.data"):                                 "data/db:0 env A",
		env("A", "db-0.db.data.svc.cluster.local.:5432"):    "data/db:5432 env A",
		env("A_URL", "redis://web:hunter2@db.data/redis"):   "data/db:0 env A_URL",
		env("A", "$(WEB_SERVICE_HOST):$(WEB_SERVICE_PORT)"): "default/web:80 env A",
		env("APP_NAME", "web"):                              "",
		env("A", "redis:7"):                                 "",
		env("A", "example.org/web:80"):                      "",
		env("A_HOST", "db"):                                 "",
		env("A_HOST", "web.example.org"):                    "",
		env("A_HOST", "$(X)web"):                            "",
		env("ALLOWED_HOSTS", "web"):                         "",
		"args: [--name, web, --cache-host, redis]":          "default/redis:0 args",
		"args: [--name=web, --cache-addr=redis]":            "default/redis:0 args",
		"command: [sh, -c, 'curl -s http://web:80; web']":   "default/web:80 command",
		"env: [{name: H, value: web}], args: ['$(H):80']":   "default/web:80 args",
		"envFrom: [{configMapRef: {name: vars}}]":           "default/web:0 key WEB_HOST of ConfigMap default/vars",
		"envFrom: [{secretRef: {name: s}}]":                 "",
		"env: [{name: A_HOST, " + fromKey + "}]":            "default/redis:0 env A_HOST",
		"volumeMounts: [{name: v, subPath: b.json}]":        "data/db:5432 key b.json of ConfigMap default/files",
		"volumeMounts: [{name: v, mountPath: /a}]": "default/redis:0 key a.yaml of ConfigMap default/files, " +
			"data/db:5432 key b.json of ConfigMap default/files",
	} {
		pod := podWith("p", "volumes: [{name: v, configMap: {name: files}}],", container)
		p := mustPlan(t, append(slices.Clone(around), pod)...)
		var got []string
		for _, n := range p.Needs {
			got = append(got, fmt.Sprintf("%s/%s:%d %s", n.Namespace, n.Service, n.Port, n.Source))
		}
		expect(t, container, strings.Join(got, ", "), want)
	}
	p := mustPlan(t, around[0], objectYAML("batch/v1", "CronJob", "name: j",
		`spec: {jobTemplate: {spec: {template: {spec: {
  containers: [{name: c, image: x}],
  initContainers: [{name: i, image: x, args: ["web:80"]}]}}}}}`))
	expect(t, "the place of an init container's need", p.Where(p.Needs[0].WorkloadID, p.Needs[0].Field), "in:5: ")
}

func TestAdminPoliciesBecomeClusterPolicies(t *testing.T) {
	const api = "policy.networking.k8s.io/v1alpha1"
	p := mustPlan(t,
		objectYAML(api, "AdminNetworkPolicy", "name: default", `spec: {priority: 7, subject: {namespaces: {}},
  ingress: [{action: Allow, from: [{namespaces: {}}],
    ports: [{portNumber: {port: 80}}, {namedPort: a}, {portRange: {protocol: UDP, start: 1, end: 2}}]}]}`),
		objectYAML(api, "BaselineAdminNetworkPolicy", "name: default", "spec: {subject: {namespaces: {}}}"))
	expect(t, "GivenAs", p.InputIDs, "map[ClusterNetworkPolicy default:AdminNetworkPolicy default "+
		"ClusterNetworkPolicy default-2:BaselineAdminNetworkPolicy default]")
	expect(t, "rules", p.Objects["ClusterNetworkPolicy default"].List("spec", "ingress"),
		"[map[action:Accept from:[map[namespaces:map[]]] protocols:[map[tcp:map[destinationPort:map[number:80]]] "+
			"map[destinationNamedPort:a] map[udp:map[destinationPort:map[range:map[end:2 start:1]]]]]]]")
	expect(t, "tier", p.Objects["ClusterNetworkPolicy default-2"].Text("spec", "tier"), "Baseline")
	expect(t, "Where", p.Where("ClusterNetworkPolicy default", "spec.ingress[0].protocols[2].udp"), "in:3: ")
	expect(t, "Assumed and Left", fmt.Sprint(len(p.Assumptions), p.Omitted), "2 []")

	wrong := objectYAML(api, "BaselineAdminNetworkPolicy", "name: default", "spec: {egress: [{action: Pass}]}")
	_, err := New("", lang.Manifest{Name: "in", Data: []byte(wrong)})
	expect(t, "error", err,
		`in:1: BaselineAdminNetworkPolicy default: spec.egress[0].action: found "Pass", allowed: Allow, Deny`)
}

func TestRolloutUsesTheTemplateOfItsDeployment(t *testing.T) {
	p := mustPlan(t, objectYAML("argoproj.io/v1alpha1", "Rollout", "name: web",
		"spec: {replicas: 2, workloadRef: {kind: Deployment, name: web}}"),
		objectYAML("apps/v1", "Deployment", "name: web",
			"spec: {replicas: 0, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: x}]}}}"))
	expect(t, "GivenAs", p.InputIDs, "map[ReplicaSet default/web-rollout:Rollout default/web]")
	expect(t, "Pods", p.podCount, "2")
	expect(t, "Untriable", p.CheckTestable(), "<nil>")
}

func TestErrorExplainsWhatToRender(t *testing.T) {
	p := mustPlan(t, objectYAML("helm.toolkit.fluxcd.io/v2", "HelmRelease", "name: shop", "spec: {}"))
	expect(t, "error", p.CheckTestable(),
		`in: nothing to try: no Pod and no Service come of the input, which has 1 HelmRelease
in:1: HelmRelease default/shop: render its chart with helm template
Then pass the result, as in: helm template CHART | towtank try -`)
}
