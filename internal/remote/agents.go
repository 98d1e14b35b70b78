package remote

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// ErrNoAgent is wrapped by the error of Agents if the API server responds, but no Towtank agent is found.
var ErrNoAgent = errors.New("no agent of Towtank runs")

// Agents returns the newest agent Pod of each node, by node name. The error wraps ErrNoAgent if there is no agent.
//
// Callers run an agent's image on the host network and trust its output, so a tenant's Pod must not pass for an agent.
// Any tenant can copy labels, names and owner references. Agents therefore accepts only Pods of the agents' DaemonSet,
// in a namespace that an administrator chose: kube-system, or else the namespace that the agents' ClusterRoleBinding
// names. For users who may not list DaemonSets, the check is weaker (see claimsToBeAgent).
func (c *Cluster) Agents(ctx context.Context) (map[string]*corev1.Pod, error) {
	byNode, err := c.agentsIn(ctx, metav1.NamespaceSystem)
	if err != nil || len(byNode) > 0 {
		return byNode, err
	}
	namespaces, err := c.boundNamespaces(ctx)
	if err != nil {
		return nil, err
	}
	for _, namespace := range namespaces {
		if byNode, err = c.agentsIn(ctx, namespace); err != nil || len(byNode) > 0 {
			return byNode, err
		}
	}
	return byNode, fmt.Errorf("%w in the cluster at %s: install it, or choose another cluster with --context",
		ErrNoAgent, c.Config.Host)
}

func (c *Cluster) agentsIn(ctx context.Context, namespace string) (map[string]*corev1.Pod, error) {
	sets, err := c.Kube.AppsV1().DaemonSets(namespace).List(ctx, metav1.ListOptions{})
	isAgent := func(p *corev1.Pod) bool {
		return slices.ContainsFunc(sets.Items, func(s appsv1.DaemonSet) bool { return isAgentOf(&s, p) })
	}
	if apierrors.IsForbidden(err) {
		isAgent = claimsToBeAgent
	} else if err != nil {
		return nil, err
	}
	pods, err := c.Kube.CoreV1().Pods(namespace).List(ctx, metav1.ListOptions{LabelSelector: AgentPods})
	if err != nil {
		return nil, err
	}
	byNode := map[string]*corev1.Pod{}
	for i := range pods.Items {
		p := &pods.Items[i]
		if p.Spec.NodeName == "" || !isAgent(p) {
			continue
		}
		if old := byNode[p.Spec.NodeName]; old == nil || old.CreationTimestamp.Before(&p.CreationTimestamp) {
			byNode[p.Spec.NodeName] = p
		}
	}
	return byNode, nil
}

// isAgentOf reports whether the given DaemonSet is the one for Towtank's agents, and controls the Pod p. The DaemonSet
// controller adopts any Pod with matching labels. So the Pod must also match the DaemonSet's template in hostNetwork,
// and in the ServiceAccount if the template names one.
func isAgentOf(set *appsv1.DaemonSet, p *corev1.Pod) bool {
	agents, _ := labels.Parse(AgentPods) // a constant
	template := &set.Spec.Template
	return agents.Matches(labels.Set(template.Labels)) && metav1.IsControlledBy(p, set) &&
		p.Spec.HostNetwork == template.Spec.HostNetwork &&
		(template.Spec.ServiceAccountName == "" || p.Spec.ServiceAccountName == template.Spec.ServiceAccountName)
}

// claimsToBeAgent reports whether the Pod p uses the host network and names a DaemonSet as its controller. It is the
// fallback for isAgentOf when the user may not list DaemonSets, for example with only the role for towtank trace. A Pod
// can fake both properties, so such users are protected only by the choice of a trusted namespace.
func claimsToBeAgent(p *corev1.Pod) bool {
	owner := metav1.GetControllerOf(p)
	return owner != nil && owner.Kind == "DaemonSet" && p.Spec.HostNetwork
}

// boundNamespaces returns the namespaces in which Towtank's agents may run. These are the namespaces of the
// ServiceAccounts in the ClusterRoleBindings that have the agents' labels. The result is empty if the user may not list
// ClusterRoleBindings.
func (c *Cluster) boundNamespaces(ctx context.Context) (namespaces []string, err error) {
	data, err := c.Kube.CoreV1().RESTClient().Get().AbsPath("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings").
		Param("labelSelector", AgentPods).SetHeader("Accept", "application/json").DoRaw(ctx)
	if apierrors.IsForbidden(err) || apierrors.IsNotFound(err) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	var bindings rbacv1.ClusterRoleBindingList
	if err := json.Unmarshal(data, &bindings); err != nil {
		return nil, fmt.Errorf("reading ClusterRoleBindings: %w", err)
	}
	for _, binding := range bindings.Items {
		for _, subject := range binding.Subjects {
			if subject.Kind == rbacv1.ServiceAccountKind && subject.Namespace != "" {
				namespaces = append(namespaces, subject.Namespace)
			}
		}
	}
	return namespaces, nil
}
