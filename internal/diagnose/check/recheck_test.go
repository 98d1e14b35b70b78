package check

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/internal/peer"
	"towtank/internal/remote"
)

// busyProbes returns Service probes from six clients that share one slow CPU: each connection delays every other by
// 30 ms. If dropEvery is positive, the network also drops every such connection.
func busyProbes(dropEvery int64) (probes []*probe) {
	var running, total atomic.Int64
	dial := dialFunc(func() peer.Result {
		latency := time.Duration(running.Add(1)) * 30 * time.Millisecond
		defer running.Add(-1)
		n := total.Add(1)
		if latency > peer.AnswerWithin || (dropEvery > 0 && n%dropEvery == 0) {
			time.Sleep(peer.AnswerWithin) // sleep in virtual time, as a probe that times out
			return peer.Result{Verdict: peer.Drop}
		}
		time.Sleep(latency) // sleep in virtual time, as a slow probe
		return peer.Result{Verdict: peer.OK, Name: fmt.Sprint(n)}
	})
	for range 6 {
		from := &client{peer: dial}
		for range 10 {
			probes = append(probes, &probe{row: rowNodePort, from: from, times: 8, wantSeveralBackends: true})
		}
	}
	return probes
}

func TestOverloadPassesAndLossFails(t *testing.T) {
	for dropEvery, wantOK := range map[int64]bool{0: true, 1: false, 3: false} {
		synctest.Test(t, func(t *testing.T) {
			g := NewWithT(t)
			probes := busyProbes(dropEvery)
			runProbes(t.Context(), probes, splitTimeout(DefaultTimeout).retry)
			g.Expect(healthy().explain(probes)).To(ContainElement(HaveField("OK", false)))
			recheck(t.Context(), probes)
			g.Expect(healthy().explain(probes)).To(HaveEach(HaveField("OK", wantOK)))
			g.Expect(len(loadAdvice(probes)) == 1).To(Equal(wantOK))
		})
	}
}

// slowKubelet is an API server on which Pods run after a delay. It needs no socket, so it works in virtual time.
type slowKubelet struct {
	runsAt  time.Time
	deleted chan string
}

func (k slowKubelet) RoundTrip(r *http.Request) (*http.Response, error) {
	body := "{}"
	if r.Method == http.MethodDelete {
		k.deleted <- path.Base(r.URL.Path)
	} else if time.Now().After(k.runsAt) {
		body = `{"status":{"phase":"Running","podIPs":[{"ip":"10.10.0.2"}]}}`
	}
	w := httptest.NewRecorder()
	w.Header().Set("Content-Type", "application/json")
	_, err := io.WriteString(w, body)
	return w.Result(), err
}

// A Pod that starts too late would become an endpoint without a server, and fail the Service probes of all nodes.
func TestSlowPodStarts(t *testing.T) {
	for delay, wantOK := range map[time.Duration]bool{28 * time.Second: true, time.Minute: false} {
		synctest.Test(t, func(t *testing.T) {
			g := NewWithT(t)
			k := slowKubelet{time.Now().Add(delay), make(chan string, 2)}
			api := kubernetes.NewForConfigOrDie(&rest.Config{Transport: k, QPS: -1})
			startPeer := func(string, string) (dialer, int, error) { return &largeCluster{}, 1450, nil }
			c := &cluster{Cluster: &remote.Cluster{Kube: api}, startPeer: startPeer}
			s := &testNamespace{cluster: c, name: "test", timeouts: splitTimeout(DefaultTimeout)}
			_, checks, err := s.startClients(t.Context(), healthy(), healthy().nodes[:1], "image")
			g.Expect(checks, err).To(ConsistOf(HaveField("OK", wantOK)))
			if !wantOK {
				g.Expect(checks[0].Why).To(ContainSubstring("--timeout"))
				g.Expect(k.deleted).To(Receive(Equal("pod-n1")))
			}
		})
	}
}

func TestEgressOutsideTheSubnet(t *testing.T) {
	g := NewWithT(t)
	e := &v1beta1.Egress{ObjectMeta: metav1.ObjectMeta{Name: "e"}, Status: v1beta1.EgressStatus{
		EgressIP: "192.0.2.5", EgressNode: "n1", Conditions: []v1beta1.EgressCondition{
			{Type: v1beta1.IPAssigned, Status: corev1.ConditionTrue, Warning: "OutsideSubnet", Message: "why"},
		},
	}}
	sent := func(ok bool) []*probe { return []*probe{{wantSource: parseAddrs(e.IPs())[0], ok: ok}} }
	g.Expect(egressCheck(e, nil).Line()).To(Equal("! Egress: Egress e: OutsideSubnet: why"))
	g.Expect(egressCheck(e, sent(false)).Line()).To(Equal("✗ Egress: Egress e: OutsideSubnet: why"))
	g.Expect(egressCheck(e, sent(true)).Line()).To(HavePrefix("✓"))
}

func TestEgressWithoutPodsGetsAdvice(t *testing.T) {
	api := kubernetes.NewForConfigOrDie(&rest.Config{Transport: slowKubelet{}}) // Its lists are empty.
	c := &cluster{Cluster: &remote.Cluster{Kube: api}}
	f := &clusterState{egress: []v1beta1.Egress{{ObjectMeta: metav1.ObjectMeta{Name: "e"}}}}
	f.egress[0].Spec.AppliedTo.PodSelector = &metav1.LabelSelector{MatchLabels: map[string]string{"app": "web"}}
	NewWithT(t).Expect(c.unusedEgresses(t.Context(), f, time.Hour)).
		To(ConsistOf(HaveField("Line()", MatchRegexp("^! Advice: Egress e: NoPods: .* no Pod with app=web"))))
}
