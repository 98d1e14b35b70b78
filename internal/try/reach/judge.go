package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/netpol"
	"towtank/internal/try/policy"
)

// Sets decide what policies allow. A packet shows where a connection goes, and the verdict of its switches checks the
// sets. A verdict is in doubt if the input does not decide it, and is then shown as ?.

// destination is where a connection comes to: an endpoint, a port of a Pod, or an address outside.
type destination struct {
	end
	port     uint16
	protocol corev1.Protocol // "" for one without ports
}

func (c *cluster) destinationAt(at netip.AddrPort, protocol corev1.Protocol) destination {
	return destination{end{addr: at.Addr(), pod: c.podAt[at.Addr()]}, at.Port(), protocol}
}

func (d destination) at() netip.AddrPort { return netip.AddrPortFrom(d.addr, d.port) }

// link is a connection as policies see it.
type link struct {
	// client is nil if it is no Pod, and from is the end that the server's policies see.
	client *pod
	from   end
	to     destination
	// names are those for which the client has received the address.
	names []string
	// local is set if the client is a process of the server's node, which no policy blocks.
	local bool
}

// decision is what policies make of a link. If it has both causes, blocked is true only of the translated policies.
type decision struct{ blocked, doubt *cause }

// decide evaluates both directions of a link. see is c.real or c.simulated.
func (c *cluster) decide(k link, see func(end) policy.Endpoint) (out decision) {
	if k.client != nil && k.client == k.to.pod {
		return out
	}
	for _, d := range []policy.Direction{policy.Egress, policy.Ingress} {
		subject, other := k.client, k.to.end
		if d == policy.Ingress {
			subject, other = k.to.pod, k.from
		}
		if len(subject.policies(d)) == 0 || d == policy.Ingress && k.local {
			continue
		}
		peer := see(other)
		if d == policy.Egress {
			peer.Names = k.names
		}
		access := policy.Evaluate(d, subject.view, peer)
		if access.Certain.Has(k.to.port, k.to.protocol) {
			continue
		}
		open, decisive := access.Why(k.to.port, k.to.protocol)
		if !access.Translated.Has(k.to.port, k.to.protocol) {
			blocked := c.denial(d, subject, access, k.to)
			switch {
			case access.Possible.Has(k.to.port, k.to.protocol):
			case d == policy.Egress && peer.Pod != nil && c.underClusterNames.has(subject.index):
				out = decision{blocked, byClusterName}
				continue
			default:
				return decision{blocked: blocked}
			}
			out.blocked = cmp.Or(out.blocked, blocked)
		}
		out.doubt = c.doubt(d, subject, other, open, decisive)
	}
	return out
}

// denial is the cause where the translated policies deny a port.
func (c *cluster) denial(d policy.Direction, subject *pod, access policy.Access, to destination) *cause {
	direction := netpol.Direction(d.String())
	for _, r := range slices.Backward(access.Reasons) {
		if r.Rule != nil && r.Rule.Action == policy.Deny && r.Ports.Has(to.port, to.protocol) {
			return c.blockedBy(c.policies.DenyRule(direction, r.Rule.Policy.Name, r.Rule.Index))
		}
	}
	if d == policy.Egress && !subject.of.isAbsent() {
		return c.byOwnPolicies
	}
	return c.blockedBy(c.policies.Isolation(direction, subject.Pod))
}

const addNodes = "To settle this, add your Nodes to the input, or read them with --context"

var byClusterName = because(Unknown, "A rule with domainNames has a name of the cluster itself. It allows the Pods "+
	"whose addresses the client receives for that name, and such answers are not simulated")

