package connection

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/netpol"
	"towtank/sim/packet"
)

// judgePod checks the observation o of a direct connection from a Pod or a node to the given Pod. The connection must
// have reached that Pod. If the client is a Pod, the connection must also have kept its source address. The given check
// provides the exemptions. The message of a failure begins with prefix.
func (c *Checker) judgePod(
	check invariant.Check[*Attempt], pod *sim.Source, o trials.Observation, prefix string,
) invariant.Verdict {
	a := c.attempt(o)
	f := o.Flow
	r := o.Result
	c.judgeTunnelHops(a)
	want := sim.OK
	text := "expect ok backend=" + pod.Pod
	if !isPing(f) && !pod.NS.Listens(a.way.Dialled, f.Proto) {
		want, text = sim.Reject, "expect reject" // a refusal by the Pod shows that the connection came through
	}
	from := f.From.Addr(f.To.Is6())
	why := ""
	switch {
	case r.Verdict != want:
		why = fmt.Sprintf("got %s%s", r.Verdict, noteSuffix(r))
	case want == sim.OK && r.Backend != pod.Pod:
		why = "answered by " + r.Backend
	case f.From.Pod != "" && want == sim.OK && r.Source.IsValid() && r.Source != from &&
		c.cluster.PodNetwork(from) != nil:
		why = "it sees the source " + r.Source.String()
	default:
		return c.decide(check, a, nil)
	}
	failure := invariant.Failf(f.From.Node.Name(), "%s%s, Pod %s: %s; want %s", prefix, a, pod.Pod, why, want)
	failure.Want = text
	return c.decide(check, a, failure)
}

// hostPortOf returns the Pod whose hostPort the flow f dials, and the Pod's address and port behind that hostPort. The
// Pod is nil if the flow dials no hostPort.
func (c *Checker) hostPortOf(f sim.Flow) (*sim.Source, netip.AddrPort) {
	protocols := map[uint8]corev1.Protocol{packet.ProtoTCP: corev1.ProtocolTCP, packet.ProtoUDP: corev1.ProtocolUDP}
	for _, n := range c.world.Nodes() {
		pod, to, mapped := n.HostPort(f.Port, protocols[f.Proto], f.To.Is6())
		if mapped && n.Transport(f.To.Is6()) == f.To && c.cluster.PodAt(to.Addr()) == pod {
			return c.cluster.SourceAt(to.Addr()), to
		}
	}
	return nil, netip.AddrPort{}
}

// judgeHostPortProbe checks that the observed connection o to a hostPort has reached the given Pod, unless a policy
// denies the client. podAddr is the Pod's address and port behind the hostPort.
func (c *Checker) judgeHostPortProbe(pod *sim.Source, podAddr netip.AddrPort, o trials.Observation) invariant.Verdict {
	a := c.attempt(o)
	f := o.Flow
	r := o.Result
	if c.isExternalIPOf(pod.Pod, f.To) {
		return invariant.NotJudged(invariant.NoExpectation)
	}
	a.way.Entry = pod.Node.Name()
	keepsAddress := a.way.NoSNAT && f.From.Pod != ""
	if f.From.Node != nil && f.From.Node != pod.Node && !keepsAddress {
		// A connection from one node to another node's address is masqueraded.
		a.way = netpol.Path{Client: netpol.End{Addr: f.From.Node.Netns().SourceTo(f.To)}, Dialled: a.way.Dialled,
			Proto: a.way.Proto}
	}
	var failure *invariant.Failure
	answered := r.Verdict == sim.OK && r.Backend == pod.Pod
	reached := answered || (r.Verdict == sim.Reject && !c.cluster.Listens(podAddr, f.Proto))
	if !reached {
		failure = invariant.Failf(pod.Node.Name(), "%s, a host port of Pod %s: got %s from %q%s", a, pod.Pod, r.Verdict,
			r.Backend, noteSuffix(r))
		failure.Want = "expect ok backend=" + pod.Pod
	}
	return c.decide(podCheck, a, failure)
}

// isExternalIPOf reports whether the address a is an external IP or load-balancer IP of a Service in the given Pod's
// namespace. Such a Service may take over the Pod's hostPorts on that address.
func (c *Checker) isExternalIPOf(pod string, a netip.Addr) bool {
	return slices.ContainsFunc(c.world.Kube.List(kube.KindService), func(o runtime.Object) bool {
		svc := o.(*corev1.Service)
		return namespaceOf(pod) == svc.Namespace && reference.HasExternal(svc, a)
	})
}
