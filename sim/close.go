package sim

import "towtank/sim/packet"

// finish closes an established TCP connection gracefully: FIN, FIN, ACK. If a FIN is lost, it sets the verdict of
// c.last to Unclosed. A FIN that an OpenFlow meter drops does not count as lost, because real TCP would retransmit it.
//
// The simulated TCP does not retransmit, so finish does nothing while packet loss is set on any link. It also does
// nothing inside World.Peek, whose connections are rolled back.
func (c *Conn) finish() {
	w := c.t.w
	if !c.open || !c.established || w.peek != nil || w.fabric.Lossy() {
		return
	}
	traced := w.tracer.length()
	fin := c.packet()
	fin.TCPFlags = packet.FIN | packet.ACK
	fin.Size = 0
	fin.Ack = c.lastReply.Seq + 1
	c.lastReply = nil
	fl, _ := c.send(fin, &Result{}) // a send error counts as a lost FIN below
	var lost string
	switch a := c.lastReply; {
	case a != nil && a.Src == c.flow.To && !a.IsICMPError() && a.TCPFlags&packet.FIN != 0:
		c.established = false
	case isMetered(fl.journey.End):
	case a != nil && isRefusal(a):
		lost = "the client's FIN was refused"
	case fl.at != c.at:
		lost = "the client's FIN did not reach the server"
	default:
		lost = "the server's FIN did not reach the client"
	}
	// The trace keeps only one exchange: the close if it failed, and otherwise the earlier steps.
	if lost == "" {
		w.tracer.keep(0, traced)
		return
	}
	w.tracer.keep(traced, w.tracer.length())
	c.last.Verdict = Unclosed
	c.last.Cause = CauseLostFIN
	c.last.Note = lost
}

func isMetered(end packet.Event) bool {
	_, metered := end.(packet.Metered)
	return metered
}