// doubt says why the input does not decide one direction. open is the first rule that may or may not match.
func (c *cluster) doubt(d policy.Direction, subject *pod, peer end, open *policy.Rule, decisive *policy.Reason) *cause {
	const made = "An egress rule names networks, and the simulation has made up the addresses of %s. " + addNodes
	switch isForeign := subject.policies(d)[0].Tier == policy.Foreign; {
	case isForeign && d == policy.Egress && !subject.of.isAbsent():
		return c.byOwnForeign
	case isForeign:
		return c.byForeign(subject, d)
	case open == nil:
		id := "A ClusterNetworkPolicy"
		if decisive != nil && decisive.Rule != nil {
			id = decisive.Rule.Policy.ID
		}
		return c.once("%s has the same priority as another policy that decides this differently, so either may come "+
			"first. Give them different priorities", id)
	case d == policy.Ingress:
		return c.once("%s admits clients by an ipBlock (%s), and the simulation has made up the addresses of Pods or "+
			"nodes. %s", open.Policy.ID, open.Networks.Blocks[0].CIDR, addNodes)
	case peer.isAPIServer:
		return c.once("An egress rule names networks or nodes, and the input does not say where the API server is. " +
			"To settle this, add its address to the input: kubectl get endpointslices kubernetes -o yaml")
	case peer.pod == nil || peer.pod.kind.hostNetwork:
		return c.once(made, "nodes")
	}
	return c.once(made, "Pods")
}

// once returns a doubt, and the same one for the same text.
func (c *cluster) once(format string, a ...any) *cause {
	why := because(Unknown, format, a...)
	c.doubts[why.key] = cmp.Or(c.doubts[why.key], why)
	return c.doubts[why.key]
}

// byForeign is the doubt that the policies of other network plugins raise about a Pod, or nil.
func (c *cluster) byForeign(p *pod, d policy.Direction) *cause {
	var ids []string
	for _, f := range p.policies(d) {
		if f.Tier == policy.Foreign {
			ids = append(ids, f.ID)
		}
	}
	if ids == nil {
		return nil
	}
	why := c.once("%s may allow or deny this, and only another network plugin enforces it", some(ids))
	why.policies = union(why.policies, ids...)
	return why
}

// blockedBy is a block as a cause. The reference model only words the reason.
func (c *cluster) blockedBy(block *netpol.Block) *cause {
	if block != nil && c.blocks[block] == nil {
		why := because(Blocked, "%s", block.Text)
		for _, id := range block.Policies {
			why.policies = append(why.policies, c.givenAs(id))
		}
		c.blocks[block] = why
	}
	return c.blocks[block]
}

// linkOf returns the connection of a Pod, or of a node that dials in the place of one, to a destination.
func (c *cluster) linkOf(from *pod, to destination) link {
	family := policy.Family(to.addr)
	if from.kind.hostNetwork {
		local := to.pod != nil && sharesNode(from, to.pod)
		return link{client: from, from: end{addr: c.gateway(from.node, family)}, to: to, local: local}
	}
	return link{client: from, from: end{addr: ofFamily(from.addresses, family), pod: from}, to: to}
}

// toAddress says what policies make of a connection from a Pod to an address outside the cluster.
func (c *cluster) toAddress(from *pod, to netip.Addr, port policy.PortRange, names ...string) decision {
	k := c.linkOf(from, destination{end{addr: to, standsFor: to}, port.First, port.Protocol})
	k.names = names
	return c.decide(k, c.real)
}

// allowedByAddress reports whether the translated policies let a Pod reach an address without an answer from DNS.
func (c *cluster) allowedByAddress(from *pod, to netip.Addr, port policy.PortRange) bool {
	return c.toAddress(from, to, port).blocked == nil
}

