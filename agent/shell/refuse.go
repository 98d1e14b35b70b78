package shell

import "towtank/agent/packetin"

// Refuse builds the reply that rejects the given Ethernet frame on behalf of the frame's destination IP. The reply is a
// TCP RST, or ICMP port unreachable for other protocols, and has the source MAC address mac. Refuse returns nil if the
// frame must not be answered.
func Refuse(frame []byte, mac [6]byte) []byte { return packetin.Refuse(frame, mac) }

// Fragment reports, in its second result, whether the Ethernet frame carries a fragment of an IP packet. For the first
// fragment of a UDP datagram, the first result is an empty datagram with the same addresses and ports. That datagram
// can stand in for the fragmented one, to create its conntrack entry.
func Fragment(frame []byte) (opener []byte, isFragment bool) { return packetin.Fragment(frame) }
