package lang

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"towtank/scenarios/runner/balancer"
)

// FlowOptions are the properties of the packets of a connection.
type FlowOptions struct {
	// SPort is the source port. 0 selects the client's next unused port, starting at 40000.
	SPort uint16
	// Size is the length of each IP packet in bytes; 0 stands for the smallest possible.
	Size int
	// DF forbids fragmentation.
	DF bool
	// Family is v4 or v6. The default is the family of the target's first address.
	Family string
	// Next is the node that the sender, an external host, uses as next hop. By default, the host's own routes decide.
	Next NodeRef
}

// parts describes the options sport, size, df, family and next, which are stored in f. It appends extraOptions to them.
// If a step sets next=, the name check reports an error unless *sender is an external host or an IP address.
func (f *FlowOptions) parts(sender *Address, extraOptions ...part) []part {
	return append([]part{
		field("sport", "N", &f.SPort, parsePort, func(n uint16) string { return fmt.Sprint(n) }),
		packetSize(&f.Size),
		flag("df", &f.DF),
		choice("family", &f.Family, "v4", "v6"),
		node("next", &f.Next).withCheck(func(v *nameVisitor) {
			v.node(f.Next)
			if !f.Next.IsZero() && sender.Kind != AddrExternal && sender.Kind != AddrIP {
				v.failf("next=%s is for external hosts, found FROM %s", f.Next, sender)
			}
		}),
	}, extraOptions...)
}

func packetSize(v *int) part { return number("size", v, 28, 65535) }

// arrow is the word between the source and the target of a command.
const arrow = "->"

// sourceAndTarget describes the three arguments "FROM -> TO" of a traffic command. The sender is stored in *from, and
// the destination in *to.
func sourceAndTarget(from *Address, to *Target) []part {
	sender := address("FROM", from)
	read := sender.read
	sender.read = func(op, w string) error {
		err := read(op, w)
		switch from.Kind {
		case AddrService, AddrLB, AddrNodePort:
			return fmt.Errorf("found %q, allowed: NS/POD, backend/NAME, node/N, gateway/N, egress/NAME, an external "+
				"host, or an IP address that one of them has", from)
		}
		return err
	}
	target := field("TO", "", to, ParseTarget, Target.String)
	target.usageText = "TO[:PORT[/PROTO]]"
	return []part{sender, literal(arrow), target.withCheck(func(v *nameVisitor) { v.address(to.Address) })}
}

// Probe is the step that opens one or more new connections, checks their results, and closes them.
type Probe struct {
	From Address
	To   Target
	Flow FlowOptions
	// Count is the number of connections; 0 stands for 1.
	Count int
	// As is a name for the probe, so that later steps can refer to it by same-as and backend/NAME.
	As     string
	Expect *Expect
}

func (s Probe) String() string { return text(s) }

func (s Probe) syntax(x *syntax) Step {
	x.command("probe",
		"opens a connection, checks it and closes it; PROTO is tcp, udp, sctp or http; TO/icmp sends a ping")
	x.arg(sourceAndTarget(&s.From, &s.To)...)
	as := word("as", "NAME", &s.As, checkName)
	as.declare = func(v *nameVisitor) { v.probe(s.As) }
	x.options(s.Flow.parts(&s.From, number("count", &s.Count, 1, maxCount), as)...)
	x.expect(&s.Expect, "ok", "drop", "reject", "denied", "backend", "backends", "source", "to", "via", "reply-via",
		"tunnel", "sticky", "same-as", "http")
	x.failIf(s.Expect != nil && s.Expect.HTTP != nil && s.To.Proto != ProtoHTTP,
		"expect http= needs a target with /http, found %s", s.To)
	return s
}

// Open is the step that opens a named connection and leaves it open, so that later send steps can use it.
type Open struct {
	Name   string
	From   Address
	To     Target
	Flow   FlowOptions
	Expect *Expect
}

func (s Open) String() string { return text(s) }

func (s Open) syntax(x *syntax) Step {
	x.command("open", "opens a named connection that stays open")
	x.arg(connectionName("open", &s.Name, (*nameVisitor).open))
	x.arg(sourceAndTarget(&s.From, &s.To)...)
	x.options(s.Flow.parts(&s.From)...)
	x.expect(&s.Expect, "ok", "reject", "backend", "source", "to", "via", "reply-via", "tunnel", "same-as")
	return s
}

// connectionName describes the argument that names a connection or stream, and is stored in *v. The parameter command
// is "open" for a connection, and "stream" for a stream. The function action tells the name checker whether the step
// opens, uses or closes the name.
func connectionName(command string, v *string, action func(v *nameVisitor, command, name string)) part {
	p := word("NAME", "", v, checkName)
	p.declare = func(c *nameVisitor) { action(c, command, *v) }
	return p
}

// Close is the step that closes a connection that an open step has opened.
type Close struct{ Name string }

func (s Close) String() string { return text(s) }

func (s Close) syntax(x *syntax) Step {
	x.command("close", "closes a connection")
	x.arg(connectionName("open", &s.Name, (*nameVisitor).closeOpen))
	return s
}

// Send is the step that sends packets on a connection that an open step has opened.
type Send struct {
	Name string
	// Count is the number of packets; 0 stands for 1.
	Count int
	// Size is the length of each IP packet in bytes; 0: as small as possible.
	Size   int
	DF     bool
	Expect *Expect
	// FromServer reverses the direction: the server sends, and Expect applies to what the client receives.
	FromServer bool
}

