package check

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/internal/netpol"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/fabric"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// probedHostPort checks that a probe to a host port reaches the port's Pod, unless a policy denies the real client
// (invariant 7). A probe that passes although it is denied violates invariant 8.
func (c *Checker) probedHostPort(f sim.Flow, r sim.Result, quiet map[string]bool) *Result {
	protocols := map[uint8]corev1.Protocol{packet.ProtoTCP: corev1.ProtocolTCP, packet.ProtoUDP: corev1.ProtocolUDP}
	for _, n := range c.w.Nodes() {
		pod, to, mapped := n.HostPort(f.Port, protocols[f.Proto], f.To.Is6())
		if !mapped || n.Transport(f.To.Is6()) != f.To || c.podAt(to.Addr()) != pod {
			continue
		}
		machine, client := f.From.Name, f.From.Addr(f.To.Is6())
		if from := f.From.Node; from != nil {
			machine = from.Name()
			if from != n {
				client = from.Netns().SourceTo(f.To) // what leaves a node for another node's address is masqueraded
			}
		}
		if !quiet[n.Name()] || !c.w.Reachable(machine, n.Name()) || c.lossy(machine, n.Name()) ||
			!c.w.NetworkSettled() || c.isExternalIPOf(pod, f.To) {
			return nil
		}
		c.count++
		if r.Verdict == sim.Drop && c.hostPortDenied(f, n, client, to) {
			return nil
		}
		if r.Verdict == sim.Drop {
			r = c.again(f, r, firstPackets)
		}
		if r.Verdict == sim.OK && r.Backend == pod || r.Verdict == sim.Reject && !c.listens(to, f.Proto) {
			return nil
		}
		return &Result{ID: 7, Node: n.Name(), Want: "expect ok backend=" + pod, Detail: fmt.Sprintf(
			"%s -> host port %s/%s of Pod %s: got %s from %q (%s)", f.From.Name, netip.AddrPortFrom(f.To, f.Port),
			packet.ProtoName(f.Proto), pod, r.Verdict, r.Backend, r.Note)}
	}
	return nil
}

// hostPortDenied reports whether policies may drop a connection to a host port of a node.
func (c *Checker) hostPortDenied(f sim.Flow, n *sim.Node, client netip.Addr, to netip.AddrPort) bool {
	if f.From.Pod != "" {
		asDialled := connectionOf(f.From.AddrTo(f.To), netip.AddrPortFrom(f.To, f.Port), f.Proto)
		if denied, _, _ := c.may(false, f.From.Node, netpol.Egress, asDialled); denied {
			return true
		}
	}
	if f.From.Node == n && f.From.Pod == "" {
		return false // a Pod always accepts connections from its node
	}
	denied, _, _ := c.may(false, n, netpol.Ingress, connectionOf(client, to, f.Proto))
	return denied
}

// lossy reports whether frames are lost between two machines, in either direction.
func (c *Checker) lossy(a, b string) bool {
	return slices.ContainsFunc(c.w.Losses(), func(l fabric.LossyLink) bool {
		return l.A == a && l.B == b || l.A == b && l.B == a
	})
}

// isExternalIPOf reports whether a Service of a Pod's own namespace names an address. It may then take the Pod's host
// ports there.
func (c *Checker) isExternalIPOf(pod string, a netip.Addr) bool {
	return slices.ContainsFunc(c.w.Kube.List(kube.KindService), func(o runtime.Object) bool {
		svc := o.(*corev1.Service)
		return strings.HasPrefix(pod, svc.Namespace+"/") && reference.HasExternal(svc, a)
	})
}
