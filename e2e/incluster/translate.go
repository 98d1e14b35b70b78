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

// These variables recognise the fixed addresses that scenarios use (see docs/reference/scenarios.md). Node k is
// 172.18.0.(10+k), the external host is 172.18.0.101, and Egress IPs are other addresses of that network. Services are
// in 10.96.0.0/16, and Pods in 10.10.0.0/16. scenarioAddrPattern matches all of these except the Pod addresses.
var (
	scenarioAddrPattern = regexp.MustCompile(`\b(172\.18|10\.96)\.(\d+)\.(\d+)\b(/\d+)?`)
	podAddresses        = netip.MustParsePrefix("10.10.0.0/16")
)

const (
	firstNodeOctet   = 11
	outsideHostOctet = 101
	// serviceIPOffset is the offset in the cluster's Service CIDR at which the ClusterIPs of scenarios start.
	// Kubernetes keeps the low addresses for explicit requests, and allocates higher ones automatically.
	serviceIPOffset = 128
)

// ipv6Pattern matches a use of IPv6 in a scenario's manifest. A scenario file with such a manifest cannot be rewritten
// for IPv4, and is skipped.
var ipv6Pattern = regexp.MustCompile(`IPv6|fd00:`)

// rewriteForIPv4 rewrites the lines of a dual-stack scenario file in place, so that the file runs with IPv4 only. It
// returns "" on success, or the reason why the file cannot be rewritten. Steps that send or check IPv6 traffic can
// remain in the file; whySkipStep skips them later.
func rewriteForIPv4(lines []string) string {
	steps := true
	dual := false
	for i, l := range lines {
		steps = steps && !strings.HasPrefix(l, "-- ")
		switch {
		case strings.HasPrefix(strings.TrimSpace(l), "#"):
		case steps && strings.Contains(l, "IPv6"):
			return fmt.Sprintf("line %d: %s", i+1, reasonIPv4Only)
		case steps && dual && strings.Contains(l, " df "):
			return fmt.Sprintf("line %d: %s, where longer packets pass", i+1, reasonIPv4Only)
		case steps && strings.HasPrefix(l, "option "):
			dual = strings.Contains(l, "ip=dual")
			lines[i] = strings.ReplaceAll(l, "ip=dual", "ip=v4")
		case steps:
			lines[i] = strings.ReplaceAll(l, " in v4,v6 {", " in v4 {")
		case ipv6Pattern.MatchString(l):
			return fmt.Sprintf("line %d: %s", i+1, reasonIPv4Only)
		default:
			lines[i] = strings.ReplaceAll(l, "RequireDualStack", "PreferDualStack")
		}
	}
	return ""
}

