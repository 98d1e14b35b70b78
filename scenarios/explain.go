package scenarios

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/lang"
	"towtank/scenarios/reason"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// explainConnection returns a sentence or two that explain, in terms of Kubernetes objects, why a connection got no
// answer, or an answer that e does not allow. e may be nil.
func (r *Runner) explainConnection(from lang.Address, to lang.Target, e *lang.Expect, f Flow, res sim.Result,
	trace []TraceLine) string {
	if res.Verdict == sim.Unclosed {
		return r.addUnsettledNote(res.Backend + " answered, but " + res.Note)
	}
	if res.Gap != nil {
		return res.Gap.String()
	}
	if !f.To.IsValid() {
		return r.addUnsettledNote(r.explainMissingAddress(to.Address))
	}
	if _, ok := from.Pod(); ok && !f.From.Addr(f.To.Is6()).IsValid() {
		return r.addUnsettledNote(r.explainMissingAddress(from))
	}
	x := r.connectionOf(from, to, f, trace)
	x.Answered, x.Wanted = res.Verdict == sim.OK, r.wantedPods(e)
	if e != nil && x.Answered && e.Want() != "" && e.Want() != lang.OK {
		x.Backend = res.Backend
		if e.Want().Allows(lang.Drop) {
			x.At = netip.AddrPortFrom(res.To, res.Port)
			x.Seen = res.Source
		}
	}
	if tank, ok := r.tank.(simulator); ok {
		if n := tank.World.Node(x.End.Node); n != nil && n.EnforcesEncryption() {
			x.ClusterCIDRs = sim.ClusterCIDRsWith(n.Encryption(), r.fileOpts.ClusterCIDRs)
		}
	}
	var why string
	r.tank.API(func(k *kube.Cluster) {
		c := reason.Cluster{Objects: k, ServiceCIDRs: r.fileOpts.ServiceCIDRs, NetworkPolicy: r.fileOpts.NetworkPolicy,
			StrictEgress: r.fileOpts.StrictEgress}
		why = c.WhyWithNames(x, r.domains.received.Maybe)
	})
	return r.addUnsettledNote(why)
}

// connectionOf describes a flow in terms of Kubernetes objects. The trace may be empty.
func (r *Runner) connectionOf(from lang.Address, to lang.Target, f Flow, trace []TraceLine) reason.Connection {
	x := reason.Connection{
		From: from.String(), Addr: f.From.Addr(f.To.Is6()), To: netip.AddrPortFrom(f.To, f.Port),
		Proto: reason.Protocol(to.Proto), End: endOf(trace),
	}
	if to.IsService() {
		if _, proto, err := r.servicePort(to); err == nil {
			x.Proto = reason.Protocol(proto)
		}
	}
	if to.Proto == lang.ProtoICMP {
		x.Proto = ""
	}
	if i := slices.IndexFunc(trace, func(l TraceLine) bool {
		_, err := r.node(lang.NodeRef{Name: l.Node})
		return err == nil
	}); i >= 0 {
		x.Node = trace[i].Node
	}
	if n, err := r.node(from.Node); from.Node.Name != "" && err == nil {
		x.Node = n.Name
	}
	if p, ok := from.Pod(); ok {
		if key, err := r.podKey(p); err == nil {
			x.From = key
			x.Node = r.nodeOf(key)
		}
	}
	return x
}

// explainMissingAddress returns a sentence that says that a has no IP address. For a Pod, it includes the reason.
func (r *Runner) explainMissingAddress(a lang.Address) string {
	why := "has no address"
	if ref, ok := a.Pod(); ok {
		key, _ := r.podKey(ref)
		ns, name, _ := strings.Cut(key, "/")
		r.tank.API(func(k *kube.Cluster) {
			o, _ := k.Get(kube.KindPod, ns, name)
			if pod, ok := o.(*corev1.Pod); ok && pod.Status.PodIP == "" {
				why = (&reason.Cluster{Objects: k}).Unready(pod)
			}
		})
	}
	return a.String() + " " + why
}

