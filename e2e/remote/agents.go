package remote

import (
	"context"
	"errors"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// ErrNoAgent is wrapped if a cluster answers, and has no agent.
var ErrNoAgent = errors.New("no agent of Towtank runs")

// Agents returns the Pod of the newest agent of each node that has one.
func (c *Cluster) Agents(ctx context.Context) (map[string]*corev1.Pod, error) {
	pods, err := c.Kube.CoreV1().Pods("").List(ctx, metav1.ListOptions{LabelSelector: AgentPods})
	if err != nil {
		return nil, err
	}
	byNode := map[string]*corev1.Pod{}
	for i := range pods.Items {
		p := &pods.Items[i]
		if old := byNode[p.Spec.NodeName]; p.Spec.NodeName != "" &&
			(old == nil || old.CreationTimestamp.Before(&p.CreationTimestamp)) {
			byNode[p.Spec.NodeName] = p
		}
	}
	if len(byNode) == 0 {
		return byNode, fmt.Errorf("%w in the cluster at %s: install it, or choose another cluster with --context",
			ErrNoAgent, c.Config.Host)
	}
	return byNode, nil
}