// dropSurplusNodes adapts a scenario that declares more nodes than the real cluster has. It edits the lines of the
// scenario file in place, and removes the extra nodes from the "nodes" steps. It returns "" on success. If another line
// uses an extra node, it returns a reason for skipping the file.
func (t *Site) dropSurplusNodes(lines []string) (why string) {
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

// variableAddrPattern matches a scenario line in which a node, Egress or Service address contains a loop variable, as
// in 172.18.0.$N.
var variableAddrPattern = regexp.MustCompile(`^[^#]*\b(172\.18|10\.96)\.[\d.]*\$`)

// findVariableAddress returns a reason for skipping a scenario file if an address in its lines contains a loop
// variable. Otherwise it returns "". Such an address cannot be translated to an address of the real cluster.
func findVariableAddress(lines []string) (why string) {
	if i := slices.IndexFunc(lines, variableAddrPattern.MatchString); i >= 0 {
		return fmt.Sprintf("line %d: an address with a variable in it cannot be made one of this cluster", i+1)
	}
	return ""
}

// podAddrPattern matches a line with an address or subnet of the scenarios' Pod network.
var podAddrPattern = regexp.MustCompile(`^[^#]*[^#\d.]10\.10\.\d`)

// findPodAddress returns a reason for skipping a scenario file if a manifest in its lines contains a fixed Pod address.
// Otherwise it returns "". A real cluster chooses the addresses of its Pods itself.
func findPodAddress(lines []string) (why string) {
	manifests := false
	for i, l := range lines {
		manifests = manifests || strings.HasPrefix(l, "-- ")
		if manifests && podAddrPattern.MatchString(l) {
			return fmt.Sprintf("line %d: %s", i+1, reasonFixedPodIPs)
		}
	}
	return ""
}

// podFeaturePattern matches a line of a manifest that gives Pods a behaviour which the test Pods lack: they start late,
// exit, or have a host port.
var podFeaturePattern = regexp.MustCompile(
	`^[^#]*\b(towtank/(start-after|run-for|exit-code)|kind: *(Cron)?Job|activeDeadlineSeconds|hostPort)\b`)

// findPodFeature returns a reason for skipping a scenario file if its Pods need more than the test Pods of a real
// cluster can do. Otherwise it returns "". Such a file could pass without the behaviour that it is meant to test.
func findPodFeature(lines []string) (why string) {
	for i, l := range lines {
		if found := podFeaturePattern.FindStringSubmatch(l); found != nil {
			return fmt.Sprintf("line %d: the test Pods of a real cluster do not support %q", i+1, found[1])
		}
	}
	return ""
}

// translate adapts the scenario file f to the real cluster, and returns the adapted copy. It replaces the scenario's
// fixed node, host, Egress and Service addresses with real ones, makes the file IPv4-only, and drops unused nodes that
// the cluster lacks. If the file cannot be adapted, translate returns f and a reason for skipping it.
func (t *Site) translate(f *lang.File) (*lang.File, string, error) {
	lines := strings.Split(string(f.Format()), "\n")
	why := cmp.Or(
		rewriteForIPv4(lines),
		t.dropSurplusNodes(lines),
		findVariableAddress(lines),
		findPodAddress(lines),
		findPodFeature(lines),
		t.lacksPolicies(lines),
	)
	if why != "" {
		return f, why, nil
	}
	low, high := 255, 0 // the range of the last octets of the file's Egress IPs
	block := 1          // the size of the largest subnet of Egress IPs
	rewriteAddrs := func(do func(subnet bool, a, b int, length string) string) string {
		one := func(s string) string {
			m := scenarioAddrPattern.FindStringSubmatch(s)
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
				out[i] = scenarioAddrPattern.ReplaceAllStringFunc(l, one)
			}
		}
		return strings.Join(out, "\n")
	}
	isNode := func(b int) bool { return b >= firstNodeOctet && b < firstNodeOctet+len(t.nodes) }
	rewriteAddrs(func(subnet bool, a, b int, length string) string {
		switch {
		case !subnet, a == 0 && (b == outsideHostOctet || isNode(b)):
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
	first := t.firstFreeIP
	for t.numFreeIPs > 0 && ipv4ToUint(first)%uint32(block) != 0 {
		first = first.Next()
	}
	if n := high - low + 1; why == "" && high > 0 && n+int(ipv4ToUint(first)-ipv4ToUint(t.firstFreeIP)) > t.numFreeIPs {
		why = reasonNoFreeIPs
		if t.numFreeIPs > 0 {
			why = fmt.Sprintf("it needs %d free addresses in a row, and --free-addresses has %d", n, t.numFreeIPs)
		}
	}
	if why != "" {
		return f, why, nil
	}
	text := rewriteAddrs(func(subnet bool, a, b int, length string) string {
		switch {
		case !subnet:
			n := a<<8 | b
			if n < serviceIPOffset-2 {
				n += serviceIPOffset
			}
			return addToIPv4(t.serviceCIDR.Addr(), n).String() + length
		case b == outsideHostOctet:
			return t.outsideIP.String() + length
		case isNode(b):
			return t.nodes[b-firstNodeOctet].ip.String() + length
		}
		return addToIPv4(first, b-low).String() + length
	})
	g, err := lang.Parse(f.Name, []byte(text))
	if err != nil {
		return f, "", fmt.Errorf("with the nodes and addresses of the cluster: %w", err)
	}
	return g, "", nil
}
