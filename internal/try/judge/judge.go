// Package judge turns the sets of package policy into verdicts with reasons, and groups the clients that policies
// treat alike. It sends no packet.
package judge

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/internal/netpol"
	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/internal/try/lists"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/policy"
)

// Sets decide what policies allow. A packet shows where a connection goes, and the verdict of its switches checks the
// sets. A verdict is in doubt if the input does not decide it, and is then shown as ?.

// Judge turns the sets of package policy into verdicts and their causes.
type Judge struct {
	*model.Cluster
	// underClusterNames are the Pods that have a rule for a domain name of the cluster itself.
	underClusterNames bitset.Set
	// ByOwnPolicies is the cause where a client's NetworkPolicies do not allow its egress, and clientForeignDoubt where a
	// policy of another network plugin may decide it.
	ByOwnPolicies, clientForeignDoubt *facts.Cause
	// These are caches.
	splitsAt       map[model.Destination][]bitset.Set
	networkMatches map[string]matchedPods
	blocks         map[*netpol.Block]*facts.Cause
	doubts         map[string]*facts.Cause
}

// New returns the judge of a cluster.
func New(of *names.Zones) *Judge {
	c := &Judge{Cluster: of.Cluster, underClusterNames: of.UnderClusterNames,
		splitsAt:       map[model.Destination][]bitset.Set{},
		networkMatches: map[string]matchedPods{}, blocks: map[*netpol.Block]*facts.Cause{}, doubts: map[string]*facts.Cause{}}
	c.ByOwnPolicies = facts.OfClients(facts.Blocked, "The client's own NetworkPolicies do not allow this egress",
		func(p *model.Pod) *facts.Cause { return c.BlockedBy(c.Policies.Isolation(netpol.Egress, p.Pod)) })
	c.clientForeignDoubt = facts.OfClients(facts.Unknown,
		"A policy of another network plugin applies to the client, and may allow or "+
			"deny this", func(p *model.Pod) *facts.Cause { return c.foreignDoubt(p, policy.Egress) })
	return c
}

// Link is a connection as policies see it.
type Link struct {
	// Client is nil if it is no Pod, and From is the end that the server's policies see.
	Client *model.Pod
	From   model.End
	To     model.Destination
	// Names are those for which the client has received the address.
	Names []string
	// Local is set if the client is a process of the server's node, which no policy blocks.
	Local bool
}

// Decision is what policies make of a link. If it has both causes, blocked is true only of the translated policies.
type Decision struct{ Blocked, Doubt *facts.Cause }

// Decide evaluates both directions of a link. see is c.real or c.simulated.
func (c *Judge) Decide(link Link, endpointOf func(model.End) policy.Endpoint) (out Decision) {
	if link.Client != nil && link.Client == link.To.Pod {
		return out
	}
	for _, d := range []policy.Direction{policy.Egress, policy.Ingress} {
		subject := link.Client
		other := link.To.End
		if d == policy.Ingress {
			subject = link.To.Pod
			other = link.From
		}
		if len(subject.Policies(d)) == 0 || (d == policy.Ingress && link.Local) {
			continue
		}
		peer := endpointOf(other)
		if d == policy.Egress {
			peer.Names = link.Names
		}
		access := policy.Evaluate(d, subject.View, peer)
		if access.Certain.Has(link.To.Port, link.To.Protocol) {
			continue
		}
		open, decisive := access.Why(link.To.Port, link.To.Protocol)
		if subject.IsComputed(d) {
			why := c.computedCause(d, subject, access, link.To)
			if why.Verdict == facts.Blocked {
				return Decision{Blocked: why}
			}
			out.Doubt = why
			continue
		}
		if !access.Translated.Has(link.To.Port, link.To.Protocol) {
			blocked := c.denialCause(d, subject, access, link.To)
			switch {
			case access.Possible.Has(link.To.Port, link.To.Protocol):
			case d == policy.Egress && peer.Pod != nil && c.underClusterNames.Has(subject.Index):
				out = Decision{blocked, clusterNameDoubt}
				continue
			default:
				return Decision{Blocked: blocked}
			}
			out.Blocked = cmp.Or(out.Blocked, blocked)
		}
		out.Doubt = c.doubtCause(d, subject, other, open, decisive)
	}
	return out
}

// denialCause is the cause where the translated policies deny a port.
func (c *Judge) denialCause(d policy.Direction, subject *model.Pod, access policy.Access,
	to model.Destination) *facts.Cause {
	direction := netpol.Direction(d.String())
	for _, r := range slices.Backward(access.Reasons) {
		if r.Rule != nil && r.Rule.Action == policy.Deny && r.Ports.Has(to.Port, to.Protocol) {
			return c.BlockedBy(c.Policies.DenyRule(direction, r.Rule.Policy.Name, r.Rule.Index))
		}
	}
	if d == policy.Egress && !subject.Of.IsAbsent() {
		return c.ByOwnPolicies
	}
	return c.BlockedBy(c.Policies.Isolation(direction, subject.Pod))
}

