package boundary

import (
	"net/netip"
	"strings"
)

// ParseAddr reads an address of a Kubernetes object. Old clusters have stored some with leading zeros, 010.096.000.001:
// they are decimal, as Kubernetes' own parsers take them, and not an error as for package netip.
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

// ParsePrefix reads a network of a Kubernetes object, see ParseAddr.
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

// trimLeadingZeros removes leading zeros from an IPv4 address or network; other text stays.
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
