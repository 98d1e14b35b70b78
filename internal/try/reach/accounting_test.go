package reach_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"towtank/internal/try/finding"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/lib/manifest"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// everyKind has objects of each kind that the gate treats in its own way. No rule in it is redundant, so each field
// that is evaluated decides some connection.
var everyKind = object("v1", "Namespace", "shop, labels: {team: red, istio-injection: enabled}", "") + inShop(
	"apps/v1 Deployment web", `spec: {replicas: 2, selector: {matchLabels: {app: web}}, template: {
		metadata: {labels: {app: web}, annotations: {sidecar.istio.io/inject: "true"}},
		spec: {dnsConfig: {searches: [corp.example]}, hostAliases: [{ip: 192.0.2.1, hostnames: [pay.example]}],
		containers: [{name: c, image: "web:1", ports: [{name: http, containerPort: 8080}],
			readinessProbe: {httpGet: {path: /, port: 8080}},
			env: [{name: DB_HOST, value: db}, {name: DB_PORT, value: "5432"}]}]}}}`,
	"apps/v1 StatefulSet db", `spec: {serviceName: db, selector: {matchLabels: {app: db}}, template: {
		metadata: {labels: {app: db}}, spec: {containers: [{name: c, image: db, ports: [{containerPort: 5432}]}]}}}`,
	"batch/v1 CronJob backup", `spec: {schedule: "0 3 * * *", jobTemplate: {spec: {template: {
		metadata: {labels: {app: backup}}, spec: {containers: [{name: c, image: backup}]}}}}}`,
	"v1 Service web, annotations: {service.beta.kubernetes.io/aws-load-balancer-internal: 'true'}",
	`spec: {type: LoadBalancer, loadBalancerClass: example.org/lb, loadBalancerSourceRanges: [198.51.100.0/24],
		selector: {app: web}, ports: [{port: 80, targetPort: http, nodePort: 30080, appProtocol: http}]}`,
	"v1 Service db", "spec: {selector: {app: db}, ports: [{port: 5432}]}",
	"v1 Service pay", "spec: {type: ExternalName, externalName: pay.example.com}",
	"networking.k8s.io/v1 NetworkPolicy db", `spec: {podSelector: {matchLabels: {app: db}}, ingress: [{
		from: [{podSelector: {matchLabels: {app: web}}}, {podSelector: {matchLabels: {app: backup}}}],
		ports: [{port: 5432}]}]}`,
	"networking.k8s.io/v1 Ingress site, annotations: {nginx.ingress.kubernetes.io/auth-url: 'http://a'}",
	`spec: {ingressClassName: nginx, tls: [{secretName: site}], rules: [{host: www.example.com, http: {paths: [
		{path: /shop, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}}]}`,
	"gateway.networking.k8s.io/v1 Gateway edge", `spec: {gatewayClassName: envoy, listeners: [{name: https, port: 443,
		protocol: HTTPS, hostname: "*.example.com", tls: {certificateRefs: [{name: site}]},
		allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {team: red}}}}}]}`,
	"gateway.networking.k8s.io/v1 HTTPRoute api", `spec: {parentRefs: [{name: edge, sectionName: https}],
		hostnames: [api.example.com], rules: [{matches: [{path: {value: /v1}, method: GET}], timeouts: {request: 5s},
		filters: [{type: URLRewrite, urlRewrite: {hostname: web}}], backendRefs: [{name: web, port: 80, weight: 1}]}]}`,
	"helm.toolkit.fluxcd.io/v2 HelmRelease cache", `spec: {interval: 1h, values: {port: 6379, image: {tag: "7"}},
		chart: {spec: {chart: redis, version: 1.0.0, sourceRef: {kind: HelmRepository, name: charts}}},
		valuesFrom: [{kind: ConfigMap, name: cache}, {kind: Secret, name: cache}]}`,
	"source.toolkit.fluxcd.io/v1 HelmRepository charts", "spec: {url: 'https://charts.example.com'}",
	"v1 ConfigMap cache", "data: {values.yaml: 'tls: true'}",
	"v1 Secret cache", "stringData: {values.yaml: 'password: a'}",
	"v1 ConfigMap coredns", "data: {Corefile: 'forward . 192.0.2.53'}",
	"security.istio.io/v1 AuthorizationPolicy db", "spec: {action: DENY, rules: [{to: [{operation: {ports: ['1']}}]}]}",
	"cilium.io/v2 CiliumNetworkPolicy backup", `spec: {endpointSelector: {matchLabels: {app: backup}}, egress: [
		{toEntities: [cluster]}, {toFQDNs: [{matchName: s3.example}], toPorts: [{ports: [{port: "443"}]}]}]}`,
	"policy/v1 PodDisruptionBudget web", "spec: {maxUnavailable: 1}",
)

