package sim

import (
	"fmt"
	"testing"

	"towtank/agent/boundary"
)

// While agents of an earlier release run, an address stays where that release places it, even if a newer rule would
// move it. Otherwise one node of each release would hold it.
func TestAddressesArePlacedAsEarlierReleasesDo(t *testing.T) {
	service := func(name, policy string) []byte {
		return fmt.Appendf(nil, `{apiVersion: v1, kind: Service, metadata: {name: %s, namespace: default, annotations: {
  service.antrea.io/external-ip-pool: pool, service.antrea.io/allow-shared-load-balancer-ip: "true"}},
  spec: {type: LoadBalancer, loadBalancerIP: 172.18.0.50, externalTrafficPolicy: %s, selector: {app: %[1]s},
  ports: [{port: %[3]d}]}}`, name, policy, len(policy))
	}
	apply := func(w *World, yaml []byte) {
		if _, err := w.Kube.Apply(yaml, "test.yaml"); err != nil {
			t.Fatal(err)
		}
		settle(t, w)
	}
	for name, c := range map[string]struct {
		among  func(e *boundary.MembersEvent)
		change func(w *World, holder, other string)
	}{
		"a cordon": {
			func(e *boundary.MembersEvent) { e.FirstRelease = true },
			func(w *World, holder, _ string) {
				if _, err := w.Kube.Patch("Node", "", holder, []byte(`{"spec":{"unschedulable":true}}`)); err != nil {
					t.Fatal(err)
				}
				settle(t, w)
			},
		},
		"a younger Service that shares it": {
			func(e *boundary.MembersEvent) { e.EarlierRelease = true },
			func(w *World, _, other string) {
				pod(t, w, "default", "b", other, map[string]string{"app": "b"})
				apply(w, service("b", "Local"))
			},
		},
	} {
		for _, earlier := range []bool{false, true} {
			w := newWorld(t, 1)
			tell := w.members.Tell
			w.members.Tell = func(node string, e boundary.MembersEvent) {
				if earlier {
					c.among(&e)
				}
				tell(node, e)
			}
			for _, n := range []string{"n1", "n2"} {
				if _, err := w.AddNode(n); err != nil {
					t.Fatal(err)
				}
			}
			apply(w, []byte(`{apiVersion: crd.antrea.io/v1beta1, kind: ExternalIPPool, metadata: {name: pool},
  spec: {ipRanges: [{start: 172.18.0.50, end: 172.18.0.50}], nodeSelector: {}}}`))
			apply(w, service("a", "Cluster"))
			has := func(node string) bool { return w.Node(node).ns.HasAddress(mustAddr("172.18.0.50")) }
			holder := "n1"
			other := "n2"
			if has(other) {
				holder, other = other, holder
			}
			c.change(w, holder, other)
			if has(holder) != earlier || has(other) == earlier {
				t.Errorf("%s, earlier agents %t: on %s %t, on %s %t",
					name, earlier, holder, has(holder), other, has(other))
			}
		}
	}
}
