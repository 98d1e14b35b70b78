package judge

import (
	"fmt"
	"net/netip"

	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/policy"
)

// A domain name is tested at an invented address, but rules with networks see its real address. The policies are
// therefore evaluated for each network that may contain the real address.

// AddAddressDoubt marks the outcome o as uncertain if policies may treat the real address of domain d differently from
// the address that the simulation invented for the domain. That can happen with rules that have CIDRs. The outcome must
// be that of a connection from Pod p to the given port of the invented address.
//
// The caller sets byName if the Pod has an egress rule for the domain name and may be able to resolve the name.
// AddAddressDoubt then also records in o.Opens the networks that the Pod can reach only because of that rule.
func (c *Judge) AddAddressDoubt(o *facts.Outcome, p *model.Pod, d *names.Domain, port policy.PortRange, byName bool) {
	if !c.Restricted.Has(p.Index) {
		return
	}
	var received []string
	if byName {
		received = []string{d.Host}
	}
	places := d.Places
	if pinned := c.HostAliases(p, d.Host); pinned != nil {
		places = names.KnownPlaces(pinned)
	}
	isAllowed := func(a netip.Addr) bool { return p.Allows(a, port, received...) }
	var doubt *facts.Cause
	for _, madeUp := range d.Addrs {
		simulated := isAllowed(madeUp)
		for _, at := range places {
			if at.Addr.Is6() != madeUp.Is6() || !p.HasFamily(at.Addr) || (at.Unlikely && simulated) {
				continue
			}
			allowed := isAllowed(at.Addr)
			if allowed && byName && !at.Unlikely && !p.Allows(at.Addr, port) {
				o.Opens = append(o.Opens, at)
			}
			if allowed != simulated && doubt == nil {
				doubt = facts.Because(facts.Unknown, "The name %s. There, %s", at,
					c.explainAddress(p, at.Addr, port, received))
			}
		}
	}
	if d.ServedBy != "" {
		doubt = facts.Because(facts.Unknown,
			"%s has this name, so it may lead to a load balancer of this cluster. Policies then "+
				"see the Pods behind it, which a rule with domainNames does not allow", d.ServedBy)
	}
	if doubt != nil {
		doubt.OfAddress = true
		o.Doubts = append(o.Doubts, doubt)
	}
}

// explainAddress returns a text that names the policy or rule which decides a connection from Pod p to the given
// address and port outside the cluster. The argument names lists the domain names that the Pod has resolved to that
// address.
func (c *Judge) explainAddress(p *model.Pod, to netip.Addr, port policy.PortRange, names []string) string {
	if why := c.decideAddress(p, to, port, names...).Blocked; why != nil && why.Of != nil {
		return why.Of(p).Text()
	} else if why != nil {
		return why.Text()
	}
	access := policy.Evaluate(policy.Egress, p.View, policy.Endpoint{Address: policy.Exactly(to), Names: names})
	if _, why := access.Why(port.First, port.Protocol); why != nil && why.Rule != nil {
		return fmt.Sprintf("%s allows egress by spec.egress[%d]", why.Rule.Policy.ID, why.Rule.Index)
	}
	return "no policy denies egress"
}
