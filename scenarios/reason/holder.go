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

// drainAnnotation is the Node annotation that limits how many addresses from ExternalIPPools the node may hold. With
// the value 0, the node holds none.
const drainAnnotation = "node.antrea.io/max-egress-ips"

// Held describes which nodes currently hold an Egress IP or a load-balancer IP. It is the input of WhyHeld.
type Held struct {
	IP netip.Addr
	// By lists the nodes that have IP on an interface.
	By []string
	// WithoutAgent lists the nodes whose agent is known to be down.
	WithoutAgent []string
	// Failback is the agents' failback setting.
	Failback bool
}

// WhyHeld explains why an Egress IP or load-balancer IP (h.IP) is configured on the nodes in h.By, and not on other
// nodes. It returns one or more sentences, without the final full stop.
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
			pool := svc.Annotations[serviceip.PoolAnnotation]
			sentences = append(sentences, c.whyHeldFor(h, kube.KindService, svc, pool)...)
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

// whyHeldFor returns sentences that explain which nodes can have the address h.IP. owner is the Egress or Service that
// uses the address. poolName is the ExternalIPPool that the address comes from, or "" for a static address.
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
		message := strings.TrimSuffix(last.Message, ".")
		sentences = append(sentences, fmt.Sprintf("Its last Event is %s: %s", last.Reason, message))
	}
	return sentences
}

// describeCandidates returns sentences about the nodes that could hold an address from the pool. The sentences list the
// healthy nodes that the pool selects. They also name each selected node that has no running agent, may hold no
// addresses, or is cordoned, and each node in h.By that the pool does not select.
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
			sentences = append(sentences,
				"Node "+n.Name+" is cordoned, so it holds the address only if no other node can")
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
