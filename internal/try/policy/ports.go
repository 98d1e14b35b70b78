package policy

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// Protocols are the protocols that have ports.
var Protocols = []corev1.Protocol{corev1.ProtocolTCP, corev1.ProtocolUDP, corev1.ProtocolSCTP}

// PortRange is a range of ports or, if Name is set, a named port. A named port without a Protocol uses the protocol of
// the container's port.
type PortRange struct {
	Protocol    corev1.Protocol
	First, Last uint16
	Name        string
}

// Port returns a range of one port.
func Port(number uint16, protocol corev1.Protocol) PortRange {
	return PortRange{Protocol: protocol, First: number, Last: number}
}

// Has reports whether p contains the port with the given number and protocol. It is always false if p is a named port.
func (p PortRange) Has(number uint16, protocol corev1.Protocol) bool {
	return p.Name == "" && p.Protocol == protocol && p.First <= number && number <= p.Last
}

// String formats p in the syntax of scenarios, such as "53/udp" or "8000-8100/tcp". It returns "" for the zero value.
func (p PortRange) String() string {
	protocol := strings.ToLower(string(p.Protocol))
	switch {
	case p.Protocol == "":
		return ""
	case p.First == p.Last:
		return fmt.Sprint(p.First, "/", protocol)
	}
	return fmt.Sprint(p.First, "-", p.Last, "/", protocol)
}

// Short formats the port range like String, but omits the protocol if it is TCP, as in "443" and "53/udp".
func (p PortRange) Short() string { return strings.TrimSuffix(p.String(), "/tcp") }

// port encodes a protocol and a port number: the index into Protocols in the upper bits, and the number in the lower 16
// bits.
type port uint32

func (p port) compare(q port) int { return cmp.Compare(p, q) }

// portless is the encoded port that stands for all protocols without ports, such as ICMP. Only a rule without ports
// matches those protocols.
const portless port = 3 << 16

func portOf(number uint16, protocol corev1.Protocol) port {
	if i := slices.Index(Protocols, protocol); i >= 0 {
		return port(i)<<16 | port(number)
	}
	return portless
}

// PortSet is a set of ports of any protocols. The zero value is empty.
type PortSet struct{ spans spans[port] }

// AllPorts has every port, and the protocols without ports.
var AllPorts = PortSet{spans[port]{1, 1 << 16, 1<<16 + 1, 2 << 16, 2<<16 + 1, portless + 1}}

// PortsOf returns the set of all ports in ranges. It ignores named ports.
func PortsOf(ranges ...PortRange) PortSet {
	var list []spans[port]
	for _, p := range ranges {
		if p.Name == "" && p.First > 0 && p.First <= p.Last {
			list = append(list, spans[port]{portOf(p.First, p.Protocol), portOf(p.Last, p.Protocol) + 1})
		}
	}
	return PortSet{unionOf(list)}
}

// Has reports whether s contains the port with the given number and protocol. For a protocol without ports, such as
// ICMP, the number is ignored.
func (s PortSet) Has(number uint16, protocol corev1.Protocol) bool {
	return s.spans.contains(portOf(number, protocol))
}

// IsEmpty reports whether the set has no port.
func (s PortSet) IsEmpty() bool { return len(s.spans) == 0 }

// Union returns the ports that are in s or in t.
func (s PortSet) Union(t PortSet) PortSet { return PortSet{s.spans.union(t.spans)} }

// Intersect returns the ports that are in both sets.
func (s PortSet) Intersect(t PortSet) PortSet { return PortSet{s.spans.intersect(t.spans)} }

// Subtract returns the ports of s that are not in t.
func (s PortSet) Subtract(t PortSet) PortSet { return PortSet{s.spans.subtract(t.spans)} }

// UsualPort is the default port on which simulated Pods and hosts listen.
const UsualPort = 8080

// Partition splits the given port ranges into disjoint pieces, so that each input range contains a piece either
// completely or not at all. The second result is one port that is in none of the ranges, or the zero value if there is
// no such port. Testing that port and one port of each piece therefore covers every port.
func Partition(ranges []PortRange) (pieces []PortRange, other PortRange) {
	named := PortsOf(ranges...)
	cuts := slices.Clone(AllPorts.spans[:len(AllPorts.spans)-1])
	for _, p := range ranges {
		cuts = append(cuts, PortsOf(p).spans...)
	}
	cuts = append(cuts, portless)
	slices.Sort(cuts)
	cuts = slices.Compact(cuts)
	for i, first := range cuts[:len(cuts)-1] {
		piece := PortRange{Protocol: Protocols[first>>16], First: uint16(first), Last: uint16(cuts[i+1] - 1)}
		switch {
		case piece.First == 0:
		case named.spans.contains(first):
			pieces = append(pieces, piece)
		case other.Protocol != "" && other.Protocol != piece.Protocol:
		case piece.Has(UsualPort, piece.Protocol):
			other = Port(UsualPort, piece.Protocol)
		case other.First != UsualPort:
			other = Port(piece.Last, piece.Protocol)
		}
	}
	return pieces, other
}
