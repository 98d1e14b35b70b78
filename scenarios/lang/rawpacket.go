package lang

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// injectFields lists the packet header fields that an inject step can set, by their names in ovs-fields(7). Some fields
// have several names, such as tp_src and tcp_src.
var injectFields = []struct {
	name  string
	check func(value string) error
}{
	{"dl_src", checkMAC},
	{"dl_dst", checkMAC},
	{"dl_type", inRange(0, 0xffff)},
	{"dl_vlan", inRange(0, 4095)},
	{"dl_vlan_pcp", inRange(0, 7)},
	{"nw_src", ipOf(4)},
	{"nw_dst", ipOf(4)},
	{"ipv6_src", ipOf(6)},
	{"ipv6_dst", ipOf(6)},
	{"nw_proto", inRange(0, 255)},
	{"nw_ttl", inRange(0, 255)},
	{"nw_tos", inRange(0, 255)},
	{"tp_src", inRange(0, 65535)},
	{"tp_dst", inRange(0, 65535)},
	{"tcp_src", inRange(0, 65535)},
	{"tcp_dst", inRange(0, 65535)},
	{"udp_src", inRange(0, 65535)},
	{"udp_dst", inRange(0, 65535)},
	{"sctp_src", inRange(0, 65535)},
	{"sctp_dst", inRange(0, 65535)},
	{"tcp_flags", checkTCPFlags},
	{"icmp_type", inRange(0, 255)},
	{"icmp_code", inRange(0, 255)},
	{"icmpv6_type", inRange(0, 255)},
	{"icmpv6_code", inRange(0, 255)},
	{"arp_op", inRange(1, 2)},
	{"arp_spa", ipOf(4)},
	{"arp_tpa", ipOf(4)},
	{"arp_sha", checkMAC},
	{"arp_tha", checkMAC},
	{"nd_target", ipOf(6)},
	{"nd_sll", checkMAC},
	{"nd_tll", checkMAC},
}

// rawFields returns one option of the inject command for each packet header field in injectFields.
func rawFields() []part {
	parts := make([]part, len(injectFields))
	for i, f := range injectFields {
		parts[i] = word(f.name, "", new(string), f.check)
		if f.name == "tcp_flags" {
			parts[i] = field(f.name, "", new(string), parseTCPFlags, identity)
		}
	}
	return parts
}

var macAddress = regexp.MustCompile(`^[0-9a-fA-F]{2}(:[0-9a-fA-F]{2}){5}$`)

func checkMAC(s string) error {
	if !macAddress.MatchString(s) {
		return fmt.Errorf("found %q, allowed: a MAC address as 0a:00:00:00:00:01%s", s, variableHint(s))
	}
	return nil
}

// inRange returns a check for numbers from low to high. Like OVS, it accepts decimal numbers and the prefix 0x.
func inRange(low, high uint64) func(string) error {
	return func(s string) error {
		n, err := strconv.ParseUint(s, 0, 32)
		if err != nil || n < low || n > high {
			return fmt.Errorf("found %q, allowed: %d to %d, decimal or 0x…%s", s, low, high, variableHint(s))
		}
		return nil
	}
}

func ipOf(family int) func(string) error {
	return func(s string) error {
		a, err := netip.ParseAddr(s)
		if err != nil || a.Is4() != (family == 4) || a.Zone() != "" {
			return fmt.Errorf("found %q, allowed: an IPv%d address%s", s, family, variableHint(s))
		}
		return nil
	}
}

var (
	tcpFlags    = regexp.MustCompile(`^(fin|syn|rst|psh|ack)(\|(fin|syn|rst|psh|ack))*$`)
	tcpFlagsOVS = regexp.MustCompile(`^([+-](fin|syn|rst|psh|ack))+$`)
	tcpFlagSet  = regexp.MustCompile(`\+([a-z]+)`)
)

// parseTCPFlags parses TCP flags, written as syn|ack or in the OVS form +syn+ack-rst. It returns the flags that are
// set, joined by |.
func parseTCPFlags(s string) (string, error) {
	if tcpFlagsOVS.MatchString(s) && strings.Contains(s, "+") {
		var set []string
		for _, m := range tcpFlagSet.FindAllStringSubmatch(s, -1) {
			set = append(set, m[1])
		}
		return strings.Join(set, "|"), nil
	}
	if !tcpFlags.MatchString(s) {
		return "", fmt.Errorf("found %q, allowed: fin, syn, rst, psh, ack, joined by |, or as +syn-ack%s", s,
			variableHint(s))
	}
	return s, nil
}

func checkTCPFlags(s string) error {
	_, err := parseTCPFlags(s)
	return err
}

// layers maps prefixes of field names to the Ethernet type and IP protocol that the field implies. 0 means any.
var layers = []struct {
	prefix string
	eth    uint64
	proto  uint64
}{
	{"arp_", 0x0806, 0},
	{"nw_src", 0x0800, 0},
	{"nw_dst", 0x0800, 0},
	{"ipv6_", 0x86dd, 0},
	{"nd_", 0x86dd, 58},
	{"icmpv6_", 0x86dd, 58},
	{"icmp_", 0x0800, 1},
	{"tcp_", 0, 6},
	{"udp_", 0, 17},
	{"sctp_", 0, 132},
	{"tp_", 0, 0},
}

// contradiction returns an error message if two of the given header fields cannot be in the same packet, such as
// tcp_src and udp_dst. It returns "" if all are compatible.
func contradiction(fields []KeyValue) string {
	var eth, proto uint64
	var ethBy, protoBy string
	ip := "" // a field that only an IP packet has
	v6 := slices.ContainsFunc(fields, func(f KeyValue) bool {
		return strings.HasPrefix(f.Key, "ipv6_") || strings.HasPrefix(f.Key, "nd_") ||
			strings.HasPrefix(f.Key, "icmpv6_")
	})
	for _, f := range fields {
		e := uint64(0)
		p := uint64(0)
		switch f.Key {
		case "dl_type":
			e, _ = strconv.ParseUint(f.Value, 0, 32)
		case "nw_proto":
			p, _ = strconv.ParseUint(f.Value, 0, 32)
			ip = f.Key
		case "nw_ttl", "nw_tos":
			ip = f.Key
		default:
			for _, l := range layers {
				if strings.HasPrefix(f.Key, l.prefix) {
					e = l.eth
					p = l.proto
					if l.prefix == "icmp_" && v6 {
						e, p = 0x86dd, 58 // Open vSwitch prints icmp_type for ICMPv6, too
					}
					if e != 0x0806 {
						ip = f.Key
					}
				}
			}
		}
		text := f.Key + "=" + f.Value
		if e != 0 {
			if eth != 0 && eth != e {
				return fmt.Sprintf("found %s and %s, allowed: fields of one sort of packet (dl_type 0x%04x or 0x%04x)",
					ethBy, text, eth, e)
			}
			eth = e
			ethBy = text
		}
		if p != 0 {
			if proto != 0 && proto != p {
				return fmt.Sprintf("found %s and %s, allowed: fields of one protocol (%d or %d)", protoBy, text, proto,
					p)
			}
			proto = p
			protoBy = text
		}
	}
	if ip != "" && eth != 0 && eth != 0x0800 && eth != 0x86dd {
		return fmt.Sprintf("found %s and %s, allowed: fields of one sort of packet (dl_type 0x%04x is not IP)", ethBy,
			ip, eth)
	}
	return ""
}
