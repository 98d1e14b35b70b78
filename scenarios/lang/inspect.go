package lang

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/sim/kube/resources"
)

// ExpectOwner is the step that checks which node currently has an IP address, such as an Egress IP.
type ExpectOwner struct {
	IP netip.Addr
	// Of lists the acceptable nodes. Exactly one node must have the address, and it must be in the list. NoNode accepts
	// that no node has the address, and AnyNode accepts any single node.
	Of []NodeRef
	// As is a name under which later steps find the node that holds the address now.
	As string
}

func (s ExpectOwner) String() string { return text(s) }

// Nodes returns the nodes as a scenario writes them.
func (s ExpectOwner) Nodes() string { return join(s.Of, "|") }

func (s ExpectOwner) syntax(x *syntax) Step {
	x.command("expect-owner",
		"checks that exactly one of these nodes holds the address (any: any one node; none: no node); "+
			"as names the holder for later lines")
	x.arg(ipAddress("IP", &s.IP))
	x.options(required(nodes("node", "N[|N…]|none|any", "|", &s.Of, NoNode, AnyNode)), keptNode(&s.As))
	x.failIf(s.As != "" && slices.Contains(s.Of, NodeRef{Name: NoNode}), "as: node=none leaves no node to name")
	return s
}

// FieldMatch is an expectation about one field of an object or record: PATH=A|B, or PATH!=A|B if Not is set.
type FieldMatch struct {
	Path string
	Not  bool
	// Of are the values. An empty one stands for a field that is empty or absent.
	Of []string
}

// ExpectStatus is the step that checks fields of Kubernetes objects.
type ExpectStatus struct {
	// Object names the object; the name * stands for all objects of the kind.
	Object ObjectRef
	Fields []FieldMatch
	// Count is how many objects must match. If it is nil, all selected objects must match, and there must be at least
	// one.
	Count *int
}

func (s ExpectStatus) String() string { return text(s) }

func (s ExpectStatus) syntax(x *syntax) Step {
	x.command("expect-status",
		"checks fields of an object, such as condition.T=True; an empty VALUE matches an absent field")
	x.arg(object(&s.Object, "*")...)
	x.options(fieldMatches(&s.Fields), count("count", &s.Count))
	x.require(len(s.Fields) > 0 || s.Count != nil, "PATH=VALUE or count=N")
	return s
}

// fieldMatches describes how expectations of the form PATH=VALUE or PATH!=VALUE are parsed into *v and printed. It
// takes every option that the command does not otherwise know.
func fieldMatches(v *[]FieldMatch) part {
	return part{
		value: "PATH=VALUE…", ops: "= !=",
		readUnknown: func(_ []part, path, op, value string) error {
			*v = append(*v, FieldMatch{path, op == "!=", strings.Split(value, "|")})
			if path == "" {
				return fmt.Errorf("found %q, allowed: PATH=VALUE, PATH!=VALUE, count=N", op+value)
			}
			return nil
		},
		write: func(p *printer, _ []part) {
			for _, f := range *v {
				p.raw(quoteOption(f.Path, equalOrNot(f.Not), strings.Join(f.Of, "|")))
			}
		},
	}
}

// ExpectEvent is the step that checks that a Kubernetes Event was recorded.
type ExpectEvent struct {
	Object ObjectRef
	Reason string
	// Count is how often it must have been recorded; nil: at least once.
	Count *int
}

func (s ExpectEvent) String() string { return text(s) }

func (s ExpectEvent) syntax(x *syntax) Step {
	x.command("expect-event", "checks that an Event was recorded")
	x.arg(object(&s.Object)...)
	x.options(required(word("reason", "R", &s.Reason, notEmpty)), count("count", &s.Count))
	return s
}

// Mark is the step that resets the counts of the agents' writes. Later expect-writes steps count only the writes after
// it.
type Mark struct{}

func (s Mark) String() string { return text(s) }

func (s Mark) syntax(x *syntax) Step {
	x.command("mark", "sets the point from which expect-writes counts")
	return s
}

// unitKinds lists the Kubernetes kinds that the option unit=KIND/NAME accepts. That option selects an agent's flows,
// routes and rules for one object.
var unitKinds = []string{"pod", "service", "egress", "node"}

// parseUnit parses the value of the option unit=, which names a Kubernetes object: pod/NS/NAME, service/NS/NAME,
// egress/NAME or node/NAME.
func parseUnit(s string) (ObjectRef, error) {
	kind, name, ok := strings.Cut(s, "/")
	if !ok {
		return ObjectRef{}, fmt.Errorf("found %q, allowed: pod/NS/NAME, service/NS/NAME, egress/NAME, node/NAME", s)
	}
	kind = strings.ToLower(kind)
	if !slices.Contains(unitKinds, kind) {
		return ObjectRef{}, fmt.Errorf("unknown kind %q%s allowed: %s", kind, hint(kind, unitKinds),
			strings.Join(unitKinds, ", "))
	}
	// Unlike elsewhere, the namespace cannot be left out.
	if resources.Named(kind).Namespaced && !strings.Contains(name, "/") {
		return ObjectRef{}, fmt.Errorf("%s: found %q, allowed: NAMESPACE/NAME", kind, name)
	}
	return parseObject(kind, name)
}

// unitText formats the object u as the value of the option unit=, such as service/default/web.
func unitText(u ObjectRef) string { return u.Kind + "/" + u.String() }

// ExpectWrites is the step that checks how many writes an agent has made to OVS, the host and the Kubernetes API since
// the last mark step.
type ExpectWrites struct {
	// Node may also be AllNodes.
	Node NodeRef
	// Unit, if set, limits the count to the writes for this Kubernetes object.
	Unit ObjectRef
	// Switch, Host, API and PacketIn are the expected counts of writes to OVS, the host and the API, and of packet-ins.
	// A nil Bound accepts any count.
	Switch, Host, API, PacketIn *Bound
}

