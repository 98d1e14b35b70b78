package reach_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"towtank/internal/try/reach"
)

func object(version, kind, name, rest string) string {
	return fmt.Sprintf("---\n{apiVersion: %s, kind: %s, metadata: {name: %s}, %s}\n", version, kind, name, rest)
}

// served is a workload with a Service that leads from port 80 to its port 81.
func served(name, more string) string {
	return deployment(name, 1, "", "{containerPort: 81}") + service(name, name, more, "{port: 80, targetPort: 81}")
}

func client(name string) string { return deployment(name, 1, "", "") }

func egressOnly(name, rules string) string {
	return policy(name, "policyTypes: [Egress], egress: ["+rules+"]")
}

func from(peers string) string { return "ingress: [{from: [" + peers + "]}]" }

func node(name, address, network string) string {
	return object("v1", "Node", name, fmt.Sprintf("spec: {podCIDR: %s}, status: {addresses: [{type: InternalIP, "+
		"address: %s}], conditions: [{type: Ready, status: 'True'}]}", network, address))
}

var (
	twoNodes = node("one", "192.168.7.1", "10.200.1.0/24") + node("two", "192.168.7.2", "10.200.2.0/24")
	apiAt    = object("v1", "Service", "kubernetes", "spec: {clusterIP: 10.96.0.1, ports: [{port: 443}]}") +
		object("discovery.k8s.io/v1", "EndpointSlice", "kubernetes, labels: {kubernetes.io/service-name: kubernetes}",
			"addressType: IPv4, ports: [{port: 6443}], endpoints: [{addresses: [192.168.7.1]}]")
	ingress = object("networking.k8s.io/v1", "Ingress", "site",
		"spec: {defaultBackend: {service: {name: site, port: {number: 80}}}}")
	webhook = object("admissionregistration.k8s.io/v1", "MutatingWebhookConfiguration", "inject",
		"webhooks: [{name: a.example.org, clientConfig: {service: {namespace: default, name: hook, port: 80}}}]")
	cilium = object("cilium.io/v2", "CiliumNetworkPolicy", "guard",
		"spec: {endpointSelector: {matchLabels: {app: vault}}, ingress: [{fromEntities: [host]}], "+
			"futureField: true}") // this field is not translated
	elsewhere = object("v1", "Service", "sql", "spec: {ports: [{port: 3306}]}") +
		object("v1", "Endpoints", "sql", "subsets: [{addresses: [{ip: 198.51.100.4}], ports: [{port: 3306}]}]")
	onNode = deployment("agent", 1, "hostNetwork: true,", "")
)

// routeTo is an Ingress that leads to port 80 of some Services.
func routeTo(services ...string) string {
	for i, name := range services {
		services[i] = "{backend: {service: {name: " + name + ", port: {number: 80}}}}"
	}
	return object("networking.k8s.io/v1", "Ingress", "paths",
		"spec: {rules: [{http: {paths: ["+strings.Join(services, ", ")+"]}}]}")
}

// canary is two workloads behind one Service.
func canary(more string) string {
	both := deployment("api", 1, "", "{containerPort: 81}") + deployment("next", 1, "", "{containerPort: 81}")
	return client("app") + strings.ReplaceAll(both, "labels: {app: ", "labels: {tier: api, app: ") +
		object("v1", "Service", "api", "spec: {"+more+" selector: {tier: api}, ports: [{port: 80, targetPort: 81}]}")
}

// matches checks a text against regular expressions. One that begins with ! must not match.
func matches(t *testing.T, text string, patterns []string) {
	t.Helper()
	text = regexp.MustCompile(`\n {4,}`).ReplaceAllString(text, " ")
	for _, pattern := range patterns {
		re, absent := strings.CutPrefix(pattern, "!")
		if regexp.MustCompile("(?m)"+re).MatchString(text) == absent {
			t.Errorf("want %s in\n%s", pattern, text)
		}
	}
}

