package runner

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/dns"
	"towtank/sim/netpol"
)

func (s simulator) Publish(z dns.Zone) error {
	s.World.Zone = z
	return nil
}

func (s simulator) Ask(f Flow, x dns.Exchange) (sim.Result, error) {
	flow, err := s.flow(f)
	if err != nil {
		return sim.Result{}, err
	}
	return s.World.Ask(waitingForHeldPackets(flow), x)
}

// waitingForHeldPackets returns the flow f with Patient set, so that the simulator lets time pass while an agent delays
// a packet. Agents delay packets to enforce policy rules with domain names. Without waiting, a delayed packet would
// count as denied.
func waitingForHeldPackets(f sim.Flow) sim.Flow {
	f.Patient = true
	return f
}

// domainState holds the DNS records that a scenario has defined, and the answers that its clients have received.
type domainState struct {
	zone         dns.Zone
	paddingCount int // number of padding addresses generated so far, per IP family
	received     netpol.Answers
}

var clusterDNS = lang.Addr("svc/kube-system/kube-dns")

const (
	defaultTTL    = 30 * time.Second
	defaultBuffer = 1232 // what most clients announce with EDNS
)

// setDNSRecords runs a dns step, which sets or adds to the records of a domain name.
func (r *Runner) setDNSRecords(st lang.DNS, s *Step) error {
	ttl := *cmp.Or(st.TTL, new(defaultTTL))
	var name dns.Name
	if st.Add {
		name = r.domains.zone[dns.Key(st.Name)]
	}
	for _, alias := range st.Aliases {
		name.Aliases = append(name.Aliases, string(alias))
	}
	for range st.Pad {
		r.domains.paddingCount++
		for _, a := range paddingAddresses(r.domains.paddingCount) {
			name.Addresses = append(name.Addresses, dns.Address{Addr: a, TTL: ttl})
		}
	}
	for _, written := range st.Addresses {
		list, err := r.resolver.addresses(written)
		if err != nil {
			return r.failOrAbort(s, err)
		}
		for _, a := range list {
			name.Addresses = append(name.Addresses, dns.Address{Addr: a, TTL: ttl})
		}
	}
	if r.domains.zone == nil {
		r.domains.zone = dns.Zone{}
	}
	r.domains.zone[dns.Key(st.Name)] = name
	return r.tank.Publish(r.domains.zone)
}

// Padding addresses come from the ranges that are reserved for benchmarks (RFC 2544, RFC 5180).
var paddingPrefix4, paddingPrefix6 = netip.MustParsePrefix("198.18.0.0/15"), netip.MustParsePrefix("2001:2::/48")

// paddingAddresses returns the n-th IPv4 and the n-th IPv6 filler address. The pad option of a dns step adds such
// addresses to make a DNS reply larger.
func paddingAddresses(n int) []netip.Addr {
	v4 := paddingPrefix4.Addr().As4()
	v6 := paddingPrefix6.Addr().As16()
	v4[1] = v4[1] | byte(n>>16)&1
	v4[2] = byte(n >> 8)
	v4[3] = byte(n)
	v6[13] = byte(n >> 16)
	v6[14] = byte(n >> 8)
	v6[15] = byte(n)
	return []netip.Addr{netip.AddrFrom4(v4), netip.AddrFrom16(v6)}
}

// lookup runs a lookup step, which sends a DNS query from a client. It records the result in s, and checks the result
// against the step's expectation, if there is one.
func (r *Runner) lookup(st lang.Lookup, s *Step) error {
	res, f, err := r.resolveName(st)
	if err != nil {
		return r.handleLookupError(s, err)
	}
	r.matcher.checkResults(s, st.Expect, []sim.Result{res})
	query := dialled{from: st.From, to: serverOf(st, overTCP(st)), flow: f, results: []sim.Result{res}}
	r.subjects.checkSubject(s, query, st.Expect)
	if s.Outcome == Fail {
		r.traceFailure(s, f, res)
		s.setReason(r.explainer.explainConnection(st.From, serverOf(st, overTCP(st)), st.Expect, f, res, s.Trace))
	}
	return nil
}

// handleLookupError handles an error from a DNS lookup. It returns err unchanged if err means that the step is invalid
// or skipped, or that the backend has failed. For any other error, it marks the result s as failed and returns nil.
func (r *Runner) handleLookupError(s *Step, err error) error {
	if errors.As(err, new(skippedError)) || errors.Is(err, ErrTank) {
		return err
	}
	return r.failOrAbort(s, err)
}

