// Package expect parses a file of expectations, which lists the connections that must and must not work, and matches
// its lines against clients and targets. Start with Expectations. Package gate does the checking.
//
// Terms:
//   - An expectation is one client and one target from a line of the file, with the verb of that line.
//   - The verb is the first word of a line, such as allow or deny.
//   - A pattern is the client or the target of an expectation, which may have wildcards.
package expect

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/policy"
	"towtank/lib/manifest"
	"towtank/lib/spelling"
	"towtank/scenarios/lang"
	"towtank/sim/dns"
)

// Expectations is a parsed expectations file, in which the user states which connections must work and which must not.
// Each line of the file has this form:
//
//	allow|deny|partial|keep|ignore CLIENT, … -> TARGET[:PORT], … [as SOURCE, …]
//
// Only the first line that matches a connection applies to it. docs/reference/gate.md describes the verbs, and how to
// name clients, targets and sources.
type Expectations struct {
	File  string
	Lines []*Expectation
	// Sampled is set for a file that Towtank 0.3.0 or earlier wrote. Such a file lists only the connections that were
	// tested.
	Sampled bool
}

// Header is the first line of the expectations files that towtank try --format expect writes. sampledHeader is the
// first line that Towtank 0.3.0 and earlier wrote instead.
const (
	Header = "# Connections that must work (allow) and must not (deny), on all ports. " +
		"The first matching line decides."
	sampledHeader = "# Connections that must work (allow) and that must not (deny). " +
		"The first line that matches decides."
)

// Verb is the first word of a line in a file of expectations.
type Verb string

// These are the verbs with which a line of an expectations file may start.
const (
	Allow  Verb = "allow"
	Deny   Verb = "deny"
	Ignore Verb = "ignore"
	// Partial is for connections that work only in part, or may not work. Keep checks nothing. Unlike Ignore, neither
	// lets a comparison accept that the connection is lost.
	Partial Verb = "partial"
	Keep    Verb = "keep"
)

// AcceptsLoss reports whether a connection may stop working if the first expectation that matches it has the verb v.
// This is true for "deny" and "ignore". It matters when two versions of a cluster are compared.
func (v Verb) AcceptsLoss() bool { return v == Deny || v == Ignore }

// Expectation is one pair of a client and a target from a line of an expectations file. A line with several clients or
// targets yields several Expectations, which share its line Number.
type Expectation struct {
	Number   int
	Verb     Verb
	From, To Pattern
	// As lists the allowed source addresses, Egresses or "node" with which the client may leave the cluster. Nil allows
	// any source.
	As []string
}

func (e *Expectation) String() string { return fmt.Sprint(e.Verb, " ", e.From, " -> ", e.Target()) }

// Target returns the part of the expectation's line that follows "->": the target, and the "as" clause if there is one.
func (e *Expectation) Target() string {
	return strings.TrimSuffix(e.To.String()+" as "+strings.Join(e.As, ", "), " as ")
}

// Pattern is the client or the target of an expectation: a name with optional wildcards, a network, or a domain name.
// Only a target can have a port or a domain name.
type Pattern struct {
	Name   string
	Domain string
	// Dot is "." if the domain name ends in a dot.
	Dot     string
	Network netip.Prefix
	Port    policy.PortRange
	// sampled is a copy of Expectations.Sampled. Such a file lists each assumed Pod by its name.
	sampled bool
}

func (p Pattern) String() string {
	text := p.Name + p.Domain + p.Dot
	if p.Network.IsValid() {
		text = p.Network.String()
		if p.Network.Addr().Is6() && p.Port.Protocol != "" {
			text = "[" + text + "]"
		}
	}
	return strings.TrimSuffix(text+":"+p.Port.Short(), ":")
}

// maxExpectations is how many pairs of a client and a target an expectations file may have.
const maxExpectations = 50_000

// Parse parses the contents of an expectations file, which may be empty. fileName is used in messages. The returned
// error lists the invalid lines, up to lang.MaxErrors of them.
func Parse(fileName string, data []byte) (*Expectations, error) {
	x := &Expectations{File: fileName}
	var errs []error
	for i, text := range strings.Split(string(manifest.Text(data)), "\n") {
		x.Sampled = x.Sampled || strings.TrimSpace(text) == sampledHeader
		text, _, _ = strings.Cut(text, "#")
		if err := x.parseLine(i+1, strings.Join(strings.Fields(text), " ")); err != nil {
			errs = append(errs, fmt.Errorf("%s:%d: %w", fileName, i+1, err))
		}
		if len(errs) == lang.MaxErrors || len(x.Lines) > maxExpectations {
			break
		}
	}
	return x, errors.Join(errs...)
}

// Empty reports whether the file has no expectations. Comments and blank lines do not count.
func (x *Expectations) Empty() bool { return len(x.Lines) == 0 }

// HasAllow reports whether the file has an allow line. x may be nil.
func (x *Expectations) HasAllow() bool {
	return x != nil && slices.ContainsFunc(x.Lines, func(e *Expectation) bool { return e.Verb == Allow })
}

