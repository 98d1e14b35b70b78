package check

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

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

// Dial is a new connection to an address of a Service (invariant 5), and what is known of who may answer.
type Dial struct {
	From   string
	At     netip.AddrPort
	Proto  uint8
	Client reference.Client
	View   *reference.View // of the node that decides
	Answer *reference.Answer
	// Lossy is set if packets may be lost on the way: silence says nothing then.
	Lossy bool
	// Itself is set if who answers may have the address that was dialled.
	Itself bool
	// Refuses and Silent report whether an endpoint need not answer: nobody listens there, or its machine is away.
	Refuses, Silent func(endpoint netip.AddrPort) bool
}

// Judge compares what the connection experienced with the reference model, nil if it is as it should be.
func (d *Dial) Judge(r sim.Result) *Result {
	why := d.wrong(r)
	if why == "" {
		return nil
	}
	want := fmt.Sprint(d.Answer.Verdicts)
	if len(d.Answer.Backends) > 0 {
		want += fmt.Sprintf(" from one of %v", d.Answer.Backends)
	}
	return &Result{ID: 5, Node: d.View.Node, Detail: fmt.Sprintf(
		"%s -> %s/%s: %s; %s: want %s", d.From, d.At, packet.ProtoName(d.Proto), why, d.Answer.Why, want)}
}

// wrong says what is wrong, "" if nothing is.
func (d *Dial) wrong(r sim.Result) string {
	a := d.Answer
	switch r.Verdict {
	case sim.OK:
		if !a.Allows(reference.OK) {
			return "answered by " + r.Backend
		}
		if r.To == d.At.Addr() && d.Itself {
			return ""
		}
		at := netip.AddrPortFrom(r.To, r.Port)
		if !slices.Contains(a.Backends, at) {
			return fmt.Sprintf("answered by %s (%s)", at, r.Backend)
		}
		if !a.Nested && !d.View.SourceAt(d.Client, at, r.Source, a.Local) {
			return fmt.Sprintf("%s sees the source %s", at, r.Source)
		}
	case sim.Unclosed:
		return "answered, but " + r.Note
	case sim.Reject:
		if !a.Allows(reference.Reject) && !slices.ContainsFunc(a.Backends, d.Refuses) {
			return "refused"
		}
	default:
		if !a.Allows(reference.Drop) && !d.Lossy && !slices.ContainsFunc(a.Backends, d.Silent) {
			return "silence (" + r.Note + ")"
		}
	}
	return ""
}
