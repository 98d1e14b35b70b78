package suggest_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/try/expect"
	"towtank/internal/try/plan"
	"towtank/internal/try/recording"
	"towtank/internal/try/suggest"
	"towtank/scenarios/lang"
)

// run suggests policies from a recording and expectations or, if both are empty, from the manifests.
func run(t *testing.T, manifests string, file []byte, lines string) *suggest.Suggestion {
	t.Helper()
	return runWith(t, suggest.Options{}, manifests, file, lines)
}

func runWith(t *testing.T, o suggest.Options, manifests string, file []byte, lines string) *suggest.Suggestion {
	t.Helper()
	var err error
	if file != nil {
		if o.Seen, err = recording.Read(recording.File{Name: "seen.json", Data: file}); err != nil {
			t.Fatal(err)
		}
	}
	if lines != "" {
		if o.Expect, err = expect.Parse("needs.txt", []byte(lines)); err != nil {
			t.Fatal(err)
		}
	}
	o.Manifests = file == nil && lines == ""
	s, err := suggest.Policies(func(more ...lang.Manifest) (*plan.Plan, error) {
		return plan.NewFolded(plan.Real{}, "shop",
			append([]lang.Manifest{{Name: "in.yaml", Data: []byte(manifests)}}, more...)...)
	}, o)
	if err != nil {
		t.Fatalf("%v\n%s", err, manifests)
	}
	return s
}

// workload has one port, 8080. pod and container are further fields.
func workload(kind, name, pod, container string) string {
	return fmt.Sprintf(`---
{apiVersion: apps/v1, kind: %s, metadata: {name: %s}, spec: {replicas: 2, selector: {matchLabels: {app: %[2]s}},
  template: {metadata: {labels: {app: %[2]s, app.kubernetes.io/version: v7}},
    spec: {%s containers: [{%s name: c, image: x, ports: [{containerPort: 8080}]}]}}}}
`, kind, name, pod, container)
}

func service(name, more string) string {
	return fmt.Sprintf("---\n{apiVersion: v1, kind: Service, metadata: {name: %s},\n"+
		"  spec: {%s selector: {app: %[1]s}, ports: [{port: 80, targetPort: 8080}]}}\n", name, more)
}

func object(apiVersion, kind, name, rest string) string {
	return fmt.Sprintf("---\n{apiVersion: %s, kind: %s, metadata: {%s}, %s}\n", apiVersion, kind, name, rest)
}

const usesDB = "env: [{name: DB_URL, value: 'http://db'}],"

var (
	web  = workload("Deployment", "web", "", usesDB)
	db   = workload("Deployment", "db", "", "") + service("db", "")
	shop = web + db
	api  = object("v1", "Endpoints", "name: kubernetes, namespace: default",
		"subsets: [{addresses: [{ip: 192.168.7.1}], ports: [{port: 6443}]}]")
)

func TestPoliciesAreShort(t *testing.T) {
	const want = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: towtank-default-deny, namespace: shop}
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
  egress:
  - to:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
      podSelector: {matchLabels: {k8s-app: kube-dns}}
    ports: [{port: 53}, {port: 53, protocol: UDP}]
  - to:
    - ipBlock: {cidr: 192.168.7.1/32}
    ports: [{port: 6443}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: towtank-db, namespace: shop}
