package session_test

import (
	"fmt"
	"runtime/debug"
	"strings"
	"testing"

	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
)

func nodesLine(n int) string {
	line := "nodes"
	for k := range n {
		line += fmt.Sprintf(" n%d", k+1)
	}
	return line + "\n"
}

func mustPass(t testing.TB, text string, o runner.Options) {
	t.Helper()
	f, err := lang.Parse("x.scenario", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	if end, err := runner.Run(f, o, runner.Discard{}); err != nil || end.Outcome != runner.Pass {
		t.Fatalf("%d steps failed: %v", end.Failed, err)
	}
}

// The 91st node does not get the address of the first external host, and the 89th node keeps its usual address.
func TestNodesBeyondTheLowAddresses(t *testing.T) {
	mustPass(t, nodesLine(91)+`external ext
pod default/a node=n89
pod default/b node=n91
settle
probe default/a -> default/b expect ok
probe default/a -> ext expect ok source=172.18.0.99
probe default/b -> ext expect ok source=172.18.96.91
`, runner.Options{Seed: 1, NoEnd: true, NoInvariants: true})
	if cidr, err := sim.PodCIDR(1000, 24, false); err != nil || cidr.String() != "10.13.232.0/24" {
		t.Errorf("the last node's Pod CIDR: found %s, %v", cidr, err)
	}
	if _, err := lang.Parse("x", []byte(nodesLine(1000))); err != nil {
		t.Error(err)
	}
	_, err := lang.Parse("x", []byte(nodesLine(1001)))
	if err == nil || !strings.Contains(err.Error(), "at most 1000") {
		t.Errorf("1,001 nodes: found %v", err)
	}
}

// A large cluster batches the updates that kubelets cause, but a step sees the effect of its own write at once.
func TestLargeClusterBatchesEndpointSlices(t *testing.T) {
	const text = `apply web.yaml
settle
probe default/web-0 -> svc/default/web expect ok
patch service default/web {"spec":{"selector":{"app":"none"}}}
-- web.yaml --
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 30
  selector: {matchLabels: {app: web}}
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: web}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 8080}]}}
`
	var endpoints []int // of each version of the slice
	observe := func(e kube.Event) {
		if s, is := e.Object.(*discoveryv1.EndpointSlice); is {
			endpoints = append(endpoints, len(s.Endpoints))
		}
	}
	hook := func(w *sim.World) { w.Kube.AddObserver(observe) }
	mustPass(t, nodesLine(33)+text, runner.Options{Seed: 1, NoEnd: true, Hook: hook})
	if n := len(endpoints); n < 2 || n > 10 || endpoints[n-2] != 30 || endpoints[n-1] != 0 {
		t.Errorf("the slice had %v endpoints in turn; want a few steps up to 30, and then none", endpoints)
	}
}

// In a large cluster, agents learn late that a node has joined or is ready. They still agree on the holder of an Egress
// IP.
func TestEgressInLargeCluster(t *testing.T) {
	mustPass(t, nodesLine(33)+`label node/n2 egress=yes
label node/n33 egress=yes
external ext
pod default/client node=n1
apply egress.yaml
settle
probe default/client -> ext expect ok source=172.18.0.50
node-down owner/172.18.0.50
advance 2s
probe default/client -> ext expect ok source=172.18.0.50
node-up n2
node-up n33
advance 30s
settle
probe default/client -> ext expect ok source=172.18.0.50
-- egress.yaml --
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool}
spec:
  ipRanges: [{start: 172.18.0.50, end: 172.18.0.59}]
  nodeSelector: {matchLabels: {egress: "yes"}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: all}
spec: {appliedTo: {podSelector: {}}, externalIPPool: pool}
`, runner.Options{Seed: 1, NoEnd: true})
}

// BenchmarkLargeCluster starts a healthy cluster: one Deployment behind one Service. It must not end as a livelock.
func BenchmarkLargeCluster(b *testing.B) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(4500 << 20)) // garbage would double what the largest case keeps
	for _, x := range []struct{ nodes, pods int }{{80, 1400}, {500, 5000}} {
		b.Run(fmt.Sprintf("nodes=%d,pods=%d", x.nodes, x.pods), func(b *testing.B) {
			text := nodesLine(x.nodes) + fmt.Sprintf(`external ext
apply web.yaml
settle
probe default/web-0 -> svc/default/web expect ok
-- web.yaml --
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: %d
  selector: {matchLabels: {app: web}}
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: web}]}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
`, x.pods)
			for b.Loop() {
				mustPass(b, text, runner.Options{Seed: 1, NoEnd: true})
			}
		})
	}
}
