package reason

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/serviceip"
	"towtank/sim/kube"
)

// drainAnnotation takes a node out of all pools if its value is 0.
const drainAnnotation = "node.antrea.io/max-egress-ips"

// Held says which nodes have an address.
type Held struct {
	IP netip.Addr
	// By are the nodes that have it on an interface.
	By []string
	// WithoutAgent are the nodes whose agent is known not to run.
	WithoutAgent []string
	// Failback is that setting.
	Failback bool
}

// WhyHeld says in some sentences, without the last full stop, why these nodes have an address and others do not.
func (c *Cluster) WhyHeld(h Held) string {
	ip := h.IP.String()
	var sentences []string
	for _, eg := range list[v1beta1.Egress](c.Objects, kube.KindEgress) {
		for _, a := range eg.Spec.Addresses() {
			if a.IP == ip {
				sentences = append(sentences, c.whyHeldFor(h, kube.KindEgress, eg, a.Pool)...)
			}
		}
	}
	isIP := func(in corev1.LoadBalancerIngress) bool { return in.IP == ip }
	for _, svc := range list[corev1.Service](c.Objects, kube.KindService) {
		if slices.ContainsFunc(svc.Status.LoadBalancer.Ingress, isIP) {
			sentences = append(sentences, c.whyHeldFor(h, kube.KindService, svc, svc.Annotations[serviceip.PoolAnnotation])...)
		}
	}
	if sentences == nil {
		sentences = []string{"No Egress or Service has the address " + ip}
	}
	for _, node := range h.By {
		if slices.Contains(h.WithoutAgent, node) {
			sentences = append(sentences, "The agent of "+node+" does not run, so nothing removes the address there")
		}
	}
	return strings.Join(sentences, ". ")
}

// whyHeldFor explains the address of one Egress or Service. The pool's name is empty for a static address.
func (c *Cluster) whyHeldFor(h Held, kind kube.Kind, owner metav1.Object, poolName string) []string {
	has := fmt.Sprintf("%s %s has %s", kind, kube.Key(kind, owner.GetNamespace(), owner.GetName()), h.IP)
	if poolName == "" {
		return []string{has + " without a pool, so no agent adds or moves it"}
	}
	pools := list[v1beta1.ExternalIPPool](c.Objects, kube.KindExternalIPPool)
	i := slices.IndexFunc(pools, func(p *v1beta1.ExternalIPPool) bool { return p.Name == poolName })
	if i < 0 {
		return []string{has + " from pool " + poolName + ", which does not exist"}
	}
	sentences := slices.Concat([]string{has + " from pool " + poolName}, c.describeCandidates(h, pools[i]))
	var last kube.RecordedEvent
	for _, e := range c.Objects.Events(kind, owner.GetNamespace(), owner.GetName()) {
		if !e.Last.Before(last.Last) {
			last = e
		}
	}
	if last.Reason != "" {
		sentences = append(sentences, fmt.Sprintf("Its last Event is %s: %s", last.Reason, strings.TrimSuffix(last.Message, ".")))
	}
	return sentences
}

// describeCandidates says which nodes of a pool can hold an address, and what is in the way of the others.
func (c *Cluster) describeCandidates(h Held, pool *v1beta1.ExternalIPPool) (sentences []string) {
	var healthy []string
	for _, n := range list[corev1.Node](c.Objects, kube.KindNode) {
		switch {
		case !matches(&pool.Spec.NodeSelector, n.Labels):
			if slices.Contains(h.By, n.Name) {
				sentences = append(sentences, "The pool does not select "+n.Name)
			}
		case slices.Contains(h.WithoutAgent, n.Name):
			sentences = append(sentences, "Node "+n.Name+" has no running agent")
		case n.Annotations[drainAnnotation] == "0":
			sentences = append(sentences, "Node "+n.Name+" has the annotation "+drainAnnotation+"=0")
		case n.Spec.Unschedulable:
			sentences = append(sentences, "Node "+n.Name+" is cordoned, so it holds the address only if no other node can")
		default:
			healthy = append(healthy, n.Name)
		}
	}
	switch {
	case len(healthy) == 0:
		return append(sentences, "The pool selects no healthy node")
	case len(healthy) == 1:
		return append(sentences, "The only healthy node of the pool is "+healthy[0])
	}
	rule := "the present holder keeps the address (failback=false), and otherwise a hash decides"
	if h.Failback {
		rule = "a hash decides"
	}
	return append(sentences, "The healthy nodes of the pool are "+strings.Join(healthy, ", ")+"; among them "+rule)
}
