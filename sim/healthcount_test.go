package sim

import (
	"slices"
	"testing"

	"towtank/datapath/host"
)

// Load balancers use the count as the node's weight.
func TestHealthCheckCountsDualStackPodsOnce(t *testing.T) {
	w, err := New(optionsWith(func(o *Options) { o.V6 = true }))
	if err != nil {
		t.Fatal(err)
	}
	n, err := w.AddNode("n1")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"a", "b", "c"} {
		pod(t, w, "default", name, "n1", map[string]string{"app": "web"})
	}
	if _, err := w.Kube.Apply([]byte(`
apiVersion: v1
kind: Service
metadata: {name: web, namespace: default}
spec:
  type: LoadBalancer
  ipFamilyPolicy: RequireDualStack
  externalTrafficPolicy: Local
  selector: {app: web}
  ports: [{name: http, port: 80}, {name: https, port: 443}]
`), "web.yaml"); err != nil {
		t.Fatal(err)
	}
	settle(t, w)
	var counts []int
	for _, o := range n.Dump() {
		if listener, ok := o.(host.Health); ok {
			counts = append(counts, listener.LocalEndpoints)
		}
	}
	if !slices.Equal(counts, []int{3}) {
		t.Errorf("the health checks report %v local endpoints, want 3", counts)
	}
}
