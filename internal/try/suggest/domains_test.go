package suggest_test

import (
	"fmt"
	"strings"
	"testing"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/try/suggest"
)

func TestDomainNames(t *testing.T) {
	var edges []flowrecord.Edge
	for i := range 26 { // more names than one peer may have, and more addresses than a rule lists
		server := address(fmt.Sprint("52.0.0.", i+1))
		server.Name = fmt.Sprintf("h%d.example.com", i)
		edges = append(edges, flowrecord.Edge{Client: pod("web"), Server: server, Protocol: "TCP", Port: 443})
	}
	var byName suggest.Options
	byName.DomainNames = true
	const expect = "allow shop/db -> *.example.net:8000-8100\ndeny shop/db -> h1.example.com\n" +
		"deny shop/web -> evil.example.org\n"

	s := runWith(t, byName, shop+api, saved(60, edges...), expect)
	text := string(s.YAML)
	if !s.OK() || !strings.Contains(text, "- h25.example.com") || !strings.Contains(text, `- "*.example.net"`) ||
		strings.Contains(text, "52.0.0.") {
		t.Errorf("%s\n%s", text, s.Trial)
	}

	s = run(t, shop+api, saved(60, edges[0]), "")
	text = string(s.YAML)
	if !s.OK() || strings.Contains(text, "ClusterNetworkPolicy") || !strings.Contains(text, "52.0.0.1/32") ||
		!strings.Contains(s.Trial.String(), "--domain-names") {
		t.Errorf("without the option:\n%s\n%s", text, s.Trial)
	}

	s = run(t, shop+api, nil, expect)
	if s.YAML != nil || !strings.Contains(s.Trial.String(), "--domain-names") {
		t.Errorf("an expected name without the option:\n%s\n%s", s.YAML, s.Trial)
	}

	// An administrator's Deny stays in force, and the trial notices that.
	forbidden := object("policy.networking.k8s.io/v1beta1", "ClusterNetworkPolicy", "name: forbidden",
		"spec: {tier: Admin, priority: 999, subject: {namespaces: {}}, "+
			"egress: [{action: Deny, to: [{networks: [52.0.0.0/8]}]}]}")
	s = runWith(t, byName, shop+api+forbidden, saved(60, edges[0]), "")
	if s.YAML != nil {
		t.Errorf("a denied name:\n%s\n%s", s.YAML, s.Trial)
	}
}

func TestDomainNamesAndTheAPIServer(t *testing.T) {
	var byName suggest.Options
	byName.DomainNames = true
	const allow = "allow shop/web -> api.example.com:443\n"
	for _, c := range []struct {
		input, expect, want string
		ok, bypassed        bool
	}{
		{shop, allow, "that no rule names, on ports other than 443, 6443", true, true},
		{shop, allow + "deny shop/* -> api-server", "out of the cluster that no rule names.", true, false},
		{shop + api, allow + "deny shop/* -> outside", "That is the API server", false, false},
		{shop + api, allow + "allow shop/* -> api-server\ndeny shop/* -> outside", "0 fail, 0 not known", true, false},
		{shop + api, "allow shop/web -> dbb.shop:443", "the input has no target dbb.shop", false, false},
	} {
		s := runWith(t, byName, c.input, nil, c.expect)
		text := strings.Join(strings.Fields(s.Trial.String()), " ")
		if s.OK() != c.ok || !strings.Contains(text, c.want) ||
			strings.Contains(text, "do not restrict shop/web") != c.bypassed {
			t.Errorf("%s: want ok=%t and %q in\n%s", c.expect, c.ok, c.want, s.Trial)
		}
	}
}

func TestExternalNameByItsFullName(t *testing.T) {
	var byName suggest.Options
	byName.DomainNames = true
	input := web + api + object("v1", "Service", "name: db",
		"spec: {type: ExternalName, externalName: db.example.com, ports: [{port: 5432}]}")
	for _, expect := range []string{"", "allow shop/web -> svc/shop/db"} {
		s := runWith(t, byName, input, nil, expect)
		if text := string(s.YAML); !s.OK() || !strings.Contains(text, "- db.shop.svc.cluster.local") ||
			strings.Contains(text, "port: 5432") {
			t.Errorf("%s\n%s", text, s.Trial)
		}
	}
}
