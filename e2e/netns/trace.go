//go:build linux

package netns

import (
	"fmt"
	"slices"

	"towtank/internal/peer"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/packet"
)

// tracedRequest is a test request and its result, recorded while the method cluster.Traced is running.
type tracedRequest struct {
	flow   peer.Flow
	result sim.Result
}

func (c *cluster) recordForTrace(k *conn) {
	result := k.Last()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.traces != nil && k.to.Proto != "" {
		*c.traces = append(*c.traces, tracedRequest{k.to, result})
	}
}

// Traced calls action, and returns the path of each test request that action sends, and of each reply. The path lists
// each device on which a packet was captured. For the first packet of a connection, it also lists the matching OpenFlow
// flows in each switch.
func (c *cluster) Traced(action func()) (lines []runner.TraceLine) {
	var list []tracedRequest
	record := func(to *[]tracedRequest) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.traces = to
	}
	record(&list)
	seen := c.capture(action)
	record(nil)
	for _, d := range list {
		lines = append(lines, c.traceLines(d, d.packetPaths(seen))...)
	}
	return lines
}

// packetPath follows one packet of an exchange, such as the SYN or the reply, across the devices that captured it.
type packetPath struct {
	seen []capturedFrame
	// opens is set if the packet may begin a connection.
	opens bool
}

// packetPaths searches the captured frames for four packets of this request: the TCP SYN, the reply to the SYN, the
// request itself, and its reply. It returns a path for each packet that it finds. NAT changes addresses and ports, so
// the packets are recognised by the TCP sequence number, and by the request's unique token in the payload.
func (d tracedRequest) packetPaths(seen []capturedFrame) []packetPath {
	isSYN := func(p *packet.Packet) bool {
		return p.Proto == packet.ProtoTCP && p.TCPFlags&(packet.SYN|packet.ACK) == packet.SYN
	}
	first := slices.IndexFunc(seen, func(s capturedFrame) bool {
		return isSYN(s.inner) && s.inner.SrcPort == d.flow.SPort && s.inner.Dst == d.flow.To
	})
	isOurSYN := func(p *packet.Packet) bool { return first >= 0 && isSYN(p) && p.Seq == seen[first].inner.Seq }
	answersSYN := func(p *packet.Packet) bool {
		if p.IsICMPError() {
			return p.Inner != nil && first >= 0 && p.Inner.Seq == seen[first].inner.Seq
		}
		return first >= 0 && p.TCPFlags&(packet.SYN|packet.RST) != 0 && p.Ack == seen[first].inner.Seq+1
	}
	const syn, synReply, request, reply = 0, 1, 2, 3
	legs := []packetPath{syn: {opens: true}, request: {opens: d.flow.Proto != "tcp"}, reply: {}}
	for _, s := range seen {
		token, echoed := peer.Question(s.frame)
		switch ours := token == d.flow.Token; {
		case isOurSYN(s.inner):
			legs[syn].add(s)
		case answersSYN(s.inner):
			legs[synReply].add(s)
		case ours && !echoed && !s.inner.IsICMPError():
			legs[request].add(s)
		case ours || peer.Answer(s.frame) == d.flow.Token:
			legs[reply].add(s)
		}
	}
	return slices.DeleteFunc(legs, func(l packetPath) bool { return len(l.seen) == 0 })
}

// add appends frame s to the path, unless s is a retransmission of a frame that the path already has.
func (l *packetPath) add(s capturedFrame) {
	repeats := func(o capturedFrame) bool {
		return o.machine == s.machine && o.device == s.device && o.sent == s.sent &&
			o.outer.String() == s.outer.String()
	}
	if !slices.ContainsFunc(l.seen, repeats) {
		l.seen = append(l.seen, s)
	}
}

// traceLines returns the printable trace of test request d. The argument paths tells where each packet of the request
// and its reply was captured. These captures alone decide where a packet ended. The trace also has lines from
// ofproto/trace, which show the OpenFlow flows that the connection's first packet matched.
func (c *cluster) traceLines(d tracedRequest, paths []packetPath) (lines []runner.TraceLine) {
	lost := d.result.Verdict == sim.Drop
	for i, l := range paths {
		endsInSwitch := false
		for j, s := range l.seen {
			verb := "received"
			if s.sent {
				verb = "sent"
			}
			lines = append(lines, observedLine(s.machine, "link "+s.device, fmt.Sprintf("%s %s", verb, s.outer)))
			endsInSwitch = false
			if m := c.machine(s.machine); m != nil && l.opens {
				var tables []runner.TraceLine
				tables, endsInSwitch = m.traceTables(s, l.seen[j+1:])
				lines = append(lines, tables...)
			}
		}
		last := l.seen[len(l.seen)-1]
		switch {
		case i < len(paths)-1 || !lost:
			delivered := packet.Delivered{Packet: last.inner.String()}
			if !endsInSwitch { // the agent refuses some packets itself
				lines = append(lines, observedLine(last.machine, "end", delivered.String()))
			}
			lines[len(lines)-1].Event = delivered
		case endsInSwitch:
			lines[len(lines)-1].Drop = true
		default:
			line := observedLine(last.machine, "end", "no packet was seen after link "+last.device)
			line.Drop = true
			lines = append(lines, line)
		}
	}
	return lines
}

func observedLine(machine, where, text string) runner.TraceLine {
	return runner.TraceLine{Node: machine, Where: where, Text: text, Event: packet.Observed(text)}
}
