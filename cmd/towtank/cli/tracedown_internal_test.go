package cli

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
)

// outageObjects is a cluster whose node n2 has the given Ready condition. The Service front has the given annotations
// and status.
const outageObjects = `{"apiVersion": "v1", "kind": "List", "items": [
{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "uid": "1"}, "spec": {"podCIDRs": ["10.10.1.0/24"]},
 "status": {"addresses": [{"type": "InternalIP", "address": "172.18.0.11"}]}},
{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2", "uid": "2"}, "spec": {"podCIDRs": ["10.10.2.0/24"]},
 "status": {"addresses": [{"type": "InternalIP", "address": "172.18.0.12"}],
  "conditions": [{"type": "Ready", "status": %q}]}},
{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "client", "namespace": "default", "uid": "3",
  "labels": {"app": "client"}},
 "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "c", "ports": [{"containerPort": 8080}]}]},
 "status": {"phase": "Running", "podIP": "10.10.1.2", "conditions": [{"type": "Ready", "status": "True"}]}},
{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "namespace": "default", "uid": "4"},
 "spec": {"nodeName": "n2", "containers": [{"name": "c", "image": "c", "ports": [{"containerPort": 8080}]}]},
 "status": {"phase": "Running", "podIP": "10.10.2.2", "conditions": [{"type": "Ready", "status": "True"}]}},
{"apiVersion": "crd.antrea.io/v1beta1", "kind": "ExternalIPPool", "metadata": {"name": "pool", "uid": "5"},
 "spec": {"ipRanges": [{"start": "172.18.0.161", "end": "172.18.0.170"}], "nodeSelector": {}}},
{"apiVersion": "crd.antrea.io/v1beta1", "kind": "Egress", "metadata": {"name": "out", "uid": "6"},
 "spec": {"appliedTo": {"podSelector": {}}, "externalIPPool": "pool", "egressIP": "172.18.0.161"},
 "status": {"egressIP": "172.18.0.161", "egressNode": "n2"}},
{"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": {"name": "front", "namespace": "default",
  "uid": "7", "labels": {"kubernetes.io/service-name": "front"}},
 "addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": [{"addresses": ["10.10.1.2"], "nodeName": "n1"}]},
{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "front", "namespace": "default", "uid": "8",
  "annotations": {%s}},
 "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.20",
  "ports": [{"port": 80, "targetPort": 8080, "nodePort": 30080}]},
 "status": {%s}}]}`

const (
	foreignBalancer = `"loadBalancer": {"ingress": [{"ip": "198.51.100.9"}]}`
	fromPool        = `"service.antrea.io/external-ip-pool": "pool"`
)

// poolStatus returns the status of a Service whose pool address is on the given node, or on none if holder is "".
func poolStatus(holder string) string {
	assigned := `"status": "True", "reason": "Assigned"`
	if holder == "" {
		assigned = `"status": "False", "reason": "AssignmentError", "message": "no node is fit"`
	}
	return fmt.Sprintf(`"loadBalancer": {"ingress": [{"ip": "172.18.0.162", "hostname": %q}]}, "conditions": [
{"type": "IPAllocated", "status": "True", "reason": "Allocated", "lastTransitionTime": "2026-01-01T00:00:00Z"},
{"type": "IPAssigned", %s, "lastTransitionTime": "2026-01-01T00:00:00Z"}]`, holder, assigned)
}

// outageBundle returns the directory of a bundle with outageObjects. Its objects.json is also a dump.
func outageBundle(t *testing.T, settings, ready, annotations, status string) string {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"bundle.json":   `{"format": 1}`,
		"settings.yaml": settings,
		"objects.json":  fmt.Sprintf(outageObjects, ready, annotations, status),
	} {
		NewWithT(t).Expect(os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600)).To(Succeed())
	}
	return dir
}

