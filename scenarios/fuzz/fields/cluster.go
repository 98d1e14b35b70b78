package fields

import (
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"
)

// Cluster gives values to the variables in the table, such as $nodeA and $balancer1. A variable with the suffix Other,
// such as $balancer1Other, has the value for the other IP family.
type Cluster struct {
	// IPv6 selects the IP family of the addresses.
	IPv6 bool
	// DualStack is set if the cluster also has the other family. $families then lists both.
	DualStack bool
	// Nodes are $nodeA, $nodeB and $nodeC. In a small cluster, some of them are the same.
	Nodes [3]Node
}

// Node describes one node. Its arrays have the value for IPv4, and then for IPv6.
type Node struct {
	Name    string
	Address [2]netip.Addr
	// Server is the address of the Pod that is the endpoint on this node.
	Server [2]netip.Addr
}

// byFamily has the variables that do not depend on the nodes, for IPv4 and IPv6. No other part of the generator uses
// the addresses of the Services and the pools.
var byFamily = map[string][2]string{
	"family":   {"IPv4", "IPv6"},
	"families": {"IPv4", "IPv6"},

	"balancer1": {"192.0.2.70", "2001:db8::70"},
	"balancer2": {"192.0.2.71", "2001:db8::71"},
	"external1": {"192.0.2.72", "2001:db8::72"},
	"external2": {"192.0.2.73", "2001:db8::73"},
	"shared1":   {"172.18.23.1", "fd00:18::23:1"},
	"shared2":   {"172.18.23.2", "fd00:18::23:2"},
	"shared4":   {"172.18.23.4", "fd00:18::23:4"},

	"near1":    {"172.18.21.1", "fd00:18::21:1"},
	"near2":    {"172.18.21.2", "fd00:18::21:2"},
	"near6":    {"172.18.21.6", "fd00:18::21:6"},
	"far1":     {"172.18.22.1", "fd00:18::22:1"},
	"far6":     {"172.18.22.6", "fd00:18::22:6"},
	"spare1":   {"172.18.24.1", "fd00:18::24:1"},
	"spare2":   {"172.18.24.2", "fd00:18::24:2"},
	"spare6":   {"172.18.24.6", "fd00:18::24:6"},
	"spareNet": {"172.18.24.0/29", "fd00:18::24:0/125"},
	"spareOne": {"172.18.24.1/32", "fd00:18::24:1/128"},
	"nearNet":  {"172.18.21.0/29", "fd00:18::21:0/125"},
	"unheld":   {"172.18.25.1", "fd00:18::25:1"},

	"vlanNet":    {"172.21.0.0/24", "fd00:21::/64"},
	"vlanRouter": {"172.21.0.1", "fd00:21::1"},
	"vlanUnused": {"172.21.0.2", "fd00:21::2"},
	"vlan1":      {"172.21.0.50", "fd00:21::50"},
	"vlan6":      {"172.21.0.55", "fd00:21::55"},

	"pod1":      {"10.50.3.1", "fd00:50:3::1"},
	"pod2":      {"10.50.3.2", "fd00:50:3::2"},
	"pod5":      {"10.50.3.5", "fd00:50:3::5"},
	"pod6":      {"10.50.3.6", "fd00:50:3::6"},
	"pod9":      {"10.50.3.9", "fd00:50:3::9"},
	"podMore":   {"10.50.3.16/29", "fd00:50:3::10/125"},
	"podSecond": {"10.50.4.0/29", "fd00:50:4::/125"},

	"ext":      {"172.18.0.101", "fd00:18::101"},
	"extNet":   {"172.18.0.101/32", "fd00:18::101/128"},
	"hostsNet": {"172.18.0.96/27", "fd00:18::100/120"},
	"nodesNet": {"172.18.0.0/16", "fd00:18::/64"},
	"podsNet":  {"10.10.0.0/16", "fd00:10::/32"},
	"emptyNet": {"203.0.113.0/24", "2001:db8:113::/48"},
	"anyNet":   {"0.0.0.0/0", "::/0"},
}

// lengths has the variables that are prefix lengths, for IPv4 and IPv6.
var lengths = map[string][2]int{"length": {24, 64}, "longer": {25, 112}, "shorter": {20, 48}}

// Value returns the value of the named variable. It panics if there is none, which is a mistake in the table.
func (c *Cluster) Value(name string) string {
	if name == "families" && c.DualStack {
		return c.Value("family") + ", " + c.Value("familyOther")
	}
	name, isOther := strings.CutSuffix(name, "Other")
	family := 0
	if c.IPv6 != isOther {
		family = 1
	}
	if values, found := byFamily[name]; found {
		return values[family]
	}
	if values, found := lengths[name]; found {
		return strconv.Itoa(values[family])
	}
	for i, n := range c.Nodes {
		server := n.Server[family]
		letter := "ABC"[i : i+1]
		switch name {
		case "node" + letter:
			return n.Name
		case "address" + letter:
			return n.Address[family].String()
		case "server" + letter:
			return server.String()
		case "serverNet" + letter:
			return netip.PrefixFrom(server, server.BitLen()).String()
		}
	}
	panic(fmt.Sprintf("the table of fields has the unknown variable $%s", name))
}

// Expand replaces the variables in a step.
func (c *Cluster) Expand(step string) string { return os.Expand(step, c.Value) }

// expandYAML replaces the variables in YAML. It quotes IPv6 addresses.
func (c *Cluster) expandYAML(text string) string {
	return os.Expand(text, func(name string) string {
		value := c.Value(name)
		if strings.Contains(value, ":") {
			return strconv.Quote(value)
		}
		return value
	})
}