const AddNodes = "To settle this, add your Nodes to the input, or read them with --context"

var clusterNameDoubt = facts.Because(facts.Unknown,
	"A rule with domainNames has a name of the cluster itself. It allows the Pods "+
		"whose addresses the client receives for that name, and such answers are not simulated")

// doubtCause says why the input does not decide one direction. open is the first rule that may or may not match.
func (c *Judge) doubtCause(d policy.Direction, subject *model.Pod, peer model.End, open *policy.Rule,
	decisive *policy.Reason) *facts.Cause {
	const madeUpText = "An egress rule names networks, and the simulation has made up the addresses of %s. " + AddNodes
	switch isForeign := subject.Policies(d)[0].Tier == policy.Foreign; {
	case isForeign && d == policy.Egress && !subject.Of.IsAbsent():
		return c.clientForeignDoubt
	case isForeign:
		return c.foreignDoubt(subject, d)
	case open == nil:
		id := "A ClusterNetworkPolicy"
		if decisive != nil && decisive.Rule != nil {
			id = decisive.Rule.Policy.ID
		}
		return c.Once("%s has the same priority as another policy that decides this differently, so either may come "+
			"first. Give them different priorities", id)
	case d == policy.Ingress:
		return c.Once("%s admits clients by an ipBlock (%s), and the simulation has made up the addresses of Pods or "+
			"nodes. %s", open.Policy.ID, open.Networks.Blocks[0].CIDR, AddNodes)
	case peer.IsAPIServer:
		return c.Once("An egress rule names networks or nodes, and the input does not say where the API server is. " +
			"To settle this, add its address to the input: kubectl get endpointslices kubernetes -o yaml")
	case peer.Pod == nil || peer.Pod.Network.HostNetwork:
		return c.Once(madeUpText, "nodes")
	}
	return c.Once(madeUpText, "Pods")
}

// Once returns a doubt, and the same one for the same text.
func (c *Judge) Once(format string, a ...any) *facts.Cause {
	why := facts.Because(facts.Unknown, format, a...)
	c.doubts[why.Key] = cmp.Or(c.doubts[why.Key], why)
	return c.doubts[why.Key]
}

// foreignDoubt is the doubt that the policies of other network plugins raise about a Pod, or nil.
func (c *Judge) foreignDoubt(p *model.Pod, d policy.Direction) *facts.Cause {
	var ids []string
	for _, f := range p.Policies(d) {
		if f.Tier == policy.Foreign {
			ids = append(ids, f.ID)
		}
	}
	if ids == nil {
		return nil
	}
	why := c.Once("%s may allow or deny this, and only another network plugin enforces it", lists.Some(ids))
	why.Policies = lists.Union(why.Policies, ids...)
	return why
}

// BlockedBy is a block as a cause. The reference model only words the reason.
func (c *Judge) BlockedBy(block *netpol.Block) *facts.Cause {
	if block != nil && c.blocks[block] == nil {
		why := facts.Because(facts.Blocked, "%s", block.Text)
		for _, id := range block.Policies {
			why.Policies = append(why.Policies, c.GivenAs(id))
		}
		c.blocks[block] = why
	}
	return c.blocks[block]
}

// LinkOf returns the connection of a Pod, or of a node that dials in the place of one, to a destination.
func (c *Judge) LinkOf(from *model.Pod, to model.Destination) Link {
	family := policy.Family(to.Addr)
	if from.Network.HostNetwork {
		local := to.Pod != nil && model.SharesNode(from, to.Pod)
		return Link{Client: from, From: model.End{Addr: c.Gateway(from.Node, family)}, To: to, Local: local}
	}
	return Link{Client: from, From: model.End{Addr: model.OfFamily(from.Addresses, family), Pod: from}, To: to}
}

// decideAddress says what policies make of a connection from a Pod to an address outside the cluster.
func (c *Judge) decideAddress(from *model.Pod, to netip.Addr, port policy.PortRange, names ...string) Decision {
	k := c.LinkOf(from, model.Destination{End: model.End{Addr: to, StandsFor: to}, Port: port.First,
		Protocol: port.Protocol})
	k.Names = names
	return c.Decide(k, c.Real)
}

// IsAllowedByNetwork reports whether a rule allows a connection between Pods only because it has their addresses.
func (c *Judge) IsAllowedByNetwork(link Link) bool {
	if link.From.Pod == nil || link.To.Pod == nil || link.To.Pod.View == nil {
		return false
	}
	withoutAddress := func(e model.End) policy.Endpoint { return policy.Endpoint{Pod: e.Pod.View} }
	return c.Decide(link, withoutAddress).Blocked != nil
}
