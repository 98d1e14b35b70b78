//go:build towtank_real

// The controller's leader election imports all of client-go's informers, which take over a minute to compile. So make
// test-nodes runs this file, together with the other tests of the controller.

package deploy_test

import (
	"context"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/klog/v2"

	"towtank/agent/shell/controller"
	"towtank/deploy"
	"towtank/sim"
	"towtank/sim/kube"
)

// The controller may do what it does, and nothing else.
func TestControllerRights(t *testing.T) {
	s := restricted(t)
	defer s.needsNoMore(t, sim.ControllerName, deploy.ControllerAccount)
	k, crd, recorder := s.clients(t, sim.ControllerName)
	s.apply(t, cluster)
	s.apply(t, `
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool}
spec: {ipRanges: [{start: 192.0.2.60, end: 192.0.2.60}], nodeSelector: {}}
---
apiVersion: crd.antrea.io/v1beta1
kind: IPPool
metadata: {name: pods}
spec: {ipRanges: [{cidr: 10.50.0.0/24}]}
status:
  ipAddresses:
  - {ipAddress: 10.50.0.1, phase: Allocated, owner: {pod: {name: a, namespace: default, containerID: a, node: gone}}}
  - {ipAddress: 10.50.0.2, phase: Reserved, owner: {statefulSet: {name: gone, namespace: default, index: 0}}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: pooled}
spec: {appliedTo: {podSelector: {matchLabels: {app: web}}}, externalIPPool: pool}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: late}
spec: {appliedTo: {podSelector: {}}, externalIPPool: pool}
`)
	s.apply(t, "{apiVersion: v1, kind: Secret, metadata: {name: "+controller.GossipSecret+", namespace: kube-system}}")
	// Each write meets a conflict, so that everything that can be read again is.
	s.AddFault(sim.ControllerName, conflictAlways)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		ended <- controller.Run(ctx, controller.Options{
			Kube: k, CRD: crd, Recorder: recorder, Log: klog.Background(), Groups: true, Elect: true,
			Identity: "one", Namespace: "kube-system",
			LeaseDuration: 3 * time.Second, RenewDeadline: 2 * time.Second, RetryPeriod: 100 * time.Millisecond,
		})
	}()
	for _, resource := range []string{"egresses", "externalippools", "services"} {
		s.did(t, sim.ControllerName, "get", resource)
	}
	s.ClearFaults(sim.ControllerName)
	within20s(t, "the group is there", func() (ok bool) {
		s.Do(func(c *kube.Cluster) {
			_, err := c.Get(kube.KindEgressGroup, "", "pooled")
			ok = err == nil
		})
		return ok
	})
	s.Do(func(c *kube.Cluster) {
		if err := c.ChangeLabels(kube.KindPod, "default", "web", map[string]string{"app": "web"}, nil); err != nil {
			t.Error(err)
		}
	})
	for range 2 {
		recorder.Event(&corev1.ObjectReference{Kind: "Egress", Name: "late"}, "Warning", "Reason", "said twice")
	}
	s.usesAll(t, sim.ControllerName, deploy.ControllerAccount)
	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}
