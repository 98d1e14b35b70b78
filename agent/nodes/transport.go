package nodes

import (
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/reads"
	"towtank/agent/status"
)

// publishTransport registers a writer that keeps the addresses of the transportInterface in an annotation of this
// node's Node. Without that setting, the writer removes the annotation. It does not wait for the datapath, because the
// other agents need the addresses for gossip.
func publishTransport(env *concern.Env, own *reads.Table[string, *corev1.Node]) {
	var addresses []string
	for _, v6 := range []bool{false, true} {
		if ip, ok := env.Cfg.Transport(v6); ok && env.Cfg.TransportInterface != "" {
			addresses = append(addresses, ip.String())
		}
	}
	list := strings.Join(addresses, ",")
	want := func(node *corev1.Node) (*corev1.Node, func()) {
		if node.Annotations[boundary.TransportAnnotation] == list {
			return nil, nil
		}
		return withAnnotation(node, boundary.TransportAnnotation, list), nil
	}
	status.NewWriter(env, status.Statuses[*corev1.Node]{Kind: boundary.KindNode, Objects: own, Want: want})
}

// withAnnotation returns a copy of the Node with the given annotation. An empty value removes the annotation.
func withAnnotation(node *corev1.Node, name, value string) *corev1.Node {
	node = node.DeepCopy()
	if value == "" {
		delete(node.Annotations, name)
	} else {
		metav1.SetMetaDataAnnotation(&node.ObjectMeta, name, value)
	}
	return node
}
