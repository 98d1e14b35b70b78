package sim

import (
	"net/netip"

	"towtank/sim/host"
	"towtank/sim/kubelet"
	"towtank/sim/packet"
)

// Refused tests that ICMP errors reach a server. It must be called inside Peek.
//
// It first sends the datagram f in the ordinary way, and returns the result as r. If that succeeds, it closes the
// client's socket and sends again, so that the client's kernel answers the server's reply with an ICMP error.
// errorArrived is true if that error reached the server, and quoted the reply's addresses and source port as the server
// sent them.
func (w *World) Refused(f Flow) (r Result, errorArrived bool, err error) {
	f.SPort = w.nextPeekPort()
	c, err := w.traffic.dial(&f)
	if err != nil {
		return r, false, err
	}
	c.close()
	if c.last.Verdict != OK {
		return c.last, false, nil
	}
	fl, err := c.send(c.packet(), &Result{})
	w.traffic.saveJourney(fl)
	return c.last, fl.gotICMPError, err
}

// noteError sets f.gotICMPError if p is an ICMP error that has reached the server and quotes the server's reply.
func (f *flight) noteError(p *packet.Packet) {
	if p.IsICMPError() && p.Inner != nil && p.Dst == f.at.Addr() && p.Inner.Dst == f.seenSrc &&
		netip.AddrPortFrom(p.Inner.Src, p.Inner.SrcPort) == f.at {
		f.gotICMPError = true
	}
}

// Containers returns the Pod sandboxes on all nodes that still have a network namespace, including sandboxes whose Pod
// has been deleted.
func (w *World) Containers() []*kubelet.Sandbox[*host.Netns] { return kubeletOf(w).Sandboxes() }

// SetOneWayLoss drops the given percentage of the frames from one machine to another.
func (w *World) SetOneWayLoss(from, to string, percent int) error {
	return w.separateNets.EachPortPair(from, to, func(a, b string) error { return w.fabric.OneWayLoss(a, b, percent) })
}
