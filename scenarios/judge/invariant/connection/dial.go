package connection

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/packet"
)

// Caller describes a client that connects to a Service.
type Caller struct {
	Addr     netip.Addr // the client's address in the IP family of the destination
	Pod      bool
	Node     string     // the client's node, or "" for an external host
	NodeAddr netip.Addr // the address of that node as other nodes see it
}

// Decider returns the name of the node that chooses the Service endpoint for a connection from c. It also returns the
// client's address and kind as that node sees them.
//
// dialledNode is the name of the node whose own address c dials, or "" if the address is no node's. nextHop is the name
// of the node through which an external client routes, or "".
func (c Caller) Decider(dialledNode, nextHop string) (node string, client reference.Client) {
	switch {
	case c.Node == "":
		return cmp.Or(dialledNode, nextHop), reference.Client{Addr: c.Addr, Kind: reference.Outside}
	// a connection to another node's address leaves with the address of the client's node
	case dialledNode != "" && dialledNode != c.Node:
		return dialledNode, reference.Client{Addr: c.NodeAddr, Kind: reference.Outside}
	case c.Pod:
		return c.Node, reference.Client{Addr: c.Addr, Kind: reference.LocalPod}
	}
	return c.Node, reference.Client{Addr: c.Addr, Kind: reference.ThisNode}
}

// Dial is a new connection to a Service, together with the result that the reference model expects.
type Dial struct {
	From   string
	At     netip.AddrPort
	Proto  uint8
	Client reference.Client
	View   *reference.View // the view of the node that chooses the endpoint
	Answer *reference.Answer
	// KeepsDestination is set if the endpoint may receive the connection on the dialled address itself, as with direct
	// server return.
	KeepsDestination bool

	alternative *Dial // a second expectation that is also acceptable, see ForPod
}

// Judge returns a failure if the connection's actual result r differs from the result that d expects, and nil
// otherwise.
//
// If the caller knows that the chosen endpoint does not answer, it passes that endpoint as closedEndpoint. A rejection
// or a drop is then correct too, provided that the endpoint is one that d expects. In all other cases, the caller
// passes the zero value.
func (d *Dial) Judge(r sim.Result, closedEndpoint netip.AddrPort) *invariant.Failure {
	a := d.Answer
	why := ""
	model := d.Answer.Model
	at := netip.AddrPortFrom(r.To, r.Port)
	switch r.Verdict {
	case sim.OK:
		switch {
		case !a.Allows(reference.OK):
			why = "answered by " + r.Backend
		case r.To == d.At.Addr() && d.KeepsDestination:
		case !slices.Contains(a.Backends, at):
			why = fmt.Sprintf("answered by %s (%s)", at, r.Backend)
		case d.isSourceKnown() && !d.View.SourceAt(d.Client, at, r.Source, a.Local):
			why = fmt.Sprintf("%s sees the source %s", at, r.Source)
			model = "reference.View.SourceAt"
		}
	case sim.Unclosed:
		why = "answered, but " + r.Note
	case sim.Reject:
		if !a.Allows(reference.Reject) && !slices.Contains(a.Backends, closedEndpoint) {
			why = "refused"
		}
	default:
		if !a.Allows(reference.Drop) && !slices.Contains(a.Backends, closedEndpoint) {
			why = "silence" + noteSuffix(r)
		}
	}
	if why == "" || (d.alternative != nil && d.alternative.Judge(r, closedEndpoint) == nil) {
		return nil
	}
	want := fmt.Sprint(a.Verdicts)
	if len(a.Backends) > 0 {
		want += fmt.Sprintf(" from one of %v", a.Backends)
	}
	failure := invariant.Failf(d.View.Node, "%s -> %s/%s: %s; %s: want %s",
		d.From, d.At, packet.ProtoName(d.Proto), why, a.Why, want)
	failure.Model = model
	return failure
}

// isSourceKnown reports whether the reference model can predict the source address that the endpoint sees. It always
// can, unless an endpoint of the Service is the address of another Service. In that case, the client must be a Pod on
// the node that chooses the endpoint, and the second Service must preserve the Pod's address.
func (d *Dial) isSourceKnown() bool {
	return !d.Answer.Nested || (d.Client.Kind == reference.LocalPod && !d.Answer.HidesClient)
}

// noteSuffix returns r.Note in parentheses, or "" if it is empty.
func noteSuffix(r sim.Result) string {
	if r.Note == "" {
		return ""
	}
	return " (" + r.Note + ")"
}

// expectation returns the expected result as a scenario file would state it, such as "expect ok backend=10.0.0.1:80".
// It returns "" unless exactly one verdict is allowed.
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
