package lang

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Verdict is the result of sending a packet or opening a connection.
type Verdict string

// The verdicts that a scenario can expect for a packet or connection.
const (
	OK     Verdict = "ok"     // answered end to end
	Drop   Verdict = "drop"   // there was no answer
	Reject Verdict = "reject" // refused with an error that refers to the dialled address
	Reset  Verdict = "reset"  // the connection was reset; only for send
)

// Allows reports whether the observed verdict satisfies the expected verdict v. The expected verdict may list
// alternatives, such as drop|reject.
func (v Verdict) Allows(got Verdict) bool {
	return slices.Contains(strings.Split(string(v), "|"), string(got))
}

// Expect is the expected result of a probe or connection. All fields that are set must match.
type Expect struct {
	// Verdict is the expected verdict, or several joined by |. It is "" if the scenario gives none; see Want.
	Verdict Verdict
	// Backend matches the backend that answers. For a probe with count, Backends is the exact set of backends that must
	// answer.
	Backend  *Match[Endpoint]
	Backends []Endpoint
	// Source and To are the source and destination address that the receiver must have seen.
	Source, To *Match[Address]
	// Via matches the node or external host from which the packet left for the other end. ReplyVia does the same for
	// the reply.
	Via, ReplyVia *Match[NodeRef]
	// Tunnel is TunnelEncrypted or TunnelClear, or "" for any.
	Tunnel string
	// Sticky requires that the same backend answers all connections.
	Sticky bool
	// SameAs compares the backend with the backend of an earlier probe or connection.
	SameAs *SameAs
	// HTTP is the status that a health check node port must answer with.
	HTTP *Match[HTTPStatus]
	// Denied requires that there is no reply, and that a network policy denies the connection at every endpoint.
	// Verdict is then empty.
	Denied bool
}

// The values of Expect.Tunnel, which specify how a connection's packets must cross between nodes.
const (
	TunnelEncrypted = "encrypted" // at least one packet crossed, and all were inside WireGuard
	TunnelClear     = "clear"     // at least one packet crossed unencrypted
)

// HTTPStatus is an HTTP response status code.
type HTTPStatus int

// String returns the status code in decimal.
func (h HTTPStatus) String() string { return strconv.Itoa(int(h)) }

func parseHTTPStatus(s string) (HTTPStatus, error) {
	n, err := parseInt(s, 100, 599)
	return HTTPStatus(n), err
}

// SameAs is the expectation same-as=NAME. It requires that the same server answers as for the earlier probe or
// connection called Name. If Not is set (same-as!=NAME), that server must not answer.
type SameAs struct {
	Not  bool
	Name string
}

// Want returns the verdict that the connection must have. That is e.Verdict if it is set, and Drop if e.Denied is.
// Otherwise it is OK if another field, such as source=, can only match an answered connection. Otherwise it is "",
// which accepts any verdict.
func (e *Expect) Want() Verdict {
	if e.Denied {
		return Drop
	}
	if e.Verdict == "" && e.needsAnswer() != "" {
		return OK
	}
	return e.Verdict
}

// needsAnswer returns the key, such as "source=", of the first field of e that can only match an answered connection.
// It returns "" if there is no such field.
func (e *Expect) needsAnswer() string {
	switch {
	case e.Backend != nil && !e.Backend.Not:
		return "backend="
	case len(e.Backends) > 0:
		return "backends="
	case e.Source != nil && !e.Source.Not:
		return "source="
	case e.To != nil && !e.To.Not:
		return "to="
	case e.Via != nil && !e.Via.Not:
		return "via="
	case e.ReplyVia != nil && !e.ReplyVia.Not:
		return "reply-via="
	case e.Tunnel != "":
		return "tunnel="
	case e.Sticky:
		return "sticky"
	case e.SameAs != nil && !e.SameAs.Not:
		return "same-as="
	case e.HTTP != nil && !e.HTTP.Not:
		return "http="
	}
	return ""
}

