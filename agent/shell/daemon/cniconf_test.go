package daemon

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/tools/record"

	"towtank/agent/shell"
)

// For some minutes, the kubelet reports that the runtime finds no CNI configuration, and the agent records Events. They
// stop when the Node becomes Ready.
func TestRuntimeFindsNoConfiguration(t *testing.T) {
	ready := func(status corev1.ConditionStatus, message string) *corev1.Node {
		return &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n1"}, Status: corev1.NodeStatus{
			Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: status, Message: message}},
		}}
	}
	const not = "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady " +
		"message:Network plugin returns error: "
	for message, want := range map[string]int{
		not + "cni plugin not initialized": 3,
		not + "No CNI configuration file in /etc/cni/net.d/. Has your network provider started?": 3,
		"container runtime is down": 0,
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			kube := fake.NewClientset(ready(corev1.ConditionFalse, message))
			recorder := record.NewFakeRecorder(100)
			o := Options{Node: "n1", CNIConfDir: t.TempDir(), Kube: kube}
			go reportCNIConfigProblems(ctx, o, shell.NewLacks(recorder, "n1"))
			// Virtual time: one check passes, which is too early for an Event.
			time.Sleep(59 * time.Second)
			if n := len(recorder.Events); n != 0 {
				t.Errorf("%s: %d Events within a minute", message, n)
			}
			// Wait for further checks, which record one Event a minute.
			time.Sleep(2*time.Minute + 2*time.Second)
			if n := len(recorder.Events); n != want {
				t.Errorf("%s: %d Events in three minutes, want %d", message, n, want)
			}
			for range want {
				e := <-recorder.Events
				if !strings.Contains(e, "Warning CNIConfigNotFound ") || !strings.Contains(e, message) {
					t.Errorf("the Event is %q", e)
				}
			}
			now := ready(corev1.ConditionTrue, "kubelet is posting ready status")
			if _, err := kube.CoreV1().Nodes().Update(ctx, now, metav1.UpdateOptions{}); err != nil {
				t.Fatal(err)
			}
			// Wait for several checks, none of which may record an Event.
			time.Sleep(5 * time.Minute)
			if n := len(recorder.Events); n != 0 {
				t.Errorf("%s: %d Events after the runtime found it", message, n)
			}
		})
	}
}

func TestOtherPluginComesFirst(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) string {
		t.Helper()
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	is := func(want string) {
		t.Helper()
		if got := otherPluginConfig(dir); got != want {
			t.Errorf("found %q, want %q", got, want)
		}
	}
	is("")
	write("10-towtank.conflist", `{"plugins": [{"type": "towtank-cni"}, {"type": "portmap"}]}`)
	write("05-notes.txt", "not a configuration")
	write("20-bridge.conf", `{"type": "bridge"}`)
	is("")
	other := write("05-other.conflist", `{"plugins": [{"type": "other"}]}`)
	is(other)
	write("00-chain.conflist", `{"plugins": [{"type": "ptp"}, {"type": "towtank-cni"}]}`)
	is("")
}
