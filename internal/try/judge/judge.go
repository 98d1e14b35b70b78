// Package judge turns the port sets that package policy computes into verdicts with reasons, and groups the clients
// that policies treat alike. It sends no packets. Start with Judge.Decide.
//
// Package facts defines verdicts, causes and doubts. Package policy defines subjects and peers.
package judge

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/sim/netpol"
)

// The computed port sets decide what policies allow. Packets show where a connection goes, and the simulated switches
// cross-check the computed result. If the input does not decide a verdict, the verdict has a doubt, and is shown as
// "?".

// Judge evaluates the policies of one cluster for single connections, and explains the results.
type Judge struct {
	*model.Cluster
	// underClusterNames are the Pods with an egress rule for a domain name inside the cluster, such as a Service's
	// name.
	underClusterNames bitset.Set
	// ByOwnPolicies is the shared cause for clients whose NetworkPolicies do not allow the egress. clientForeignDoubt
	// is the shared cause for clients to which an untranslated policy of another network plugin applies.
	ByOwnPolicies, clientForeignDoubt *facts.Cause
	// These are caches.
	splitsAt       map[model.Destination][]bitset.Set
	networkMatches map[string]matchedPods
	blocks         map[*netpol.Block]*facts.Cause
	doubts         map[string]*facts.Cause
}

// New returns a Judge that evaluates the policies of the cluster which the given Zones describe.
func New(of *names.Zones) *Judge {
	c := &Judge{
		Cluster:           of.Cluster,
		underClusterNames: of.UnderClusterNames,
		splitsAt:          map[model.Destination][]bitset.Set{},
		networkMatches:    map[string]matchedPods{},
		blocks:            map[*netpol.Block]*facts.Cause{},
		doubts:            map[string]*facts.Cause{},
	}
	c.ByOwnPolicies = facts.OfClients(facts.Blocked, "The client's own NetworkPolicies do not allow this egress",
		func(p *model.Pod) *facts.Cause { return c.BlockedBy(c.Policies.Isolation(netpol.Egress, p.Pod)) })
	c.clientForeignDoubt = facts.OfClients(facts.Unknown,
		"A policy of another network plugin applies to the client, and may allow or "+
			"deny this", func(p *model.Pod) *facts.Cause { return c.foreignDoubt(p, policy.Egress) })
	return c
}

// Link is a connection as policies see it.
type Link struct {
	// Client is the Pod whose egress policies apply, or nil. From is the source as the server's ingress policies see
	// it.
	Client *model.Pod
	From   model.End
	To     model.Destination
	// Names are the domain names that the client has resolved to the destination address.
	Names []string
	// Local is set if the client is a process of the server's node, which no policy blocks.
	Local bool
}

// Decision is the verdict of the network policies on one connection. The zero value means that the connection is
// allowed. Blocked explains a denial. Doubt explains why the input manifests are not enough to decide. If both are set,
// the policies that could be evaluated deny the connection, but a real cluster may still allow it.
type Decision struct{ Blocked, Doubt *facts.Cause }

// Decide evaluates the client's egress policies and then the server's ingress policies for the given connection. The
// function endpointOf determines which addresses the policies see. It is usually c.Real, for the addresses in the real
// cluster, or c.Simulated, for those in the simulation.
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

// denialCause returns the reason why a Pod's policies deny a connection. The argument subject is that Pod, and the
// argument access is the result of evaluating the Pod's policies in direction d. The argument to is the connection's
// destination.
//
// The reason names the Deny rule that matches the destination port. If there is no such rule, it says that no rule of
// the Pod's policies allows the connection.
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

// AddNodes is advice for the user. It is printed when a verdict depends on addresses of nodes or Pods that the
// simulation had to invent.
const AddNodes = "To settle this, add your Nodes to the input, or read them with --context"

var clusterNameDoubt = facts.Because(facts.Unknown,
	"A rule with domainNames has a name of the cluster itself. It allows the Pods "+
		"whose addresses the client receives for that name, and such answers are not simulated")

