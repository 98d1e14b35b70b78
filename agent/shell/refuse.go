package shell

import "towtank/agent/internal/packetin"

// Refuse builds the reply that rejects frame on behalf of its destination IP: a TCP RST, or ICMP port unreachable for
// other protocols. mac is the source MAC of the reply. Refuse returns nil if frame must not be answered.
func Refuse(frame []byte, mac [6]byte) []byte { return packetin.Refuse(frame, mac) }

// Fragment reports whether frame carries a fragment of an IP packet. For the first fragment of a UDP datagram, it also
// returns opener: an empty datagram with the same addresses and ports, which can stand in for the fragmented one.
func Fragment(frame []byte) (opener []byte, is bool) { return packetin.Fragment(frame) }
