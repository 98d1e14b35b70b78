package lang

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// Agent is the step that stops, kills, starts, pauses or resumes the agent of a node, all agents, or the controller.
type Agent struct {
	// Node may also be Controller or AllNodes.
	Node NodeRef
	Op   string
}

func (s Agent) String() string { return text(s) }

func (s Agent) syntax(x *syntax) Step {
	x.command("agent",
		"controls the agent: stop is graceful, kill is not, pause freezes it; antrea leaves the node as Antrea would")
	x.arg(agentSelector(&s.Node))
	x.verb(&s.Op, "stop|kill|start|restart|pause|resume|antrea")
	return s
}

// Protocol is a retired step. It restarts the agent of a node, and ignores Level.
type Protocol struct {
	// Node is the node whose agent restarts, or AllNodes.
	Node  NodeRef
	Level string
}

func (s Protocol) String() string { return text(s) }

func (s Protocol) syntax(x *syntax) Step {
	x.command("protocol", "is retired, and only restarts the agent")
	x.arg(node("N", &s.Node, AllNodes), choice("", &s.Level, "2", "3", "4"))
	return s
}

// OVS is the step that kills, starts or restarts ovs-vswitchd on a node.
type OVS struct {
	Node NodeRef
	Op   string
}

func (s OVS) String() string { return text(s) }

func (s OVS) syntax(x *syntax) Step {
	x.command("ovs", "controls ovs-vswitchd; a restart loses flows, groups and meters, but keeps the database")
	x.arg(node("N", &s.Node))
	x.verb(&s.Op, "restart|kill|start|restore")
	return s
}

// NodeDown is the step that powers off a node. With Silent, it only kills the node's agent.
type NodeDown struct {
	Node NodeRef
	// Silent kills only the agent. The kernel keeps its addresses and flows, and answers ARP.
	Silent bool
	// As is a name under which later steps find the node, even if Node is owner/IP and the address has moved.
	As string
}

func (s NodeDown) String() string { return text(s) }

func (s NodeDown) syntax(x *syntax) Step {
	x.command("node-down", "powers off a node; with silent, only its agent dies; as names the node for later lines")
	x.arg(node("N", &s.Node))
	x.options(flag("silent", &s.Silent), keptNode(&s.As))
	return s
}

// NodeUp is the step that boots a node.
type NodeUp struct {
	Node NodeRef
	// IPs are the node's new transport addresses. If it is empty, the node keeps its addresses.
	IPs []netip.Addr
	// LostDELs makes the container runtime send no CNI DEL for the containers of the previous boot.
	LostDELs bool
}

func (s NodeUp) String() string { return text(s) }

func (s NodeUp) syntax(x *syntax) Step {
	x.command("node-up", "boots a node; only the Open vSwitch database and the IPAM files survive")
	x.arg(node("N", &s.Node))
	x.options(ips("ip", &s.IPs), flag("lost-dels", &s.LostDELs))
	return s
}

// Partition is the step that splits the network into groups of machines that cannot reach each other.
type Partition struct {
	// Groups cannot reach each other. Their members are nodes, external hosts, routers, cards such as n1/eth1, and API.
	// AllNodes stands for all others.
	Groups [][]NodeRef
}

func (s Partition) String() string { return text(s) }

func (s Partition) syntax(x *syntax) Step {
	x.command("partition",
		"splits the network into groups: comma-separated nodes, external hosts, routers (NET), cards (N/eth1) and "+
			"api; * is all others")
	argList(x, &s.Groups, "|", func(g *[]NodeRef) part {
		return listField("G", "", ",", g, parseGroup).withCheck(func(v *nameVisitor) {
			for _, n := range *g {
				v.machine(n)
			}
		})
	})
	seen := map[NodeRef]bool{}
	for _, g := range s.Groups {
		for _, n := range g {
			x.failIf(seen[n], "%s is in two groups", n)
			seen[n] = true
		}
	}
	for _, n := range slices.Concat(s.Groups...) {
		name, _, isCard := strings.Cut(n.Name, "/")
		x.failIf(isCard && seen[NodeRef{Name: name}], "%s is named twice, because %s stands for all its cards", n, name)
	}
	x.require(len(s.Groups) > 1, "a second group after |")
	return s
}

