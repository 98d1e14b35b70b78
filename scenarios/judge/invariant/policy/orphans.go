package policy

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
	"towtank/sim/host"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
)

// CheckOrphans checks that a container whose Pod was force-deleted accepts no new connection, if the Pod's namespace
// has a NetworkPolicy (invariant 8). This holds even if a new Pod has the same name. A scenario cannot address such
// containers, so CheckOrphans pings each of them from the given client Pod.
func (c *Checker) CheckOrphans(client *sim.Source) {
	if !c.enforced || client.Pod == "" {
		return
	}
	for _, s := range c.world.Containers() {
		if s.Net != client.NS && c.isIsolatedOrphan(s) {
			c.pingOrphan(client, s)
		}
	}
}

// isIsolatedOrphan reports whether the container s runs although its Pod is gone, in a namespace with a NetworkPolicy.
func (c *Checker) isIsolatedOrphan(s *kubelet.Sandbox[*host.Netns]) bool {
	namespace, name, _ := strings.Cut(s.Pod, "/")
	pod, _ := invariant.Get(c.cluster, kube.KindPod, namespace, name).(*corev1.Pod)
	inNamespace := func(o runtime.Object) bool { return o.(*networkingv1.NetworkPolicy).Namespace == namespace }
	hasPod := pod != nil && (pod.UID == s.UID || pod.Annotations[corev1.MirrorPodAnnotationKey] != "")
	return s.Runs() && s.UID != "" && !hasPod &&
		slices.ContainsFunc(c.world.Kube.List(kube.KindNetworkPolicy), inNamespace)
}

// pingOrphan checks that the client reaches no address of the container s.
func (c *Checker) pingOrphan(client *sim.Source, s *kubelet.Sandbox[*host.Netns]) {
	// The deletion of the Pod may still be on its way to the node, since no time has passed.
	if n := c.world.Node(s.Node); !c.cluster.Settled(n) || !n.CaughtUp() {
		c.judge.Record(orphanRule, invariant.NotJudged(invariant.Unsettled))
	} else {
		c.trials.Peek(orphanRule, func(p trials.Prober) {
			for _, a := range s.Addresses() {
				var failure *invariant.Failure
				if o, _ := p.SendWithRetry(trials.Ping(client, a)); o.Result.Backend == s.Pod {
					failure = invariant.Failf(s.Node, "%s -> %s passes, though it is a container whose Pod is gone: %s",
						client.Name, a, s.Pod)
				}
				c.judge.Record(orphanRule, invariant.Decide(failure))
			}
		})
	}
}
