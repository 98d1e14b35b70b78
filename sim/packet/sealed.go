package packet

// Sealed is the payload of a WireGuard packet. Nothing is actually encrypted, but only the link whose public key equals
// the field To accepts the payload.
type Sealed struct {
	From, To string // public keys
	// Packet is the IP packet inside. It is nil in a handshake.
	Packet    *Packet
	Handshake Handshake
}

// Handshake identifies one of the three messages that set up a WireGuard session.
type Handshake uint8

// The handshake messages, in order. Confirmation is the first packet of the new session. The responder considers the
// handshake complete only when it receives that packet.
const (
	Initiation Handshake = iota
	Response
	Confirmation
)

// Length returns the size in bytes that this WireGuard message has as a UDP payload.
func (s *Sealed) Length() int {
	const initiation, response, headerAndTag, padding = 148, 92, 32, 16
	switch {
	case s.Packet != nil:
		return headerAndTag + (s.Packet.Length()+padding-1)/padding*padding
	case s.Handshake == Response:
		return response
	case s.Handshake == Confirmation:
		return headerAndTag
	}
	return initiation
}

// Unsealed returns the inner packet if p is a WireGuard data packet, and p itself otherwise.
func (p *Packet) Unsealed() *Packet {
	if p.Sealed != nil && p.Sealed.Packet != nil {
		return p.Sealed.Packet
	}
	return p
}