// parseGroup parses one group of a partition.
func parseGroup(list string) (group []NodeRef, err error) {
	for w := range strings.SplitSeq(list, ",") {
		member, err := parseMachine(w, API, AllNodes)
		if err != nil {
			return nil, err
		}
		group = append(group, member)
	}
	return group, nil
}

// Heal is the step that ends a network partition.
type Heal struct{}

func (s Heal) String() string { return text(s) }

func (s Heal) syntax(x *syntax) Step {
	x.command("heal", "ends the partition")
	return s
}

// Loss is the step that makes the network drop a percentage of the packets between two machines.
type Loss struct {
	A, B NodeRef
	// Percent of the packets, 0 to 100.
	Percent int
	// OneWay limits the loss to the packets from A to B.
	OneWay bool
}

func (s Loss) String() string { return text(s) }

func (s Loss) syntax(x *syntax) Step {
	x.command("loss", "drops a share of the packets between two nodes, external hosts, routers or cards")
	percent := number("PERCENT", &s.Percent, 0, 100)
	read := percent.read
	percent.read = func(op, w string) error { return read(op, strings.TrimSuffix(w, "%")) }
	x.arg(machine("A", &s.A), machine("B", &s.B), percent)
	x.options(flag("one-way", &s.OneWay))
	return s
}

// Clock is the step that skews the wall clock of a node.
type Clock struct {
	Node NodeRef
	// Skew is added to the node's wall clock; it may be negative.
	Skew time.Duration
}

func (s Clock) String() string { return text(s) }

func (s Clock) syntax(x *syntax) Step {
	x.command("clock", "shifts the node's wall clock by D")
	x.arg(node("N", &s.Node))
	x.options(required(duration("skew", "D", &s.Skew, -maxDuration)))
	return s
}

// Watch is the step that delays or loses the watch events that an agent gets from the API server. With the operation
// "release", it resumes their delivery.
type Watch struct {
	// Node may also be Controller or AllNodes.
	Node NodeRef
	// Op is hold, close, lag or release.
	Op string
	// Kinds lists the affected kinds, in lower case. If it is empty, all kinds that the agent watches are affected.
	Kinds []string
	// Count is how many events release delivers; 0: all.
	Count int
}

func (s Watch) String() string { return text(s) }

func (s Watch) syntax(x *syntax) Step {
	x.command("watch",
		"hold queues API events, close loses them, lag also serves stale lists; release resumes the watch")
	x.arg(agentSelector(&s.Node))
	x.verb(&s.Op, "hold|close|lag", "release")
	if s.Op == "release" {
		x.options(watchedKindList(&s.Kinds), number("count", &s.Count, 1, maxCount))
	} else {
		x.options(watchedKindList(&s.Kinds))
	}
	return s
}

// watchedKindList describes how the list of Kubernetes kinds in a watch command is parsed into *v and printed. It
// accepts only kinds that agents or the controller watch.
func watchedKindList(v *[]string) part {
	return part{
		value: "KIND…",
		readUnknown: func(_ []part, w, _, _ string) error {
			kind, err := parseKind(w, watchedKinds)
			if err == nil && slices.Contains(*v, kind) {
				err = fmt.Errorf("%s is given twice", kind)
			}
			*v = append(*v, kind)
			return err
		},
		write: func(p *printer, _ []part) { p.word(*v...) },
	}
}

// effects lists the classes of agent operations that a fail step can make fail. They are the valid values of
// Fail.Effect.
var effects = []string{
	"switch", "ports", "meters", "flush", "iptables", "ipset", "route", "address", "link", "ipam", "api-status",
	"api-get", "announce", "dump-conntrack", "any",
}

