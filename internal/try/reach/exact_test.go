package reach_test

import (
	"strings"
	"testing"
)

// oldHeader begins the files that version 0.3.0 has written.
const oldHeader = "# Connections that must work (allow) and that must not (deny). " +
	"The first line that matches decides.\n"

func TestGateCoversWhatTheInputLacks(t *testing.T) {
	admitting := func(rule string) string {
		return client("app") + served("vault", "") + policy("vault", "ingress: ["+rule+"]")
	}
	const anywhere = "{namespaceSelector: {}, podSelector: {matchLabels: {app: app}}}"
	const file = "allow default/app -> default/vault:81\ndeny * -> default/vault\n"
	on81 := func(peer string) string { return "{from: [" + peer + "], ports: [{port: 81}]}" }
	for _, c := range []struct {
		name, input, file string
		ok                bool
		want              string
	}{
		{"a tight policy", admitting(on81(app("app"))), file, true, `!Warnings`},
		{"more ports for an allowed client", admitting("{from: [" + app("app") + "]}"), file, true,
			`no line allows Deployment default/app -> .* on other ports.*\[undeclared-connection-open\]`},
		{"more ports for others", admitting(on81(app("app")) + ", {ports: [{port: 22}]}"), file, false,
			`on 22/tcp is ✓`},
		{"other namespaces", admitting(on81(anywhere)), file, false, `any Pod with app=app in another namespace -> `},
		{"the whole namespace", admitting(on81("{podSelector: {}}")), file, false, `any Pod in namespace default -> `},
		{"the whole namespace is allowed", admitting(on81("{podSelector: {}}")),
			strings.Replace(file, "default/app", "default/*", 1), true, `!any Pod`},
		{"an old file and the whole namespace", admitting(on81("{podSelector: {}}")), oldHeader + file, true,
			`any Pod in namespace default -> .*\[undeclared-connection-open\]`},
		{"an old file and other namespaces", admitting(on81(anywhere)), oldHeader + file, false,
			`any Pod with app=app`},
		{"servers in other namespaces", client("app") + client("vault") +
			egressOnly("app", "{to: [{namespaceSelector: {}, podSelector: {matchLabels: {app: vault}}}]}"),
			"allow default/app -> default/vault\ndeny default/app -> *", false,
			`app -> any Pod with app=vault in another namespace`},
		{"a port that only a rule declares", admitting("{from: [" + app("app") + "], ports: [{port: 15090}]}"),
			"allow default/app -> default/vault:15090", true, `All expectations are met`},
	} {
		t.Run(c.name, func(t *testing.T) {
			table := expecting(t, c.input, c.file)
			if matches(t, table.String(), []string{c.want}); table.OK != c.ok {
				t.Errorf("ok is %t:\n%s", table.OK, table)
			}
		})
	}
	_, changes := against(t, admitting(on81(app("app"))), admitting(on81(anywhere)), "")
	matches(t, changes.String(),
		[]string{`^GAINED +any Pod with app=app in another namespace -> Pods of .*vault on 81`,
			`Cause: NetworkPolicy default/vault: spec.ingress\[0\].from\[0\].namespaceSelector`})
	_, changes = against(t, admitting(on81(anywhere)), admitting(on81(app("app"))), "")
	if matches(t, changes.String(), []string{`^UNKNOWN +any Pod with app=app`}); !changes.OK {
		t.Errorf("the loss of Pods that do not exist fails:\n%s", changes)
	}
	_, changes = against(t, admitting(on81(app("app"))), admitting("{from: ["+app("app")+"]}"), "")
	matches(t, changes.String(),
		[]string{`^UNKNOWN +Deployment default/app -> .*vault on other ports: was blocked, is ✓`})
}

func TestControllerFollowsTheClass(t *testing.T) {
	classed := func(class string) string {
		return served("site", "") + strings.Replace(ingress, "spec: {", "spec: {ingressClassName: "+class+", ", 1)
	}
	both := client("ingress-nginx") + client("traefik")
	class := object("networking.k8s.io/v1", "IngressClass", "public",
		"spec: {controller: traefik.io/ingress-controller}")
	namespace := func(name string) string {
		return policy("site", from("{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: "+name+"}}}"))
	}
	const gateway = "gateway.networking.k8s.io/v1"
	route := func(namespace string) string {
		return served("site", "") + object(gateway, "HTTPRoute", "r, namespace: "+namespace,
			"spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: site, namespace: default, port: 80}]}]}")
	}
	grant := func(from, to string) string {
		return object(gateway, "ReferenceGrant", "g",
			"spec: {from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, "+
				"namespace: "+from+"}], to: [{group: '', kind: Service, name: "+to+"}]}")
	}
	proxy := func(name string) string {
		const label = "{labels: {gateway.networking.k8s.io/gateway-name: "
		return strings.Replace(client(name), "{labels: {", label+name+", ", 1)
	}
	admit := func(name string) string { return policy("site", from(app(name))) }
	for _, c := range []struct{ name, input, want string }{
		{"its controller is admitted", classed("nginx") + both + admit("ingress-nginx"), `reached`},
		{"another one is admitted", classed("nginx") + both + admit("traefik"), `blocked`},
		{"the class says nothing", classed("public") + both + admit("traefik"), `unknown`},
		{"the IngressClass says it", classed("public") + class + both + admit("traefik"), `reached`},
		{"its controller is not in the input", classed("nginx") + client("traefik") + admit("traefik"), `blocked`},
		{"the namespace of its controller", classed("nginx") + namespace("ingress-nginx"), `reached`},
		{"the namespace of another one", classed("nginx") + namespace("traefik"), `blocked`},
		{"a part of a word", classed("public") + namespace("hongkong"), `blocked`},
		{"a Pod that may be it", classed("nginx") + admit("api-gateway"), `unknown`},
		{"the Pods of its Gateway", route("default") + proxy("edge") + proxy("inner") + admit("edge"), `reached`},
		{"the Pods of another Gateway", route("default") + proxy("edge") + proxy("inner") + admit("inner"), `blocked`},
		{"no grant", route("front"), `unreached`},
		{"a grant", route("front") + grant("front", "site") + policy("site", "ingress: [{}]"), `reached`},
		{"a grant for another namespace", route("front") + grant("back", "site"), `unreached`},
		{"a grant for another Service", route("front") + grant("front", "shop"), `unreached`},
	} {
		t.Run(c.name, func(t *testing.T) {
			table, got := try(t, c.input, 1), "no row"
			for _, r := range table.Rows {
				if strings.HasPrefix(r.To, "Ingress ") || strings.HasPrefix(r.To, "HTTPRoute ") {
					got = string(r.Outside.Verdict)
				}
			}
			if got != c.want {
				t.Errorf("found %s, want %s in\n%s", got, c.want, table)
			}
		})
	}
}
