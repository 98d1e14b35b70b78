package sim

import (
	"time"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/datapath/openflow"
	"towtank/sim/dns"
	"towtank/sim/ovs"
	"towtank/sim/packet"
)

// Ask sends the DNS query x.Query on the new connection f. Whichever server receives the query responds with x.Reply.
// The verdict is OK if the client receives the whole reply.
func (w *World) Ask(f Flow, x dns.Exchange) (Result, error) {
	c := &Conn{t: w.traffic, flow: f}
	pieces := x.Reply
	if f.Proto != packet.ProtoTCP {
		c.requestData = string(x.Query)
		c.replyData = string(pieces[0])
		pieces = nil
	}
	if err := c.dial(); err != nil {
		return Result{}, err
	}
	c.requestData = string(x.Query)
	if c.last.Verdict == OK && x.Cached != nil && w.peek == nil {
		w.traffic.cacheOf(c.last.Backend).Put(x.Cached)
	}
	for _, piece := range pieces {
		if c.last.Verdict != OK {
			break
		}
		c.ack = max(c.ack, 1) // the server's SYN counts as a byte
		c.replyData = string(piece)
		c.Send()
		c.requestData = ""
		c.ack += uint32(len(piece))
	}
	if c.last.Verdict == OK && c.lastReply.Payload != c.replyData {
		c.last.Verdict = Drop
		c.last.setCause(CauseNoResponse, "the reply was no answer of DNS")
	}
	result := c.last
	c.replyData = ""
	c.finish()
	c.close()
	if result.Verdict == OK && w.OnAnswer != nil && w.peek == nil {
		w.OnAnswer(f, x, result)
	}
	return result, nil
}

// replyTo returns a server's response to the request packet, with data as its payload.
func replyTo(request *packet.Packet, data string) *packet.Packet {
	out := &packet.Packet{Payload: data}
	if request.Proto == packet.ProtoUDP { // so that it is fragmented if it is too long
		empty := packet.Packet{EthType: request.EthType, Proto: request.Proto}
		out.Size = empty.Length() + len(data)
	}
	return out
}

// copyDNSReply passes a packet-in with a copy of a Pod's DNS reply to the agent, either at once or 1 ms later. It does
// nothing inside World.Peek, or if the node has no live agent.
func (n *Node) copyDNSReply(in ovs.PacketIn) {
	w := n.world
	p := n.agent
	if w.peek != nil || p == nil || p.dead || p.loop == nil {
		return
	}
	if f := w.traffic.cur; f != nil && f.id == in.Packet.Trace {
		f.result.Copied = true
	}
	frame, err := packet.MarshalData(in.Packet, []byte(in.Packet.Payload))
	if err != nil {
		return
	}
	frames := [][]byte{frame}
	if in.Packet.Fragmented() {
		frames = packet.FragmentsOf(frame, uint32(in.Packet.Trace), in.Packet.MaxFragment)
	}
	wire := toWirePacketIn(in)
	deliver := func() {
		for _, wire.Packet = range frames {
			n.reportError(inboxOf(p).Take(&wire, n.replySender(in, wire.Packet)))
		}
	}
	if !n.shouldDelayCopy(in.Packet) {
		deliver()
		return
	}
	p.pendingEvents++
	p.lateDNSReplies++
	w.queue.After(time.Millisecond, boundary.Work, p.lane, "answer", func() {
		p.pendingEvents--
		p.lateDNSReplies--
		if !p.dead {
			w.packets.Run(deliver)
		}
	})
}

// shouldDelayCopy decides whether the agent gets the given copy of a DNS reply late, after the Pod may have sent its
// next packet. This happens in real Open vSwitch, where another thread forwards that packet. The decision is partly
// random.
func (n *Node) shouldDelayCopy(copied *packet.Packet) bool {
	w := n.world
	p := n.agent
	// A late copy would leave flow records without the domain name, so delay it only if no record depends on it.
	mayBeLate := w.opts.NetworkPolicy == config.PolicyEnforce && !loopOf(p).Observed()
	switch {
	case p.paused:
		return true
	case copied.Proto == packet.ProtoTCP:
		// The agent must repeat the query before the scenario continues, so that it gets the same reply. Only the reply
		// to that repeated query may be late.
		mayBeLate = mayBeLate && copied.Trace == 0 && copied.Payload != ""
	case p.lateDNSReplies > 0:
		return true
	}
	return mayBeLate && w.chance.Order.IntN(2) > 0
}

// packetOut implements agent.Seams.PacketOut. It passes the agent's frame through the given actions on the node's
// switch, as if the frame had arrived on the given port. The frame must be a TCP or UDP packet, or
// announce an address.
func (p *proc) packetOut(port uint32, actions []openflow.Action, frame []byte) {
	n := p.node
	w := p.node.world
	out, _, err := packet.Unmarshal(frame)
	if err != nil {
		w.reportProblem(n.name + ": " + err.Error())
		return
	}
	if out.Proto == packet.ProtoTCP || out.Proto == packet.ProtoUDP {
		empty := packet.Packet{EthType: out.EthType, Proto: out.Proto}
		out.Payload = string(frame[len(frame)-out.Size+empty.Length():])
	}
	send := func() {
		w.noteQuery(n, out)
		w.packets.Add(func() { _ = n.sw.PacketOut(port, out, actions...) }) // if the switch has stopped, it is lost
	}
	if w.packets.Running() {
		send()
		return
	}
	w.queue.Post(n.name+"/packet-out", "segment", send) // the reply must not arrive while the loop runs
}

