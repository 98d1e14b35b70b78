package reach

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/internal/try/policy"
)

// A name is dialled at a made-up address, but rules with networks see its real one. The policies are therefore evaluated
// for each place where the real address may be.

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
		out = append(out, place{network: policy.Host(a), addr: a, known: true})
	}
	return out
}

var (
	// reservedNetworks have no host with a name. The names of hosts in localNetworks usually have one of localEndings.
	reservedNetworks = policy.Prefixes("169.254.0.0/16", "192.0.0.0/24", "198.18.0.0/15")
	localNetworks    = slices.Concat(private[0], private[1], policy.Prefixes("100.64.0.0/10"))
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
		excluded = append(excluded, policy.Host(at.Addr()))
	}
	isPossible := func(network netip.Prefix) bool {
		return !slices.ContainsFunc(excluded, func(e netip.Prefix) bool { return policy.Within(network, e) })
	}
	isLikely := func(network netip.Prefix) bool {
		isPrivate := slices.ContainsFunc(localNetworks, func(e netip.Prefix) bool { return policy.Within(network, e) })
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

// doubtAddress adds a doubt to the outcome of a name if its real address may get another verdict than the made-up one.
// With byName, the Pod has a rule for the name, and has received an answer.
func (c *cluster) doubtAddress(o *outcome, p *pod, d *domain, port policy.PortRange, byName bool) {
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
	isAllowed := func(a netip.Addr) bool { return c.toAddress(p, a, port, names...).blocked == nil }
	var doubt *cause
	for _, madeUp := range d.addrs {
		simulated := isAllowed(madeUp)
		for _, at := range places {
			if at.addr.Is6() != madeUp.Is6() || !p.hasFamily(at.addr) || at.unlikely && simulated {
				continue
			}
			allowed := isAllowed(at.addr)
			if allowed && byName && !at.unlikely && !c.allowedByAddress(p, at.addr, port) {
				o.opens = append(o.opens, at)
			}
			if allowed != simulated && doubt == nil {
				doubt = because(Unknown, "The name %s. There, %s", at, c.verdictAt(p, at.addr, port, names))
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

// verdictAt says which rule decides a connection from a Pod to an address.
func (c *cluster) verdictAt(p *pod, to netip.Addr, port policy.PortRange, names []string) string {
	if why := c.toAddress(p, to, port, names...).blocked; why != nil && why.of != nil {
		return why.of(p).text()
	} else if why != nil {
		return why.text()
	}
	access := policy.Evaluate(policy.Egress, p.view, policy.Endpoint{Address: policy.Exactly(to), Names: names})
	if _, why := access.Why(port.First, port.Protocol); why != nil && why.Rule != nil {
		return fmt.Sprintf("%s allows egress by spec.egress[%d]", why.Rule.Policy.ID, why.Rule.Index)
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
