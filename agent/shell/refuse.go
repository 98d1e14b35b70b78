package shell

import "towtank/agent/internal/packetin"

// Refuse returns the frame that refuses a frame in the name of the address that it was sent to: a RST for TCP, and port
// unreachable for the rest. mac is the sender. It returns nil for a frame that is never answered.
func Refuse(frame []byte, mac [6]byte) []byte { return packetin.Refuse(frame, mac) }

// Fragment reports whether a frame carries a fragment of an IP packet. For the first one of a UDP datagram it returns a
// datagram without data and with the same addresses and ports, which can stand in for it.
func Fragment(frame []byte) (opener []byte, is bool) { return packetin.Fragment(frame) }