// doubtCause returns the reason why the input manifests are not enough to decide whether a Pod's policies allow a
// connection in direction d. The argument subject is that Pod, and the argument peer is the other end of the
// connection.
//
// The argument uncertainRule is a rule that may or may not match the peer, and decidingReason tells what decides the
// connection's port. Both come from policy.Access.Why, and may be nil.
func (c *Judge) doubtCause(d policy.Direction, subject *model.Pod, peer model.End, uncertainRule *policy.Rule,
	decidingReason *policy.Reason) *facts.Cause {
	const madeUpText = "An egress rule names networks, and the simulation has made up the addresses of %s. " + AddNodes
	switch isForeign := subject.Policies(d)[0].Tier == policy.Foreign; {
	case isForeign && d == policy.Egress && !subject.Of.IsAbsent():
		return c.clientForeignDoubt
	case isForeign:
		return c.foreignDoubt(subject, d)
	case uncertainRule == nil:
		id := "A ClusterNetworkPolicy"
		if decidingReason != nil && decidingReason.Rule != nil {
			id = decidingReason.Rule.Policy.ID
		}
		return c.CachedDoubt("%s has the same priority as another policy that decides this differently, "+
			"so either may come first. Give them different priorities", id)
	case d == policy.Ingress:
		return c.CachedDoubt("%s admits clients by an ipBlock (%s), and the simulation has made up the addresses "+
			"of Pods or nodes. %s", uncertainRule.Policy.ID, uncertainRule.Networks.Blocks[0].CIDR, AddNodes)
	case peer.IsAPIServer:
		return c.CachedDoubt("An egress rule names networks or nodes, " +
			"and the input does not say where the API server is. " +
			"To settle this, add its address to the input: kubectl get endpointslices kubernetes -o yaml")
	case peer.Pod == nil || peer.Pod.Network.HostNetwork:
		return c.CachedDoubt(madeUpText, "nodes")
	}
	return c.CachedDoubt(madeUpText, "Pods")
}

// CachedDoubt returns a Cause that explains why a verdict is uncertain. The Cause has the verdict Unknown, and its text
// is formatted as by fmt.Sprintf. Calls that produce the same text return the same pointer.
func (c *Judge) CachedDoubt(format string, a ...any) *facts.Cause {
	why := facts.Because(facts.Unknown, format, a...)
	c.doubts[why.Key] = cmp.Or(c.doubts[why.Key], why)
	return c.doubts[why.Key]
}

// foreignDoubt returns a cause that names the policies of other network plugins which may restrict Pod p in direction
// d, and which Towtank cannot evaluate. It returns nil if there are no such policies.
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
	why := c.CachedDoubt("%s may allow or deny this, and only another network plugin enforces it", lists.Summarize(ids))
	why.Policies = lists.Union(why.Policies, ids...)
	return why
}

// BlockedBy returns a Cause with the verdict Blocked, and with the text and the policy IDs of the argument block. That
// argument describes which policies deny a connection. If it is nil, the result is nil. Calls with the same argument
// return the same pointer.
func (c *Judge) BlockedBy(block *netpol.Block) *facts.Cause {
	if block != nil && c.blocks[block] == nil {
		why := facts.Because(facts.Blocked, "%s", block.Text)
		for _, id := range block.Policies {
			why.Policies = append(why.Policies, c.InputID(id))
		}
		c.blocks[block] = why
	}
	return c.blocks[block]
}

// LinkOf returns a connection from a Pod to a destination as policies see it. If the Pod uses hostNetwork, the source
// address is the one with which its node connects to Pods: the first host address of the node's Pod CIDR.
func (c *Judge) LinkOf(from *model.Pod, to model.Destination) Link {
	family := policy.Family(to.Addr)
	if from.Network.HostNetwork {
		local := to.Pod != nil && model.SharesNode(from, to.Pod)
		return Link{Client: from, From: model.End{Addr: c.Gateway(from.Node, family)}, To: to, Local: local}
	}
	return Link{Client: from, From: model.End{Addr: model.OfFamily(from.Addresses, family), Pod: from}, To: to}
}

// decideAddress evaluates the policies for a connection from a Pod to the given address and port outside the cluster.
// The last arguments are the domain names that the Pod has resolved to that address.
func (c *Judge) decideAddress(from *model.Pod, to netip.Addr, port policy.PortRange, names ...string) Decision {
	k := c.LinkOf(from, model.Destination{End: model.End{Addr: to, StandsFor: to}, Port: port.First,
		Protocol: port.Protocol})
	k.Names = names
	return c.Decide(k, c.Real)
}

// IsAllowedByNetwork reports whether a connection between two Pods is allowed only by a rule that matches IP addresses,
// such as an ipBlock. The caller must already know that the connection is allowed. IsAllowedByNetwork evaluates the
// policies again without the Pods' addresses, and reports whether they then block the connection.
func (c *Judge) IsAllowedByNetwork(link Link) bool {
	if link.From.Pod == nil || link.To.Pod == nil || link.To.Pod.View == nil {
		return false
	}
	withoutAddress := func(e model.End) policy.Endpoint { return policy.Endpoint{Pod: e.Pod.View} }
	return c.Decide(link, withoutAddress).Blocked != nil
}
