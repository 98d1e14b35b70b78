package tracing

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/internal/agent/egressuse"
	"towtank/internal/lib/escape"
	"towtank/scenarios/reason"
	"towtank/sim"
	"towtank/sim/kube"
)

// maxIdleEgresses limits the notes about Egresses that select no Pod.
const maxIdleEgresses = 3

// explainEgresses adds notes about the Egresses that do not give the traced connection their address, if it goes from a
// Pod to the outside. It sets x.Unknown if the cluster reports a problem that the simulation does not reproduce.
func (x *preparation) explainEgresses() {
	f, err := x.live.Flow(x.probe)
	if err != nil || f.From == nil || !x.isEgressDestination(f.To) {
		return
	}
	namespace, name, _ := strings.Cut(f.From.Pod, "/")
	pod := get[*corev1.Pod](x.world, kube.KindPod, namespace, name)
	sent, err := x.live.Try(x.probe)
	if pod == nil || err != nil {
		return
	}
	matching := x.egressesFor(pod, f.To)
	if len(matching) == 0 {
		_, withoutPods := (&reason.Cluster{Objects: x.world.Kube}).Egresses()
		for _, text := range withoutPods[:min(len(withoutPods), maxIdleEgresses)] {
			x.note("%s", text)
		}
	}
	var used *v1beta1.Egress
	for _, e := range matching {
		switch {
		case used == nil:
			isSource := slices.Contains(e.IPs(), sent.Result.Source.String())
			x.checkEgress(e, pod, isSource && sent.Result.Verdict == sim.OK)
			if isSource || egressuse.KeepsPods(e, x.world.Options().StrictEgress) {
				used = e
			}
		case egressuse.MatchLength(used, f.To) > egressuse.MatchLength(e, f.To):
			x.note("Egress %s is overridden by Egress %s, which has a longer prefix in spec.to.", e.Name, used.Name)
		default:
			x.note("Egress %s is overridden by the older Egress %s.", e.Name, used.Name)
		}
	}
}

// isEgressDestination reports whether Egresses can apply to connections to the address ip.
func (x *preparation) isEgressDestination(ip netip.Addr) bool {
	if slices.ContainsFunc(x.world.Options().ExceptCIDRs, func(p netip.Prefix) bool { return p.Contains(ip) }) {
		return false
	}
	ofHost := func(h *sim.External) bool { return h.Addr(ip.Is6()) == ip }
	return ip.IsValid() && (x.isOutside(ip) || slices.ContainsFunc(x.world.Externals(), ofHost))
}

// egressesFor returns the Egresses that match the Pod and the destination, in the order of their precedence.
func (x *preparation) egressesFor(pod *corev1.Pod, to netip.Addr) []*v1beta1.Egress {
	namespace := get[*corev1.Namespace](x.world, kube.KindNamespace, "", pod.Namespace)
	matching := slices.DeleteFunc(list[*v1beta1.Egress](x.world, kube.KindEgress), func(e *v1beta1.Egress) bool {
		return namespace == nil || !egressuse.Selects(e, pod, namespace.Labels) || egressuse.MatchLength(e, to) < 0
	})
	slices.SortFunc(matching, func(a, b *v1beta1.Egress) int {
		return cmp.Or(egressuse.MatchLength(b, to)-egressuse.MatchLength(a, to), egressuse.CompareAge(a, b))
	})
	return matching
}

// checkEgress reports the problem that the Pod has with the simulated Egress e, if any. It prefers the status in the
// real cluster to the simulated one. The argument works is set if the simulated connection succeeds with e's address.
func (x *preparation) checkEgress(e *v1beta1.Egress, pod *corev1.Pod, works bool) {
	var real *v1beta1.EgressStatus
	if x.plan != nil {
		real = x.plan.EgressStatuses[e.Name]
	}
	status := cmp.Or(real, &e.Status)
	holders := status.Holders()
	if works && len(holders) > 0 && !slices.Equal(holders, e.Status.Holders()) {
		x.note("In the cluster, Egress %s is on %s, so its packets leave from there. The simulation chose %s.",
			e.Name, escape.Line(strings.Join(holders, ", ")), strings.Join(e.Status.Holders(), ", "))
	}
	problem, found := problemOf(status, pod.Spec.NodeName)
	text := escape.Line(fmt.Sprintf("Egress %s reports %s: %s", e.Name, problem.Reason, problem.Message))
	simulated, _ := problemOf(&e.Status, pod.Spec.NodeName)
	switch {
	case !found && simulated.Reason == v1beta1.ReasonNoTunnel && !works:
		x.Unknown = fmt.Sprintf("Egress %s works only on its holder, and the simulation chose another holder", e.Name)
	case !found:
	case !works:
		x.note("%s.", text)
	case real == nil:
	case problem.Reason == v1beta1.ReasonOutsideSubnet:
		x.note("%s. This trace assumes that it is routed.", text)
	default:
		x.Unknown = text
	}
}

// problemOf returns the condition that explains why an Egress may not work for the Pods of the given node. If the
// condition has a Warning, that replaces its Reason.
func problemOf(status *v1beta1.EgressStatus, node string) (v1beta1.EgressCondition, bool) {
	var doubt v1beta1.EgressCondition
	holders := status.Holders()
	for _, c := range status.Conditions {
		c.Reason = cmp.Or(c.Warning, c.Reason)
		switch {
		case c.Reason == v1beta1.ReasonOutsideSubnet:
			doubt = c // A certain fault takes precedence.
		case c.Reason == v1beta1.ReasonNoTunnel && !slices.Contains(holders, node),
			c.Status == corev1.ConditionFalse && len(holders) == 0,
			c.Status == corev1.ConditionFalse && c.Type == v1beta1.IPAssigned && status.EgressNode != "":
			return c, true
		}
	}
	return doubt, doubt.Reason != ""
}
