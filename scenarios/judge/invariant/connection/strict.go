package connection

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/judge/reference"
)

// ForPod makes d accept two more results if the setting strictEgress is on and the client Pod has an Egress:
//   - The connection may be dropped if it could only leave the cluster masqueraded.
//   - If the Pod dials another node's NodePort of a Service with an endpoint outside the cluster, the Pod's own node
//     may choose the endpoint.
//
// pod is the Pod's namespace/name, and addr is its address. podView holds the objects that the Pod's node has received.
func (d *Dial) ForPod(pod string, addr netip.Addr, podView *reference.View) {
	l := podView.Leaves(pod, addr.Is6())
	if !podView.Options.StrictEgress || (len(l.IPs) == 0 && !l.Awaited) {
		return
	}
	d.Answer = allowDropIfMasqueraded(*d.Answer)
	if d.View.Node == podView.Node {
		return
	}
	client := reference.Client{Addr: addr, Kind: reference.LocalPod}
	// the dialled address serves NodePorts, even if this node's does not
	everywhere, options := *podView, *podView.Options
	everywhere.Options = &options
	options.NodePortAddresses = nil
	a := everywhere.Dial(client, netip.AddrPortFrom(podView.Transport(addr.Is6()), d.At.Port()), d.Proto)
	switch {
	case !a.Known && hasNodePort(podView, d.At.Port()):
		// The Pod's own node may choose an endpoint for which the model has no prediction.
		d.Answer.Known = false
	case a.Outside:
		d.alternative = &Dial{From: d.From, At: d.At, Proto: d.Proto, Client: client, View: podView,
			Answer: allowDropIfMasqueraded(a)}
	}
}

// hasNodePort reports whether a Service in the view has the given node port.
func hasNodePort(view *reference.View, port uint16) bool {
	isPort := func(p corev1.ServicePort) bool { return p.NodePort == int32(port) }
	for _, svc := range view.Services { //determinism:ignore any match gives the same result
		if slices.ContainsFunc(svc.Spec.Ports, isPort) {
			return true
		}
	}
	return false
}

func allowDropIfMasqueraded(a reference.Answer) *reference.Answer {
	if a.Masquerades {
		a.Verdicts = append(slices.Clone(a.Verdicts), reference.Drop)
	}
	return &a
}
