package reach_test

import (
	"testing"

	"towtank/lib/slow"
)

// A connection is open if an allow line passes, closed if a deny line does, and unknown if neither does.
func TestPoliciesOfCiliumAndCalico(t *testing.T) {
	slow.Test(t)
	const open, closed, unknown = "allow", "deny", ""
	ofCilium := func(name, rest string) string {
		return object("cilium.io/v2", "CiliumNetworkPolicy", name,
			"spec: {endpointSelector: {matchLabels: {app: "+name+"}}, "+rest+"}")
	}
	in := func(rule string) string { return ofCilium("db", "ingress: [{"+rule+"}]") }
	out := func(rule string) string { return ofCilium("web", "egress: [{"+rule+"}]") }
	ofCalico := func(rest string) string {
		return object("projectcalico.org/v3", "NetworkPolicy", "c", "spec: {selector: app == 'db', "+rest+"}")
	}
	const web, job = "default/web -> default/db:81", "default/job -> default/db:81"
	const fromWeb, denyWeb = "fromEndpoints: [{matchLabels: {'k8s:app': web}}]",
		"ingress: [{action: Log}, {action: Deny, source: {selector: app == 'web'}}, {action: Allow}]"
	const api, stranger = "default/web -> api-server", "assumed/other-namespace/pod -> default/db:81"
	const lenient = "enableDefaultDeny: {ingress: false}, "
	native := policy("db", from(app("web")))
	type want = map[string]string
	for _, c := range []struct {
		policies string
		verdicts want
	}{
		{in(""), want{web: closed, "* -> default/db": closed}},
		{in(fromWeb), want{web: open, job: closed, "default/job -> svc/default/db": closed}},
		{in("fromEndpoints: [{}]"), want{web: open, stranger: closed}},
		{in("fromEndpoints: [{}]") + native, want{job: open}},
		{in("fromEntities: [cluster]"), want{stranger: open}},
		{in("fromCIDR: [0.0.0.0/0]"), want{web: closed}},
		{in("fromEntities: [host]"), want{web: closed, "outside -> default/db": unknown}},
		{in("toPorts: [{ports: [{port: '9'}]}]"), want{web: closed, "default/web -> default/db:9/udp": open}},
		{in(fromWeb + ", toPorts: [{ports: [{port: '81'}], rules: {http: [{path: /}]}}]"),
			want{web: unknown, job: closed}},
		{in(fromWeb + ", authentication: {mode: required}"), want{web: unknown}},
		{in("fromEndpoints: [{matchLabels: {io.cilium.k8s.policy.serviceaccount: a}}]"), want{web: unknown}},
		{ofCilium("db", "ingressDeny: [{"+fromWeb+"}]") + native, want{web: closed, job: closed}},
		{out("toEntities: [kube-apiserver]"), want{api: open, web: closed, job: open, "default/web -> dns": closed}},
		{out("toCIDRSet: [{cidr: 0.0.0.0/0, except: [192.0.2.0/24]}]"),
			want{api: unknown, web: closed,
				"default/web -> 192.0.2.0/24": closed, "default/web -> 198.51.100.0/24:443": open}},
		{out("toFQDNs: [{matchName: example.com}], toPorts: [{ports: [{port: '444'}]}]"),
			want{web: closed,
				"default/web -> outside": unknown, "default/web -> example.com": unknown,
				"default/web -> outside:22": closed}},
		{out("toServices: [{}], toPorts: [{ports: [{port: '9'}]}]"),
			want{web: closed, "default/web -> default/db": unknown}},
		{object("cilium.io/v2", "CiliumClusterwideNetworkPolicy", "all", "spec: {egress: [{}], endpointSelector: "+
			"{matchExpressions: [{key: free, operator: DoesNotExist}]}}"), // a Pod with that label gets through
			want{web: closed, "assumed/* -> default/db": unknown}},
		{ofCilium("db", lenient+"ingressDeny: [{"+fromWeb+"}]"), want{web: closed, job: open}},
		{ofCilium("db", lenient+"ingress: [{}]") + native, want{web: open, job: closed}},
		{ofCalico(denyWeb), want{web: closed, job: open}},
		{ofCalico(denyWeb) + native, want{web: open, job: open}},
		{ofCalico("order: 10, "+denyWeb) + native, want{web: closed}},
		{ofCalico("order: 1000, "+denyWeb) + native, want{web: unknown}},
		{ofCalico("tier: other, " + denyWeb), want{web: unknown}},
		{ofCalico(denyWeb) + in(""), want{web: unknown}},
		{ofCalico("egress: [{action: Deny}]"), want{web: open, "default/db -> default/web": closed}},
		{ofCalico("ingress: [{action: Allow, source: {notSelector: has(a)}}]"), want{web: unknown}},
		{ofCalico("ingress: [{action: Allow, protocol: TCP, destination: {ports: ['70:80']}}]"), want{web: closed}},
	} {
		input := client("web") + client("job") + deployment("db", 1, "", "{containerPort: 81}") +
			service("db", "db", "", "{port: 81}") + c.policies
		for connection, verdict := range c.verdicts {
			for _, verb := range []string{open, closed} {
				if table := expecting(t, input, verb+" "+connection); table.OK != (verb == verdict) {
					t.Errorf("%s %s passes: %v\n%s%s", verb, connection, table.OK, c.policies, table.Unmet)
				}
			}
		}
	}
}