// noteQuery calls World.OnQuery if packet p is a DNS query over UDP. The agent of node n has sent p.
func (w *World) noteQuery(n *Node, p *packet.Packet) {
	if p.Proto != packet.ProtoUDP || w.OnQuery == nil {
		return
	}
	if x, ok := w.Zone.Answer([]byte(p.Payload)); ok {
		w.OnQuery(n, p.Src, p.Dst, x)
	}
}

// sequenceNumber implements agent.Seams.Random, which supplies initial TCP sequence numbers. It uses a counter, because
// simulated Pods do not guess the numbers.
func (p *proc) sequenceNumber() uint32 {
	t := p.node.world.traffic
	t.sequence += 1 << 17
	return t.sequence
}

// checkResolverLeak fails the run if the delivered packet p is a DNS resolver's TCP segment for an agent. Such a
// segment has no trace ID, because no probe has caused it. It must never reach a Pod, which could use its sequence
// numbers to forge a reply.
func (t *traffic) checkResolverLeak(p *packet.Packet) {
	if p.Trace == 0 && p.Proto == packet.ProtoTCP && p.SrcPort == dns.Port {
		t.w.reportProblem("a Pod has received a segment of the agent's connection to a resolver: " + p.String())
	}
}

func (t *traffic) cacheOf(server string) dns.Cache {
	if t.caches[server] == nil {
		t.caches[server] = dns.Cache{}
	}
	return t.caches[server]
}

// replyToAgent returns the named server's reply if the received packet is a DNS query from an agent. Otherwise it
// returns nil. It answers UDP queries from World.Zone, and TCP queries from the server's dns.Cache.
func (t *traffic) replyToAgent(server string, in *packet.Packet) *packet.Packet {
	if in.Trace != 0 || in.Payload == "" {
		return nil
	}
	if in.Proto != packet.ProtoTCP {
		if x, ok := t.w.Zone.Answer([]byte(in.Payload)); ok {
			return replyTo(in, string(x.Reply[0]))
		}
		return nil
	}
	return &packet.Packet{Payload: string(t.cacheOf(server).Reply([]byte(in.Payload))),
		TCPFlags: packet.ACK | packet.PSH, Seq: in.Ack, Ack: in.Seq + uint32(len(in.Payload))}
}

// hold passes a packet that a policy has denied to the agent. The agent delays the packet, because a DNS reply that it
// has not processed yet may allow the destination. When the agent releases the packet, the packet passes through the
// switch again. hold does nothing inside World.Peek, or if the node has no live agent.
func (n *Node) hold(in ovs.PacketIn, wire *openflow.PacketIn) {
	w := n.world
	p := n.agent
	if w.peek != nil || p == nil || p.dead || p.loop == nil {
		return
	}
	sender := w.traffic.cur
	if sender == nil || sender.id != in.Packet.Trace {
		sender = &flight{}
	}
	sender.heldBy = p
	p.post("held", func() {
		n.reportError(inboxOf(p).Take(wire, func(actions []openflow.Action, _ []byte) error {
			w.queue.Post(n.name+"/packet-out", "release", func() {
				sender.heldBy = nil
				// An error says that the switch has stopped, and then the packet is lost.
				send := func() { _ = n.sw.PacketOut(in.InPort, in.Packet, actions...) }
				w.traffic.resume(sender, func() { w.packets.Add(send) })
			})
			return nil
		}))
	})
}

// maxHoldTime is how long a client waits for a packet that an agent holds back; see Flow.Patient. No agent holds a
// packet for that long.
const maxHoldTime = 4 * time.Second

// await runs events while an agent holds back the packet of flight f. It returns when the agent releases the packet,
// dies or is paused, or after maxHoldTime. Packet tracing is suspended in the meantime.
func (t *traffic) await(f *flight) error {
	if tr := t.w.tracer; tr != nil {
		tr.on = false
		defer func() { tr.on = true }()
	}
	f.awaited = true
	defer func() { f.awaited = false }()
	return t.w.queue.Until(maxHoldTime, func() bool { return f.heldBy == nil || f.heldBy.dead || f.heldBy.paused })
}

// resume calls send to release a packet of flight f that an agent has held back. If the client is still waiting, resume
// makes f the current flight during the call, so that the outcome is recorded in the client's Result.
func (t *traffic) resume(f *flight, send func()) {
	if !f.awaited {
		send()
		return
	}
	if tr := t.w.tracer; tr != nil {
		tr.on = true
		defer func() { tr.on = false }()
	}
	f.result.setCause("", "")
	before := t.cur
	t.cur = f
	send()
	t.cur = before
}

// Pauses returns how many times the node's agent has been paused, across restarts.
func (n *Node) Pauses() int { return n.pauses }
