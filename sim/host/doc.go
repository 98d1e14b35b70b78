// Package host models the Linux network namespace of a node, a Pod or an external host. It has no goroutines and no
// clock of its own, so the same calls always produce the same packets. Start reading at Netns in netns.go, and then
// follow a packet through input.go:
//
//	           Receive                                     Send
//	              │                                          │
//	  upper ◄─────┤ (a switch reads the device)           routing, source address
//	   guard drops│                                          │
//	VLAN, MAC, ARP, ND                                    OUTPUT: raw, conntrack, mangle, nat, filter
//	              │                                          │   (routed again if mark or address changed)
//	PREROUTING: raw, conntrack, mangle, nat                  │
//	              │                                          │
//	routing (policy rules, rp_filter) ──► FORWARD: mangle, filter
//	              │                                      │   │
//	INPUT: mangle, filter, nat            POSTROUTING: mangle, nat, conntrack confirms
//	              │                                          │
//	listeners, client sockets, echo       neighbour table, MTU ──► link: veth, VLAN, transmit
//
// These features behave as in Linux:
//   - primary and secondary addresses, promote_secondaries, and addresses on a link that is down;
//   - connected and local routes, policy rules with marks, and source address selection (RFC 6724 for IPv6);
//   - ARP and neighbour discovery, with their states and timers;
//   - conntrack, with source and destination NAT, related ICMP errors and the kernel's timeouts;
//   - iptables, ipsets, and skb and connection marks;
//   - rp_filter, arp_ignore, arp_announce, arp_accept, proxy_arp, proxy_ndp and forwarding.
//
// The model makes these deliberate simplifications:
//   - A packet that Linux would fragment stays one packet, which records the length of its longest fragment.
//   - A link has no IPv6 link-local address unless one is assigned explicitly; only neighbour discovery uses the EUI-64
//     address. Duplicate address detection takes no time and finds nothing. Neighbour discovery bypasses ip6tables.
//   - A closed SCTP port replies with ICMP port unreachable instead of ABORT.
//   - TCP has only SYN, SYN+ACK, ACK, data (PSH or a payload), FIN and RST. There is no retransmission.
//   - A health check listener sends its response in the SYN+ACK, so that a single-packet probe sees the status.
//
// A match, target, option, command or sysctl that is not modelled causes an error that names it. A few common options
// and sysctls, such as valid_lft of `ip address add`, are accepted but have no effect.
//
// apply.go, apply_iptables.go, dump.go and check.go provide the operations of datapath.Host, which the agent uses.
// exec*.go implement the commands that a user would run, such as ip and iptables. The other files each model one part
// of the kernel.
//
// For debugging, Netns.DumpText prints the configuration, and Netns.SetTracer shows the path of a packet step by step.
package host
