package sim

import (
	"net/netip"

	"towtank/sim/host"
	"towtank/sim/kubelet"
	"towtank/sim/packet"
)

// Refused tests that ICMP errors reach a server. It sends a datagram from a client whose socket is already closed, so
// that the client's kernel answers the reply with an ICMP error. r is the result of a first, ordinary exchange. told
// reports whether the error reached the server, and quoted the reply as the server sent it. Call Refused inside Peek.
func (w *World) Refused(f Flow) (r Result, told bool, err error) {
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

// Containers returns the sandboxes of all nodes, including those whose Pod has been deleted.
func (w *World) Containers() []*kubelet.Sandbox[*host.Netns] { return kubeletOf(w).Sandboxes() }

// SetOneWayLoss drops the given percentage of the frames from one machine to another.
func (w *World) SetOneWayLoss(from, to string, percent int) error {
	return w.fabric.OneWayLoss(from, to, percent)
}
