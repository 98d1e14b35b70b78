package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"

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
	// unlikely is set for a private network and a public name. It matters only if a rule there allows the connection.
	unlikely bool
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
	// reservedNetworks have no host with a name. The names of hosts in localNetworks usually have one of localEndings.
	reservedNetworks = prefixes("169.254.0.0/16", "192.0.0.0/24", "198.18.0.0/15")
	localNetworks    = slices.Concat(private[0], private[1], prefixes("100.64.0.0/10"))
	localEndings     = []string{"internal", "local", "corp", "lan"}
)

// findPlaces lists where a name may have its addresses. In an IP family for which a recording or a bundle has
// addresses of the name, these are the only places. A public name may have a private address, as that of a cloud's
// database often does, so private networks are included if a deny line depends on the name.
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
		ending = lastLabel(d.chain.host())
	}
	isLocal, isDenied := slices.Contains(localEndings, ending), c.isDeniedByName(d)
	for _, at := range c.Plan.APIServer {
		excluded = append(excluded, alone(at.Addr()))
	}
	isPossible := func(network netip.Prefix) bool {
		return !slices.ContainsFunc(excluded, func(e netip.Prefix) bool { return within(network, e) })
	}
	isLikely := func(network netip.Prefix) bool {
		isPrivate := slices.ContainsFunc(localNetworks, func(e netip.Prefix) bool { return within(network, e) })
		return isPossible(network) && (isLocal || !isPrivate)
	}
	for _, r := range regions {
		all := append([]netip.Prefix{r.network}, r.alike...)
		isKnown := slices.ContainsFunc(known, func(a netip.Addr) bool { return a.Is6() == r.addr.Is6() })
		if isKnown || r.ofMachine {
			continue
		}
		if i := slices.IndexFunc(all, isLikely); i >= 0 {
			d.places = append(d.places, place{network: all[i], addr: r.addr})
		} else if i := slices.IndexFunc(all, isPossible); i >= 0 && isDenied {
			d.places = append(d.places, place{network: all[i], addr: r.addr, unlikely: true})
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

// portPlaces groups the places that the egress rules for one port treat alike, so that each group is judged once.
type portPlaces struct {
	rules []*exitRule
	// first has an address of each group, by the rules that contain it. standIn has that address for each member.
	first   map[string]netip.Addr
	standIn map[netip.Addr]netip.Addr
}

func (c *cluster) placesOn(port ports) *portPlaces {
	if c.byPort[port] == nil {
		g := &portPlaces{first: map[string]netip.Addr{}, standIn: map[netip.Addr]netip.Addr{}}
		for _, x := range c.index.toAddresses {
			if x.at(port.first, port.protocol, nil) {
				g.rules = append(g.rules, x)
			}
		}
		c.byPort[port] = g
	}
	return c.byPort[port]
}

// like returns an address that the rules treat like a given one, which must not be that of a Pod or a node.
func (g *portPlaces) like(a netip.Addr) netip.Addr {
	if found, ok := g.standIn[a]; ok {
		return found
	}
	key := strconv.AppendBool(nil, a.Is6())
	for _, x := range g.rules {
		key = strconv.AppendBool(key, x.networks.contains(a))
	}
	found := cmp.Or(g.first[string(key)], a)
	g.first[string(key)], g.standIn[a] = found, found
	return found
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
	type verdict struct{ allowed, needsName bool }
	verdicts, groups := map[netip.Addr]verdict{}, c.placesOn(port)
	judge := func(at place) verdict {
		k := exitKey{p, at.addr, port}
		if !at.known && c.nodeAt[at.addr] == nil {
			k.to = groups.like(at.addr)
		}
		v, ok := verdicts[k.to]
		if !ok {
			byAddress := c.allowedByAddress(k)
			v.needsName = !byAddress && byName && !c.answered(names...).Judge(netpol.Egress, k.connection()).Deny
			v.allowed = byAddress || v.needsName
			verdicts[k.to] = v
		}
		return v
	}
	var doubt *cause
	for _, madeUp := range d.addrs {
		simulated := judge(place{addr: madeUp}).allowed
		for _, at := range places {
			if at.addr.Is6() != madeUp.Is6() || !p.hasFamily(at.addr) || at.unlikely && simulated {
				continue
			}
			k, real := exitKey{p, at.addr, port}, judge(at)
			if real.needsName && !at.unlikely {
				o.opens = append(o.opens, at)
			}
			if real.allowed != simulated && doubt == nil {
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
