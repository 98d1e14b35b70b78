package daemon

import (
	"testing"
	"testing/synctest"

	. "github.com/onsi/gomega"
	"k8s.io/client-go/tools/record"
	"k8s.io/klog/v2"

	"towtank/agent/shell"
)

// The tables are there for two checks, and are then deleted, which ends the checks.
func TestKubeProxyLeftovers(t *testing.T) {
	const others = "table ip nat\ntable ip kube-proxy-notes\n"
	for tables, want := range map[string]string{
		"":                       "",
		"table ip6 kube-proxy\n": "node: nft delete table ip6 kube-proxy",
		"table ip kube-proxy\ntable ip6 kube-proxy\n": "node: nft delete table ip kube-proxy; " +
			"nft delete table ip6 kube-proxy",
	} {
		synctest.Test(t, func(t *testing.T) {
			checks := 0
			list := func() ([]byte, error) {
				checks++
				if checks > 2 {
					return []byte(others), nil
				}
				return []byte(others + tables), nil
			}
			recorder := record.NewFakeRecorder(10)
			reportKubeProxy(t.Context(), list, shell.NewLacks(recorder, "n1"), klog.Background())
			close(recorder.Events)
			g := NewWithT(t)
			if want != "" {
				g.Expect(<-recorder.Events).To(HaveSuffix(want))
				g.Expect(<-recorder.Events).To(HavePrefix("Normal KubeProxyLeftoversResolved "))
			}
			g.Expect(recorder.Events).To(BeEmpty())
		})
	}
}
