package shell_test

import (
	"testing"

	"github.com/go-logr/logr/funcr"
	. "github.com/onsi/gomega"
	"k8s.io/client-go/rest"
	"k8s.io/klog/v2"

	"towtank/agent/shell"
)

// Every installed agent and controller starts without a kubeconfig, so that must log no warning.
func TestConnectWithoutKubeconfigLogsNothing(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "")
	defer klog.CaptureState().Restore()
	klog.SetLogger(funcr.New(func(_, line string) { t.Errorf("logged %s", line) }, funcr.Options{}))
	_, err := shell.Connect("", "towtank-agent", "n1")
	NewWithT(t).Expect(err).To(MatchError(rest.ErrNotInCluster))
}
