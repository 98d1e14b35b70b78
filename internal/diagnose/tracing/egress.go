package tracing

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/addresses/addresshealth"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/egress/egressuse"
	"towtank/lib/escape"
	"towtank/lib/lists"
	"towtank/scenarios/judge/explain"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

// maxIdleEgresses limits the notes about Egresses that do not apply.
const maxIdleEgresses = 3

// explainEgresses adds notes about the Egresses that do not give the traced connection their address, if it goes from a
// Pod to the outside. It sets x.Unknown if the cluster reports a problem that the simulation does not reproduce.
func (x *preparation) explainEgresses() {
	f, err := x.live.Flow(x.probe)
	if err != nil || f.From == nil || !x.isEgressDestination(f.To) {
		return
	}
	pod := x.clientPod(f)
	sent, err := x.live.Try(x.probe)
	if pod == nil || err != nil {
		return
	}
	selecting := x.egressesSelecting(pod)
	matching := x.matchingEgresses(selecting, pod, f.To)
	if len(matching) == 0 {
		x.explainNoEgress(selecting, pod, f.To)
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

// isEgressDestination reports whether the address ip is outside the cluster.
func (x *preparation) isEgressDestination(ip netip.Addr) bool {
	ofHost := func(h *sim.External) bool { return h.Addr(ip.Is6()) == ip }
	return ip.IsValid() && (x.isOutside(ip) || slices.ContainsFunc(x.world.Externals(), ofHost))
}

// clientPod returns the Pod that opens the connection f, or nil. A Pod with hostNetwork sends as its node, so only the
// request names it.
func (x *preparation) clientPod(f sim.Flow) *corev1.Pod {
	namespace, name, _ := strings.Cut(f.From.Pod, "/")
	if from := x.probe.From; from.Kind == lang.AddrPod {
		namespace, name = from.Namespace, from.Name
	}
	return get[*corev1.Pod](x.world, kube.KindPod, namespace, name)
}

// egressesSelecting returns the Egresses whose selectors match the Pod, even if the Pod has hostNetwork.
func (x *preparation) egressesSelecting(pod *corev1.Pod) []*v1beta1.Egress {
	namespace := get[*corev1.Namespace](x.world, kube.KindNamespace, "", pod.Namespace)
	ordinary := egressuse.Trim(pod)
	ordinary.Spec.HostNetwork = false
	return slices.DeleteFunc(list[*v1beta1.Egress](x.world, kube.KindEgress), func(e *v1beta1.Egress) bool {
		return namespace == nil || !egressuse.Selects(e, ordinary, namespace.Labels)
	})
}

// matchingEgresses returns the selecting Egresses that apply to the Pod's connections to the given destination, in the
// order of their precedence.
func (x *preparation) matchingEgresses(selecting []*v1beta1.Egress, pod *corev1.Pod, to netip.Addr) []*v1beta1.Egress {
	matching := slices.DeleteFunc(slices.Clone(selecting),
		func(e *v1beta1.Egress) bool { return x.whyNotApplied(e, pod, to) != "" })
	slices.SortFunc(matching, func(a, b *v1beta1.Egress) int {
		return cmp.Or(egressuse.MatchLength(b, to)-egressuse.MatchLength(a, to), egressuse.CompareAge(a, b))
	})
	return matching
}

// explainNoEgress adds notes on why no Egress applies to the Pod's connections to the given destination. If none
// selects the Pod, it names the Egresses that select no Pod at all, because their selectors may be mistyped.
func (x *preparation) explainNoEgress(selecting []*v1beta1.Egress, pod *corev1.Pod, to netip.Addr) {
	var notes []string
	for _, e := range selecting {
		notes = append(notes, fmt.Sprintf("Egress %s selects %s/%s, but %s.", e.Name, pod.Namespace, pod.Name,
			x.whyNotApplied(e, pod, to)))
	}
	if notes == nil && !pod.Spec.HostNetwork && !x.isExcepted(to) {
		_, notes = (&explain.Cluster{Objects: x.world.Kube}).Egresses()
	}
	x.Notes = append(x.Notes, notes[:min(len(notes), maxIdleEgresses)]...)
}

// whyNotApplied returns a clause that says why the Egress e, which selects the Pod, does not apply to its connections
// to the given destination. It returns "" if e applies.
func (x *preparation) whyNotApplied(e *v1beta1.Egress, pod *corev1.Pod, to netip.Addr) string {
	switch {
	case pod.Spec.HostNetwork:
		return "no Egress applies to a Pod with hostNetwork"
	case x.isExcepted(to):
		return fmt.Sprintf("%s is in the agents' setting exceptCIDRs", to)
	case egressuse.MatchLength(e, to) >= 0:
		return ""
	}
	addresses := v1beta1.EgressStatus{EgressIPs: e.IPs()}
	if _, hasFamily := addresses.IPOf(to.Is6()); !hasFamily && len(e.IPs()) > 0 {
		return fmt.Sprintf("it has no address in the IP family of %s", to)
	}
	var entries []string
	for _, entry := range e.Spec.To {
		text := entry.CIDR
		if len(entry.Except) > 0 {
			text += " except " + strings.Join(entry.Except, " and ")
		}
		entries = append(entries, text)
	}
	return fmt.Sprintf("its spec.to does not include %s: it has %s", to, lists.Summarize(entries))
}

func (x *preparation) isExcepted(ip netip.Addr) bool {
	return slices.ContainsFunc(x.world.Options().ExceptCIDRs, func(p netip.Prefix) bool { return p.Contains(ip) })
}

// checkEgress reports the problem that the Pod has with the simulated Egress e, if any. It prefers the status in the
// real cluster to the simulated one. The argument works is set if the simulated connection succeeds with e's address,
// as far as it is simulated.
func (x *preparation) checkEgress(e *v1beta1.Egress, pod *corev1.Pod, works bool) {
	var real *v1beta1.Egress
	if x.plan != nil {
		real = x.plan.RealEgresses[e.Name]
	}
	id := "Egress " + e.Name
	if real != nil {
		x.compareHolders(id, &e.Status, &real.Status, works)
	}
	simulated := healthFor(e, pod.Spec.NodeName)
	health := healthFor(cmp.Or(real, e), pod.Spec.NodeName)
	text := escape.Line(fmt.Sprintf("%s reports %s", id, health))
	switch {
	case health.State == addresshealth.Working && simulated.Reason == v1beta1.ReasonNoTunnel && !works:
		x.Unknown = fmt.Sprintf("%s works only on its holder, and the simulation chose another holder", id)
	case health.State == addresshealth.Working:
	case health.State == addresshealth.Degraded, !works:
		x.note("%s.", text)
	case real == nil:
	case health.State == addresshealth.Doubtful:
		x.note("%s. This trace assumes that it is routed.", text)
	default:
		x.Unknown = cmp.Or(x.Unknown, text)
	}
}

// healthFor returns the health of an Egress for the Pods of the given node. Without tunnels, an Egress works on its
// holder, and nowhere else.
func healthFor(e *v1beta1.Egress, node string) addresshealth.Health {
	if slices.Contains(e.Status.Holders(), node) {
		e = e.DeepCopy()
		e.Status.Conditions = slices.DeleteFunc(e.Status.Conditions, func(c v1beta1.EgressCondition) bool {
			return c.Type == v1beta1.TunnelAvailable
		})
	}
	health := addresshealth.Of(e)
	switch {
	case health.Reason != v1beta1.ReasonNoTunnel:
	case slices.Contains(e.Status.Holders(), node): // The condition of a single address has that warning.
		return addresshealth.Health{}
	default:
		health.State = addresshealth.Down
	}
	return health
}
