package reason

import (
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/sim/kube"
)

// withoutKeys returns an addition to the reason for a drop on a node that encrypts, if other nodes do not.
func (c *Cluster) withoutKeys(end End) string {
	var encrypts bool
	var keyless []string
	for _, node := range list[corev1.Node](c.Objects, kube.KindNode) {
		if node.Annotations[boundary.PublicKeyAnnotation] == "" {
			keyless = append(keyless, node.Name)
		} else if node.Name == end.Node {
			encrypts = true
		}
	}
	if !encrypts || len(keyless) == 0 || end.Text == "" {
		return ""
	}
	const most = 5
	if len(keyless) > most {
		keyless = append(keyless[:most], "…")
	}
	return fmt.Sprintf(". With encryption required, %s exchanges no Pod traffic with a node that has no WireGuard "+
		"key: %s", end.Node, strings.Join(keyless, ", "))
}