func overTCP(st lang.Lookup) bool { return st.TCP || st.Forge != lang.Address{} }

func serverOf(st lang.Lookup, tcp bool) lang.Target {
	to := lang.Target{Address: cmp.Or(st.Server, clusterDNS), Port: dns.Port, Proto: lang.ProtoUDP}
	if tcp {
		to.Proto = lang.ProtoTCP
	}
	return to
}

// resolveName sends a DNS query for each requested IP family, and retries over TCP if a reply is truncated. It stops at
// the first query that fails, and returns the result and flow of the last query sent.
func (r *Runner) resolveName(st lang.Lookup) (res sim.Result, f Flow, err error) {
	client, err := r.resolver.source(st.From)
	if err != nil {
		return res, f, err
	}
	families := []bool{st.Family == "v6"}
	if st.Family == "" && client.Addr(true).IsValid() {
		families = []bool{false, true}
	}
	for _, v6 := range families {
		var x dns.Exchange
		if x, res, f, err = r.queryDNS(st, v6, overTCP(st)); err == nil && res.Verdict == sim.OK && x.Truncated {
			x, res, f, err = r.queryDNS(st, v6, true)
		}
		if err != nil || res.Verdict != sim.OK {
			break
		}
		for _, a := range x.Addresses {
			r.domains.received.Add(client.Addr(v6), a.Addr, x.Name)
		}
	}
	return res, f, err
}

func (r *Runner) queryDNS(st lang.Lookup, v6, tcp bool) (x dns.Exchange, res sim.Result, f Flow, err error) {
	if x, err = r.buildExchange(st, v6, tcp); err != nil {
		return x, res, f, err
	}
	f, err = r.resolver.flow(st.From, serverOf(st, tcp), lang.FlowOptions{})
	if err != nil && !errors.Is(err, errNoAddress) {
		return x, res, f, err
	}
	res, err = r.tank.Ask(f, x)
	return x, res, f, asInvalidStep(err)
}

func (r *Runner) buildExchange(st lang.Lookup, v6, tcp bool) (x dns.Exchange, err error) {
	if st.Forge == (lang.Address{}) {
		x, err = r.domains.zone.Ask(st.Name, v6, tcp, cmp.Or(st.Buffer, defaultBuffer))
		return x, asInvalidStep(err)
	}
	forged, err := r.resolver.addresses(st.Forge)
	if err != nil {
		return x, err
	}
	x, err = r.domains.zone.Forge(st.Name, v6, forged)
	return x, asInvalidStep(err)
}

// lookUpTarget sends a DNS lookup from the step's client if the step's target is a domain name. It reports whether the
// step can proceed, which is so if the lookup succeeded or none was needed.
//
// A failed lookup fails the step, because a blocked resolver would otherwise satisfy "expect drop". The exception is a
// probe without an expectation.
func (r *Runner) lookUpTarget(st lang.Step, s *Step) (proceed bool, err error) {
	var from lang.Address
	var to lang.Target
	name := ""
	expects := true
	switch st := st.(type) {
	case lang.Probe:
		from = st.From
		to = st.To
		name = st.As
		expects = st.Expect != nil
	case lang.Open:
		from = st.From
		to = st.To
		name = st.Name
	case lang.Stream:
		from = st.From
		to = st.To
		name = st.Name
	case lang.Trace:
		from = st.From
		to = st.To
	}
	if !r.resolver.isDomain(to.Address) {
		return true, nil
	}
	question := lang.Lookup{From: from, Name: to.Name}
	res, f, err := r.resolveName(question)
	if skipped, ok := errors.AsType[skippedError](err); ok && name != "" {
		r.resolver.skipReasons[name] = skipped.why
	}
	if err != nil {
		return false, r.handleLookupError(s, err)
	}
	if res.Verdict == sim.OK {
		return true, nil
	}
	s.Got = gotOf([]sim.Result{res})
	s.Detail = fmt.Sprintf("%s has no answer from %s for %s", from, clusterDNS, to.Name)
	if expects {
		s.Outcome = Fail
		r.traceFailure(s, f, res)
		s.setReason(r.explainer.explainConnection(from, serverOf(question, false), nil, f, res, s.Trace))
	}
	return false, nil
}
