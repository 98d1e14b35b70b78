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

// cniConfigCheckInterval is how often the agent checks that the container runtime uses Towtank's CNI configuration.
const cniConfigCheckInterval = 30 * time.Second

// reportCNIConfigProblems periodically checks the CNI configuration until ctx ends. It records Events while the
// container runtime uses the configuration of another plugin. Until it has seen the Node Ready, it also records Events
// if the runtime finds no configuration.
func reportCNIConfigProblems(ctx context.Context, o Options, lacks *shell.Lacks) {
	t := time.NewTicker(cniConfigCheckInterval)
	defer t.Stop()
	for found := false; ; {
		if file := otherPluginConfig(o.CNIConfDir); file != "" {
			lacks.Say("OtherCNIPlugin", "Pods on this node use another CNI plugin, because the container runtime "+
				"loads the first file in its configuration directory: "+file)
		} else {
			lacks.Pass("OtherCNIPlugin")
		}
		select {
		case <-t.C:
		case <-ctx.Done():
			return
		}
		if found { // the runtime's directory does not change, so one success is enough
			continue
		}
		// By now the kubelet has had time to update the Node's Ready condition.
		node, err := o.Kube.CoreV1().Nodes().Get(ctx, o.Node, metav1.GetOptions{})
		if err != nil {
			continue
		}
		var message string
		found, message = runtimeFoundConfig(node)
		if message != "" {
			lacks.Say("CNIConfigNotFound", "The container runtime cannot find Towtank's CNI configuration because it "+
				"reads another directory. Set the hostPath of the volume cni-conf in the DaemonSet towtank-agent to "+
				"that directory. The kubelet reports: "+message)
		}
	}
}

// runtimeFoundConfig infers from the Node's Ready condition whether the container runtime has found a CNI
// configuration. It returns true if the Node is Ready. If the condition reports a missing CNI configuration, it returns
// false and the condition's message. In all other cases the message is empty.
func runtimeFoundConfig(node *corev1.Node) (found bool, message string) {
	for _, c := range node.Status.Conditions {
		if c.Type != corev1.NodeReady {
			continue
		}
		// These are the messages of containerd and CRI-O.
		if strings.Contains(c.Message, "cni plugin not initialized") ||
			strings.Contains(c.Message, "CNI configuration file in") {
			return false, c.Message
		}
		return c.Status == corev1.ConditionTrue, ""
	}
	return false, ""
}

// otherPluginConfig returns the path of the CNI configuration file that the container runtime uses, if that file does
// not mention Towtank. The runtime uses the first configuration file in dir, sorted by name. The result is "" if the
// file mentions Towtank, does not exist or cannot be read.
func otherPluginConfig(dir string) string {
	files, err := libcni.ConfFiles(dir, []string{".conf", ".conflist", ".json"}) // sorted by name
	if err != nil || len(files) == 0 {
		return ""
	}
	data, err := os.ReadFile(files[0])
	if err != nil || bytes.Contains(data, []byte("towtank")) { // Multus has only our file's name, not the plugin's
		return ""
	}
	return files[0]
}
