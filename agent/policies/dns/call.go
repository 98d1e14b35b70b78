package dns

// Call is a minimal TCP client that sends one DNS query and reads the reply. It has no retransmission timer: after
// packet loss, the caller aborts the Call and starts a new one.
//
// A Call accepts only segments that acknowledge its own sequence numbers. As long as those numbers are secret, every
// accepted byte comes from the server socket that received the query.
type Call struct {
	port       uint16
	initialSeq uint32
	query      []byte
	// reply is nil until the server has accepted the connection.
	reply *reassemblyBuffer
}

// NewCall returns a Call that will send the DNS query from the given client port, and the SYN segment that opens the
// connection. The SYN has the sequence number initialSeq.
func NewCall(port uint16, initialSeq uint32, query []byte) (*Call, Segment) {
	c := &Call{port: port, initialSeq: initialSeq, query: withLengthPrefix(query)}
	return c, Segment{From: port, To: Port, Seq: initialSeq, Flags: syn}
}

// Port returns the client's port.
func (c *Call) Port() uint16 { return c.port }

// Owns reports whether the received TCP segment s belongs to this Call. The segment must be addressed to the Call's
// port, and must acknowledge the Call's SYN or its query.
func (c *Call) Owns(s Segment) bool {
	acksSYN := s.Ack == c.initialSeq+1
	acksQuery := c.reply != nil && s.Ack == c.nextSeq()
	return s.To == c.port && s.Flags&ack != 0 && (acksSYN || acksQuery)
}

// nextSeq returns the sequence number that follows all data sent so far.
func (c *Call) nextSeq() uint32 {
	if c.reply == nil {
		return c.initialSeq + 1
	}
	return c.initialSeq + 1 + uint32(len(c.query))
}

// Take processes a received segment, for which Owns must be true. It returns the segments to send in response. Once the
// server's reply is complete, it also returns that message, and the Call is finished.
func (c *Call) Take(s Segment) (send []Segment, message []byte) {
	if c.reply == nil && s.Flags&(syn|rst) == syn {
		c.reply = &reassemblyBuffer{next: s.Seq + 1}
	}
	if c.reply == nil || s.Flags&rst != 0 {
		return nil, nil
	}
	out := Segment{From: c.port, To: Port, Seq: c.nextSeq(), Ack: c.reply.next, Flags: ack}
	if s.Flags&syn != 0 { // The server repeats its SYN-ACK if the query was lost.
		out.Seq = c.initialSeq + 1
		out.Flags = ack | psh
		out.Data = c.query
		return []Segment{out}, nil
	}
	if len(s.Data) == 0 {
		return nil, nil
	}
	c.reply.add(s.Seq, s.Data, false)
	if messages := c.reply.messages(); len(messages) > 0 {
		return []Segment{c.Abort()}, messages[0]
	}
	out.Ack = c.reply.next
	return []Segment{out}, nil
}

// Abort returns the RST segment that closes the connection, so that the client port can be reused immediately.
func (c *Call) Abort() Segment { return Segment{From: c.port, To: Port, Seq: c.nextSeq(), Flags: rst} }

// Refuse returns the RST to send in response to the TCP segment s, which belongs to no known connection (RFC 9293,
// section 3.10.7.1). It returns nil if s is itself a RST or has no ACK flag.
func Refuse(s Segment) []Segment {
	if s.Flags&(ack|rst) != ack {
		return nil
	}
	return []Segment{{From: s.To, To: s.From, Seq: s.Ack, Flags: rst}}
}
