package subject

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/serviceip"
	"towtank/sim/kube"
)

// Standbys recognises a test that powers off a node by its name, although the seed has chosen which node holds a pool
// address. If that node is a standby, nothing fails over.
type Standbys struct {
	// KnowsHolder is set once the test has asked which node holds an address. It then knows whom it powers off.
	KnowsHolder bool

	// round counts the steps that have let time pass. lastPoolChange and labelledIn hold such counts.
	round          int
	lastPoolChange int
	labelledIn     map[string]int // by node
}

// TimePasses records that the agents have had time to choose holders.
func (s *Standbys) TimePasses() { s.round++ }

// Labelled records that the labels of a node have changed.
func (s *Standbys) Labelled(node string) {
	if s.labelledIn == nil {
		s.labelledIn = map[string]int{}
	}
	s.labelledIn[node] = s.round
}

// Applied records the results of an apply step.
func (s *Standbys) Applied(results []kube.Result) {
	kinds := []kube.Kind{kube.KindEgress, kube.KindExternalIPPool}
	if slices.ContainsFunc(results, func(r kube.Result) bool { return slices.Contains(kinds, r.Kind) }) {
		s.lastPoolChange = s.round
	}
}

// Candidacies returns the pool addresses that the named node may hold. It returns none for a cordoned node, and for a
// node with Pods, because the test may be about those.
func Candidacies(c *kube.Cluster, name string) (addresses []netip.Addr) {
	node, err := c.Get(kube.KindNode, "", name)
	runsHere := func(o runtime.Object) bool { return o.(*corev1.Pod).Spec.NodeName == name }
	if err != nil || node.(*corev1.Node).Spec.Unschedulable || slices.ContainsFunc(c.List(kube.KindPod), runsHere) {
		return nil
	}
	add := func(text, poolName string) {
		ip, ipErr := netip.ParseAddr(text)
		o, poolErr := c.Get(kube.KindExternalIPPool, "", poolName)
		if ipErr != nil || poolErr != nil {
			return
		}
		if pool := o.(*v1beta1.ExternalIPPool); matches(&pool.Spec.NodeSelector, node.(*corev1.Node).Labels) {
			addresses = append(addresses, ip)
		}
	}
	for _, o := range c.List(kube.KindEgress) {
		for _, a := range o.(*v1beta1.Egress).Spec.Addresses() {
			add(a.IP, a.Pool)
		}
	}
	for _, o := range c.List(kube.KindService) {
		svc := o.(*corev1.Service)
		for _, in := range svc.Status.LoadBalancer.Ingress {
			add(in.IP, svc.Annotations[serviceip.PoolAnnotation])
		}
	}
	return addresses
}

// PowerOff judges a step that is about to power off the named node. The function holders returns the nodes that have an
// address.
func (s *Standbys) PowerOff(node string, candidacies []netip.Addr, holders func(netip.Addr) []string) (f Finding) {
	if s.KnowsHolder {
		return Finding{}
	}
	for _, ip := range candidacies {
		held := holders(ip)
		if slices.Contains(held, node) {
			return Finding{}
		}
		// A node that joined the pool after the holder was chosen is a standby with every seed.
		if len(held) == 1 && s.labelledIn[node] <= max(s.labelledIn[held[0]], s.lastPoolChange) {
			f = StandbyDown.Textf("%s was a standby, because the seed has put %s on %s, so nothing failed over",
				node, ip, held[0])
		}
	}
	return f
}
