//go:build linux

package netns

import (
	"encoding/json"
	"net/http"
	"net/netip"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/agent/boundary"
	"towtank/agent/shell"
	"towtank/sim/kube"
)

// freezeStatus replaces the status server of a process with one that always returns *r. It sets *r to the present
// status.
func freezeStatus(t *testing.T, s statusAPI, r *shell.Report) {
	t.Helper()
	g := NewWithT(t)
	g.Expect(s.get("/status", r)).To(Succeed())
	stop, err := shell.ServeLocal(s.socket, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(r)
	}))
	g.Expect(err).NotTo(HaveOccurred())
	t.Cleanup(func() { _ = stop() })
}

func TestSettleWaitsForTheNewsThatAnAgentHasLeft(t *testing.T) {
	g := NewWithT(t)
	c := nodesOf(t, "option leaveOnStop=true\nnodes n1 n2\nsettle\n")
	c.machine("n2").stopAgent()
	g.Expect(c.machine("n1").unknownMembers([]string{"n1", "n2"})).To(MatchError(ContainSubstring("n2 has left")))
	g.Expect(c.machine("n1").unknownMembers([]string{"n1"})).To(Succeed())
}

// Each case adds one kind of work to the statuses of a settled cluster, in which every loop is idle.
func TestSettleSeesEachKindOfWork(t *testing.T) {
	c := nodesOf(t, "nodes n1 n2\nsettle\n")
	var n1, n2, controller shell.Report
	freezeStatus(t, c.machine("n1").status(), &n1)
	freezeStatus(t, c.machine("n2").status(), &n2)
	freezeStatus(t, c.controller.status(), &controller)
	for _, r := range []*shell.Report{&n1, &n2, &controller} {
		r.Operations = 0 // a periodic one may have been running
	}
	deadline := time.Now().Add(time.Hour)
	claim := []boundary.Claim{{IP: netip.MustParseAddr("172.18.0.50"), Holder: "n2", Term: 1}}
	for name, test := range map[string]struct {
		change func()
		want   string // "" if nothing is pending
	}{
		"nothing":                  {func() {}, ""},
		"an operation":             {func() { n1.Operations = 1 }, "node n1: 1 operations"},
		"an Event":                 {func() { n2.Events = 1 }, "node n2: 0 operations and 1 Events"},
		"a timer":                  {func() { n1.Due = []time.Time{time.Now()} }, "node n1: a timer"},
		"a late timer":             {func() { n1.Due = []time.Time{deadline.Add(time.Hour)} }, ""},
		"the controller's Event":   {func() { controller.Events = 1 }, "controller: 0 operations and 1 Events"},
		"the controller's timer":   {func() { controller.Due = []time.Time{time.Now()} }, "controller: a timer"},
		"a claim on its way":       {func() { n2.Claims = claim }, "node n1: it knows the claims []"},
		"a release on its way":     {func() { n1.Claims = claim }, "but n2 has []"},
		"a lost router on its way": {func() { n2.Readiness = boundary.NoRouter }, "that n2 is no-router"},
		"a claim that has arrived": {func() {
			n1.Claims = claim
			n2.Claims = claim
		}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			for _, r := range []*shell.Report{&n1, &n2, &controller} {
				defer func(before shell.Report) { *r = before }(*r)
			}
			test.change()
			_, err := c.pendingWork(deadline)
			if test.want == "" {
				NewWithT(t).Expect(err).NotTo(HaveOccurred())
			} else {
				NewWithT(t).Expect(err).To(MatchError(ContainSubstring(test.want)))
			}
		})
	}
}

// The checks run without a break, so each retry of the kubelet becomes due during one of them.
func TestRetryOfTheKubeletIsNoRepair(t *testing.T) {
	g := NewWithT(t)
	c := nodesOf(t, `nodes n1
apply pod.yaml
settle within=1s
-- pod.yaml --
apiVersion: v1
kind: Pod
metadata: {name: a, annotations: {ipam.antrea.io/ippools: missing}}
spec: {nodeName: n1, containers: [{name: c, image: c}]}
`)
	checks := invariants{c}
	end := time.Now().Add(waitTimeout)
	for range 2 {
		for before := c.containers.activity.Load(); c.containers.activity.Load() == before; {
			g.Expect(checks.AfterSettle()).To(BeEmpty())
			g.Expect(time.Now()).To(BeTemporally("<", end), "the kubelet does not retry")
		}
		g.Expect(checks.AfterSettle()).To(BeEmpty())
	}
	g.Expect(c.Problems()).To(BeEmpty())
}

// The reply to the allocation of an address is lost, so the ADD hangs for longer than a short settle. The node n2 adds
// its route to the address, and deletes it when the ADD fails. Its audits run without a break, and meet those writes.
func TestDelayedCallIsNoRepair(t *testing.T) {
	g := NewWithT(t)
	c := nodesOf(t, `nodes n1 n2
apply pool.yaml
settle
-- pool.yaml --
apiVersion: crd.antrea.io/v1beta1
kind: IPPool
metadata: {name: pool}
spec: {ipRanges: [{start: 10.50.0.1, end: 10.50.0.3}]}
`)
	n2 := c.machine("n2")
	before, err := n2.lastWrite()
	g.Expect(err).NotTo(HaveOccurred())
	doSteps(t, c, "fail n1 api-status mode=lost-reply")
	change(t, c, func(k *kube.Cluster) error {
		_, err := k.Apply([]byte(`{apiVersion: v1, kind: Pod,
  metadata: {name: a, annotations: {ipam.antrea.io/ippools: pool}},
  spec: {nodeName: n1, containers: [{name: c, image: c}]}}`), "pod.yaml")
		return err
	})
	const writesOfBothChanges = 6
	g.Eventually(func() (uint64, error) {
		g.Expect(n2.auditSettled()).To(BeEmpty())
		return n2.lastWrite()
	}, waitTimeout, time.Microsecond).Should(BeNumerically(">=", before+writesOfBothChanges))
	g.Expect(c.Problems()).To(BeEmpty())
}