// addUnsettledNote appends a warning to why if the cluster has changed since the last settle, because nodes may not
// have seen the change yet.
func (r *Runner) addUnsettledNote(why string) string {
	if r.unsettledLine == 0 {
		return why
	}
	if why != "" {
		why += ". "
	}
	return why + fmt.Sprintf("Nothing has settled since line %d: nodes may not know yet what changed there",
		r.unsettledLine)
}

// explainHolders explains why ip is assigned to its current nodes, and not to others.
func (r *Runner) explainHolders(ip netip.Addr) (why string) {
	held := reason.Held{IP: ip, By: r.tank.Holders(ip), Failback: !r.fileOpts.NoFailback}
	if tank, ok := r.tank.(simulator); ok {
		for _, n := range tank.World.Nodes() {
			if !n.AgentRuns() {
				held.WithoutAgent = append(held.WithoutAgent, n.Name())
			}
		}
	}
	r.tank.API(func(k *kube.Cluster) { why = (&reason.Cluster{Objects: k}).WhyHeld(held) })
	return r.addUnsettledNote(why)
}

// wantedPods returns the namespace/name of the Pods that e expects to answer.
func (r *Runner) wantedPods(e *lang.Expect) []string {
	if e == nil {
		return nil
	}
	ends := e.Backends
	if e.Backend != nil && !e.Backend.Not {
		ends = e.Backend.Of
	}
	var out []string
	for _, w := range ends {
		if p, ok := w.Pod(); ok {
			if key, err := r.podKey(p); err == nil {
				out = append(out, key)
			}
		}
	}
	return out
}

// changesAPIObjects reports whether st is one of the steps that change API objects, after which nodes need a settle to
// catch up.
func changesAPIObjects(st lang.Step) bool {
	switch st.(type) {
	case lang.Nodes, lang.Label, lang.Apply, lang.Delete, lang.Patch, lang.Namespace, lang.Endpoints, lang.Pod,
		lang.PodStart, lang.PodStop, lang.NodeJoin, lang.NodeDrain, lang.NodeRemove, lang.NodeChange, lang.APIRestore,
		lang.NamespaceTerminate,
		lang.PodDelete, lang.PodReady, lang.PodTerminate:
		return true
	}
	return false
}

// nodeOf returns the node name of the Pod namespace/name, or "" if the Pod does not exist or is not scheduled.
func (r *Runner) nodeOf(key string) string {
	if pod := r.pod(key); pod != nil {
		return pod.Spec.NodeName
	}
	return ""
}

// endOf converts the last drop in trace to a reason.End.
func endOf(trace []TraceLine) reason.End {
	l := LastDrop(trace)
	return reason.End{Node: l.Node, Where: l.Where, Text: l.Text, Event: l.Event}
}

// LastDrop returns the line of trace that explains where the packet was finally dropped, or the zero TraceLine if it
// was not dropped. It ignores frames that a machine discards because they are for another MAC address, and drops of a
// flooded copy.
func LastDrop(trace []TraceLine) TraceLine {
	for i, l := range slices.Backward(trace) {
		_, ignored := l.Event.(packet.OtherMAC)
		if !l.Drop || ignored || (i > 0 && isFlooded(trace, trace[i-1])) {
			continue
		}
		// If a flow dropped the packet, the previous line shows the flow's match.
		_, byFlow := l.Event.(packet.FlowDropped)
		if i > 0 && byFlow && trace[i-1].Where == l.Where && trace[i-1].Node == l.Node {
			return trace[i-1]
		}
		return l
	}
	return TraceLine{}
}

// isFlooded reports whether l is a switch's output of a frame that the switch also sent to other ports, as it does with
// an ARP request.
func isFlooded(trace []TraceLine, l TraceLine) bool {
	sent, ok := l.Event.(packet.Switched)
	return ok && slices.ContainsFunc(trace, func(other TraceLine) bool {
		also, ok := other.Event.(packet.Switched)
		return ok && other.Node == l.Node && also.Frame == sent.Frame && also.Port != sent.Port
	})
}
