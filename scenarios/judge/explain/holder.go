package explain

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/serviceip"
	"towtank/scenarios/judge/failure"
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
	// Faults maps the name of each other unhealthy node to its fault, as a phrase such as "is cut off".
	Faults map[string]string
	// Failback is the agents' failback setting.
	Failback bool
	// Grace is the agents' agentGrace setting if that setting keeps IP on its only holder now, and otherwise zero.
	Grace time.Duration
}

// GraceNote returns a sentence which says that agentGrace delays the failover, or "" if it does not.
func (h Held) GraceNote() string {
	if h.Grace == 0 {
		return ""
	}
	return fmt.Sprintf("With agentGrace=%s, %s keeps %s for that long without its agent, because its Open vSwitch "+
		"still forwards", h.Grace, h.By[0], h.IP)
}

// WhyHeld explains why an Egress IP or load-balancer IP (h.IP) is configured on the nodes in h.By, and not on other
// nodes. It returns one or more sentences, without the final full stop.
func (c *Cluster) WhyHeld(h Held) failure.Reason {
	ip := h.IP.String()
	var sentences []string
	var causes []failure.Cause
	add := func(why failure.Reason) {
		sentences = append(sentences, why.Text)
		causes = append(causes, why.Cause)
	}
	for _, eg := range list[v1beta1.Egress](c.Objects, kube.KindEgress) {
		for _, a := range eg.Spec.Addresses() {
			if a.IP == ip {
				add(c.whyHeldFor(h, kube.KindEgress, eg, a.Pool))
			}
		}
	}
	isIP := func(in corev1.LoadBalancerIngress) bool { return in.IP == ip }
	for _, svc := range list[corev1.Service](c.Objects, kube.KindService) {
		if slices.ContainsFunc(svc.Status.LoadBalancer.Ingress, isIP) {
			pool := svc.Annotations[serviceip.PoolAnnotation]
			add(c.whyHeldFor(h, kube.KindService, svc, pool))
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
	if note := h.GraceNote(); note != "" {
		sentences = append(sentences, note)
	}
	return failure.Placement.Of(h.By, h.WithoutAgent, causes).Textf("%s", strings.Join(sentences, ". "))
}

// whyHeldFor returns sentences that explain which nodes can have the address h.IP. owner is the Egress or Service that
// uses the address. poolName is the ExternalIPPool that the address comes from, or "" for a static address.
func (c *Cluster) whyHeldFor(h Held, kind kube.Kind, owner metav1.Object, poolName string) failure.Reason {
	has := fmt.Sprintf("%s %s has %s", kind, kube.Key(kind, owner.GetNamespace(), owner.GetName()), h.IP)
	if poolName == "" {
		return failure.StaticAddress.Of(owner.GetName()).Textf("%s without a pool, so no agent adds or moves it", has)
	}
	pool := c.pool(poolName)
	if pool == nil {
		return failure.NoPool.Of(poolName).Textf("%s from pool %s, which does not exist", has, poolName)
	}
	candidates, aboutNodes := c.describeCandidates(h, pool)
	sentences := slices.Concat([]string{has + " from pool " + poolName}, aboutNodes)
	var last kube.RecordedEvent
	for _, e := range c.Objects.Events(kind, owner.GetNamespace(), owner.GetName()) {
		if !e.Last.Before(last.Last) {
			last = e
		}
	}
	if last.Reason != "" {
		message := strings.TrimSuffix(last.Message, ".")
		sentences = append(sentences, fmt.Sprintf("The %s's last Event is %s: %s", kind, last.Reason, message))
	}
	return failure.Placement.Of(owner.GetName(), candidates).Textf("%s", strings.Join(sentences, ". "))
}

// pool returns the ExternalIPPool with the given name, or nil.
func (c *Cluster) pool(name string) *v1beta1.ExternalIPPool {
	for _, pool := range list[v1beta1.ExternalIPPool](c.Objects, kube.KindExternalIPPool) {
		if pool.Name == name {
			return pool
		}
	}
	return nil
}

// poolNodes has the names of the nodes that a pool selects, by their state.
type poolNodes struct{ healthy, withoutAgent, faulty, drained, cordoned []string }

// describeCandidates returns the nodes that could hold an address from the pool, and sentences about them. The
// sentences list the healthy nodes that the pool selects. They also name each selected node that has no running agent,
// has another fault, may hold no addresses, or is cordoned, and each node in h.By that the pool does not select.
func (c *Cluster) describeCandidates(h Held, pool *v1beta1.ExternalIPPool) (nodes poolNodes, sentences []string) {
	for _, n := range list[corev1.Node](c.Objects, kube.KindNode) {
		switch {
		case !matches(&pool.Spec.NodeSelector, n.Labels):
			if slices.Contains(h.By, n.Name) {
				sentences = append(sentences, "The pool does not select "+n.Name)
			}
		case slices.Contains(h.WithoutAgent, n.Name):
			nodes.withoutAgent = append(nodes.withoutAgent, n.Name)
			sentences = append(sentences, "Node "+n.Name+" has no running agent")
		case h.Faults[n.Name] != "":
			nodes.faulty = append(nodes.faulty, n.Name)
			sentences = append(sentences, "Node "+n.Name+" "+h.Faults[n.Name])
		case n.Annotations[drainAnnotation] == "0":
			nodes.drained = append(nodes.drained, n.Name)
			sentences = append(sentences, "Node "+n.Name+" has the annotation "+drainAnnotation+"=0")
		case n.Spec.Unschedulable:
			nodes.cordoned = append(nodes.cordoned, n.Name)
			sentences = append(sentences,
				"Node "+n.Name+" is cordoned, so it holds the address only if no other node can")
		default:
			nodes.healthy = append(nodes.healthy, n.Name)
		}
	}
	healthy := nodes.healthy
	switch {
	case len(healthy) == 0:
		return nodes, append(sentences, "The pool selects no healthy node")
	case len(healthy) == 1:
		return nodes, append(sentences, "The only healthy node of the pool is "+healthy[0])
	}
	rule := "the present holder keeps the address (failback=false), and otherwise a hash decides"
	if h.Failback {
		rule = "a hash decides"
	}
	return nodes, append(sentences,
		"The healthy nodes of the pool are "+strings.Join(healthy, ", ")+"; among them "+rule)
}
