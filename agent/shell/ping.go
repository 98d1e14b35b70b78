package shell

import (
	"net/netip"

	"towtank/agent/shell/ping"
)

// Ping reports whether the given address answers an ICMP echo request within about 200 ms. Without the right to open
// raw sockets, it returns false.
func Ping(to netip.Addr) bool { return ping.Answers(to) }