// withoutEffect matches the kinds and fields of everyKind whose changes the gate need not report. No container runs, so
// the gate knows nothing about a program but its ports and the hosts in its settings.
var withoutEffect = regexp.MustCompile(
	`^PodDisruptionBudget |^(Deployment|StatefulSet|NetworkPolicy) \.metadata\.name$|` +
		`\.(image|image\.tag|replicas|schedule|interval|weight|containers\.name|httpGet\.path|env\.name)( removed)?$`)

// onlyWidens matches the fields of everyKind that can be removed without breaking a connection: they declare a port
// that a Service also names, configure a dependency or a probe, or restrict the routes of a listener.
var onlyWidens = regexp.MustCompile(
	`\.(containers\.(env|readinessProbe|ports)|listeners\.(allowedRoutes|hostname)|parentRefs\.sectionName).* removed$`)

// inShop returns objects from pairs of "VERSION KIND NAME" and their other fields.
func inShop(pairs ...string) (text string) {
	for pair := range slices.Chunk(pairs, 2) {
		head := strings.SplitN(pair[0], " ", 3)
		text += object(head[0], head[1], head[2]+", namespace: shop", strings.ReplaceAll(pair[1], "\t", " "))
	}
	return text
}

// mutation changes one value of an object, and can undo the change.
type mutation struct {
	path  string
	apply func() (undo func())
}

// mutations returns a mutation for each value nested in value, and one that removes each field. set replaces value in
// its parent.
func mutations(path string, value any, set func(any)) (out []mutation) {
	var other any
	switch v := value.(type) {
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(v)) {
			out = append(out, mutations(path+"."+key, v[key], func(to any) { v[key] = to })...)
			out = append(out, mutation{path + "." + key + " removed", func() func() {
				was := v[key]
				delete(v, key)
				return func() { v[key] = was }
			}})
		}
		return out
	case []any:
		for i := range v {
			out = append(out, mutations(path, v[i], func(to any) { v[i] = to })...)
		}
		return out
	case float64:
		other = v + 1
	case string:
		other = v[:len(v)-1] + map[bool]string{false: "3", true: "4"}[strings.HasSuffix(v, "3")]
	}
	return []mutation{{path, func() func() {
		set(other)
		return func() { set(value) }
	}}}
}

// gateNoticesChange reports whether the gate rejects after, or reports anything for it that it does not report for
// before.
func gateNoticesChange(t *testing.T, before, after string) bool {
	p, err := plan.NewFolded(plan.Real{}, "", lang.Manifest{Name: "in.yaml", Data: []byte(after)})
	if err != nil {
		return true
	}
	is, err := reach.Build(p, 1)
	if errors.Is(err, runner.ErrCall) {
		return true
	} else if err != nil {
		t.Fatal(err)
	}
	earlier, was := build(t, before, 1)
	_, changes, err := reach.Compare(was, is, earlier, reach.Options{Plan: p})
	if err != nil {
		t.Fatal(err)
	}
	return slices.ContainsFunc(changes.Findings, func(f finding.Finding) bool { return !f.Old })
}

// A change of any value is rejected, changes a fact, or is listed as not checked, unless withoutEffect matches it. The
// seeds choose the values; with -seeds 150 or more, all are changed.
func TestLawEveryChangeIsAccountedFor(t *testing.T) {
	t.Parallel()
	var objects []map[string]any
	var all []mutation
	for _, o := range manifest.Read([]byte(everyKind)).Objects {
		var fields map[string]any
		if err := json.Unmarshal(o.JSON, &fields); err != nil {
			t.Fatal(err)
		}
		objects = append(objects, fields)
		for _, m := range mutations(fmt.Sprint(fields["kind"], " "), fields, nil) {
			if !strings.HasSuffix(m.path, " .apiVersion") { // most versions of a kind mean the same
				all = append(all, m)
			}
		}
	}
	text := func() string {
		data, _ := json.Marshal(objects) // it came from JSON
		return string(data)
	}
	before := text()
	if len(objects) != 19 || gateNoticesChange(t, before, before) {
		t.Fatalf("the %d objects are invalid, or differ from themselves", len(objects))
	}
	order := rand.New(rand.NewPCG(seeds(), 76)).Perm(len(all))
	for _, i := range order[:min(len(all), 4*int(seeds()))] {
		undo := all[i].apply()
		if !gateNoticesChange(t, before, text()) && !withoutEffect.MatchString(all[i].path) &&
			!onlyWidens.MatchString(all[i].path) {
			t.Errorf("a change of %s passes in silence", all[i].path)
		}
		undo()
	}
}