func (x *Expectations) parseLine(number int, text string) error {
	if text == "" {
		return nil
	}
	word, rest, _ := strings.Cut(text, " ")
	verbs := []string{string(Allow), string(Deny), string(Partial), string(Keep), string(Ignore)}
	if !slices.Contains(verbs, word) {
		return fmt.Errorf("found %.40q, allowed: allow, deny, partial, keep or ignore%s", word,
			spelling.Hint(word, verbs))
	}
	clients, targets, found := strings.Cut(rest, "->")
	if !found {
		return fmt.Errorf("found no ->, allowed: %s CLIENT -> TARGET, as in %[1]s shop/web -> shop/db:5432", word)
	}
	targets, sources, hasSources := strings.Cut(targets, " as ")
	as, err := parseSources(sources)
	if hasSources && err != nil {
		return err
	}
	var sides [2][]Pattern
	for i, side := range []string{clients, targets} {
		for name := range strings.SplitSeq(side, ",") {
			p, err := parsePattern(strings.TrimSpace(name))
			switch {
			case err != nil:
				return err
			case i == 0 && p.Port.Protocol != "":
				return fmt.Errorf("found the client %q, allowed: a port only after a target", p)
			case i == 1 && hasSources && (word != string(Allow) || p.OutsideNetworks() == nil):
				return fmt.Errorf("found as after %s %s, allowed: only in an allow line for outside or a network",
					word, p)
			case i == 0 && p.Domain != "":
				return fmt.Errorf("found the client %q, allowed: a domain name only as a target", p)
			}
			p.sampled = x.Sampled
			sides[i] = append(sides[i], p)
		}
	}
	if len(x.Lines)+len(sides[0])*len(sides[1]) > maxExpectations {
		x.Lines = make([]*Expectation, maxExpectations+1)
		return fmt.Errorf("found too many pairs of a client and a target, allowed: %d in a file", maxExpectations)
	}
	for _, from := range sides[0] {
		for _, to := range sides[1] {
			x.Lines = append(x.Lines, &Expectation{Number: number, Verb: Verb(word), From: from, To: to, As: as})
		}
	}
	return nil
}

func parseSources(text string) (out []string, _ error) {
	for source := range strings.SplitSeq(text, ",") {
		source = strings.TrimSpace(source)
		if address, err := netip.ParseAddr(source); err == nil {
			source = address.String()
		} else if source != facts.NodeSource && source != facts.PodSource &&
			!strings.HasPrefix(source, facts.EgressPrefix) {
			return nil, fmt.Errorf("found the source %.40q, allowed: an address, egress/NAME, node or pod", source)
		}
		out = append(out, source)
	}
	return out, nil
}

func parsePattern(text string) (p Pattern, err error) {
	name := text
	if i := strings.LastIndexByte(text, ':'); i >= 0 &&
		(strings.Count(text, ":") == 1 || strings.HasSuffix(text[:i], "]")) {
		name = strings.Trim(text[:i], "[]")
		if !parsePorts(text[i+1:], &p.Port) {
			return p, fmt.Errorf("found the port %.40q, allowed: a number or a range, as in 443, 53/udp or 8000-8100",
				text[i+1:])
		}
	}
	if network, err := netip.ParsePrefix(name); err == nil {
		p.Network = network.Masked()
		return p, nil
	}
	if address, err := netip.ParseAddr(name); err == nil && address.Zone() == "" {
		p.Network = policy.Host(address)
		return p, nil
	}
	if names.IsDomain(dns.Key(name)) {
		p.Domain = dns.Key(name)
		if strings.HasSuffix(name, ".") {
			p.Dot = "."
		}
		return p, nil
	}
	words := []string{model.Anything, model.OutsideID, model.APIServerID, model.DNSID}
	p.Name = name
	if !slices.Contains(words, name) &&
		(!strings.Contains(name, "/") || strings.ContainsAny(name, " [\\:")) {
		return p, fmt.Errorf("found %.80q, allowed: NAMESPACE/WORKLOAD, svc/NAMESPACE/SERVICE, a network, a "+
			"domain name, %s%s", name, strings.Join(words, ", "), spelling.Hint(name, words))
	}
	return p, nil
}

// parsePorts parses a port or a port range with an optional protocol, such as "53/udp" or "8000-8100", and stores the
// result in *p. The default protocol is TCP. It reports whether the text is valid.
func parsePorts(text string, p *policy.PortRange) bool {
	numbers, protocol, _ := strings.Cut(text, "/")
	low, high, isRange := strings.Cut(numbers, "-")
	if !isRange {
		high = low
	}
	first, firstErr := strconv.ParseUint(low, 10, 16)
	last, lastErr := strconv.ParseUint(high, 10, 16)
	*p = policy.PortRange{Protocol: corev1.Protocol(strings.ToUpper(cmp.Or(protocol, "tcp"))), First: uint16(first),
		Last: uint16(last)}
	return firstErr == nil && lastErr == nil && 0 < first && first <= last &&
		slices.Contains(policy.Protocols, p.Protocol)
}

// IsMetBy reports whether the connections with the outcome o satisfy an expectation with the verb v:
//
//   - Allow is met if the connections certainly work.
//   - Deny is met if they certainly fail.
//   - Partial is met if they are not certain to work, or if they only go from a Pod to itself.
//   - Ignore and Keep are always met.
func (v Verb) IsMetBy(o *facts.Outcome) bool {
	return v == Ignore || v == Keep || (v == Allow && o.IsOpen()) || (v == Deny && o.IsClosed()) ||
		(v == Partial && (!o.IsOpen() || o.OnlyItself()))
}
