package reach_test

import "testing"

// shopWith has three clients and a database, whose policy admits one peer.
func shopWith(peer string) (text string) {
	for _, name := range []string{"web", "api", "job", "db"} {
		text += object("v1", "Pod", name+", namespace: shop, labels: {app: "+name+"}",
			"spec: {containers: [{name: c, image: x, ports: [{containerPort: 5432}]}]}")
	}
	return text + object("v1", "Service", "db, namespace: shop", "spec: {selector: {app: db}, ports: [{port: 5432}]}") +
		object("networking.k8s.io/v1", "NetworkPolicy", "db, namespace: shop",
			"spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: ["+peer+"], ports: [{port: 5432}]}]}")
}

func TestNetworksAreExactClientsOfAService(t *testing.T) {
	for line, want := range map[string]bool{
		"allow 192.168.0.0/24 -> svc/shop/db": true,
		"allow 192.168.0.0/16 -> svc/shop/db": false,
		"deny 192.168.0.5 -> svc/shop/db":     false,
	} {
		if got := expecting(t, shopWith("{ipBlock: {cidr: 192.168.0.0/24}}"), line).OK; got != want {
			t.Errorf("%s: passes: %v, want %v", line, got, want)
		}
	}
}
