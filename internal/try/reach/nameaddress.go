package reach

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/internal/netpol"
)

// A name is dialled at a made-up address, but rules with networks see its real one. The reference model is therefore
// asked about each place where the real address may be. Its answers can only add a doubt to the switches' verdict.

// place is a network in which a name may have its address, or an address that the name is known to have.
type place struct {
	network netip.Prefix
	// addr is treated like the whole place.
	addr  netip.Addr
	known bool
}

func (p place) String() string {
	switch {
	case p.known:
		return "has the address " + p.addr.String()
	case p.network.Bits() == 0:
		return "may have an address that no rule names"
	}
	return "may have an address in " + p.network.String()
}

func knownPlaces(addrs []netip.Addr) (out []place) {
	for _, a := range addrs {
		out = append(out, place{network: alone(a), addr: a, known: true})
	}
	return out
}

var (
	// reservedNetworks have no host with a name, and localNetworks only hosts whose names have one of the localEndings.
	reservedNetworks = prefixes("169.254.0.0/16", "192.0.0.0/24", "198.18.0.0/15")
	localNetworks    = slices.Concat(private[0], private[1], prefixes("100.64.0.0/10"))
	localEndings     = []string{"internal", "local", "corp", "lan"}
)

// findPlaces lists where a name may have its addresses. In an IP family for which a recording or a bundle has
// addresses of the name, these are the only places.
func (c *cluster) findPlaces(d *domain, regions []*region) {
	var known []netip.Addr
	for _, s := range c.seenNames {
		if s.name == d.entry {
			known = union(known, s.addr)
		}
	}
	for _, a := range c.Plan.Real.Answers {
		if a.Name == d.entry {
			known = union(known, a.Server)
		}
	}
	d.places = knownPlaces(known)
	excluded, ending := slices.Clone(reservedNetworks), lastLabel(d.entry)
	if d.alias != nil {
		ending = lastLabel(d.alias.Spec.ExternalName)
	}
	if !slices.Contains(localEndings, ending) {
		excluded = append(excluded, localNetworks...)
	}
	for _, at := range c.Plan.APIServer {
		excluded = append(excluded, alone(at.Addr()))
	}
	isPossible := func(network netip.Prefix) bool {
		return !slices.ContainsFunc(excluded, func(e netip.Prefix) bool { return within(network, e) })
	}
	for _, r := range regions {
		all := append([]netip.Prefix{r.network}, r.alike...)
		isKnown := slices.ContainsFunc(known, func(a netip.Addr) bool { return a.Is6() == r.addr.Is6() })
		if i := slices.IndexFunc(all, isPossible); i >= 0 && !isKnown && !r.ofMachine {
			d.places = append(d.places, place{network: all[i], addr: r.addr})
		}
	}
}

// exitKey is a connection of a Pod, without an answer from DNS.
type exitKey struct {
	from *pod
	to   netip.Addr
	port ports
}

func (k exitKey) connection() netpol.Connection {
	return netpol.Connection{From: netpol.End{Addr: k.from.addresses[0], Pod: k.from.name}, To: netpol.End{Addr: k.to},
		Proto: k.port.protocol, Port: k.port.first}
}

// answered returns the reference model for Pods that have received every address for some names, and for no others.
// The result is valid until the next call.
func (c *cluster) answered(names ...string) *netpol.State {
	if c.supposing == nil {
		c.supposing = new(*c.policies)
	}
	return c.supposing.WithNames(func(_, _ netip.Addr) netpol.Names { return netpol.Names{Sure: names} })
}

// allowedByAddress reports whether the reference model allows a connection without an answer from DNS.
func (c *cluster) allowedByAddress(k exitKey) bool {
	if !c.index.restricted.has(k.from.index) {
		return true
	}
	allowed, known := c.byAddress[k]
	if !known {
		allowed = !c.answered().Judge(netpol.Egress, k.connection()).Deny
		c.byAddress[k] = allowed
	}
	return allowed
}

