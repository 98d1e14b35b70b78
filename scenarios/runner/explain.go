package runner

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/scenarios/judge/explain"
	"towtank/scenarios/judge/failure"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// explainer finds out why a step had another result than it expected. It collects the facts from the backend, and
// package explain words the reason.
type explainer struct {
	tank     Tank
	resolver *resolver
	opts     *Options
	fileOpts *lang.Options
	domains  *domainState
	// unsettled lists the changes since the last settle, oldest first.
	unsettled []apiChange
}

// explainConnection explains a connection's unexpected result in a sentence or two, in terms of Kubernetes objects. The
// connection either got no answer, or got an answer that the expectation e does not allow. The expectation may be nil.
func (ex *explainer) explainConnection(from lang.Address, to lang.Target, e *lang.Expect, f Flow, res sim.Result,
	trace []TraceLine) failure.Reason {
	if res.Verdict == sim.Unclosed {
		return ex.addUnsettledNote(failure.Unclosed.Of().Textf("%s answered, but %s", res.Backend, res.Note))
	}
	if res.Gap != nil {
		return failure.PortClosed.Of(res.Gap.Kind, res.Gap.Field()).Textf("%s", res.Gap)
	}
	if !f.To.IsValid() {
		return ex.addUnsettledNote(ex.explainMissingAddress(to.Address))
	}
	if _, ok := from.Pod(); ok && !f.From.Addr(f.To.Is6()).IsValid() {
		if len(f.From.Addrs) > 0 {
			return failure.NoAddress.Of().Textf("%s has only the address %s", from, f.From.Addrs[0])
		}
		return ex.addUnsettledNote(ex.explainMissingAddress(from))
	}
	if e != nil && res.Verdict == sim.OK {
		if why := ex.explainSource(f, e.Source, res); why.Found() {
			return why
		}
	}
	x := ex.connectionOf(from, to, f, trace)
	x.Answered, x.Wanted = res.Verdict == sim.OK, ex.wantedPods(e)
	if e != nil && x.Answered && e.Want() != "" && e.Want() != lang.OK {
		x.Backend = res.Backend
		if e.Want().Allows(lang.Drop) {
			x.At = netip.AddrPortFrom(res.To, res.Port)
			x.Seen = res.Source
		}
	}
	if tank, ok := ex.tank.(simulator); ok {
		x.ToNoMachine = len(tank.Holders(f.To)) == 0 &&
			!slices.ContainsFunc(tank.World.Externals(), func(h *sim.External) bool { return h.Netns().Holds(f.To) })
		if n := tank.World.Node(x.End.Node); n != nil && n.EnforcesEncryption() {
			x.ClusterCIDRs = sim.ClusterCIDRsWith(n.Encryption(), ex.fileOpts.ClusterCIDRs)
		}
	}
	_, endsAtDeadMachine := x.End.Event.(packet.PoweredOff) // no proxy would help
	lacksKubeProxy := !x.Answered && !endsAtDeadMachine && ex.lacksKubeProxy()
	var why failure.Reason
	ex.tank.API(func(k *kube.Cluster) {
		c := explain.Cluster{
			Settings: ex.fileOpts.Settings, Objects: k, LacksKubeProxy: lacksKubeProxy,
			Names: ex.domains.received.Maybe,
		}
		why = c.Why(x)
	})
	return ex.addUnsettledNote(why)
}

// noteUnserved sets failure.Details.Unserved in the step s, if the flow f failed for lack of kube-proxy. Only Go tests
// need that, to reject a negative assertion that proves nothing.
func (ex *explainer) noteUnserved(s *Step, from lang.Address, to lang.Target, f Flow, res sim.Result) {
	if ex.opts.Live == nil || ex.fileOpts.ProxyAll || res.Verdict == sim.OK || res.Cause == sim.CauseDenied {
		return
	}
	x := ex.connectionOf(from, to, f, nil)
	var why failure.Reason
	ex.tank.API(func(k *kube.Cluster) { why = (&explain.Cluster{Objects: k}).WhyUnserved(x) })
	if why.Found() && ex.lacksKubeProxy() {
		s.Unserved = why
	}
}

// explainReset explains why the open TCP connection conn was reset.
func explainReset(conn *trackedConn) failure.Reason {
	end := LastDrop(conn.resetTrace)
	opened := conn.opened
	if _, byServer := end.Event.(packet.NoListener); !byServer {
		return failure.Reset.Of().Textf("the connection has been reset, so the client must open a new one")
	}
	if end.Node != strings.TrimPrefix(opened.Backend, "node/") {
		return failure.BackendChanged.Of().Textf(
			"the connection was opened to %s, but a later packet reached %s, which reset it", opened.Backend, end.Node)
	}
	return failure.UnknownConnection.Of(end.Node).Textf(
		"%s reset the connection, because it has no socket for the packet. Either the source address or port has "+
			"changed (the connection came from %s), or the server has stopped or restarted", end.Node, opened.Source)
}