// splits returns sets of Pods, so that two Pods which are in the same ones get the same verdict at a destination.
func (c *cluster) splits(d destination) []set {
	if out, known := c.splitsAt[d]; known || c.policies == nil {
		return out
	}
	out := append([]set{c.index.isolated}, c.index.overBudget...)
	var server *policy.Pod
	var exits []*exitRule
	if d.pod != nil {
		server, exits = d.pod.view, d.pod.entries
	}
	// The rules of NetworkPolicies only allow, so it does not matter which of them matches.
	var leaving, entering matching
	real, simulated := c.real(d.end), c.simulated(d.end)
	var selected [2]set // those that need no rule with networks
	for _, x := range slices.Concat(exits, c.index.toAddresses) {
		if !x.HasPort(d.port, d.protocol, server) {
			continue
		}
		match, inSimulation := x.Matches(real), x.Matches(simulated)
		if x.Policy.Tier == policy.Namespaced {
			leaving.add(x.subjects, match, inSimulation)
			if c.namesAddresses && x.Matches(policy.Endpoint{Pod: server}) == policy.Yes {
				selected[policy.Egress] = selected[policy.Egress].or(x.subjects)
			}
		} else if match != policy.No || inSimulation != policy.No {
			out = append(out, x.subjects)
		}
	}
	for _, p := range d.pod.policies(policy.Ingress) {
		for _, r := range p.Rules[policy.Ingress] {
			switch {
			case !r.HasPort(d.port, d.protocol, server):
			case p.Tier != policy.Namespaced:
				out = append(out, c.selectedBy(r))
			default:
				selected[policy.Ingress] = selected[policy.Ingress].or(c.selectedBy(r))
				entering.join(c.byNetworks(r, d.addr))
			}
		}
	}
	entering.add(selected[policy.Ingress], policy.Yes, policy.Yes)
	if c.namesAddresses {
		out = append(out, selected[:]...)
	}
	c.splitsAt[d] = slices.Concat(out, leaving.sets(), entering.sets())
	return c.splitsAt[d]
}

// matching is the Pods that some rules match for certain, those that they may match, and those that they match in the
// simulation.
type matching struct{ certain, possible, simulated set }

func (m *matching) add(pods set, real, simulated policy.Match) {
	if real == policy.Yes {
		m.certain = m.certain.or(pods)
	}
	if real != policy.No {
		m.possible = m.possible.or(pods)
	}
	if simulated != policy.No {
		m.simulated = m.simulated.or(pods)
	}
}

func (m *matching) join(o matching) {
	*m = matching{m.certain.or(o.certain), m.possible.or(o.possible), m.simulated.or(o.simulated)}
}

func (m *matching) sets() []set {
	if slices.Equal(m.certain, m.possible) && slices.Equal(m.certain, m.simulated) {
		return []set{m.certain}
	}
	return []set{m.certain, m.possible, m.simulated}
}

// byNetworks returns the clients that the networks of an ingress rule match, when they dial the family of an address.
func (c *cluster) byNetworks(r *policy.Rule, to netip.Addr) (m matching) {
	if r.Networks.IsEmpty() {
		return m
	}
	key := fmt.Sprint(to.Is6(), r.Networks.Blocks)
	m, known := c.addressed[key]
	for _, p := range c.senders {
		if known {
			break
		}
		from := c.linkOf(p, destination{end: end{addr: to}}).from
		if !from.addr.IsValid() {
			continue
		}
		match := r.Networks.Match(c.real(from).Address)
		if match == policy.Yes {
			m.certain.add(p.index)
		}
		if match != policy.No {
			m.possible.add(p.index)
		}
		if r.Networks.Contains(from.addr) {
			m.simulated.add(p.index)
		}
	}
	c.addressed[key] = m
	return m
}

// admitsByAddress reports whether it depends on a client's address if the ingress rules of some destination admit it.
func admitsByAddress(to ...destination) bool {
	return slices.ContainsFunc(to, func(d destination) bool {
		found := false
		for _, p := range d.pod.policies(policy.Ingress) {
			for _, r := range p.Rules[policy.Ingress] {
				if (r.Everybody || !r.Networks.IsEmpty()) && r.HasPort(d.port, d.protocol, d.pod.view) {
					if found = true; r.Everybody {
						return false
					}
				}
			}
		}
		return found
	})
}

// isAllowedByNetwork reports whether a rule allows a connection between Pods only because it has their addresses.
func (c *cluster) isAllowedByNetwork(k link) bool {
	if k.from.pod == nil || k.to.pod == nil || k.to.pod.view == nil {
		return false
	}
	withoutAddress := func(e end) policy.Endpoint { return policy.Endpoint{Pod: e.pod.view} }
	return c.decide(k, withoutAddress).blocked != nil
}