// parts returns a parser and printer (a part) for each option that can follow the word "expect", bound to the fields of
// e. The argument lists the verdicts that the command accepts.
func (e *Expect) parts(allowed []string) []part {
	var parts []part
	for _, v := range []Verdict{OK, Drop, Reject, Reset} {
		parts = append(parts, part{
			name: string(v), alternative: v != OK, joinable: true, omitNameInErrors: true,
			read: func(_, w string) error {
				if e.Verdict != "" {
					return fmt.Errorf("found a second verdict beside %s", e.Verdict)
				}
				e.Verdict = Verdict(w)
				for i, one := range strings.Split(w, "|") {
					if _, err := oneOf(one, allowed...); err != nil {
						return err
					}
					if slices.Index(strings.Split(w, "|"), one) != i {
						return fmt.Errorf("found %s twice in %q", one, w)
					}
				}
				return nil
			},
			text:  func() string { return string(e.Verdict) },
			isSet: func() bool { return strings.HasPrefix(string(e.Verdict)+"|", string(v)+"|") },
		})
	}
	nodes := func(name string, v **Match[NodeRef]) part {
		return matching(name, "N", v, plainNode, (*nameVisitor).machine)
	}
	denied := flag("denied", &e.Denied)
	denied.alternative = true
	return append(parts,
		denied,
		backendMatch(&e.Backend),
		listField("backends", "A,A", ",", &e.Backends,
			func(w string) ([]Endpoint, error) { return splitList(w, parseEndpoint) }).
			withCheck(func(v *nameVisitor) {
				for _, b := range e.Backends {
					v.address(b.Address)
				}
			}),
		addressMatch("source", &e.Source), addressMatch("to", &e.To),
		nodes("via", &e.Via), nodes("reply-via", &e.ReplyVia),
		choice("tunnel", &e.Tunnel, TunnelEncrypted, TunnelClear),
		flag("sticky", &e.Sticky),
		part{
			name: "same-as", value: "NAME", ops: "= !=",
			read:  func(op, w string) error { e.SameAs = &SameAs{op == "!=", w}; return checkName(w) },
			text:  func() string { return e.SameAs.Name },
			isSet: func() bool { return e.SameAs != nil },
			op:    func() string { return equalOrNot(e.SameAs.Not) },
			check: func(v *nameVisitor) {
				if e.SameAs != nil {
					v.connection(e.SameAs.Name)
				}
			},
		},
		matching("http", "CODE", &e.HTTP, parseHTTPStatus, nil),
	)
}

// backendMatch describes how the expectation backend=A|B is parsed into *v and printed.
func backendMatch(v **Match[Endpoint]) part {
	return matching("backend", "A|…", v, parseEndpoint, func(c *nameVisitor, e Endpoint) { c.address(e.Address) })
}

// addressMatch describes how an expectation such as source=A|B is parsed into *v and printed. The expectation is about
// an address that the receiver saw, and name is its key.
func addressMatch(name string, v **Match[Address]) part {
	return matching(name, "A", v, ParseAddress, (*nameVisitor).address)
}

// expect declares the optional expect clause of a traffic command, which is stored in *e. The remaining arguments list
// the verdicts and keys that the command accepts, such as "ok" and "source".
func (x *syntax) expect(e **Expect, allowed ...string) {
	verdicts := slices.DeleteFunc([]string{string(OK), string(Drop), string(Reject), string(Reset)},
		func(v string) bool { return !slices.Contains(allowed, v) })
	expect(x, e, func(e *Expect) []part {
		if x.out != nil {
			return e.parts(verdicts)
		}
		return slices.DeleteFunc(e.parts(verdicts), func(p part) bool { return !slices.Contains(allowed, p.name) })
	})
	if *e == nil {
		return
	}
	key := (*e).needsAnswer()
	verdict := (*e).Verdict
	x.failIf((*e).Denied && verdict != "", "expect: found a second verdict beside denied")
	x.failIf((*e).Denied && key != "", "expect denied and %s cannot both hold: nothing arrives", key)
	x.failIf(key != "" && verdict != "" && !verdict.Allows(OK) && !strings.HasSuffix(key, "via="),
		"expect %s and %s cannot both hold: nothing arrives", verdict, key)
}

