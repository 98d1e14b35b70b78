package cli_test

import (
	"strings"
	"testing"
)

func TestSuggestFitsTheRealCluster(t *testing.T) {
	needs := write(t, "needs.txt", "allow default/web -> default/api\n")
	daemon := func(name, args string) string {
		return object("Pod", name+", namespace: kube-system, labels: {k8s-app: "+name+"}",
			"spec: {hostNetwork: true, containers: [{name: c, image: x, args: ["+args+"]}]}")
	}
	shop := api + deployment("web") +
		object("Endpoints", "kubernetes", "subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{port: 6443}]}]")
	for _, c := range []struct {
		input     string
		code      int
		want, not string
	}{
		{strings.ReplaceAll(shop, "app: web", "app: web, app.kubernetes.io/instance: release-name"), 0,
			"use --release", "release-name"},
		{strings.ReplaceAll(shop, "app: web", "app: release-name-web"), 2, "give that with --release", "kind:"},
		{shop + daemon("node-local-dns", `-localip, "169.254.20.10,10.96.0.10"`), 0, "cidr: 10.96.0.10/32", "0.0.0.0"},
		{shop + daemon("node-local-dns", ""), 0, "cidr: 169.254.20.10/32", "10.96.0.10"},
		{shop + daemon("cilium", ""), 0, "port: 6443", "ipBlock"},
	} {
		code, out, errs := call(t, c.input, "suggest", "-", "--expect", needs)
		if code != c.code || !strings.Contains(out+unwrapped(errs), c.want) || strings.Contains(out, c.not) {
			t.Errorf("status %d, want %d with %q and without %q:\n%s%s", code, c.code, c.want, c.not, out, errs)
		}
	}
}
