package daemon

import (
	"bytes"
	"context"
	"os"
	"strings"
	"time"

	"github.com/containernetworking/cni/libcni"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/shell"
)

// cniConfigCheckInterval is how often it is looked whether the container runtime takes our network configuration.
const cniConfigCheckInterval = 30 * time.Second

// reportCNIConfigProblems says, as long as it is so, that the container runtime takes another network configuration than ours, or
// finds none.
func reportCNIConfigProblems(ctx context.Context, o Options, lacks *shell.Lacks) {
	t := time.NewTicker(cniConfigCheckInterval)
	defer t.Stop()
	for found := false; ; {
		if file := otherPluginConfig(o.CNIConfDir); file != "" {
			lacks.Say("OtherCNIPlugin", "Pods of this node are wired by another plugin: the container runtime takes "+
				"the first file of its directory, and that is "+file)
		}
		select {
		case <-t.C:
		case <-ctx.Done():
			return
		}
		if found { // it looks at the same directory for ever
			continue
		}
		// The kubelet has had time to say it.
		node, err := o.Kube.CoreV1().Nodes().Get(ctx, o.Node, metav1.GetOptions{})
		if err != nil {
			continue
		}
		var message string
		found, message = runtimeFoundConfig(node)
		if message != "" {
			lacks.Say("CNIConfigNotFound", "The container runtime does not find the network configuration of Towtank: "+
				"it looks into another directory. Write that into the DaemonSet towtank-agent, as the hostPath of the "+
				"volume cni-conf. The kubelet says: "+message)
		}
	}
}

// runtimeFoundConfig reads from a Node whether the container runtime has found a network configuration; if not, the message
// says it. With neither the node is not ready for another reason.
func runtimeFoundConfig(node *corev1.Node) (found bool, message string) {
	for _, c := range node.Status.Conditions {
		if c.Type != corev1.NodeReady {
			continue
		}
		// As containerd and CRI-O say it.
		if strings.Contains(c.Message, "cni plugin not initialized") ||
			strings.Contains(c.Message, "CNI configuration file in") {
			return false, c.Message
		}
		return c.Status == corev1.ConditionTrue, ""
	}
	return false, ""
}

// otherPluginConfig returns the network configuration that the container runtime takes, "" if our plugin is in it.
func otherPluginConfig(dir string) string {
	files, err := libcni.ConfFiles(dir, []string{".conf", ".conflist", ".json"}) // sorted by name
	if err != nil || len(files) == 0 {
		return ""
	}
	data, err := os.ReadFile(files[0])
	if err != nil || bytes.Contains(data, []byte("towtank")) { // Multus names only our file
		return ""
	}
	return files[0]
}
