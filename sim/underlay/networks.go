package underlay

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// The names of the two network cards of a node or a router. The first is on the nodes' subnet.
const (
	FirstCard  = "eth0"
	SecondCard = "eth1"
)

// A Network is a subnet on another Ethernet link than the nodes' subnet. A router connects the two.
//
//	──┬───────┬────────┬────────┬──  the nodes' subnet
//	 eth0    eth0     eth0     eth0
//	  n1      n2    router    router
//	         eth1     eth1     eth1
//	        ──┴────┬───┴──    ──┴───┬──
//	              ext              far
//	        a Network with     a Network without nodes
//	        the node n2
type Network struct {
	Name string
	CIDR netip.Prefix
	// Router is the router's address on the nodes' subnet.
	Router netip.Addr
	// Nodes names the nodes whose second card is in the network.
	Nodes []string
	// DefaultRoute is the card by which the default route of these nodes leads to the router. If it is empty, they get
	// no default route.
	DefaultRoute string
}

// Gateway returns the router's address in the network.
func (n Network) Gateway() netip.Addr { return n.CIDR.Addr().Next() }

// Segment names the network's Ethernet link. All second cards share one link, so that a card can be in an IPv4 and an
// IPv6 network.
func (n Network) Segment() string {
	if len(n.Nodes) > 0 {
		return "/" + SecondCard // not the name of any network
	}
	return n.Name
}

// HostAddress returns the address with the given host number in a subnet. In IPv6, the decimal digits of the number
// become the last group, so 101 gives ::101. The result lies outside a subnet that is too small.
func HostAddress(subnet netip.Prefix, number int) netip.Addr {
	a := subnet.Addr()
	if a.Is6() {
		b := a.As16()
		last := netip.MustParseAddr(fmt.Sprintf("::%d", number)).As16()
		b[14], b[15] = b[14]|last[14], b[15]|last[15]
		return netip.AddrFrom16(b)
	}
	for range number {
		a = a.Next()
	}
	return a
}

// CardAddress returns the address of the k-th node in the network, counted from 1.
func (n Network) CardAddress(k int) netip.Addr { return HostAddress(n.CIDR, 10+k) }

// Networks lists the Networks of a cluster in the order of their creation.
type Networks []Network

// Named returns the network with the given name.
func (list Networks) Named(name string) (Network, bool) {
	return list.find(func(n Network) bool { return n.Name == name })
}

// Of returns the network of one IP family that the second card of a node is in.
func (list Networks) Of(node string, v6 bool) (Network, bool) {
	return list.find(func(n Network) bool { return n.CIDR.Addr().Is6() == v6 && slices.Contains(n.Nodes, node) })
}

func (list Networks) find(matches func(Network) bool) (Network, bool) {
	if i := slices.IndexFunc(list, matches); i >= 0 {
		return list[i], true
	}
	return Network{}, false
}

// HasCard reports whether the named machine is a router, or a node whose second card is in a network.
func (list Networks) HasCard(machine string) bool {
	return slices.ContainsFunc(list, func(n Network) bool {
		return n.Name == machine || slices.Contains(n.Nodes, machine)
	})
}

// NeedsRoute reports whether the named node needs a route of its own to the network with the given name. It does not if
// its second card is in that network, or if its default route leads there.
func (list Networks) NeedsRoute(node, network string) bool {
	target, found := list.Named(network)
	own, hasCard := list.Of(node, target.CIDR.Addr().Is6())
	return !found || !hasCard || (own.Name != network && own.DefaultRoute == "")
}

// CardCommands returns the commands that configure the second card of the k-th node for the network n.
func (n Network) CardCommands(k int) ([]string, error) {
	a := n.CardAddress(k)
	if !n.CIDR.Contains(a) {
		return nil, fmt.Errorf("network %s: %s is too small for the address %s of a node", n.Name, n.CIDR, a)
	}
	commands := []string{
		"ip link set " + SecondCard + " up",
		fmt.Sprintf("%s addr add %s dev %s", ipCommand(a), netip.PrefixFrom(a, n.CIDR.Bits()), SecondCard),
	}
	if n.DefaultRoute != "" {
		commands = append(commands, n.DefaultRouteCommand())
	}
	return commands, nil
}

// DefaultRouteCommand returns the command that sets the default route of a node, if n.DefaultRoute is not empty.
func (n Network) DefaultRouteCommand() string {
	via := n.Gateway()
	if n.DefaultRoute == FirstCard {
		via = n.Router
	}
	return fmt.Sprintf("%s route replace default via %s dev %s", ipCommand(via), via, n.DefaultRoute)
}

// ObsoleteRoutes returns the commands that delete the routes which a node no longer needs once its card is in the last
// network of the list.
func (list Networks) ObsoleteRoutes(node string) (commands []string) {
	earlier := list[:len(list)-1]
	for _, n := range earlier {
		if earlier.NeedsRoute(node, n.Name) && !list.NeedsRoute(node, n.Name) {
			commands = append(commands, fmt.Sprintf("%s route del %s", ipCommand(n.Router), n.CIDR))
		}
	}
	return commands
}

func ipCommand(a netip.Addr) string {
	if a.Is6() {
		return "ip -6"
	}
	return "ip"
}

// CardPort returns the name of the switch port of a machine's second card. The port of the first card has the name of
// the machine.
func CardPort(machine string) string { return machine + "/" + SecondCard }

// Ports returns the switch ports that a name in a partition or loss step stands for. The name of a machine stands for
// all its cards, and MACHINE/CARD for one of them.
func (list Networks) Ports(name string) []string {
	if machine, isFirst := strings.CutSuffix(name, "/"+FirstCard); isFirst {
		return []string{machine}
	}
	if list.HasCard(name) {
		return []string{name, CardPort(name)}
	}
	return []string{name}
}

// PortGroups converts the groups of a partition step to groups of switch ports. The name "*" stands for the ports of
// the given machines and of the routers that no group names.
func (list Networks) PortGroups(groups [][]string, machines []string) [][]string {
	named := map[string]bool{}
	for _, name := range slices.Concat(groups...) {
		for _, port := range list.Ports(name) {
			named[port] = true
		}
	}
	machines = slices.Clone(machines)
	for _, n := range list {
		machines = append(machines, n.Name)
	}
	var others []string
	for _, name := range machines {
		others = append(others, slices.DeleteFunc(list.Ports(name), func(port string) bool { return named[port] })...)
	}
	ports := make([][]string, len(groups))
	for i, group := range groups {
		for _, name := range group {
			if name == "*" {
				ports[i] = append(ports[i], others...)
			} else {
				ports[i] = append(ports[i], list.Ports(name)...)
			}
		}
	}
	return ports
}

// EachPortPair calls f for each pair of ports that the names a and b of a loss step stand for, until f fails.
func (list Networks) EachPortPair(a, b string, f func(portA, portB string) error) error {
	for _, portA := range list.Ports(a) {
		for _, portB := range list.Ports(b) {
			if err := f(portA, portB); err != nil {
				return err
			}
		}
	}
	return nil
}
