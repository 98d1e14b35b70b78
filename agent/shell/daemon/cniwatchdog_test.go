package daemon

import (
	"testing"
	"testing/synctest"
	"time"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/record"

	"towtank/agent/boundary"
	"towtank/agent/shell"
)

func TestRuntimeFindsNoPlugin(t *testing.T) {
	pod := func(name, ip string, hostNetwork bool) any {
		return boundary.ObjectEvent{Kind: boundary.KindPod, Key: name, Object: &corev1.Pod{
			Spec:   corev1.PodSpec{HostNetwork: hostNetwork},
			Status: corev1.PodStatus{Phase: corev1.PodPending, PodIP: ip},
		}}
	}
	waiting := pod("dns", "", false)
	const warns = "^Warning CNIPluginNotCalled .*cni.binDir=/usr/lib/cni"
	for name, c := range map[string]struct {
		events []any
		want   string // a pattern for the Event
	}{
		"a Pod waits":           {[]any{pod("agent", "192.0.2.1", true), waiting}, warns},
		"only the host network": {[]any{pod("agent", "", true)}, "^$"},
		"the Pod is deleted":    {[]any{waiting, boundary.ObjectEvent{Kind: boundary.KindPod, Key: "dns"}}, "^$"},
		"the plugin is called":  {[]any{waiting, &boundary.CNIRequest{}}, "^$"},
		"another Pod started":   {[]any{waiting, pod("web", "10.10.1.2", false)}, "^$"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var u cniWatchdog
			recorder := record.NewFakeRecorder(10)
			go u.report(t.Context(), shell.NewLacks(recorder, "n1"))
			for _, ev := range c.events {
				u.observe(ev)
			}
			time.Sleep(121 * time.Second) // virtual time: two checks
			got := ""
			if len(recorder.Events) > 0 {
				got = <-recorder.Events
			}
			NewWithT(t).Expect(got).To(MatchRegexp(c.want), name)
		})
	}
}
