// Package checksum computes the Internet checksum (RFC 1071).
package checksum

import "net/netip"

// Sum is a running sum of 16-bit words. Fold turns it into the checksum.
type Sum uint32

// Pseudo returns the sum of the pseudo-header for TCP, UDP and ICMPv6 (RFC 9293, section 3.1; RFC 8200, section 8.1).
// length is the size of the transport header and its payload, at most 65,535 bytes.
func Pseudo(src, dst netip.Addr, proto uint8, length int) Sum {
	return Sum(proto).Add(src.AsSlice()).Add(dst.AsSlice()) + Sum(length)
}

// Add returns s plus the big-endian 16-bit words in b. Only the last call for a checksum may pass an odd number of
// bytes.
func (s Sum) Add(b []byte) Sum {
	for ; len(b) >= 2; b = b[2:] {
		s += Sum(b[0])<<8 | Sum(b[1])
	}
	if len(b) == 1 {
		s += Sum(b[0]) << 8
	}
	return s
}

// Fold returns the final checksum: it folds the carries of s into 16 bits, and takes the one's complement.
func (s Sum) Fold() uint16 {
	for s > 0xffff {
		s = s>>16 + s&0xffff
	}
	return ^uint16(s)
}