func TestTraceToAServiceWhileANodeIsDown(t *testing.T) {
	g := NewWithT(t)
	for _, settings := range []string{"proxyAll: false", "proxyAll: true"} {
		dir := outageBundle(t, settings, "Unknown", "", foreignBalancer)
		g.Expect(outputOf(t, exitOK, "trace", "--brief", dir, "ext", "lb/default/front")).
			To(MatchRegexp(`next=n1 .* verdict: ok`))
		g.Expect(outputOf(t, exitOK, "trace", "--brief", dir, "ext", "172.18.0.12:30080")).
			To(MatchRegexp(`n2 is off.* verdict: drop`))
		g.Expect(outputOf(t, exitOK, "trace", "--brief", dir, "web", "lb/default/front")).
			To(MatchRegexp(`n2, which is off.* verdict: drop`))
	}
}

func TestTraceInventsNoLoadBalancer(t *testing.T) {
	for name, c := range map[string]struct{ ready, status, want string }{
		"held":        {"True", poolStatus("n2"), `ext sends n2 .* verdict: ok`},
		"no address":  {"True", `"loadBalancer": {}`, `Service default/front has no load-balancer IP, .* unknown`},
		"no holder":   {"True", poolStatus(""), `no node holds .* AssignmentError: no node is fit.* unknown`},
		"dead holder": {"Unknown", poolStatus("n2"), `front is on n2, but the simulated agents put it on n1.* unknown`},
	} {
		t.Run(name, func(t *testing.T) {
			status := exitOK
			if strings.HasSuffix(c.want, "unknown") {
				status = exitFailed
			}
			dir := outageBundle(t, "proxyAll: false", c.ready, fromPool, c.status)
			for _, file := range []string{dir, filepath.Join(dir, "objects.json")} {
				NewWithT(t).Expect(outputOf(t, status, "trace", "--brief", file, "ext", "lb/default/front")).
					To(MatchRegexp(c.want))
			}
		})
	}
}

// trace describes the cluster as it was dumped. try judges the manifests, which an outage does not make wrong.
func TestADeadNodeInADump(t *testing.T) {
	g := NewWithT(t)
	dumpOf := func(ready string) string {
		return filepath.Join(outageBundle(t, "", ready, fromPool, poolStatus("n2")), "objects.json")
	}
	dump := dumpOf("Unknown")
	g.Expect(outputOf(t, exitOK, "trace", "--brief", dump, "client", "web")).
		To(MatchRegexp(`n2 is down, because its kubelet has stopped reporting.* verdict: drop`))
	g.Expect(outputOf(t, exitFailed, "trace", "--brief", dump, "client", "ext")).
		To(MatchRegexp(`Egress out is on n2, but .* verdict: unknown`))
	g.Expect(outputOf(t, exitOK, "try", dump)).NotTo(ContainSubstring("is down"))
	g.Expect(outputOf(t, exitOK, "trace", "--brief", dumpOf("False"), "client", "web")).
		To(ContainSubstring("verdict: ok"))
}

// Both Pods are on n2, which the control plane still shows as ready.
func TestTraceAsksAWitnessAboutTheOnlyNodeOnThePath(t *testing.T) {
	g := NewWithT(t)
	s, read := gatewayShop(t, "", "node-down n2\nadvance 20s")
	g.Expect(traceCluster(t, s, "default/web", "default/db")).
		To(MatchRegexp(`n2 is down, because the agent on n1 no longer hears it.* verdict: drop`))
	g.Expect(*read).To(Equal([]string{"n2", "n1"}))
}

func TestTraceSaysThatItWaitsForANode(t *testing.T) {
	s, _ := gatewayShop(t, "", "")
	b, err := s.Read(t.Context())
	NewWithT(t).Expect(err).NotTo(HaveOccurred())
	s.Exec = func(ctx context.Context, _ *corev1.Pod, _ ...string) ([]byte, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		g := NewWithT(t)
		g.Expect((&terminal{err: &out}).readNodes(t.Context(), s, b, []string{"n2"})).To(Succeed())
		g.Expect(out.String()).To(Equal("waiting up to 30s for the state of n2\n"))
	})
}