// Each input has a policy whose effect shows only with something that the input does not have.
func TestTheWorldComesFromTheInput(t *testing.T) {
	manyClients := served("ledger", "") + client("portal")
	for i := range 7 {
		manyClients += client(fmt.Sprint("background-worker-", i)) +
			egressOnly(fmt.Sprint("background-worker-", i), toDNS)
	}
	for _, c := range []struct {
		name, input string
		want        []string
	}{
		{"the ClusterIP of the API server",
			twoNodes + apiAt + client("sync") + egressOnly("sync", toDNS+", {to: [{ipBlock: {cidr: 10.96.0.1/32}}]}"),
			[]string{`^API server +blocked \(`, `10.96.0.1 is the ClusterIP of the API server`, `^DNS \(assumed\) +✓`}},
		{"the endpoint of the API server", twoNodes + apiAt + client("sync") +
			egressOnly("sync", "{to: [{ipBlock: {cidr: 192.168.7.1/32}}], ports: [{port: 6443}]}"),
			[]string{`^API server +✓`, `^DNS \(assumed\) +blocked`}},
		{"an API server at an unknown address",
			client("sync") + egressOnly("sync", "{to: [{ipBlock: {cidr: 10.1.2.3/32}}]}"),
			[]string{`^API server +\? \(`}},
		{"an API server at an unknown port", client("sync") + egressOnly("sync", "{ports: [{port: 443}]}"),
			[]string{`^API server +\? \(`}},
		{"a block of made-up Pod addresses", client("app") + served("vault", "") +
			policy("vault", from("{ipBlock: {cidr: 0.0.0.0/0, except: [10.200.0.0/16]}}")),
			[]string{`^Service default/vault:80/tcp +\? \(1\)`, `made up the addresses of Pods`}},
		{"a block of real Pod addresses", twoNodes + client("app") + served("vault", "") +
			policy("vault", from("{ipBlock: {cidr: 0.0.0.0/0, except: [10.200.0.0/16]}}")),
			[]string{`^Service default/vault:80/tcp +blocked \(1\)`}},
		{"a block that may have the real Pod addresses", client("app") + served("vault", "") +
			egressOnly("app", "{to: [{ipBlock: {cidr: 192.168.0.0/16}}]}"),
			[]string{`^Service default/vault:80/tcp +\? \(`}},
		{"a block of one machine", client("app") + served("vault", "") +
			egressOnly("app", "{to: [{ipBlock: {cidr: 10.9.9.9/32}}]}"),
			[]string{`^Service default/vault:80/tcp +blocked \(`, `outside, 10.9.9.9/32 ← app`}},
		{"a block of all Pod addresses", client("app") + served("vault", "") +
			policy("vault", from("{ipBlock: {cidr: 0.0.0.0/0}}")),
			[]string{`^Service default/vault:80/tcp +✓`, `Cilium does not match Pods that way`}},
		{"an endpoint outside that is blocked", client("app") + elsewhere + egressOnly("app", toDNS),
			[]string{`^Service default/sql:3306/tcp +blocked`}},
		{"an endpoint outside that is allowed", client("app") + elsewhere +
			egressOnly("app", "{to: [{ipBlock: {cidr: 198.51.100.4/32}}], ports: [{port: 3306}]}"),
			[]string{`^Service default/sql:3306/tcp +\? `}},
		{"the internet without private networks", client("app") +
			egressOnly("app", "{to: [{ipBlock: {cidr: 0.0.0.0/0, except: [10.0.0.0/8, 172.16.0.0/12, "+
				"192.168.0.0/16]}}]}"),
			[]string{`^outside the cluster +blocked 3 of 4 `,
				`outside, other than 10.0.0.0/8 and 172.16.0.0/12 and 192.168.0.0/16 ← app`}},
		{"an office", served("panel", "type: LoadBalancer, externalTrafficPolicy: Local,") +
			policy("panel", from("{ipBlock: {cidr: 198.51.100.0/24}}")),
			[]string{`^Service default/panel:80/tcp .* blocked 1 of 2 \(1\)$`,
				`198.51.100.0/24 reaches default/panel`}},
		{"an office behind a proxy", node("one", "192.168.7.1", "10.200.1.0/24") + served("panel", "type: NodePort,") +
			policy("panel", from("{ipBlock: {cidr: 198.51.100.0/24}}")),
			[]string{`^Service default/panel:80/tcp .* \? \(\d\)$`, `kube-proxy hides the address`}},
		{"a resolver of its own", deployment("app", 1, "dnsPolicy: None, dnsConfig: {nameservers: [198.51.100.53]},",
			"") +
			egressOnly("app", "{to: [{ipBlock: {cidr: 198.51.100.53/32}}]}"), []string{`!DNS is cut off`}},
		{"a resolver of its own that is cut off",
			deployment("app", 1, "dnsPolicy: None, dnsConfig: {nameservers: [198.51.100.53]},", "") +
				egressOnly("app", toDNS),
			[]string{`DNS is cut off for Deployment default/app, which uses the name server 198.51.100.53`}},
		{"other namespaces", served("vault", "") + policy("vault", from("{podSelector: {}}")),
			[]string{`a Pod in another namespace is blocked from default/vault \(1\)`,
				`\(1\) NetworkPolicy default/vault`}},
		{"an assumed Pod is no endpoint", served("vault", "") + service("ghost", "ghost", "", "{port: 8080}") +
			policy("vault", from(app("ghost"))),
			[]string{`^Service default/ghost:8080/tcp +✗`,
				`a Pod with app=ghost in namespace default reaches default/vault`,
				`matches nothing: there are no Pods with app=ghost`}},
		{"a Rollout with a reference", deployment("site", 0, "", "{containerPort: 81}") +
			service("site", "site", "", "{port: 81}") +
			object("argoproj.io/v1alpha1", "Rollout", "site",
				"spec: {replicas: 2, workloadRef: {kind: Deployment, name: site}}"),
			[]string{`^Service default/site:81/tcp +✓`}},
		{"a webhook", served("hook", "") + webhook + policy("hook", from("{namespaceSelector: {}}")),
			[]string{`^MutatingWebhookConfiguration inject +- +blocked`, `the API server cannot call`}},
		{"an open webhook", served("hook", "") + webhook + policy("hook", "ingress: [{ports: [{port: 81}]}]"),
			[]string{`^MutatingWebhookConfiguration inject +- +✓`, `!cannot call`}},
		{"an Ingress without its controller", served("site", "") + ingress + policy("site", from(app("other"))),
			[]string{`^Ingress default/site +- +blocked`, `no ingress or gateway controller`}},
		{"an Ingress whose controller is admitted", served("site", "") + ingress +
			policy("site", from("{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: traefik}}}")),
			[]string{`^Ingress default/site +- +✓`}},
		{"an Ingress whose controller is in the input", served("site", "") + client("traefik") + ingress +
			policy("site", from("{namespaceSelector: {matchExpressions: [{key: kubernetes.io/metadata.name, "+
				"operator: NotIn, values: [default]}]}}")), []string{`^Ingress default/site( +-)+ +blocked`}},
		{"a controller in the input that is blocked", served("site", "") + client("traefik") + ingress +
			policy("site", from(app("api-gateway"))), []string{`^Ingress default/site( +-)+ +blocked`}},
		{"a policy of Cilium", client("app") + served("vault", "") + cilium,
			[]string{`^Service default/vault:80/tcp +\? \(1\)`,
				`\(1\) CiliumNetworkPolicy default/guard may allow or deny`,
				`^default/app-0 +- +✓`}},
		{"an AdminNetworkPolicy", client("app") + served("vault", "") + object("policy.networking.k8s.io/v1alpha1",
			"AdminNetworkPolicy", "shut", "spec: {priority: 1, subject: {namespaces: {}}, ingress: [{action: Deny, "+
				"from: [{namespaces: {}}]}]}"),
			[]string{`^Service default/vault:80/tcp +blocked`}},
		{"a Pod that declares no port", client("app") + client("cache") +
			policy("cache", "ingress: [{from: ["+app("app")+"], ports: [{port: 11211}]}]"),
			[]string{`^default/cache-0 +blocked 1 of 2 `}},
		{"a client on its node's network", onNode + client("b") + client("c") + served("vault", "") +
			policy("vault", from(app("b"))),
			[]string{`^Service default/vault:80/tcp +blocked \(1\) +✓`}},
		{"the policy Local", client("app") + served("near", "internalTrafficPolicy: Local,"),
			[]string{`^Service default/near:80/tcp +\? \(1\) +✓`}},
		{"most clients are blocked", manyClients,
			[]string{`^  ledger:81 \(Service ledger:80\) ← portal, Pods of other namespaces$`,
				`^  DNS \(assumed\):53/udp ← every workload$`, `^  outside ← ledger, portal$`, `!and \d+ more`}},
		{"what fails comes first", manyClients + service("lost", "nobody", "", "{port: 80}"),
			[]string{`(?s)^Failing connections:\n  ✗ Service default/lost:80/tcp ← every workload .*` +
				`matches no Pod.*^Allowed`}},
		{"a Service that a container needs", served("cart", "") + policy("cart", from(app("other"))) +
			strings.Replace(client("checkout"), "image: x,",
				"image: x, env: [{name: CART_ADDR, value: 'u:secret@cart:80'}],", 1),
			[]string{`in.yaml:\d+: Deployment default/checkout is configured to dial cart:80 ` +
				`\(env CART_ADDR\), which ` +
				`NetworkPolicy default/cart blocks`, `!secret`}},
	} {
		t.Run(c.name, func(t *testing.T) { matches(t, try(t, c.input, 1).String(), c.want) })
	}
}

