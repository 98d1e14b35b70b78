package check

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// orphans checks that a container whose Pod was deleted by force accepts no new connection from a client Pod, if its
// namespace has a NetworkPolicy (invariant 8). That holds also if another Pod has taken the name. A scenario cannot
// name such a container, so each probe of a Pod is followed by a ping to all of them.
func (c *Checker) orphans(client *sim.Source, quiet map[string]bool) *Result {
	if !c.enforced || client.Pod == "" {
		return nil
	}
	for _, s := range c.w.Containers() {
		// The deletion of a Pod may still be on its way to the node, since no time has passed.
		if !s.Runs() || s.UID == "" || s.Net == client.NS || !quiet[s.Node] || !c.w.Node(s.Node).CaughtUp() {
			continue
		}
		namespace, name, _ := strings.Cut(s.Pod, "/")
		pod, _ := c.get(kube.KindPod, namespace, name).(*corev1.Pod)
		inNamespace := func(o runtime.Object) bool { return o.(*networkingv1.NetworkPolicy).Namespace == namespace }
		if pod != nil && (pod.UID == s.UID || pod.Annotations[corev1.MirrorPodAnnotationKey] != "") ||
			!slices.ContainsFunc(c.w.Kube.List(kube.KindNetworkPolicy), inNamespace) {
			continue
		}
		for _, a := range s.Addresses() {
			c.count++
			if r := c.again(ping(client, a), sim.Result{Verdict: sim.Drop}, firstPackets); r.Backend == s.Pod {
				return &Result{ID: 8, Node: s.Node, Detail: fmt.Sprintf(
					"%s -> %s passes, though it is a container whose Pod is gone: %s", client.Name, a, s.Pod)}
			}
		}
	}
	return nil
}

func ping(from *sim.Source, to netip.Addr) sim.Flow {
	if to.Is6() {
		return sim.Flow{From: from, To: to, Proto: packet.ProtoICMPv6}
	}
	return sim.Flow{From: from, To: to, Proto: packet.ProtoICMP}
}
