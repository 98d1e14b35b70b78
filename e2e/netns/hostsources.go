//go:build linux

package netns

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"towtank/datapath/host"
	"towtank/sim/packet"
	"towtank/sim/underlay"
)

// hostSources has the source addresses that a node's own configuration gives to the packets of Pods without an Egress.
type hostSources struct {
	// cardMAC and card are the MAC address and the IP addresses of the second card, if it is in a network.
	cardMAC string
	card    []netip.Addr
	// snatRules are the SNAT rules of other software.
	snatRules []*host.RuleSpec
	// commandEdges counts the starts and the ends of shell commands, so it is odd while one runs.
	commandEdges int
}

// gatewayPort is the device on which the packets of Pods reach the host.
const gatewayPort = "gw0"

// exitDevice is the device by which a node's own routes lead to a destination. Its name is "" unless the node has run a
// shell command, because the frame's card then tells the device.
type exitDevice struct {
	name string
	// addresses has the global addresses of this device, and all has the global addresses of every device of the node.
	// Both omit the Egress IPs that the agent has added.
	addresses, all []netip.Addr
	commandEdges   int // hostSources.commandEdges at the time of the lookup
}

// noteCommandEdge records that a shell command starts or ends on the named node.
func (l *egressSources) noteCommandEdge(node string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	own := l.hostsByNode[node]
	own.commandEdges++
	l.hostsByNode[node] = own
}

// findExit asks the kernel of node m by which device it forwards the packets from a Pod to the address dst. A route of
// the agent justifies no device.
func (l *egressSources) findExit(m *machine, from podFamily, dst netip.Addr) exitDevice {
	l.mu.Lock()
	exit, pod := exitDevice{commandEdges: l.hostsByNode[m.name].commandEdges}, l.podIPs[from]
	l.mu.Unlock()
	if exit.commandEdges == 0 || !pod.IsValid() {
		return exit
	}
	_ = m.inNetns(func() error { // a node that is off sends no frame
		exitIndex := forwardingDevice(pod, dst)
		if link, err := netlink.LinkByIndex(exitIndex); err == nil {
			exit.name = link.Attrs().Name
		}
		for _, a := range listAddresses() {
			ip, _ := netip.AddrFromSlice(a.IP)
			ip = ip.Unmap()
			// The agent adds an Egress IP as a single address. The kernel does not show who has added an address.
			ones, bits := a.Mask.Size()
			isOfAgent := ones == bits && l.isEgressIP(ip)
			if ip.Is6() != dst.Is6() || !ip.IsGlobalUnicast() || isOfAgent {
				continue
			}
			exit.all = append(exit.all, ip)
			if a.LinkIndex == exitIndex {
				exit.addresses = append(exit.addresses, ip)
			}
		}
		return nil
	})
	return exit
}

// forwardingDevice returns the index of the device by which the calling thread's namespace forwards the packets from a
// Pod to dst. It returns 0 if there is no route, if the route has several next hops, or if it is the agent's.
func forwardingDevice(pod, dst netip.Addr) int {
	query := &netlink.RouteGetOptions{Iif: gatewayPort, SrcAddr: pod.AsSlice(), FIBMatch: true}
	routes, err := netlink.RouteGetWithOptions(dst.AsSlice(), query)
	if err != nil || len(routes) != 1 || routes[0].Protocol == netlink.RouteProtocol(host.ProtoTowtank) {
		return 0
	}
	return routes[0].LinkIndex
}

// isEgressIP reports whether some Pod may leave with the Egress IP a.
func (l *egressSources) isEgressIP(a netip.Addr) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, sources := range l.allowed {
		if sources[a] {
			return true
		}
	}
	return false
}

// addCardAddress records that the second card of the named node has the address a.
func (l *egressSources) addCardAddress(node string, a netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	own := l.hostsByNode[node]
	own.cardMAC = macOf(underlay.CardPort(node))
	own.card = append(own.card, a)
	l.hostsByNode[node] = own
}

// ruleCommand matches a command that adds or deletes an iptables rule. The groups are "6" for IPv6, the operation, and
// the rule.
var ruleCommand = regexp.MustCompile(`^ip(6?)tables\S* (?:.* )?-([AID]) \S+ (?:\d+ )?(.*)$`)

// addHostNAT records the SNAT rule that a scenario's shell command adds to the named node, or forgets the rule that the
// command deletes. It ignores all other commands.
func (l *egressSources) addHostNAT(node, command string) {
	m := ruleCommand.FindStringSubmatch(strings.Replace(command, " -t nat", "", 1))
	if m == nil || strings.Contains(command, host.SetPrefix) {
		return
	}
	family := host.V4
	if m[1] != "" {
		family = host.V6
	}
	rule, err := host.ParseRuleSpec(family, m[3])
	if err != nil {
		return // A rule that the judge cannot evaluate justifies no address.
	}
	if nat, _ := rule.Target.(host.TargetNAT); nat.Kind != "SNAT" {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	own := l.hostsByNode[node]
	isSame := func(other *host.RuleSpec) bool { return other.String() == rule.String() }
	if m[2] != "D" {
		own.snatRules = append(own.snatRules, rule)
	} else if i := slices.IndexFunc(own.snatRules, isSame); i >= 0 {
		own.snatRules = slices.Delete(own.snatRules, i, i+1)
	}
	l.hostsByNode[node] = own
}

// plainSources returns the addresses with which the frame p of a Pod without an Egress may leave the node. The Pod has
// the address pod, and the addresses in transport are those of the node's first card. exit is the device of the
// connection's route, which the frame does not show for a VLAN. A SNAT rule counts if it matches the Pod's address, the
// destination and its port, the protocol and the device, and has no other condition.
func (h hostSources) plainSources(
	p *packet.Packet, pod netip.Addr, transport []netip.Addr, exit exitDevice,
) []netip.Addr {
	link, sources := uplink, slices.Clone(transport)
	if p.EthSrc.String() == h.cardMAC {
		link, sources = underlay.SecondCard, slices.Clone(h.card)
	}
	switch {
	case exit.commandEdges != h.commandEdges || h.commandEdges%2 == 1: // the route may have moved since the lookup
		sources = append(sources, exit.all...)
	case exit.name != uplink && len(exit.addresses) > 0:
		link, sources = exit.name, slices.Clone(exit.addresses)
	}
	mayFail := func(m host.Match) bool { return !certainlyMatches(m, p.DstPort) }
	for _, r := range h.snatRules {
		matches := r.Src.Contains(pod) && r.Dst.Contains(p.Dst) && r.Proto.Matches(p.Proto) && r.Out.Matches(link)
		if matches && !slices.ContainsFunc(r.Matches, mayFail) {
			sources = append(sources, r.Target.(host.TargetNAT).Addr)
		}
	}
	return sources
}

// certainlyMatches reports whether the match extension m matches every packet to the given port.
func certainlyMatches(m host.Match, port uint16) bool {
	switch m := m.(type) {
	case host.MatchComment:
		return true
	case host.MatchPorts:
		return !m.Src.Set && m.FlagsMask == 0 && m.Dst.Contains(port) != m.Dst.Not
	case host.MatchMultiport:
		isListed := slices.ContainsFunc(m.Ports, func(r host.PortRange) bool { return r.Contains(port) })
		return m.Side == "dports" && isListed != m.Not
	}
	return false
}