spec:
  podSelector: {matchLabels: {app: db}}
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - podSelector: {matchLabels: {app: web}}
    ports: [{port: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: towtank-web, namespace: shop}
spec:
  podSelector: {matchLabels: {app: web}}
  policyTypes: [Ingress, Egress]
  egress:
  - to:
    - podSelector: {matchLabels: {app: db}}
    ports: [{port: 8080}]
`
	if s := run(t, shop+api, nil, ""); string(s.YAML) != want || !s.OK() {
		t.Errorf("found\n%s\n%s", s.YAML, s.Trial)
	}
}

func pod(name string) flowrecord.End {
	return flowrecord.End{Namespace: "shop", Kind: "Deployment", Workload: name}
}

func address(text string) flowrecord.End { return flowrecord.End{Address: netip.MustParseAddr(text)} }

// saved is a recording of web's connection to db, and of some more.
func saved(seconds float64, more ...flowrecord.Edge) []byte {
	f := flowrecord.File{Nodes: []flowrecord.Node{{Name: "n1", Seconds: 60}, {Name: "n2", Seconds: seconds,
		Addresses: []netip.Addr{netip.MustParseAddr("192.168.7.12")},
		PodCIDRs:  []netip.Prefix{netip.MustParsePrefix("10.99.0.0/24")}}}}
	webToDB := flowrecord.Edge{Client: pod("web"), Server: pod("db"), Protocol: "TCP", Port: 8080}
	for _, e := range append(slices.Clip(more), webToDB) {
		e.Verdict = flowrecord.Allowed
		f.Connections = append(f.Connections, flowrecord.Count{Edge: e, Count: 1})
	}
	return f.Encode()
}

func TestSuggestions(t *testing.T) {
	var many []flowrecord.Edge
	for i := range 17 {
		many = append(many, flowrecord.Edge{Client: pod("web"), Server: address(fmt.Sprint("198.51.100.", i+1)),
			Protocol: "TCP", Port: 8443})
	}
	labelled := func(selector, more string) string {
		return strings.NewReplacer("{app: web}", "{"+selector+"}", "app: web,", selector+", "+more).Replace(web)
	}
	const passes, printed, refused = "passes", "fails, and is printed", "is refused"
	for _, c := range []struct {
		name, manifests, expect string
		file                    []byte
		result                  string
		// want are parts of the policies or of the report. A part that starts with ! must be in neither.
		want []string
	}{
		{name: "what is closed", manifests: shop, result: passes, want: []string{
			"3 of the 4 connections", "Connections from Pods that no rule names.", "All connections to shop/web:8080,",
			"Connections out of the cluster that no rule names, on ports other than 443, 6443.",
			"anyone on 443, 6443: the address of the API server"}},
		{name: "no connection in the manifests", manifests: db, result: refused, want: []string{"name no connection"}},
		{name: "only a node port in the manifests", result: refused, want: []string{"name no connection"},
			manifests: db + workload("Deployment", "web", "", "") + service("web", "type: NodePort,")},
		{name: "a Service without a client", result: printed, want: []string{"UNKNOWN no client -> Service shop/cache"},
			manifests: shop + workload("Deployment", "cache", "", "") + service("cache", "")},
		{name: "labels that change with each release", result: passes, want: []string{"{run: web}", "!commit"},
			manifests: db + labelled("run: web", "commit: a,")},
		{name: "they would tell two workloads apart", result: passes, want: []string{"{app: db, role: web}", "!commit"},
			manifests: db + labelled("role: web", "app: db, commit: a,")},
		{name: "no other label does", result: passes, want: []string{"uses the label commit"},
			manifests: db + labelled("app: db", "commit: a,")},
		{name: "an agent on the client's node", manifests: shop, result: passes, want: []string{"192.168.7.12/32"},
			file: saved(90, flowrecord.Edge{Client: pod("web"), Protocol: "UDP", Port: 8125,
				Server: flowrecord.End{Node: "n1", Address: netip.MustParseAddr("192.168.7.11")}})},
		{name: "a node port", manifests: shop + service("web", "type: NodePort,"), result: passes,
			want: []string{"anyone -> shop/web on 8080"}},
		{name: "a load balancer with source ranges", result: passes, want: []string{"anyone -> shop/web on 8080"},
			manifests: shop + service("web", "type: LoadBalancer, loadBalancerSourceRanges: [198.51.100.0/24],")},
		{name: "an Ingress", result: passes, want: []string{"anyone -> shop/db on 8080: Ingress shop/in leads there"},
			manifests: shop + object("networking.k8s.io/v1", "Ingress", "name: in",
				"spec: {defaultBackend: {service: {name: db, port: {number: 80}}}}")},
		{name: "a webhook", result: passes, want: []string{"anyone -> shop/db on 8080: the API server calls it"},
			manifests: shop + object("apiregistration.k8s.io/v1", "APIService", "name: v1.x",
				"spec: {service: {namespace: shop, name: db, port: 80}}")},
		{name: "replicas behind a headless Service", result: passes, want: []string{"shop/db -> shop/db on 8080"},
			manifests: web + workload("StatefulSet", "db", "", "") + service("db", "clusterIP: None,")},
		{name: "a client on the node's network", result: passes, want: []string{"anyone -> shop/db on 8080"},
			manifests: db + workload("Deployment", "web", "hostNetwork: true,", usesDB)},
		{name: "a server on the node's network", result: passes, want: []string{"shop/web -> anyone on 8080"},
			manifests: web + workload("Deployment", "db", "hostNetwork: true,", "") + service("db", "")},
		{name: "a name server of its own", result: passes, want: []string{"cidr: 9.9.9.9/32", "!DNS is cut off"},
			manifests: db + workload("Deployment", "web",
				"dnsPolicy: None, dnsConfig: {nameservers: [9.9.9.9]},", usesDB)},
		{name: "a Service without Pods", manifests: web + service("db", ""), result: printed,
			want: []string{"name: towtank-db", "so the rule uses its selector", "LOST shop/web -> Service shop/db:80"}},
		{name: "a policy of the Admin tier", result: refused, want: []string{"needed connection is blocked"},
			manifests: shop + object("policy.networking.k8s.io/v1beta1", "ClusterNetworkPolicy", "name: closed",
				"spec: {tier: Admin, priority: 1, subject: {namespaces: {}}, "+
					"ingress: [{action: Deny, from: [{namespaces: {}}]}]}")},

		{name: "expectations that deny the rest", manifests: shop + api, result: passes,
			expect: "allow shop/web -> svc/shop/db\nallow shop/* -> dns\ndeny shop/* -> *\ndeny * -> shop/*",
			want:   []string{"!192.168.7.1"}},
		{name: "DNS stays open although it is denied", manifests: shop, expect: "deny shop/web -> *", result: printed,
			want: []string{"k8s-app: kube-dns", "allow something that the expectations deny"}},
		{name: "the outside without one address", manifests: shop + api, result: passes,
			expect: "deny shop/* -> 169.254.169.254\nallow shop/web -> outside:80-90",
			want:   []string{"{cidr: 0.0.0.0/0, except: [169.254.169.254/32]}", "{port: 80, endPort: 90}"}},
		{name: "a client network", manifests: shop, expect: "allow 198.51.100.0/24 -> shop/db:8080", result: passes,
			want: []string{"cidr: 198.51.100.0/24"}},
		{name: "a misspelt expectation", manifests: shop, expect: "allow shop/wbe -> shop/db", result: refused,
			want: []string{"no client shop/wbe"}},

		{name: "a node that did not record", manifests: shop, file: saved(0), result: refused,
			want: []string{"node n2 has not recorded"}},
		{name: "a Pod without a name", manifests: shop, result: refused, want: []string{"both ends of 10.99.0.7"},
			file: saved(90, flowrecord.Edge{Client: address("10.99.0.7"), Server: pod("db"),
				Protocol: "TCP", Port: 8080})},
		{name: "a seen connection that is ignored", manifests: shop, expect: "ignore 10.99.0.7 -> *", result: passes,
			want: []string{"the expectations deny or ignore them: 10.99.0.7 -> shop/db:8080"},
			file: saved(90, flowrecord.Edge{Client: address("10.99.0.7"), Server: pod("db"),
				Protocol: "TCP", Port: 8080})},
		{name: "a configured Service that was not seen", result: passes, file: saved(90),
			manifests: shop + workload("Deployment", "backup", "", usesDB),
			want: []string{"shop/backup is configured to dial db",
				"!app: backup", "without a seen connection: shop/backup"}},
		{name: "a ping", manifests: shop, result: passes, want: []string{"shop/db -> shop/web on all ports"},
			file: saved(90, flowrecord.Edge{Client: pod("db"), Server: pod("web"), Protocol: "ICMP"})},
		{name: "replicas that the manifests do not show", manifests: strings.ReplaceAll(shop, "replicas: 2, ", ""),
			file:   saved(90, flowrecord.Edge{Client: pod("db"), Server: pod("db"), Protocol: "TCP", Port: 8080}),
			expect: "allow * -> shop/web", result: passes, want: []string{"!tells them apart", "!replica",
				"from: - podSelector: {matchLabels: {app: db}} - podSelector: {matchLabels: {app: web}}"}},
		{name: "few addresses", manifests: shop, file: saved(90, many[:2]...), result: passes,
			want: []string{"198.51.100.2/32", "allow shop/web -> outside:8443", "!anyone on 8443"}},
		{name: "many addresses", manifests: shop, file: saved(90, many...), result: passes,
			want: []string{"shop/web -> anyone on 8443", "!198.51.100"}},
		{name: "a DNS cache on the node", manifests: shop, result: passes,
			file: saved(90, flowrecord.Edge{Client: pod("db"), Server: address("169.254.20.10"),
				Protocol: "UDP", Port: 53}),
			want: []string{"{cidr: 169.254.20.10/32} ports: [{port: 53}, {port: 53, protocol: UDP}]"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := run(t, c.manifests, c.file, c.expect)
			result := printed
			if s.OK() {
				result = passes
			} else if s.YAML == nil {
				result = refused
			}
			text := strings.Join(strings.Fields(string(s.YAML)+s.Trial.String()), " ")
			for _, want := range c.want {
				if part, not := strings.CutPrefix(want, "!"); strings.Contains(text, part) == not {
					t.Errorf("want %q", want)
				}
			}
			if result != c.result || t.Failed() {
				t.Errorf("the suggestion %s; want that it %s:\n%s\n%s", result, c.result, s.YAML, s.Trial)
			}
		})
	}
}
