package connection

import (
	"net/netip"
	"slices"

	"towtank/scenarios/reference"
)

// ForPod widens the expected result for a client Pod that has an Egress, if strictEgress is set. addr is the Pod's
// address, and the view own holds the objects that the Pod's node has received. Two more results become acceptable:
//   - If a Service leads outside the cluster, the Pod's node may serve another node's NodePort itself.
//   - The node may drop a connection that would be masqueraded on every path.
func (d *Dial) ForPod(pod string, addr netip.Addr, own *reference.View) {
	l := own.Leaves(pod, addr.Is6())
	if !own.Options.StrictEgress || (len(l.IPs) == 0 && !l.Awaited) {
		return
	}
	d.Answer = allowDropIfMasqueraded(*d.Answer)
	if d.View.Node == own.Node {
		return
	}
	client := reference.Client{Addr: addr, Kind: reference.LocalPod}
	everywhere, options := *own, *own.Options // the dialled address serves NodePorts, even if this node's does not
	everywhere.Options = &options
	options.NodePortAddresses = nil
	a := everywhere.Dial(client, netip.AddrPortFrom(own.Transport(addr.Is6()), d.At.Port()), d.Proto)
	if a.Known && a.Outside {
		d.alternative = &Dial{From: d.From, At: d.At, Proto: d.Proto, Client: client, View: own,
			Answer: allowDropIfMasqueraded(a)}
	}
}

func allowDropIfMasqueraded(a reference.Answer) *reference.Answer {
	if a.Masquerades {
		a.Verdicts = append(slices.Clone(a.Verdicts), reference.Drop)
	}
	return &a
}
