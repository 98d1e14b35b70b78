//go:build linux

package incluster

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"towtank/scenarios/lang"
)

// The addresses that scenarios write: docs/reference/scenarios.md has the plan. Nodes are 172.18.0.(10+k), the host
// outside is 172.18.0.101, Egress IPs are other ones of that network. Services are in 10.96.0.0/16, Pods in
// 10.10.0.0/16.
var (
	written      = regexp.MustCompile(`\b(172\.18|10\.96)\.(\d+)\.(\d+)\b(/\d+)?`)
	podAddresses = netip.MustParsePrefix("10.10.0.0/16")
)

const (
	firstNode = 11
	theHost   = 101
	// servicesFrom is where the Services of scenarios begin in the cluster's network, which gives its first addresses
	// to those who ask for one, and others to those who don't.
	servicesFrom = 128
)

// other6 is what a file says of the other family that cannot be left out.
var other6 = regexp.MustCompile(`IPv6|fd00:`)

// withoutIPv6 returns a dual-stack file as it is for IPv4 alone, or why it cannot be. Its steps for IPv6 are left out
// by unseen.
func withoutIPv6(lines []string) string {
	steps := true
	dual := false
	for i, l := range lines {
		steps = steps && !strings.HasPrefix(l, "-- ")
		switch {
		case strings.HasPrefix(strings.TrimSpace(l), "#"):
		case steps && strings.Contains(l, "IPv6"):
			return fmt.Sprintf("line %d: %s", i+1, only4)
		case steps && dual && strings.Contains(l, " df "):
			return fmt.Sprintf("line %d: %s, where longer packets pass", i+1, only4)
		case steps && strings.HasPrefix(l, "option "):
			dual = strings.Contains(l, "ip=dual")
			lines[i] = strings.ReplaceAll(l, "ip=dual", "ip=v4")
		case steps:
			lines[i] = strings.ReplaceAll(l, " in v4,v6 {", " in v4 {")
		case other6.MatchString(l):
			return fmt.Sprintf("line %d: %s", i+1, only4)
		default:
			lines[i] = strings.ReplaceAll(l, "RequireDualStack", "PreferDualStack")
		}
	}
	return ""
}

// fewerNodes leaves out nodes that the cluster does not have, if nothing but the line that makes them names them.
func (t *Site) fewerNodes(lines []string) (why string) {
	known := 0
	for i, l := range lines {
		words := strings.Fields(l)
		if len(words) == 0 || words[0] != "nodes" {
			continue
		}
		for _, name := range words[1:] {
			known++
			if known <= len(t.nodes) {
				continue
			}
			used := regexp.MustCompile(`(^|[^-\w])` + regexp.QuoteMeta(name) + `($|[^-\w])`)
			for j, other := range lines {
				if j != i && !strings.HasPrefix(strings.TrimSpace(other), "#") && used.MatchString(other) {
					return fmt.Sprintf("line %d: it needs %s, too, and the cluster has %d nodes", i+1, name,
						len(t.nodes))
				}
			}
			lines[i] = strings.TrimSpace(strings.Replace(lines[i], " "+name, "", 1))
		}
	}
	return ""
}

// composed is an address of which a loop gives a part.
var composed = regexp.MustCompile(`^[^#]*\b(172\.18|10\.96)\.[\d.]*\$`)

// withVariable says where a file has such an address. It cannot be moved to those that are free.
func withVariable(lines []string) (why string) {
	if i := slices.IndexFunc(lines, composed.MatchString); i >= 0 {
		return fmt.Sprintf("line %d: an address with a variable in it cannot be made one of this cluster", i+1)
	}
	return ""
}

// ofPods is an address or a network of Pods.
var ofPods = regexp.MustCompile(`^[^#]*[^#\d.]10\.10\.\d`)

// withPodAddress says where a manifest names addresses of Pods.
func withPodAddress(lines []string) (why string) {
	manifests := false
	for i, l := range lines {
		manifests = manifests || strings.HasPrefix(l, "-- ")
		if manifests && ofPods.MatchString(l) {
			return fmt.Sprintf("line %d: %s", i+1, givenAddresses)
		}
	}
	return ""
}

// translate returns a file with the addresses that this cluster has in place of those that are written, or why there
// are none.
func (t *Site) translate(f *lang.File) (*lang.File, string, error) {
	lines := strings.Split(string(f.Format()), "\n")
	if why := cmp.Or(withoutIPv6(lines), t.fewerNodes(lines), withVariable(lines), withPodAddress(lines),
		t.lacksPolicies(lines)); why != "" {
		return f, why, nil
	}
	low, high, block, why := 255, 0, 1, "" // block is the size of the largest network of Egress IPs
	each := func(do func(subnet bool, a, b int, length string) string) string {
		one := func(s string) string {
			m := written.FindStringSubmatch(s)
			var a, b int
			if _, err := fmt.Sscan(m[2], &a); err != nil {
				return s
			}
			if _, err := fmt.Sscan(m[3], &b); err != nil {
				return s
			}
			if to := do(m[1] == "172.18", a, b, m[4]); to != "" {
				return to
			}
			return s
		}
		out := slices.Clone(lines)
		for i, l := range out {
			if !strings.HasPrefix(strings.TrimSpace(l), "#") {
				out[i] = written.ReplaceAllStringFunc(l, one)
			}
		}
		return strings.Join(out, "\n")
	}
	isNode := func(b int) bool { return b >= firstNode && b < firstNode+len(t.nodes) }
	each(func(subnet bool, a, b int, length string) string {
		switch {
		case !subnet, a == 0 && (b == theHost || isNode(b)):
		case a != 0 || b == 0:
			why = fmt.Sprintf("172.18.%d.%d is in no network of the cluster", a, b)
		default:
			low = min(low, b)
			high = max(high, b)
			if bits, err := strconv.Atoi(strings.TrimPrefix(length, "/")); err == nil && bits >= 24 {
				block = max(block, 1<<(32-bits))
				high = max(high, b+(1<<(32-bits))-1)
			}
		}
		return ""
	})
	low -= low % block
	first := t.first
	for t.free > 0 && number(first)%uint32(block) != 0 {
		first = first.Next()
	}
	if n := high - low + 1; why == "" && high > 0 && n+int(number(first)-number(t.first)) > t.free {
		why = noFree
		if t.free > 0 {
			why = fmt.Sprintf("it needs %d free addresses in a row, and --free-addresses has %d", n, t.free)
		}
	}
	if why != "" {
		return f, why, nil
	}
	text := each(func(subnet bool, a, b int, length string) string {
		switch {
		case !subnet:
			n := a<<8 | b
			if n < servicesFrom-2 {
				n += servicesFrom
			}
			return plus(t.services.Addr(), n).String() + length
		case b == theHost:
			return t.here.String() + length
		case isNode(b):
			return t.nodes[b-firstNode].ip.String() + length
		}
		return plus(first, b-low).String() + length
	})
	g, err := lang.Parse(f.Name, []byte(text))
	if err != nil {
		return f, "", fmt.Errorf("with the nodes and addresses of the cluster: %w", err)
	}
	return g, "", nil
}
