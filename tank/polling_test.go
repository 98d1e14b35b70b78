package tank_test

import (
	"fmt"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/tank"
)

func TestStrictPollingFailsForAStillCluster(t *testing.T) {
	for name, poll := range map[string]func(Gomega, *tank.Tank){
		"Eventually": func(g Gomega, k *tank.Tank) {
			g.Eventually(k.Connection("default/a", "ext"), time.Hour).Should(tank.BeDropped())
		},
		"Consistently": func(g Gomega, k *tank.Tank) {
			g.Consistently(k.Holders, time.Hour).WithArguments(egressIP).Should(HaveLen(1))
		},
		"a client": func(g Gomega, k *tank.Tank) {
			g.Eventually(func() error {
				return errorOf(k.Client().CoreV1().Pods("default").Get(t.Context(), "b", metav1.GetOptions{}))
			}, time.Hour).Should(Succeed())
		},
	} {
		t.Run(name, func(t *testing.T) {
			e, g := &failingT{T: t}, NewWithT(t)
			k := withEgress(e, tank.StrictPolling())
			g.Expect(func() { poll(g, k) }).To(PanicWith(e))
			g.Expect(e.output).To(ContainSubstring("k.Within("))
		})
	}
}

func TestPollingThatCanSucceedIsAllowed(t *testing.T) {
	g := NewWithT(t)
	k := withEgress(t, tank.StrictPolling())
	for range 3 {
		g.Eventually(k.Address(egressIP)).Should(tank.BeHeldBy("n2"))
	}
	k.PowerOff("n2")
	g.Eventually(func() []string { return k.Advance(200 * time.Millisecond).Holders(egressIP) }, time.Hour).
		Should(ConsistOf("n3"))
}

// recordingT records the logs and errors of a test, and runs its cleanup on request.
type recordingT struct {
	*testing.T
	cleanup func()
	logs    []string
	errors  []string
}

func (r *recordingT) Cleanup(f func()) { r.cleanup = f }

func (r *recordingT) Logf(format string, args ...any) {
	r.logs = append(r.logs, fmt.Sprintf(format, args...))
}

func (r *recordingT) Errorf(format string, args ...any) {
	r.errors = append(r.errors, fmt.Sprintf(format, args...))
}

func TestPollingOnlyLogsAHintByDefault(t *testing.T) {
	g := NewWithT(t)
	recorder := &recordingT{T: t}
	k := withEgress(recorder)
	g.Consistently(k.Connection("default/a", "ext")).Should(tank.BeAnswered())
	g.Eventually(k.Connection("default/a", "ext"), time.Hour).MustPassRepeatedly(3).Should(tank.BeAnswered())
	g.Eventually(k.Client().CoreV1().Pods("default").Get, time.Hour, time.Millisecond).MustPassRepeatedly(110).
		WithArguments(t.Context(), "a", metav1.GetOptions{}).ShouldNot(BeNil())
	recorder.cleanup()
	g.Expect(recorder.logs).To(ContainElement(ContainSubstring("k.Within(")))
	g.Expect(recorder.errors).To(BeEmpty())
}

// MustPassRepeatedly stands for a Consistently that makes a fixed number of attempts.
func TestStrictPollingThroughAClient(t *testing.T) {
	for name, c := range map[string]struct {
		watch, readsEgress, changes, wantFailure bool
	}{
		"a Pod":                         {wantFailure: true},
		"a Pod beside a controller":     {watch: true},
		"an Egress beside a controller": {watch: true, readsEgress: true, wantFailure: true},
		"an Egress while Pods change":   {readsEgress: true, changes: true},
	} {
		t.Run(name, func(t *testing.T) {
			g := NewWithT(t)
			recorder := &recordingT{T: t}
			k := withEgress(recorder, tank.StrictPolling())
			pods := k.Client().CoreV1().Pods("default")
			if c.watch {
				watcher, err := pods.Watch(t.Context(), metav1.ListOptions{})
				g.Expect(err).NotTo(HaveOccurred())
				defer watcher.Stop()
			}
			attempts := 0
			g.Eventually(func() error {
				attempts++
				if c.changes && attempts == 3 {
					k.LabelPod("default/a", tank.Labels{"changed": "yes"})
				}
				if c.readsEgress {
					return errorOf(k.CRDClient().Egresses().Get(t.Context(), "all", metav1.GetOptions{}))
				}
				return errorOf(pods.Get(t.Context(), "a", metav1.GetOptions{}))
			}, time.Hour).MustPassRepeatedly(3).Should(Succeed())
			recorder.cleanup()
			if c.wantFailure {
				g.Expect(recorder.errors).To(ConsistOf(MatchRegexp(`polling_test.go:\d+: Eventually and Consistently`)))
			} else {
				g.Expect(recorder.errors).To(BeEmpty())
			}
		})
	}
}

// A controller may write between two reads of the first attempt. The second read then never sees a change.
func TestStrictPollingAcceptsAChangeBetweenTwoReads(t *testing.T) {
	g := NewWithT(t)
	k := withEgress(t, tank.StrictPolling())
	pods := k.Client().CoreV1().Pods("default")
	g.Eventually(func(g Gomega) string {
		pod, err := pods.Get(t.Context(), "a", metav1.GetOptions{})
		g.Expect(err).NotTo(HaveOccurred())
		if pod.Labels["changed"] == "" {
			k.LabelPod("default/a", tank.Labels{"changed": "yes"})
		}
		g.Expect(errorOf(pods.List(t.Context(), metav1.ListOptions{}))).To(Succeed())
		return pod.Labels["changed"]
	}, time.Hour).Should(Equal("yes"))
}