// explainWrongPacket explains why the packet bad of the stream x had another source or backend than e expects.
// metBefore is set if earlier packets met the expectation, so that the cause is a change while the stream ran.
func (ex *explainer) explainWrongPacket(x *trackedStream, e *lang.Expect, bad sim.Result,
	metBefore bool) failure.Reason {
	why := ex.explainSource(x.flow, e.Source, bad)
	if !why.Found() && e.Backend != nil {
		why = ex.explainConnection(x.step.From, x.step.To, e, x.flow, bad, nil)
	}
	if !metBefore || bad.At == 0 { // at the start, a stream tries every endpoint
		return why
	}
	changed := failure.StreamChanged.Of(why.Cause).Textf(
		"packets met the expectation until %s after the stream began", bad.At.Round(time.Millisecond))
	if why.Text != "" {
		changed.Text += ". " + why.Text
	}
	return changed
}

// explainField explains why the field at path of the object o has the unexpected value got. An empty status field
// occurs in any broken cluster, so the cause includes the conditions of an Egress.
func (ex *explainer) explainField(o runtime.Object, path, got string) failure.Reason {
	why := failure.Reason{Cause: failure.FieldMismatch.Of(path, got)}
	if eg, isEgress := o.(*v1beta1.Egress); isEgress {
		problems := ex.resolver.addressProblems(eg)
		why.Cause = failure.FieldMismatch.Of(path, got, problems.Cause)
		if problems.Text != "" {
			why.Text = "Egress " + eg.Name + " reports" + problems.Text
		} else {
			why.Text = ex.graceNote(eg)
		}
	}
	return ex.addUnsettledNote(why)
}

// explainSource explains why a packet of the flow f arrived with another source than the Egress IP that want names. It
// returns no reason if want is nil, is met, or names no Egress IP.
func (ex *explainer) explainSource(f Flow, want *lang.Match[lang.Address], res sim.Result) (why failure.Reason) {
	if want == nil || want.Not || !res.Arrived {
		return failure.Reason{}
	}
	var wanted []netip.Addr
	for _, a := range want.Of {
		ips, _ := ex.resolver.addresses(a) // an expression without an address matches no source
		wanted = append(wanted, ips...)
	}
	if slices.Contains(wanted, res.Source) {
		return failure.Reason{}
	}
	x := explain.Connection{From: f.From.Name, To: netip.AddrPortFrom(f.To, f.Port), Seen: res.Source}
	for _, ip := range wanted {
		ex.tank.API(func(k *kube.Cluster) {
			c := explain.Cluster{Objects: k, StrictEgress: ex.fileOpts.StrictEgress, NoSNAT: ex.fileOpts.NoSNAT}
			why = c.WhyNotFrom(x, ip)
		})
		if why.Found() {
			return ex.addUnsettledNote(why)
		}
	}
	return failure.Reason{}
}

// lacksKubeProxy reports whether the agents leave some connections to kube-proxy, although no node has its iptables
// chains. A real cluster is assumed to run kube-proxy.
func (ex *explainer) lacksKubeProxy() bool {
	if ex.fileOpts.ProxyAll || ex.opts.Backend == "cluster" {
		return false
	}
	return !slices.ContainsFunc(ex.tank.Nodes(), func(n Machine) bool {
		rules, err := ex.tank.Dump(n.Name, "host")
		return err == nil && strings.Contains(rules, "KUBE-SERVICES")
	})
}

// connectionOf converts the flow f and its packet trace to an explain.Connection, from which package explain derives
// explanations. The trace may be empty.
func (ex *explainer) connectionOf(from lang.Address, to lang.Target, f Flow, trace []TraceLine) explain.Connection {
	x := explain.Connection{
		From: from.String(), Addr: f.From.Addr(f.To.Is6()), To: netip.AddrPortFrom(f.To, f.Port),
		Proto: explain.Protocol(to.Proto), End: endOf(trace),
	}
	if to.IsService() {
		if _, proto, err := ex.resolver.servicePort(to); err == nil {
			x.Proto = explain.Protocol(proto)
		}
	}
	if to.Proto == lang.ProtoICMP {
		x.Proto = ""
	}
	if i := slices.IndexFunc(trace, func(l TraceLine) bool {
		_, err := ex.resolver.node(lang.NodeRef{Name: l.Node})
		return err == nil
	}); i >= 0 {
		x.Node = trace[i].Node
	}
	if n, err := ex.resolver.node(from.Node); from.Node.Name != "" && err == nil {
		x.Node = n.Name
	}
	if p, ok := from.Pod(); ok {
		if key, err := ex.resolver.podKey(p); err == nil {
			x.From = key
			x.Node = ex.nodeOf(key)
		}
	}
	return x
}

