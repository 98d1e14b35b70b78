package connection

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/internal/invariant"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/packet"
)

// Caller is who dials an address of a Service.
type Caller struct {
	Addr     netip.Addr // of the family that is dialled
	Pod      bool
	Node     string     // where it runs, "" for an external host
	NodeAddr netip.Addr // by which the other nodes reach that
}

// Decider returns which node decides what becomes of a connection, and as whom that sees the caller. at is the node
// whose own address is dialled, next the one by which an external host goes; "" for none.
func (c Caller) Decider(at, next string) (node string, client reference.Client) {
	switch {
	case c.Node == "":
		return cmp.Or(at, next), reference.Client{Addr: c.Addr, Kind: reference.Outside}
	case at != "" && at != c.Node: // what is dialled on another node leaves this one with its transport address
		return at, reference.Client{Addr: c.NodeAddr, Kind: reference.Outside}
	case c.Pod:
		return c.Node, reference.Client{Addr: c.Addr, Kind: reference.LocalPod}
	}
	return c.Node, reference.Client{Addr: c.Addr, Kind: reference.ThisNode}
}

// Dial is a new connection to an address of a Service, and what the reference model expects of it.
type Dial struct {
	From   string
	At     netip.AddrPort
	Proto  uint8
	Client reference.Client
	View   *reference.View // of the node that decides
	Answer *reference.Answer
	// Itself is set if who answers may have the address that was dialled.
	Itself bool

	alternative *Dial // another expectation that the connection may meet, see ForPod
}

// Judge compares what the connection has experienced with the reference model, and returns nil if it is right. closed
// is the endpoint that was chosen, if that is known and nothing listens there: it may then refuse, or stay silent.
func (d *Dial) Judge(r sim.Result, closed netip.AddrPort) *invariant.Failure {
	a := d.Answer
	why := ""
	model := d.Answer.Model
	at := netip.AddrPortFrom(r.To, r.Port)
	switch r.Verdict {
	case sim.OK:
		switch {
		case !a.Allows(reference.OK):
			why = "answered by " + r.Backend
		case r.To == d.At.Addr() && d.Itself:
		case !slices.Contains(a.Backends, at):
			why = fmt.Sprintf("answered by %s (%s)", at, r.Backend)
		case d.isSourceKnown() && !d.View.SourceAt(d.Client, at, r.Source, a.Local):
			why = fmt.Sprintf("%s sees the source %s", at, r.Source)
			model = "reference.View.SourceAt"
		}
	case sim.Unclosed:
		why = "answered, but " + r.Note
	case sim.Reject:
		if !a.Allows(reference.Reject) && !slices.Contains(a.Backends, closed) {
			why = "refused"
		}
	default:
		if !a.Allows(reference.Drop) && !slices.Contains(a.Backends, closed) {
			why = "silence" + noteSuffix(r)
		}
	}
	if why == "" || (d.alternative != nil && d.alternative.Judge(r, closed) == nil) {
		return nil
	}
	want := fmt.Sprint(a.Verdicts)
	if len(a.Backends) > 0 {
		want += fmt.Sprintf(" from one of %v", a.Backends)
	}
	failure := invariant.Failf(d.View.Node, "%s -> %s/%s: %s; %s: want %s", d.From, d.At, packet.ProtoName(d.Proto),
		why,
		a.Why, want)
	failure.Model = model
	return failure
}

// isSourceKnown reports whether the source is known that the endpoint should see. Only a Pod keeps it through a chain.
func (d *Dial) isSourceKnown() bool {
	return !d.Answer.Nested || (d.Client.Kind == reference.LocalPod && !d.Answer.HidesClient)
}

// noteSuffix returns the note of a result in parentheses, or "".
func noteSuffix(r sim.Result) string {
	if r.Note == "" {
		return ""
	}
	return " (" + r.Note + ")"
}

// expectation writes what the reference model expects as a scenario does.
func (d *Dial) expectation() string {
	if len(d.Answer.Verdicts) != 1 {
		return ""
	}
	text := "expect " + string(d.Answer.Verdicts[0])
	var at []string
	for _, b := range d.Answer.Backends {
		at = append(at, b.String())
	}
	if len(at) > 0 {
		text += " backend=" + strings.Join(at, "|")
	}
	return text
}