// Fail is the step that injects failures into an agent's operations on its node or on the API server. With Clear, it
// removes the injected faults instead.
type Fail struct {
	// Node may also be Controller or AllNodes.
	Node  NodeRef
	Clear bool
	// Effect is the class of operations that fail, such as "route", or "any" for all classes.
	Effect string
	// Skip is the number of matching operations that succeed before the first failure.
	Skip int
	// Count is the number of operations that fail. 0 means one, or, in mode late, all until the fault is cleared.
	Count int
	// Mode is refuse (also if empty), timeout, lost-reply, conflict, late, die or die-after.
	Mode string
}

func (s Fail) String() string { return text(s) }

func (s Fail) syntax(x *syntax) Step {
	x.command("fail",
		"lets skip operations succeed, then makes count of them fail. EFFECT: "+strings.Join(effects, ", "))
	x.arg(agentSelector(&s.Node))
	s.Clear = x.isSecondForm(func() bool { return x.peek() == "clear" }, s.Clear)
	if s.Clear {
		x.arg(literal("clear"))
		return s
	}
	x.arg(word("EFFECT", "", &s.Effect,
		func(w string) error { _, err := oneOf(w, append(slices.Clip(effects), "clear")...); return err }))
	x.options(
		number("skip", &s.Skip, 0, maxCount),
		number("count", &s.Count, 1, maxCount),
		choice("mode", &s.Mode, "refuse", "timeout", "lost-reply", "conflict", "late", "die", "die-after"),
	)
	x.failIf(s.Mode == "late" && s.Effect != "ports", "mode=late is for ports (no ofport until clear), found %s",
		s.Effect)
	x.failIf(s.Mode == "conflict" && s.Effect != "api-status" && s.Effect != "any",
		"mode=conflict is for api-status, found %s", s.Effect)
	return s
}

// Host is the step that runs a command, such as ip or iptables, on a node or in a Pod. Exactly one of Node and Pod is
// set.
type Host struct {
	Node NodeRef
	Pod  PodRef
	// Text is the command as it would be typed.
	Text string
}

func (s Host) String() string { return text(s) }

func (s Host) syntax(x *syntax) Step {
	x.command("host", "runs ip, iptables, ipset, sysctl, conntrack, ovs-vsctl or ovs-ofctl on a node or in a Pod")
	where := part{
		name: "N|NS/POD", omitNameInErrors: true,
		read: func(_, w string) (err error) {
			if strings.Contains(w, "/") && !strings.HasPrefix(w, "owner/") {
				s.Pod, err = parsePod(w)
			} else {
				s.Node, err = plainNode(w)
			}
			return err
		},
		text: func() string {
			if s.Pod.IsZero() {
				return s.Node.String()
			}
			return s.Pod.String()
		},
		check: func(v *nameVisitor) { v.node(s.Node); v.pod(s.Pod) },
	}
	x.arg(where, literal(":"))
	x.rest("COMMAND", &s.Text, func(w string) error {
		if w == "" {
			return fmt.Errorf("COMMAND is missing")
		}
		return nil
	})
	return s
}

// HostAddress is the step that adds or deletes an IP address of a node's uplink interface.
type HostAddress struct {
	Node NodeRef
	// Op is add or del.
	Op string
	IP netip.Addr
	// Bits is the prefix length. 0 means the full length of the address.
	Bits int
}

func (s HostAddress) String() string { return text(s) }

func (s HostAddress) syntax(x *syntax) Step {
	x.command("address", "adds or deletes an address on the node's uplink")
	x.arg(node("N", &s.Node))
	x.verb(&s.Op, "add|del")
	x.arg(part{
		name: "IP[/LEN]",
		read: func(_, w string) (err error) {
			ip, bits, hasBits := strings.Cut(w, "/")
			if s.IP, err = parseIP(ip); err == nil && hasBits {
				s.Bits, err = parseInt(bits, 1, s.IP.BitLen())
			}
			return err
		},
		text: func() string {
			if s.Bits == 0 {
				return s.IP.String()
			}
			return fmt.Sprintf("%s/%d", s.IP, s.Bits)
		},
	})
	return s
}