func (s ExpectWrites) String() string { return text(s) }

func (s ExpectWrites) syntax(x *syntax) Step {
	x.command("expect-writes", "checks the number of writes since mark: exactly N, or at most N")
	x.arg(agentSelector(&s.Node))
	x.options(unit(&s.Unit),
		bound("switch", &s.Switch), bound("host", &s.Host), bound("api", &s.API), bound("packet-in", &s.PacketIn))
	x.require(s.Switch != nil || s.Host != nil || s.API != nil || s.PacketIn != nil,
		"switch=, host=, api= or packet-in=")
	return s
}

// ExpectClean is the step that checks that a node has its agent's desired state, and no leftovers.
type ExpectClean struct {
	// Node may also be AllNodes.
	Node NodeRef
}

func (s ExpectClean) String() string { return text(s) }

func (s ExpectClean) syntax(x *syntax) Step {
	x.command("expect-clean", "checks that the node has the agent's desired state, and no leftovers")
	x.arg(node("N", &s.Node, AllNodes))
	return s
}

// ExpectObjects is the step that checks how many flows, routes and rules a node has for one Kubernetes object. The
// field Unit names that object.
type ExpectObjects struct {
	Node  NodeRef
	Unit  ObjectRef
	Count int
}

func (s ExpectObjects) String() string { return text(s) }

func (s ExpectObjects) syntax(x *syntax) Step {
	x.command("expect-objects", "checks how many flows, routes and rules the node has for one Kubernetes object")
	x.arg(node("N", &s.Node))
	x.options(required(unit(&s.Unit)), required(number("count", &s.Count, 0, maxCount)))
	return s
}

// ExpectDump is the step that checks whether Text occurs in a text dump of a node's switch or host state.
type ExpectDump struct {
	Node NodeRef
	// Where is host or switch.
	Where string
	// Lacks is set if the dump must not have the text.
	Lacks bool
	Text  string
}

func (s ExpectDump) String() string { return text(s) }

func (s ExpectDump) syntax(x *syntax) Step {
	x.command("expect-dump", "checks the node's dump for a text; use it only for state that a host command added")
	x.arg(node("N", &s.Node), choice("", &s.Where, "host", "switch"), boolChoice("", &s.Lacks, false, "has", "lacks"),
		word(`"TEXT"`, "", &s.Text, notEmpty))
	return s
}

// Trace is the step that sends a packet and prints its path.
type Trace struct {
	From Address
	To   Target
	Flow FlowOptions
}

func (s Trace) String() string { return text(s) }

func (s Trace) syntax(x *syntax) Step {
	x.command("trace", "prints the path of a packet")
	x.arg(sourceAndTarget(&s.From, &s.To)...)
	x.options(s.Flow.parts(&s.From)...)
	return s
}

// Dump is the step that prints the state of a node.
type Dump struct {
	Node NodeRef
	// What is switch, host or store; empty: all.
	What string
}

func (s Dump) String() string { return text(s) }

func (s Dump) syntax(x *syntax) Step {
	x.command("dump", "prints the state of a node's switch or host, or its agent's desired state (store)")
	x.arg(node("N", &s.Node))
	x.optionalArg(choice("", &s.What, "switch", "host", "store"))
	return s
}

// Get is the step that prints API objects, like kubectl get.
type Get struct {
	// Object selects the objects; an empty name selects all objects of the kind. With On, a Service can also be given
	// as ADDRESS:PORT/PROTOCOL.
	Object ObjectRef
	YAML   bool
	// On, if set, prints that node's endpoints and flows for the Service. From is the client to show them for; the
	// default is a Pod on that node.
	On   NodeRef
	From Address
}

func (s Get) String() string { return text(s) }

func (s Get) syntax(x *syntax) Step {
	x.command("get", "prints objects like kubectl get; on=N prints that node's endpoints and flows for a Service")
	x.arg(objectKind(&s.Object))
	x.optionalArg(serviceAddress(objectName(&s.Object), &s.Object), "yaml")
	x.options(flag("yaml", &s.YAML), node("on", &s.On), address("from", &s.From))
	x.failIf(!s.On.IsZero() && (s.Object.Kind != "service" || s.Object.Name == ""),
		"on: found %s, allowed: only with the name of a Service, or an address of it", s.On)
	x.failIf(!s.On.IsZero() && s.YAML, "yaml: not with on=%s", s.On)
	x.failIf(s.On.IsZero() && s.From != Address{}, "from: found %s, allowed: only with on=N", s.From)
	x.failIf(s.On.IsZero() && strings.Contains(s.Object.Name, ":"),
		"found the address %s: a node knows whose it is, which on=N names", s.Object.Name)
	return s
}

// serviceAddress extends the parser of an object's name, given as the first argument. If the kind in *v is "service",
// the returned parser also accepts ADDRESS:PORT/PROTOCOL in place of the name.
func serviceAddress(name part, v *ObjectRef) part {
	read := name.read
	name.read = func(key, w string) error {
		address, _, _ := strings.Cut(w, "/")
		if _, err := netip.ParseAddrPort(address); err != nil || v.Kind != "service" {
			return read(key, w)
		}
		v.Name = w
		return nil
	}
	return name
}

// Keep is the step that disables the cleanup at the end of the scenario file. That cleanup deletes the workloads and
// the network objects, and checks that nothing is left on the nodes.
type Keep struct{}

func (s Keep) String() string { return text(s) }

func (s Keep) syntax(x *syntax) Step {
	x.command("keep", "skips the cleanup and its checks at the end of the file")
	return s
}