// doubtAddress adds a doubt to the outcome of a name if its real address may get another verdict than the made-up one.
// With byName, the Pod has a rule for the name, and has received an answer.
func (c *cluster) doubtAddress(o *outcome, p *pod, d *domain, port ports, byName bool) {
	if !c.index.restricted.has(p.index) {
		return
	}
	var names []string
	if byName {
		names = []string{d.host}
	}
	places := d.places
	if pinned := c.pinned(p, d.host); pinned != nil {
		places = knownPlaces(pinned)
	}
	allowed := func(a netip.Addr) bool {
		k := exitKey{p, a, port}
		return c.allowedByAddress(k) || byName && !c.answered(names...).Judge(netpol.Egress, k.connection()).Deny
	}
	var doubt *cause
	for _, madeUp := range d.addrs {
		simulated := allowed(madeUp)
		for _, at := range places {
			if at.addr.Is6() != madeUp.Is6() || !p.hasFamily(at.addr) {
				continue
			}
			k, real := exitKey{p, at.addr, port}, allowed(at.addr)
			if real && !c.allowedByAddress(k) {
				o.opens = append(o.opens, at)
			}
			if real != simulated && doubt == nil {
				doubt = because(Unknown, "The name %s. There, %s", at, verdictAt(c.answered(names...), k))
			}
		}
	}
	if d.servedBy != "" {
		doubt = because(Unknown, "%s has this name, so it may lead to a load balancer of this cluster. Policies then "+
			"see the Pods behind it, which a rule with domainNames does not allow", d.servedBy)
	}
	if doubt != nil {
		doubt.ofAddress = true
		o.doubts = append(o.doubts, doubt)
	}
}

// verdictAt says which rule decides a connection.
func verdictAt(model *netpol.State, k exitKey) string {
	if block := model.Block(netpol.Egress, k.connection()); block != nil {
		return block.Text
	}
	if policy, field := model.Allowing(netpol.Egress, k.connection()); policy != "" {
		return fmt.Sprintf("%s allows egress by %s", policy, field)
	}
	return "no policy denies egress"
}

// asSimulated returns an outcome without its doubts about the real address of a name.
func (o *outcome) asSimulated() *outcome {
	ofAddress := func(why *cause) bool { return why.ofAddress }
	if o == nil || !slices.ContainsFunc(o.doubts, ofAddress) {
		return o
	}
	same := *o
	same.doubts = slices.DeleteFunc(slices.Clone(o.doubts), ofAddress)
	return &same
}

// isMetBy reports whether an outcome is as an expectation demands. For a target such as outside, it does not matter
// where a name is: the networks have lines of their own, and openedByName finds what a name adds to them.
func (e *expectation) isMetBy(o *outcome) bool {
	if e.to.exits() != nil {
		o = o.asSimulated()
	}
	return o.meets(e.verb)
}

// opening is a place that an expectation denies to some clients, and that a rule opens to them by a name.
type opening struct {
	*expectation
	clients set
	at      place
}

// openedByName returns the denied networks that the name of a line may open, unless an earlier expectation is about it.
func openedByName(lines []*expectation, l *line, clientsOf func(pattern) set) (out []opening) {
	left := l.where(func(o *outcome) bool { return len(o.opens) > 0 })
	for _, e := range lines {
		if left.empty() {
			break
		}
		clients, isAbout := clientsOf(e.from).and(left), e.isAbout(part{line: l})
		isDenied := func(at place) bool {
			return slices.ContainsFunc(e.to.exits(), func(n netip.Prefix) bool { return n.Contains(at.addr) })
		}
		for _, g := range l.groups {
			reported := isAbout && !e.isMetBy(g.outcome)
			if e.verb != deny || reported || !e.to.hasPort(l.port) || g.clients.and(clients).empty() {
				continue
			}
			if i := slices.IndexFunc(g.opens, isDenied); i >= 0 {
				out = append(out, opening{e, g.clients.and(clients), g.opens[i]})
			}
		}
		if isAbout {
			left = left.without(clients)
		}
	}
	return out
}