func TestChangesAreTheDifferenceOfFacts(t *testing.T) {
	closed := "policyTypes: [Ingress]"
	vault := client("app") + served("vault", "")
	peers := strings.Replace(deployment("raft", 3, "", "{containerPort: 7000}, {containerPort: 7001}"), "Deployment",
		"StatefulSet", 1)
	const system = "{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}}"
	in := func(key, values string) string {
		return "{matchExpressions: [{key: " + key + ", operator: In, values: [" + values + "]}]}"
	}
	among := func(names string) string {
		return "{namespaceSelector: " + in("kubernetes.io/metadata.name", names) + "}"
	}
	named := func(pods string) string { return in("statefulset.kubernetes.io/pod-name", pods) }
	closing := func(pods string) string {
		return object("networking.k8s.io/v1", "NetworkPolicy", "some", "spec: {podSelector: "+named(pods)+"}")
	}
	balanced := func(ranges string) string {
		return served("site", "type: LoadBalancer, loadBalancerSourceRanges: ["+ranges+"],")
	}
	dual := client("app") + deployment("vault", 1, "", "{containerPort: 81}") +
		service("six", "app", "ipFamilyPolicy: RequireDualStack,", "{port: 80}")
	office := policy("vault", "ingress: [{from: ["+app("app")+
		"]}, {from: [{ipBlock: {cidr: 198.51.100.0/24}}], ports: [{port: 81}]}]")
	bare := func(name, role string) string {
		return object("v1", "Pod", name+", labels: {role: "+role+"}", "spec: {containers: [{name: c, image: x}]}")
	}
	byRole := policy("vault", from("{podSelector: {matchLabels: {role: ok}}}"))
	needing := func(name, address string) string {
		return strings.Replace(client(name), "image: x,", "image: x, env: [{name: ADDR, value: '"+address+"'}],", 1)
	}
	operator := object("example.org/v1", "Kafka", "kafka", "spec: {replicas: 3}")
	const monitoring = "{namespaceSelector: {matchLabels: {team: monitoring}}}"
	for _, c := range []struct {
		name, before, after string
		ok                  bool
		want                []string
	}{
		{"an Ingress is cut off", served("site", "") + ingress, served("site", "") + ingress + policy("site", closed),
			false,
			[]string{`^LOST +ext -> Ingress default/site: was ✓, is blocked`}},
		{"egress is taken away", client("app") + egressOnly("app", "{ports: [{port: 443}]}, "+toDNS),
			client("app") + egressOnly("app", ""),
			false, []string{`^LOST +Deployment default/app -> outside the cluster on 443/tcp`,
				`^LOST .* the cluster's DNS .* on 53/udp`}},
		{"egress is opened", client("app") + egressOnly("app", toDNS),
			client("app") + egressOnly("app", toDNS+", {to: [{ipBlock: {cidr: 0.0.0.0/0}}], ports: [{port: 443}]}"),
			true,
			[]string{`^GAINED +Deployment default/app -> outside the cluster on 443/tcp`}},
		{"a new client", vault + policy("vault", from("{podSelector: {}}")),
			vault + client("ads") + policy("vault", from("{podSelector: {}}")),
			true, []string{`^GAINED +Deployment default/ads -> Service default/vault:80/tcp`,
				`Cause: Deployment default/ads is new`}},
		{"a new port that is not opened", vault + policy("vault", "ingress: [{ports: [{port: 81}]}]"),
			strings.Replace(vault, "{containerPort: 81}", "{containerPort: 81}, {containerPort: 9100}", 1) +
				policy("vault", "ingress: [{ports: [{port: 81}]}]"), true, []string{`^Nobody loses`}},
		{"a port moves behind its Service", vault, strings.ReplaceAll(vault, "Port: 81", "Port: 82"), true,
			[]string{`^Nobody loses`}},
		{"a second replica", vault + policy("vault", from(app("app"))),
			client("app") + strings.Replace(served("vault", ""), "replicas: 1", "replicas: 2", 1) +
				policy("vault", from(app("app"))),
			true, []string{`^Nobody loses`}},
		{"a port of a Pod that declares none", client("app") + client("cache") + policy("cache", closed),
			client("app") + client("cache") + policy("cache",
				"ingress: [{from: ["+app("app")+"], ports: [{port: 11211}]}]"), true,
			[]string{`^GAINED +Deployment default/app -> Pods of Deployment default/cache on 11211/tcp`}},
		{"a Pod that nobody dials is closed", vault, vault + policy("app", closed), true,
			[]string{`^UNKNOWN`, `!^LOST`}},
		{"a policy of Cilium", vault, vault + cilium, true,
			[]string{`^UNKNOWN .* -> Service default/vault:80/tcp: was ✓, is \?`}},
		{"a policy of Cilium changes", vault + cilium, vault + strings.Replace(cilium, "host", "world", 1), true,
			[]string{`^UNKNOWN .* was \?, is \?`, `Cause: CiliumNetworkPolicy default/guard: spec.ingress`}},
		{"a Service breaks under a policy of Cilium", vault + cilium,
			strings.Replace(vault, "targetPort: 81", "targetPort: 82", 1) + cilium,
			false, []string{`^LOST .* was \?, is ✗`}},
		{"made-up addresses", vault, vault + policy("vault", from("{ipBlock: {cidr: 10.0.0.0/8}}")), true,
			[]string{`^UNKNOWN +Deployment default/app.* -> Service default/vault`, `!^LOST`}},
		{"another placement", onNode + client("b") + served("vault", "") + policy("vault", from(app("b"))),
			onNode + client("b") + client("c") + served("vault", "") + policy("vault", from(app("b"))), true,
			[]string{`!agent -> `}},
		{"replicas are cut off from each other",
			peers + policy("raft", "ingress: [{ports: [{port: 7000}]}, {from: ["+app("raft")+"]}]"),
			peers + policy("raft", "ingress: [{ports: [{port: 7000}]}]"), false,
			[]string{`^LOST +StatefulSet default/raft -> Pods of StatefulSet default/raft on 7001/tcp`}},
		{"a client that the input lacks", vault + policy("vault", from(app("app")+", "+monitoring)),
			vault + policy("vault", from(app("app"))),
			false, []string{`^LOST +a Pod in a namespace with team=monitoring \(assumed\) -> Service default/vault`}},
		{"a client in kube-system", vault + egressOnly("app", toDNS) + policy("vault", from(system)),
			vault + egressOnly("app", toDNS) + policy("vault", closed), false,
			[]string{`^LOST +a Pod in namespace kube-system`}},
		{"a server in kube-system", vault + egressOnly("app", toDNS+", {to: ["+system+"], ports: [{port: 4317}]}"),
			vault + egressOnly("app", toDNS), false,
			[]string{`^LOST .* -> a Pod in namespace kube-system \(assumed\) on 4317/tcp`}},
		{"one namespace of a list", vault + policy("vault", from(among("default, monitoring"))),
			vault + policy("vault", from(among("default"))), false, []string{`^LOST +a Pod in namespace monitoring`}},
		{"one more Pod of a StatefulSet is closed", client("app") + peers + closing("raft-2"),
			client("app") + peers + closing("raft-1, raft-2"), false,
			[]string{`^LOST +Deployment default/app.* -> Pods of StatefulSet`}},
		{"one more Pod of a StatefulSet is kept out",
			vault + peers + policy("vault", from("{podSelector: "+named("raft-0, raft-1")+"}")),
			vault + peers + policy("vault", from("{podSelector: "+named("raft-0")+"}")), false,
			[]string{`^LOST +StatefulSet default/raft -> Service default/vault`}},
		{"a second backend of an Ingress breaks",
			served("site", "") + served("shop", "") + routeTo("gone", "site", "shop"),
			served("site", "") + served("shop", "") + routeTo("gone", "site", "shpo"), false,
			[]string{`^LOST +ext -> Ingress`}},
		{"an Ingress moves to a Service without Pods", served("site", "") + routeTo("site"),
			served("site", "") + service("next", "nobody", "", "{port: 80}") + routeTo("next"), false,
			[]string{`^LOST +ext -> Ingress default/paths: was ✓, is ✗`}},
		{"a webhook gets a wrong port", served("hook", "") + webhook,
			served("hook", "") + strings.Replace(webhook, "80", "443", 1),
			false, []string{`^LOST +the API server -> MutatingWebhookConfiguration inject`}},
		{"a source range is removed", balanced("192.0.2.0/24, 198.51.100.0/24"), balanced("192.0.2.0/24"), false,
			[]string{`^LOST +198.51.100.0/24 -> Service default/site`, `!192.0.2.0/24 ->`}},
		{"one family is closed", dual + policy("vault", from("{ipBlock: {cidr: 0.0.0.0/0}}")),
			dual + policy("vault", closed), false,
			[]string{`^LOST +Deployment default/app.* -> Pods of Deployment default/vault`}},
		{"a port moves away from the rule of a network", vault + office,
			strings.ReplaceAll(vault, "Port: 81", "Port: 82") + office,
			false, []string{`^LOST +198.51.100.0/24 -> Pods of Deployment default/vault on 81/tcp`}},
		{"a client is renamed, and a policy is not",
			served("front", "") + served("vault", "") + policy("vault", from(app("front"))),
			deployment("next", 1, "", "{containerPort: 81}") +
				service("front", "next", "", "{port: 80, targetPort: 81}") +
				served("vault", "") + policy("vault", from(app("front"))), false,
			[]string{`^LOST +Deployment default/next -> Service default/vault`}},
		{"a Pod without ports cannot run", client("app") + policy("app", from("{ipBlock: {cidr: 198.51.100.0/24}}")) +
			client("b"),
			deployment("app", 1, "nodeSelector: {disk: ssd},", "") +
				policy("app", from("{ipBlock: {cidr: 198.51.100.0/24}}")) +
				client("b"), true, []string{`!^LOST`}},
		{"a Service becomes headless", vault, strings.Replace(vault, "spec: { selector",
			"spec: {clusterIP: None, selector", 1), true,
			[]string{`^UNKNOWN .* -> Service default/vault:80/tcp`}},
		{"a Pod without an owner gets other labels", bare("a", "ok") + bare("c", "ok") + served("vault", "") + byRole,
			bare("a", "ok") + bare("c", "other") + served("vault", "") + byRole, false,
			[]string{`^LOST +Pod default/c -> Service default/vault`}},
		{"a new client is blocked from what it needs", vault + policy("vault", from(app("app"))),
			vault + policy("vault", from(app("app"))) + needing("ads", "vault:80"), true,
			[]string{`^BROKEN +Deployment default/ads -> Service default/vault:80/tcp: was -, is blocked`}},
		{"a client dials a port that the Service lacks", vault + needing("ads", "vault:80"),
			vault + needing("ads", "vault:81"), true,
			[]string{`vault:81 \(env ADDR\), but Service .* has no such port`}},
		{"the Service of an operator is removed", vault + operator + service("kafka", "kafka", "", "{port: 80}"),
			vault + operator, false, []string{`^LOST .* -> Service default/kafka:80/tcp: was \?, is -`}},
		{"the Service of an operator changes", vault + operator + service("kafka", "kafka", "", "{port: 80}"),
			vault + operator + service("kafka", "kafka", "", "{port: 80, targetPort: 9}"), true,
			[]string{`^UNKNOWN .* -> Service default/kafka:80/tcp`}},
		{"a rule keeps the old label of a client",
			vault + client("old") + policy("vault", from(app("old"))) + policy("old", ""),
			vault + client("new") + policy("vault", from(app("old"))) + policy("new", ""), true,
			[]string{`!\(assumed\)`}},
		{"an old warning", vault + policy("ghost", closed), vault + policy("ghost", closed) + client("b"), true,
			[]string{`1 that the earlier version has too`, `!matches nothing`}},
		{"an office loses a Service that is removed", served("panel", "type: NodePort,") + client("app") +
			policy("panel", from("{ipBlock: {cidr: 198.51.100.0/24}}")), client("app"), false,
			[]string{`^LOST +198.51.100.0/24 -> Service default/panel`}},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, changes := against(t, c.before, c.after, "")
			matches(t, changes.String(), c.want)
			if changes.OK != c.ok {
				t.Errorf("ok is %t:\n%s", changes.OK, changes)
			}
		})
	}
}

