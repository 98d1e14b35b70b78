package spec

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Option is an argument of a traffic step such as Probe. It either controls how packets are sent, or adds an
// expectation.
type Option struct {
	text   string
	expect bool
}

func expects(format string, args ...any) Option { return Option{fmt.Sprintf(format, args...), true} }

// The verdicts that a traffic step can expect.
var (
	OK     = expects("ok")     // answered end to end
	Drop   = expects("drop")   // no answer
	Reject = expects("reject") // refused, with the dialled address as the sender
	Reset  = expects("reset")  // for Send: the connection was reset
	Sticky = expects("sticky") // the same backend answers all connections
)

// Backend expects one of the given servers, such as the Pod "default/web", to answer the connection.
func Backend(who ...string) Option { return expects("backend=%s", strings.Join(who, "|")) }

// Backends expects that each of the given servers, and no other, answers at least one connection of a probe. Use it
// with Count.
func Backends(who ...string) Option { return expects("backends=%s", strings.Join(who, ",")) }

// Source expects the receiver to see one of the given source addresses.
func Source(a ...string) Option { return expects("source=%s", strings.Join(a, "|")) }

// NotSource expects the receiver to see none of the given source addresses.
func NotSource(a ...string) Option { return expects("source!=%s", strings.Join(a, "|")) }

// To expects the receiver to see one of the given destination addresses.
func To(a ...string) Option { return expects("to=%s", strings.Join(a, "|")) }

// Via expects that the request reaches the receiver from the named node or external host, as its last hop.
func Via(node string) Option { return expects("via=%s", node) }

// ReplyVia expects that the reply reaches the client from the named node or external host, as its last hop.
func ReplyVia(node string) Option { return expects("reply-via=%s", node) }

// Tunnel expects packets to travel between nodes in the given way: "encrypted" or "clear".
func Tunnel(how string) Option { return expects("tunnel=%s", how) }

// SameAs expects the same backend that answered the probe or connection with the given name.
func SameAs(name string) Option { return expects("same-as=%s", name) }

// NotSameAs expects a different backend from the one that answered the probe or connection with the given name.
func NotSameAs(name string) Option { return expects("same-as!=%s", name) }

// HTTP expects a health check port to respond with the given status code.
func HTTP(code int) Option { return expects("http=%d", code) }

// Lost expects a stream to have lost no more than atMost packets.
func Lost(atMost int) Option { return expects("lost<=%d", atMost) }

// Count sets how many connections are opened, or how many packets are sent.
func Count(n int) Option { return Option{text: fmt.Sprintf("count=%d", n)} }

// SPort sets the source port.
func SPort(n uint16) Option { return Option{text: fmt.Sprintf("sport=%d", n)} }

// Size sets the length of each IP packet in bytes.
func Size(n int) Option { return Option{text: fmt.Sprintf("size=%d", n)} }

// Next sets the node that an external host uses as its next hop.
func Next(node string) Option { return Option{text: "next=" + node} }

// V4 and V6 select the IP family if the target has both.
var (
	V4 = Option{text: "family=v4"}
	V6 = Option{text: "family=v6"}
)

// As gives a probe a name, so that a later step can refer to the probe with SameAs or NotSameAs.
func As(name string) Option { return Option{text: "as=" + name} }

// Every sets the interval at which a stream sends.
func Every(d time.Duration) Option { return Option{text: "every=" + d.String()} }

// OneFlow makes a stream send on one connection.
var OneFlow = Option{text: "flow=one"}

// appendOptions appends the texts of options to head: first the plain options, and then "expect" and the expectations.
func appendOptions(head []string, options []Option) []string {
	for _, o := range options {
		if !o.expect {
			head = append(head, o.text)
		}
	}
	if slices.ContainsFunc(options, func(o Option) bool { return o.expect }) {
		head = append(head, "expect")
	}
	for _, o := range options {
		if o.expect {
			head = append(head, o.text)
		}
	}
	return head
}

// Probe opens new connections and closes them again. The sender is NAMESPACE/POD, node/NAME or an external host. The
// destination is an address expression with an optional port, such as "svc/default/web:80", "nodeport/n1/default/web"
// or "lb/default/web:dns". Unless the options include an expectation, Probe asserts nothing.
func (s *Scenario) Probe(from, to string, options ...Option) *Scenario {
	return s.step(appendOptions([]string{"probe", from, "->", to}, options)...)
}

// Open opens a named connection that stays open for Send and Close.
func (s *Scenario) Open(name, from, to string, options ...Option) *Scenario {
	return s.step(appendOptions([]string{"open", name, from, "->", to}, options)...)
}

// Send sends data on the named connection, which Open must have opened.
func (s *Scenario) Send(name string, options ...Option) *Scenario {
	return s.step(appendOptions([]string{"send", name}, options)...)
}

// Close closes the named connection, which Open must have opened.
func (s *Scenario) Close(name string) *Scenario { return s.step("close", name) }

// Stream starts a named stream, which opens a connection at regular intervals. In the simulator, it also does so after
// every write of any agent.
func (s *Scenario) Stream(name, from, to string, options ...Option) *Scenario {
	return s.step(appendOptions([]string{"stream", name, from, "->", to}, options)...)
}

// StreamStop ends the named stream, and checks its packets against the expectations in options, such as Lost or Source.
func (s *Scenario) StreamStop(name string, options ...Option) *Scenario {
	return s.step(appendOptions([]string{"stream-stop", name}, options)...)
}
