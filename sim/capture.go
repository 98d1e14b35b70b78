package sim

import (
	"slices"
	"time"

	"towtank/sim/packet"
)

// Frame is a frame as somebody sees it who captures on a link.
type Frame struct {
	At time.Duration
	// On is the node, Pod or external host, Link its device, and In is set for what comes to it.
	On, Link string
	In       bool
	Packet   *packet.Packet
	// Notes say what switches did since the frame before: for which Kubernetes objects their flows are. What became of
	// a frame that goes no further follows with an empty Packet.
	Notes []string
}

// capture hands on what is on the links.
type capture struct {
	w     *World
	frame func(Frame)
	notes []string
}

// Capture has f called with every frame of every link of nodes, Pods and external hosts that are made from now on,
// and of nothing that the invariants try. f must neither keep nor change a packet.
func (w *World) Capture(f func(Frame)) {
	w.capture = &capture{w: w, frame: f}
	w.setTracers(w.activeTracer())
}

// captureHook returns what a machine does with the frames on its links, nil if nobody captures.
func (w *World) captureHook(name string) func(string, bool, *packet.Packet) {
	if w.capture == nil {
		return nil
	}
	return func(link string, in bool, p *packet.Packet) {
		// A Pod's link is seen from the Pod, not once more from its node.
		if n := w.nodes[name]; w.peek != nil || (n != nil && link != Uplink && !slices.Contains(n.internal, link)) {
			return
		}
		c := w.capture
		notes := c.notes
		c.notes = nil
		c.frame(Frame{At: w.Now(), On: name, Link: link, In: in, Packet: p, Notes: notes})
	}
}

func (c *capture) Step(s packet.TraceStep) {
	if c.w.peek != nil {
		return
	}
	if s.Drop {
		c.notes = nil
		// What others on a link see, too, and a copy of a flood that leads nowhere, end nothing.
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