func TestExpectations(t *testing.T) {
	open := client("app") + client("batch") + served("vault", "")
	shut := open + policy("vault", from(app("app")))
	const file = "allow default/app -> svc/default/vault:80 # the only client\r\ndeny * -> default/vault\n"
	for _, c := range []struct{ name, input, file, unmet string }{
		{"met", shut, file, ""},
		{"a deny that is open", open, file,
			`^needs.txt:2: deny \* -> default/vault: batch, Pods of other namespaces -> Service .* is ✓`},
		{"an allow that is blocked", shut, "allow default/b* -> default/vault:81",
			`is blocked\. NetworkPolicy default/vault`},
		{"a misspelt target", shut, "deny * -> default/valt", `no target default/valt; did you mean "default/vault"`},
		{"a misspelt client", shut, "deny default/btach -> default/vault", `no client default/btach`},
		{"a target that is not exposed", shut, "allow outside -> default/vault", `nothing leads from that client`},
		{"a verdict that is not known", open + cilium, "allow default/app -> default/vault", `is \?`},
		{"a denial that is not known", shut + cilium, "deny default/batch -> default/vault", `is \?`},
		{"a port that only the file names", open, "deny * -> default/vault:22", `on 22/tcp is ✓`},
		{"an address that only the file names", open + egressOnly("app", "{ports: [{port: 80}]}"),
			"deny default/app -> 169.254.169.254:80", `at 169.254.169.254/32 on 80/tcp is ✓`},
		{"a network as a client", served("vault", "type: NodePort,"), "deny 198.51.100.0/24 -> svc/default/vault",
			`is ✓`},
		{"one of two backends is exposed", canary("type: NodePort,"), "deny outside -> default/next",
			`outside -> Service default/api`},
		{"one of two backends is closed", canary("") + policy("next", "policyTypes: [Ingress]"),
			"allow default/app -> default/api\ndeny default/app -> default/next", ""},
		{"an Ingress exposes a workload", served("site", "") + ingress, "deny outside -> default/*",
			`Ingress default/site is ✓`},
		{"a port that nobody declares", open, "allow default/app -> default/vault:5432", `does not declare that port`},
		{"the neighbours of every Pod", open, "allow */* -> dns, api-server, outside:443", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			table := expecting(t, c.input, c.file)
			if unmet := strings.Join(table.Unmet, "\n"); table.OK != (c.unmet == "") ||
				!regexp.MustCompile(c.unmet).MatchString(unmet) {
				t.Errorf("ok is %t, want %s in\n%s", table.OK, c.unmet, unmet)
			}
		})
	}
	if _, changes := against(t, open, shut, file); !changes.OK || !strings.Contains(changes.String(), "EXPECTED ") {
		t.Errorf("a loss that the file asks for fails:\n%s", changes)
	}
	if _, changes := against(t, open, shut, "deny default/batch -> default/vault"); changes.OK {
		t.Errorf("a loss that the file does not ask for passes:\n%s", changes)
	}
	broken := strings.Replace(shut, "selector: {app: vault}", "selector: {app: valt}", 1)
	if _, changes := against(t, shut, broken, "allow default/app -> default/vault\ndeny * -> *"); changes.OK {
		t.Errorf("a Service that has lost its Pods passes:\n%s", changes)
	}
}

