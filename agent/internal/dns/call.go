package dns

// Call is the client's side of a TCP connection that asks one question. It retransmits nothing: after a loss, its
// owner aborts it and begins another one.
//
// It accepts only segments that acknowledge its own sequence numbers. If nobody else knows those, all bytes come from
// the one socket that has received its question.
type Call struct {
	port       uint16
	initialSeq uint32
	query      []byte
	// reply is nil until the server has accepted the connection.
	reply *reassemblyBuffer
}

// NewCall returns a Call from a port, with an initial sequence number, and the segment that opens it.
func NewCall(port uint16, start uint32, query []byte) (*Call, Segment) {
	c := &Call{port: port, initialSeq: start, query: withLengthPrefix(query)}
	return c, Segment{From: port, To: Port, Seq: start, Flags: syn}
}

// Port returns the client's port.
func (c *Call) Port() uint16 { return c.port }

// Owns reports whether a segment belongs to the connection.
func (c *Call) Owns(s Segment) bool {
	return s.To == c.port && s.Flags&ack != 0 && (s.Ack == c.initialSeq+1 || (c.reply != nil && s.Ack == c.nextSeq()))
}

// nextSeq returns the sequence number after all that was sent.
func (c *Call) nextSeq() uint32 {
	if c.reply == nil {
		return c.initialSeq + 1
	}
	return c.initialSeq + 1 + uint32(len(c.query))
}

// Take takes a segment that the Call owns. It returns the segments to send, and the server's message if that is now
// complete. The Call has ended then.
func (c *Call) Take(s Segment) (send []Segment, message []byte) {
	if c.reply == nil && s.Flags&(syn|rst) == syn {
		c.reply = &reassemblyBuffer{next: s.Seq + 1}
	}
	if c.reply == nil || s.Flags&rst != 0 {
		return nil, nil
	}
	out := Segment{From: c.port, To: Port, Seq: c.nextSeq(), Ack: c.reply.next, Flags: ack}
	if s.Flags&syn != 0 { // the server repeats it if the query was lost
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

// Abort returns the segment that ends the connection, so that its port can be used again at once.
func (c *Call) Abort() Segment { return Segment{From: c.port, To: Port, Seq: c.nextSeq(), Flags: rst} }

// Refuse returns what ends the connection of a segment that no Call owns (RFC 9293, section 3.10.7.1).
func Refuse(s Segment) []Segment {
	if s.Flags&(ack|rst) != ack {
		return nil
	}
	return []Segment{{From: s.To, To: s.From, Seq: s.Ack, Flags: rst}}
}
