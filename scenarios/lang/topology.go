package lang

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// BackendList is the step that limits a scenario file to the named backends. It is written as `backends NAME…`.
type BackendList struct{ Names []string }

func (s BackendList) String() string { return text(s) }

func (s BackendList) syntax(x *syntax) Step {
	x.command("backends", "runs the file only on these backends; must be the first command")
	argList(x, &s.Names, "", func(v *string) part {
		return word("NAME", "", v, func(w string) error { _, err := oneOf(w, Backends...); return err })
	})
	return s
}

// Nodes is the step that creates the nodes of the cluster. It is written as `nodes NAME…`.
type Nodes struct{ Names []string }

func (s Nodes) String() string { return text(s) }

func (s Nodes) syntax(x *syntax) Step {
	x.command("nodes",
		"starts nodes; the k-th has 172.18.0.(10+k), fd00:18::(10+k), Pod CIDRs 10.10.k.0/24, fd00:10:k::/64")
	argList(x, &s.Names, "", func(v *string) part {
		// A node may be named like a keyword, such as controller. Other commands then refer to it as owner/IP.
		return word("NAME", "", v, func(w string) error {
			if slices.Contains(reservedNames, w) {
				return nil
			}
			return checkHostName(w)
		})
	})
	x.failIf(len(s.Names) > maxTotalNodes, "found %d nodes, allowed: at most %d", len(s.Names), maxTotalNodes)
	return s
}

// External is the step that adds a host outside the cluster.
type External struct {
	Name string
	// IPs are the host's addresses. If the list is empty, the backend assigns default addresses.
	IPs []netip.Addr
	// Net is the name of the host's network. The default is the subnet of the nodes.
	Net string
	// Serve lists the ports that the host listens on. The default is 8080/tcp and 8080/udp.
	Serve []PortProto
	// Next is the node that the host uses as next hop for addresses that no machine on its link has. The default is the
	// first node, and NoNode means no next hop.
	Next NodeRef
}

func (s External) String() string { return text(s) }

func (s External) syntax(x *syntax) Step {
	x.command("external",
		"adds a host outside the cluster, the k-th at 172.18.0.(100+k) and fd00:18::(100+k); "+
			"it sends packets for addresses that do not answer ARP to the node next")
	x.arg(hostName("NAME", "", &s.Name))
	next := node("next", &s.Next, NoNode)
	next.value = "N|none"
	next.usageText = ""
	x.options(
		listField("ip", "A,…", ",", &s.IPs, parseAnyIPs),
		hostName("net", "NET", &s.Net).withCheck(func(v *nameVisitor) { v.network(s.Net) }),
		servedPorts("serve", &s.Serve),
		next,
	)
	return s
}

// Network is the step that adds a subnet with a router: a VLAN on the nodes' uplinks, or a link of its own.
type Network struct {
	Name string
	CIDR netip.Prefix
	// VLAN is the network's VLAN ID, from 1 to 4094, or 0 for a network on a link of its own.
	VLAN int
	// Nodes lists the nodes whose second card is in the network, separated by commas. It is a string so that a Network
	// is comparable; see NodeNames.
	Nodes string
	// DefaultRoute is the card, eth0 or eth1, by which the default route of these nodes leads to the network's router.
	// If it is empty, the nodes get no default route.
	DefaultRoute string
	// Gateway, if valid, is the address of the router. The network is then on the nodes' uplinks even without a VLAN,
	// and its router reaches every external host.
	Gateway netip.Addr
}

// NodeNames returns the names of the nodes whose second card is in the network.
func (s Network) NodeNames() []string {
	if s.Nodes == "" {
		return nil
	}
	return strings.Split(s.Nodes, ",")
}

// RunsOnRealNodes reports whether the backends with real nodes can build the network. They build a network with a
// Gateway only if it is a VLAN whose router has the first address.
func (s Network) RunsOnRealNodes() bool {
	return !s.Gateway.IsValid() || (s.VLAN != 0 && s.Gateway == s.CIDR.Masked().Addr().Next())
}

func (s Network) String() string { return text(s) }