// An expectations file that try has written detects every later change.
func TestWrittenExpectationsAreTight(t *testing.T) {
	var networks []string
	for i := range 25 {
		networks = append(networks, fmt.Sprintf("{ipBlock: {cidr: 198.51.%d.0/24}}", i))
	}
	many := served("site", "") + policy("site",
		from(strings.Join(networks, ", "))+", egress: [{to: ["+strings.Join(networks, ", ")+"]}]")
	for _, c := range []struct{ name, before, after string }{
		{"an outage of two backends", canary(""),
			canary("") + object("networking.k8s.io/v1", "NetworkPolicy", "shut",
				"spec: {podSelector: {matchLabels: {tier: api}}}")},
		{"an exception is opened",
			served("site", "") + policy("site", from("{ipBlock: {cidr: 198.51.100.0/24, except: [198.51.100.0/26]}}")),
			served("site", "") + policy("site", from("{ipBlock: {cidr: 198.51.100.0/24}}"))},
		{"a new load balancer", canary(""), canary("type: LoadBalancer,")},
		{"one of many networks", many, strings.Replace(many, "198.51.24.0", "198.51.25.0", 1)},
	} {
		file := expecting(t, c.before, "# nothing").Expectations()
		if table := expecting(t, c.before, file); !table.OK {
			t.Errorf("%s: %v\n%s", c.name, table.Unmet, file)
		}
		if _, changes := against(t, c.before, c.after, file); changes.OK || expecting(t, c.after, file).OK {
			t.Errorf("%s passes:\n%s\n%s", c.name, changes, file)
		}
	}
}

func TestOneNamespaceIncludesItsBorders(t *testing.T) {
	other := strings.NewReplacer("metadata: {name: probe}", "metadata: {name: probe, namespace: mon}").
		Replace(deployment("probe", 1, "", "{containerPort: 9}"))
	const mon = "{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: mon}}}"
	earlier, was := build(t, served("site", "")+other+policy("site", from(mon)+", egress: [{to: ["+mon+"]}]"), 1)
	p, is := build(t, served("site", "")+other+policy("site", "policyTypes: [Ingress, Egress]"), 1)
	table, changes, err := reach.Compare(was, is, earlier, reach.Options{Plan: p, Namespace: "default"})
	if err != nil {
		t.Fatal(err)
	}
	matches(t, changes.String(), []string{`^LOST +Deployment mon/probe -> Service default/site`,
		`^LOST +Deployment default/site -> Pods of Deployment mon/probe on 9/tcp`})
	matches(t, table.String(), []string{`!mon/probe-0`})
}
