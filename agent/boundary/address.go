package boundary

import (
	"net/netip"
	"strings"
)

// ParseAddr parses an IP address from a Kubernetes object. Unlike netip.ParseAddr, it accepts leading zeros, as in
// 010.096.000.001, which old clusters have stored. Like Kubernetes, it reads those numbers as decimal.
func ParseAddr(text string) (netip.Addr, error) {
	a, err := netip.ParseAddr(text)
	if err == nil {
		return a, nil
	}
	if old, oldErr := netip.ParseAddr(trimLeadingZeros(text)); oldErr == nil {
		return old, nil
	}
	return a, err
}

// ParsePrefix parses a CIDR from a Kubernetes object. Like ParseAddr, it accepts leading zeros in the address.
func ParsePrefix(text string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(text)
	if err == nil {
		return p, nil
	}
	if old, oldErr := netip.ParsePrefix(trimLeadingZeros(text)); oldErr == nil {
		return old, nil
	}
	return p, err
}

// trimLeadingZeros removes the leading zeros from each octet of an IPv4 address or CIDR. If the text does not have four
// non-empty parts separated by dots, it is returned unchanged.
func trimLeadingZeros(text string) string {
	parts := strings.Split(text, ".")
	if len(parts) != 4 {
		return text
	}
	out := ""
	for _, p := range parts {
		if p == "" {
			return text
		}
		p = strings.TrimLeft(p, "0")
		if p == "" || p[0] == '/' {
			p = "0" + p
		}
		out += "." + p
	}
	return out[1:]
}