func (s Network) syntax(x *syntax) Step {
	x.command("network",
		"adds a subnet with a router at its first address: a VLAN on the nodes' uplinks, or a link of its own, "+
			"to which nodes connects their card eth1")
	x.arg(hostName("NET", "", &s.Name))
	members := word("nodes", "N,…", &s.Nodes, checkNodeList).withCheck(func(v *nameVisitor) {
		for _, name := range s.NodeNames() {
			v.node(NodeRef{Name: name})
		}
	})
	x.options(required(network("cidr", &s.CIDR)), number("vlan", &s.VLAN, 1, 4094), members,
		choice("default-route", &s.DefaultRoute, cards...), ipAddress("gateway", &s.Gateway))
	x.failIf(s.Gateway.IsValid() && s.Nodes != "", "found gateway and nodes, allowed: one of them")
	x.failIf(s.Gateway.IsValid() && !s.CIDR.Contains(s.Gateway), "found a gateway outside cidr, allowed: one inside")
	x.failIf(s.VLAN != 0 && s.Nodes != "", "found vlan and nodes, allowed: one of them")
	x.failIf(s.DefaultRoute != "" && s.Nodes == "", "default-route needs nodes=N,…")
	return s
}

// cards are the names of the network cards of a node or a router.
var cards = []string{"eth0", "eth1"}

// checkNodeList returns an error unless list consists of the names of different nodes, separated by commas.
func checkNodeList(list string) error {
	names := strings.Split(list, ",")
	for i, name := range names {
		if err := checkHostName(name); err != nil {
			return err
		}
		if slices.Contains(names[:i], name) {
			return fmt.Errorf("%s is given twice", name)
		}
	}
	return nil
}

// KeyChange describes one change to a node's labels or annotations: Key is set to Value, or removed if Remove is true.
type KeyChange struct {
	Key, Value string
	Remove     bool
}

// keyChange describes one argument of the label or annotate command, which is stored in *c. KEY=VALUE sets a label or
// annotation, and KEY- removes it.
func keyChange(c *KeyChange, annotation bool) part {
	return part{
		name: "KEY=VALUE|KEY-", omitNameInErrors: true,
		read: func(_, w string) error {
			var set bool
			if !annotation {
				w = strings.TrimPrefix(w, "label:") // the prefix is accepted, but never needed here
			}
			c.Key, c.Value, set = strings.Cut(w, "=")
			if !set {
				c.Key, c.Remove = strings.CutSuffix(w, "-")
				if !c.Remove {
					return fmt.Errorf("found %q, allowed: KEY=VALUE, KEY-", w)
				}
			}
			return checkLabel(c.Key, c.Value, annotation)
		},
		text: func() string { return c.Key },
		write: func(p *printer, _ []part) {
			if c.Remove {
				p.word(c.Key + "-")
				return
			}
			p.raw(quoteOption(c.Key, "=", c.Value))
		},
	}
}

// Label is the step that sets and removes labels of a node.
type Label struct {
	Node    NodeRef
	Changes []KeyChange
}

func (s Label) String() string { return text(s) }

func (s Label) syntax(x *syntax) Step {
	x.command("label", "sets and removes labels of a node")
	x.arg(labelTarget(x, &s.Node))
	argList(x, &s.Changes, "", func(c *KeyChange) part { return keyChange(c, false) })
	return s
}

// Annotate is the step that sets and removes annotations of a node.
type Annotate struct {
	Node    NodeRef
	Changes []KeyChange
}

func (s Annotate) String() string { return text(s) }

func (s Annotate) syntax(x *syntax) Step {
	x.command("annotate", "sets and removes annotations of a node")
	x.arg(labelTarget(x, &s.Node))
	argList(x, &s.Changes, "", func(c *KeyChange) part { return keyChange(c, true) })
	return s
}

// labelTarget describes the first argument of the label and annotate commands. It is written as node/NAME, and stored
// in *v.
func labelTarget(x *syntax, v *NodeRef) part {
	p := node("node/N", v)
	p.read = func(_, w string) error {
		addr, err := ParseAddress(w)
		*v = addr.Node
		if err == nil && addr.Kind == AddrNode {
			return nil
		}
		if next := x.peek(); (w == "node" || w == "nodes") && checkHostName(next) == nil { // as for kubectl
			x.in.pos++
			return fmt.Errorf("found %q, allowed: one word; did you mean %q?", w+" "+next, "node/"+next)
		}
		meant := ""
		if slices.Contains(x.in.nodes, w) {
			meant = fmt.Sprintf("; did you mean %q?", "node/"+w)
		}
		return fmt.Errorf("found %q, allowed: node/N%s", w, meant)
	}
	p.text = func() string { return "node/" + v.String() }
	return p
}