func (s Send) String() string { return text(s) }

func (s Send) syntax(x *syntax) Step {
	x.command("send", "sends on an open connection")
	x.arg(connectionName("open", &s.Name, (*nameVisitor).useOpen))
	x.options(number("count", &s.Count, 1, maxCount), packetSize(&s.Size), flag("df", &s.DF),
		boolChoice("from", &s.FromServer, true, "server"))
	x.failIf(s.FromServer && (s.Size != 0 || s.DF), "from=server takes neither size nor df")
	x.expect(&s.Expect, "ok", "drop", "reset", "backend", "source", "to", "via", "reply-via", "tunnel")
	return s
}

// Stream is the step that starts to send a packet at a fixed interval, until a stream-stop step. By default, each
// packet opens a new connection.
type Stream struct {
	Name  string
	From  Address
	To    Target
	Every time.Duration
	// OneFlow sends all packets on one connection, instead of making a new one each time.
	OneFlow bool
	Flow    FlowOptions
	// Balancer is the cloud load balancer through which the connections go, as PRESET[,KEY=VALUE…], or "" for none.
	Balancer string
}

func (s Stream) String() string { return text(s) }

func (s Stream) syntax(x *syntax) Step {
	x.command("stream", "opens a connection at each interval D; flow=one sends on a single connection; "+
		"balancer is one of "+strings.Join(balancer.Names(), ", "))
	x.arg(connectionName("stream", &s.Name, (*nameVisitor).open))
	x.arg(sourceAndTarget(&s.From, &s.To)...)
	x.options(slices.Concat([]part{
		required(duration("every", "D", &s.Every, time.Millisecond)),
		boolChoice("flow", &s.OneFlow, true, "one"),
		word("balancer", "PRESET[,KEY=VALUE…]", &s.Balancer, checkBalancer),
	}, s.Flow.parts(&s.From))...)
	x.failIf(s.Flow.SPort != 0 && !s.OneFlow, "sport=%d needs flow=one: every beat is a new connection", s.Flow.SPort)
	if s.Balancer != "" {
		isService := s.To.Kind == AddrLB && s.To.Proto != ProtoICMP && s.To.Proto != ProtoHTTP
		x.failIf(!isService, "balancer needs a target lb/NS/NAME[:PORT], found %s", s.To)
		x.failIf(s.From.Kind != AddrExternal, "balancer needs an external host as FROM, found %s", s.From)
		x.failIf(s.OneFlow, "found balancer and flow=one, allowed: one of them; only new connections are modelled")
		x.failIf(!s.Flow.Next.IsZero(), "found balancer and next, allowed: one of them; the balancer chooses the node")
	}
	return s
}

func checkBalancer(text string) error {
	_, err := balancer.ParseSpec(text)
	return err
}

// StreamStop is the step that stops a stream, and checks the stream's packets against Expect.
type StreamStop struct {
	Name   string
	Expect *StreamExpect
}

func (s StreamStop) String() string { return text(s) }

func (s StreamStop) syntax(x *syntax) Step {
	x.command("stream-stop", "stops a stream, and checks every packet against the expectations")
	x.arg(connectionName("stream", &s.Name, (*nameVisitor).closeOpen))
	expect(x, &s.Expect, func(e *StreamExpect) []part {
		return []part{
			bound("lost", &e.Lost),
			bound("arrived", &e.Arrived),
			durationLimit("outage", &e.Outage),
			addressMatch("source", &e.Source),
			backendMatch(&e.Backend),
		}
	})
	return s
}

// Inject is the step that sends one raw packet.
type Inject struct {
	// From is a Pod (AddrPod, AddrBackend) or an external host (AddrExternal).
	From Address
	// Fields are the fields of the packet, by their names in OVS.
	Fields []KeyValue
	Expect *Expect
}

func (s Inject) String() string { return text(s) }

func (s Inject) syntax(x *syntax) Step {
	x.command("inject", "sends one raw packet; fields have their Open vSwitch names")
	from := address("NS/POD|NAME", &s.From)
	read := from.read
	from.read = func(op, w string) error {
		err := read(op, w)
		if ns, name, podErr := parseNamespaced(w); podErr == nil && s.From.Kind != AddrBackend {
			s.From = Address{Kind: AddrPod, Namespace: ns, Name: name} // here node/x and egress/x are Pods
		}
		if err == nil && s.From.Kind != AddrPod && s.From.Kind != AddrBackend && s.From.Kind != AddrExternal {
			err = fmt.Errorf("found %q, allowed: NS/POD, backend/NAME, an external host", w)
		}
		return err
	}
	x.arg(from.withCheck(func(v *nameVisitor) {
		if ns := s.From.Namespace; slices.Contains(addressWords, ns) && !v.c.namespaces[ns] {
			v.failf("found %q, allowed: NS/POD, backend/NAME, an external host", s.From)
			return
		}
		v.address(s.From)
	}))
	x.options(settings("FIELD=VALUE…", &s.Fields, rawFields())...)
	x.require(len(s.Fields) > 0, "FIELD=VALUE")
	why := contradiction(s.Fields)
	x.failIf(why != "", "%s", why)
	x.expect(&s.Expect, "ok", "drop")
	return s
}
