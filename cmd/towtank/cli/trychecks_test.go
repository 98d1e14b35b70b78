package cli_test

import (
	"fmt"
	"strings"
	"testing"

	"towtank/lib/slow"
)

func resource(version, kind, name, spec string) string {
	return fmt.Sprintf("---\n{apiVersion: %s, kind: %s, metadata: {name: %s}, spec: {%s}}\n", version, kind, name, spec)
}

func admitting(rule string) string {
	return resource("networking.k8s.io/v1", "NetworkPolicy", "api",
		"podSelector: {matchLabels: {app: api}}, ingress: [{"+rule+"}]")
}

func fromApp(app string) string { return "from: [{podSelector: {matchLabels: {app: " + app + "}}}]" }

func dialling(address string) string {
	return workload("Deployment", "web", "", "containers: [{name: c, image: x, args: ['--url="+address+"']}]")
}

// Each input has a placeholder. The wrong text in it causes a finding, and the right text does not.
func TestTryFindsCommonMistakes(t *testing.T) {
	slow.Test(t)
	metered := workload("Deployment", "api", "", strings.Replace(at81, "81", "81, name: m", 1)) +
		object("Service", "api, labels: {app: api}", "spec: {selector: {app: api}, ports: [{name: m, port: 81}]}")
	monitor := func(kind, app, port string) string {
		list := map[string]string{"Service": "endpoints", "Pod": "podMetricsEndpoints"}[kind]
		return metered + resource("monitoring.coreos.com/v1", kind+"Monitor", "m",
			"selector: {matchLabels: {app: "+app+"}}, "+list+": [{port: "+port+"}]")
	}
	prometheus := object("Pod", "p, labels: {app: p, app.kubernetes.io/name: prometheus}", "spec: {"+at81+"}")
	route := object("HTTPRoute", "r", "spec: {rules: [{backendRefs: [{name: api, port: 80}]}]}")
	ofCilium := resource("networking.k8s.io/v1", "Ingress", "i",
		"ingressClassName: cilium, defaultBackend: {service: {name: api, port: {number: 80}}}")
	operated := service("api", "") + object("Kafka", "api", "spec: {replicas: 1}") + dialling("api:80")
	release := resource("helm.toolkit.fluxcd.io/v2", "HelmRelease", "r", "targetNamespace: ___")
	idle := workload("Deployment", "api", "replicas: 0,", at81) + service("api", "")
	for _, c := range []struct{ input, wrong, right, finding string }{
		{api + admitting("ports: [{port: 81, protocol: ___}]"), "UDP", "TCP", "port-open-to-nobody"},
		{api + route + admitting("___"), fromApp("api"), "", "route-blocked"},
		{api + ofCilium + resource("cilium.io/v2", "CiliumNetworkPolicy", "p", "endpointSelector: {}, ingress: [{"+
			"fromEntities: [___]}]"), "world", "ingress", "route-blocked"},
		{api + resource("projectcalico.org/v3", "NetworkPolicy", "p", "ingress: [{action: Allow, destination: {"+
			"services: {name: ___}}}]"), "old", "api", "selector-matches-nothing"},
		{operated + admitting(fromApp("___")) + deployment("api"), "other", "kafka", "selector-matches-nothing"},
		{monitor("Service", "___", "m") + resource("monitoring.coreos.com/v1", "Prometheus", "p", "replicas: 1"),
			"prometheus-sidecar", "prometheus-operated", "monitor-finds-nothing"},
		{monitor("Service", "___", "m"), "other", "api", "monitor-finds-nothing"},
		{monitor("Service", "api", "___"), "other", "m", "monitor-finds-nothing"},
		{metered + resource("monitoring.coreos.com/v1", "ServiceMonitor", "m, namespace: monitoring",
			"selector: {matchLabels: {a: b}}, namespaceSelector: {matchNames: [___]}"), "default", "absent",
			"monitor-finds-nothing"},
		{monitor("Pod", "___", "m"), "other", "api", "monitor-finds-nothing"},
		{monitor("Pod", "api", "m") + admitting("ports: [{port: ___}]"), "9", "81", "monitor-blocked"},
		{monitor("Service", "api", "m") + prometheus + admitting(fromApp("___")), "api", "p", "monitor-blocked"},
		{operated + admitting(fromApp("___")), "other", "web", "configured-connection-blocked"},
		{api + dialling("dns+api:80") + admitting(fromApp("___")), "api", "web", "configured-connection-blocked"},
		{strings.Replace(api, "image: x", "image: x, args: [':82'], livenessProbe: {tcpSocket: {port: ___}}", 1),
			"8", "82", "probe-port-undeclared"},
		{deployment("api") + strings.Replace(service("api", "type: NodePort,"), "81", "81, nodePort: ___", 1),
			"4500", "30001", "node-port-out-of-range"},
		{deployment("api") + service("api", "type: LoadBalancer, loadBalancerIP: 192.0.2.1,") + "___",
			egressOf("podSelector: {}", "172.18.0.60"), "", "connection-fails"},
		{deployment("web") + route + release, "other", "default", "connection-fails"},
		{service("api", "") + release, "other", "default", "connection-fails"},
		{object("Service", "s, namespace: kube-system", "spec: {selector: {component: ___}, ports: [{port: 1}]}"),
			"other", "etcd", "connection-fails"},
		{idle + resource("keda.sh/v1alpha1", "ScaledObject", "s", "scaleTargetRef: {name: ___}"), "other", "api",
			"connection-fails"},
		{idle + resource("autoscaling/v2", "HorizontalPodAutoscaler", "s",
			"minReplicas: ___, scaleTargetRef: {kind: Deployment, name: api}"), "1", "0", "connection-fails"},
	} {
		for text, want := range map[string]bool{c.wrong: true, c.right: false} {
			input := strings.ReplaceAll(c.input, "___", text)
			code, out, errs := call(t, input, "try", "-", "--format=sarif")
			if code > 1 || strings.Contains(out, `"check": "`+c.finding+`"`) != want {
				t.Errorf("status %d, want %s: %v\n%s%s", code, c.finding, want, input, errs)
			}
		}
	}
}

func TestTryComparesWithoutNoise(t *testing.T) {
	against := func(input string) string { return "--strict --against " + write(t, "old.yaml", input) }
	old := against(api + dialling("http://api"))
	expectOf(t, api+dialling("http://backend"), old, 1, "args named Service default/api, and now names no Service")
	expectOf(t, api+dialling("http://api.example.com"), old, 0)

	operated := deployment("web") + service("api", "") + object("Kafka", "api", "spec: {replicas: 1}")
	labelled := strings.Replace(operated, "name: api", "name: api, labels: {version: v2}", 1)
	expectOf(t, labelled, against(operated), 0, "Nobody loses or gains")
}

func TestTraceAcceptsTheNamesOfWorkloads(t *testing.T) {
	_, out, errs := call(t, api+deployment("web"), "trace", "-", "web", "default/api:81")
	contains(t, "trace", out+errs, "default/web-0 -> default/api-0:81", "backends=default/api-0")
}
