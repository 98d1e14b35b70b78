package sim

import (
	"net/netip"

	"towtank/sim/host"
	"towtank/sim/kubelet"
	"towtank/sim/packet"
)

// Refused sends a datagram from a client that closes its socket at once, so that its kernel answers the reply with an
// ICMP error. It returns what the datagram experienced, and whether the error reached the server with the reply quoted
// as the server sent it. Call it inside Peek.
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

// noteError notes an ICMP error about the reply that has come to the server's sockets.
func (f *flight) noteError(p *packet.Packet) {
	if p.IsICMPError() && p.Inner != nil && p.Dst == f.at.Addr() && p.Inner.Dst == f.seenSrc &&
		netip.AddrPortFrom(p.Inner.Src, p.Inner.SrcPort) == f.at {
		f.gotICMPError = true
	}
}

// Containers returns the containers of all nodes, with those whose Pod is gone.
func (w *World) Containers() []*kubelet.Sandbox[*host.Netns] { return kubeletOf(w).Sandboxes() }

// SetOneWayLoss drops a share of the frames from one machine to another, in percent.
func (w *World) SetOneWayLoss(from, to string, percent int) error {
	return w.fabric.OneWayLoss(from, to, percent)
}