// explainMissingAddress returns a sentence that says that the address expression addr resolves to no IP address. For a
// Pod without an IP, or on a node that is off, the sentence gives the reason.
func (ex *explainer) explainMissingAddress(addr lang.Address) failure.Reason {
	why := failure.NoAddress.Of().Textf("has no address")
	if ref, ok := addr.Pod(); ok {
		key, _ := ex.resolver.podKey(ref)
		if tank, ok := ex.tank.(simulator); ok {
			if n := tank.World.Node(ex.nodeOf(key)); n != nil && !n.Up() {
				return why.Cause.Textf("%s is on %s, which is off", addr, n.Name())
			}
		}
		ns, name, _ := strings.Cut(key, "/")
		ex.tank.API(func(k *kube.Cluster) {
			o, _ := k.Get(kube.KindPod, ns, name)
			if pod, ok := o.(*corev1.Pod); ok && pod.Status.PodIP == "" {
				why = (&explain.Cluster{Objects: k}).Unready(pod)
			}
		})
	}
	return why.Cause.Textf("%s %s", addr, why.Text)
}

// apiChange is a step that has changed API objects.
type apiChange struct {
	line int
	at   time.Duration
}

// propagationTime is how long after a change of API objects a missing settle step can explain a failure.
const propagationTime = 3 * time.Second

// addUnsettledNote returns the given explanation, with a warning appended if a step has changed API objects since the
// last settle step, and less than propagationTime ago. Nodes may not have seen such a change yet.
func (ex *explainer) addUnsettledNote(explanation failure.Reason) failure.Reason {
	recent := slices.IndexFunc(ex.unsettled, func(c apiChange) bool { return ex.tank.Now()-c.at < propagationTime })
	if recent < 0 {
		return explanation
	}
	if explanation.Text != "" {
		explanation.Text += ". "
	}
	explanation.Cause.Unsettled = true
	explanation.Text += fmt.Sprintf("Nothing has settled since line %d: nodes may not know yet what changed there",
		ex.unsettled[recent].line)
	return explanation
}

// wantedPods returns the namespace/name of each Pod that the expectation e names as a backend that should answer.
func (ex *explainer) wantedPods(e *lang.Expect) []string {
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
			if key, err := ex.resolver.podKey(p); err == nil {
				out = append(out, key)
			}
		}
	}
	return out
}

// nodeOf returns the name of the node of the Pod whose namespace/name is key. It returns "" if the Pod does not exist
// or is not scheduled.
func (ex *explainer) nodeOf(key string) string {
	if pod := ex.resolver.pod(key); pod != nil {
		return pod.Spec.NodeName
	}
	return ""
}

// endOf converts the last drop in trace to an explain.End.
func endOf(trace []TraceLine) explain.End {
	drop := LastDrop(trace)
	end := explain.End{Node: drop.Node, Where: drop.Where, Text: drop.Text, Event: drop.Event}
	for _, l := range trace {
		switch e := l.Event.(type) {
		case packet.Matched:
			end.HasFlows = end.HasFlows || l.Node == end.Node
		case packet.Solicited:
			end.Solicited = e.Addr
		case packet.Switched, packet.Tunnelled, packet.Delivered:
			end.Solicited = netip.Addr{}
		}
	}
	return end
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

// isFlooded reports whether the trace line l shows a switch sending out a frame that the switch also sent to another
// port. Switches flood ARP requests in this way, for example.
func isFlooded(trace []TraceLine, l TraceLine) bool {
	sent, ok := l.Event.(packet.Switched)
	return ok && slices.ContainsFunc(trace, func(other TraceLine) bool {
		also, ok := other.Event.(packet.Switched)
		return ok && other.Node == l.Node && also.Frame == sent.Frame && also.Port != sent.Port
	})
}

// denial evaluates the network policies in the Kubernetes API for the connection f. It sends no packets.
func (ex *explainer) denial(from lang.Address, to lang.Target, f Flow) (d explain.Denial) {
	x := ex.connectionOf(from, to, f, nil)
	ex.tank.API(func(k *kube.Cluster) {
		c := explain.Cluster{Objects: k, NetworkPolicy: ex.fileOpts.NetworkPolicy}
		d = c.Denial(x, ex.domains.received.Maybe)
	})
	return d
}
