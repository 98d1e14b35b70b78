package tank

import (
	"reflect"
	"strings"
	"testing"

	"k8s.io/client-go/rest"

	"towtank/sim/kube/resources"
)

// Requests for a simulated kind must not fall through to the client that returns NotFound.
func TestClientHasEveryGroupOfTheSimulator(t *testing.T) {
	client := reflect.ValueOf(Start(t).Client())
	title := func(s string) string { return strings.ToUpper(s[:1]) + s[1:] }
	for _, r := range resources.All {
		group, _, _ := strings.Cut(r.Group, ".")
		if group == "" {
			group = "core"
		}
		for _, version := range r.Versions {
			method := client.MethodByName(title(group) + title(version))
			if !method.IsValid() || r.Kind == "ClusterNetworkPolicy" { // client-go has no client for it
				continue
			}
			typed := method.Call(nil)[0].Interface().(interface{ RESTClient() rest.Interface })
			if path := reflect.Indirect(reflect.ValueOf(typed)).Type().PkgPath(); !strings.HasSuffix(path, "/fake") &&
				path != "towtank/tank" {
				t.Errorf("%s of %s has the client of %s: add it to groups.go", version, r.Kind, path)
			}
		}
	}
}