func plainNode(s string) (NodeRef, error) { return parseNode(s) }

// expectResult declares an optional expect clause that consists of a single word, such as "expect ok" for a CNI call.
// The function read parses that word, and the result is stored in *v.
func expectResult[T fmt.Stringer](x *syntax, v **T, usage string, read func(string) (*T, error)) {
	switch {
	case x.in != nil:
		x.in.options(nil) // report any unread words before expect
		if !x.in.hasMore() {
			return
		}
		x.in.pos++
		x.arg(part{name: usage + " after expect", omitNameInErrors: true,
			read: func(_, w string) (err error) { *v, err = read(w); return err }})
	case x.about != nil:
		x.about.expectations = []string{"ok", "error"}
		x.usage.raw("[expect " + usage + "]")
	case x.out != nil && *v != nil:
		x.out.raw("expect " + (**v).String())
	}
}

// CNIResult is the expected answer to a CNI call.
type CNIResult struct {
	// Fail is set if the call must return an error.
	Fail bool
	// Code is the CNI error code; 0: any.
	Code int
}

// String returns ok, error or error=CODE.
func (r CNIResult) String() string {
	switch {
	case !r.Fail:
		return "ok"
	case r.Code == 0:
		return "error"
	}
	return "error=" + strconv.Itoa(r.Code)
}

func parseCNIResult(w string) (*CNIResult, error) {
	name, code, hasCode := strings.Cut(w, "=")
	r := &CNIResult{Fail: name == "error"}
	if _, err := oneOf(name, "ok", "error"); err != nil || (name == "ok" && hasCode) {
		return nil, fmt.Errorf("expect: found %q, allowed: ok, error, error=CODE", w)
	}
	if hasCode {
		var err error
		if r.Code, err = parseInt(code, 1, 9999); err != nil {
			return nil, fmt.Errorf("expect error=CODE: %w", err)
		}
	}
	return r, nil
}

// APIResult is the expected answer of the API server to a change.
type APIResult struct {
	// Fail is set if the API server must reject at least one object.
	Fail bool
	// Text must be in the error of the API server; "" for any error.
	Text string
}

// String returns ok, error or error=TEXT.
func (r APIResult) String() string {
	switch {
	case !r.Fail:
		return "ok"
	case r.Text == "":
		return "error"
	}
	return quoteOption("error", "=", r.Text)
}

func parseAPIResult(w string) (*APIResult, error) {
	name, text, hasText := strings.Cut(w, "=")
	if _, err := oneOf(name, "ok", "error"); err != nil || (hasText && (name == "ok" || text == "")) {
		return nil, fmt.Errorf("expect: found %q, allowed: ok, error, error=TEXT", w)
	}
	return &APIResult{Fail: name == "error", Text: text}, nil
}

// StreamExpect is the expected result of a stream. Lost and Arrived limit packet counts. Source and Backend apply to
// every packet that arrived.
type StreamExpect struct {
	Lost    *Bound
	Source  *Match[Address]
	Backend *Match[Endpoint]
	// Arrived bounds the packets that reached the other end, answered or not.
	Arrived *Bound
	// Outage, if not 0, is the longest time for which packets may be lost in a row. Each such gap must also have ended.
	Outage time.Duration
}

// maxCount is the upper limit for most counts in a scenario, such as the option count=N.
const maxCount = 1_000_000

// parseBound parses the value s of KEY=N or KEY<=N, where op is the operator. KEY=<=N means the same as KEY<=N.
func parseBound(op, s string) (*Bound, error) {
	b := &Bound{AtMost: op == "<="}
	if rest, ok := strings.CutPrefix(s, "<="); ok && op == "=" {
		b.AtMost = true
		s = rest
	}
	var err error
	b.N, err = parseInt(s, 0, maxCount)
	return b, err
}
