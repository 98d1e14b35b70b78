package sim

import (
	"slices"
	"time"

	"towtank/sim/packet"
	"towtank/sim/underlay"
)

// Frame is one entry of a packet capture, see World.Capture.
type Frame struct {
	At time.Duration
	// On is the node, Pod or external host that saw the frame, and Link is the device. In is set for a received frame.
	On, Link string
	In       bool
	Packet   *packet.Packet
	// Notes name the Kubernetes objects whose flows matched in the switches since the previous Frame. A drop is
	// reported as a separate Frame with a nil Packet, and its note gives the reason.
	Notes []string
}

// capture holds the state of World.Capture. It passes frames and packet drops to the user's callback.
type capture struct {
	w     *World
	frame func(Frame)
	notes []string
}

// Capture starts a packet capture. It calls f with the frames of the nodes, Pods and external hosts that are created
// after this call. On a node, it captures only the uplink and the switch's internal ports. It also calls f for packet
// drops; see Frame. Packets that are sent inside World.Peek are omitted. The function f must neither keep nor change a
// packet.
func (w *World) Capture(f func(Frame)) {
	w.capture = &capture{w: w, frame: f}
	w.setTracers(w.activeTracer())
}

// captureHook returns the callback through which the named machine or Pod reports its frames to World.Capture. It
// returns nil if Capture has not been called.
func (w *World) captureHook(name string) func(string, bool, *packet.Packet) {
	if w.capture == nil {
		return nil
	}
	return func(link string, in bool, p *packet.Packet) {
		// A Pod's link is captured in the Pod, and not a second time on its node.
		n := w.nodes[name]
		isCard := link == Uplink || link == underlay.ManagementLink || (link == Spare && w.separateNets.HasCard(name))
		isPodLink := n != nil && !isCard && !slices.Contains(n.internal, link)
		if w.peek != nil || isPodLink {
			return
		}
		c := w.capture
		notes := c.notes
		c.notes = nil
		c.frame(Frame{At: w.Now(), On: name, Link: link, In: in, Packet: p, Notes: notes})
	}
}

// Step implements packet.Tracer. It reports a packet drop to the capture's callback at once. For a matched OpenFlow
// flow, it saves the flow's owner, such as a Pod or a Service, as a note for the next Frame.
func (c *capture) Step(s packet.TraceStep) {
	if c.w.peek != nil {
		return
	}
	if s.Drop {
		c.notes = nil
		// These are no real drops: another host on the link ignores the frame, or a flooded copy leads nowhere.
		switch s.Event.(type) {
		case packet.OtherMAC, packet.NoLink:
		default:
			c.frame(Frame{At: c.w.Now(), Notes: []string{s.Node + " drops it, " + s.Where + ": " + s.Text}})
		}
		return
	}
	n := c.w.nodes[s.Node]
	if n == nil || s.Cookie == 0 {
		return
	}
	if owner := n.Owner(s.Cookie); owner != "" && owner != "host" {
		if note := s.Node + ", " + s.Where + ": " + owner; !slices.Contains(c.notes, note) {
			c.notes = append(c.notes, note)
		}
	}
}
