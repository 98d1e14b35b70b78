package judge

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/internal/try/bitset"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
)

// Splits returns the sets of client Pods that policies single out for connections to destination d. For example, one
// set may hold the Pods that an ingress rule selects. Policies treat two Pods alike if every set contains either both
// or neither, so callers need to test only one of the two.
func (c *Judge) Splits(d model.Destination) []bitset.Set {
	if out, known := c.splitsAt[d]; known || len(c.Enforced) == 0 {
		return out
	}
	out := slices.Concat([]bitset.Set{c.Isolated}, c.OverBudget, c.UnderComputed)
	var server *policy.Pod
	var exits []*model.EgressRule
	if d.Pod != nil {
		server = d.Pod.View
		exits = d.Pod.PeerOf
	}
	// The rules of NetworkPolicies only allow, so it does not matter which of them matches.
	var leaving, entering matchedPods
	real := c.Real(d.End)
	simulated := c.Simulated(d.End)
	var selected [2]bitset.Set // by direction, the Pods that are allowed without a rule for networks
	for _, x := range slices.Concat(exits, c.ToAddresses) {
		if !x.HasPort(d.Port, d.Protocol, server) {
			continue
		}
		match := x.Matches(real)
		inSimulation := x.Matches(simulated)
		if x.Policy.IsNetworkPolicy() {
			leaving.add(x.Subjects, match, inSimulation)
			if c.NamesAddresses && x.Matches(policy.Endpoint{Pod: server}) == policy.Yes {
				selected[policy.Egress] = selected[policy.Egress].Or(x.Subjects)
			}
		} else if match != policy.No || inSimulation != policy.No {
			out = append(out, x.Subjects)
		}
	}
	for _, p := range d.Pod.Policies(policy.Ingress) {
		for _, r := range p.Rules[policy.Ingress] {
			switch {
			case !r.HasPort(d.Port, d.Protocol, server):
			case !p.IsNetworkPolicy():
				byAddress := c.matchNetworks(r, d.Addr)
				out = append(append(out, c.SelectedBy(r)), byAddress.sets()...)
			default:
				selected[policy.Ingress] = selected[policy.Ingress].Or(c.SelectedBy(r))
				entering.join(c.matchNetworks(r, d.Addr))
			}
		}
	}
	entering.add(selected[policy.Ingress], policy.Yes, policy.Yes)
	if c.NamesAddresses {
		out = append(out, selected[:]...)
	}
	c.splitsAt[d] = slices.Concat(out, leaving.sets(), entering.sets())
	return c.splitsAt[d]
}

// matchedPods holds the Pods that a group of policy rules matches. A rule with CIDRs matches by address, and a Pod's
// real address may be unknown, so there are three sets:
//   - certain has the Pods that are sure to match in the real cluster;
//   - possible has those Pods, and also the Pods that may match there;
//   - simulated has the Pods that match with their addresses in the simulation.
type matchedPods struct{ certain, possible, simulated bitset.Set }

func (m *matchedPods) add(pods bitset.Set, real, simulated policy.Match) {
	if real == policy.Yes {
		m.certain = m.certain.Or(pods)
	}
	if real != policy.No {
		m.possible = m.possible.Or(pods)
	}
	if simulated != policy.No {
		m.simulated = m.simulated.Or(pods)
	}
}

func (m *matchedPods) join(o matchedPods) {
	*m = matchedPods{m.certain.Or(o.certain), m.possible.Or(o.possible), m.simulated.Or(o.simulated)}
}

func (m *matchedPods) sets() []bitset.Set {
	if slices.Equal(m.certain, m.possible) && slices.Equal(m.certain, m.simulated) {
		return []bitset.Set{m.certain}
	}
	return []bitset.Set{m.certain, m.possible, m.simulated}
}

// matchNetworks returns the client Pods whose addresses lie, or may lie, in the CIDRs of the ingress rule r. It
// considers only the addresses that are in the same IP family as serverAddr.
func (c *Judge) matchNetworks(r *policy.Rule, serverAddr netip.Addr) (m matchedPods) {
	if r.Networks.IsEmpty() {
		return m
	}
	key := fmt.Sprint(serverAddr.Is6(), r.Networks.Blocks)
	m, known := c.networkMatches[key]
	for _, p := range c.Senders {
		if known {
			break
		}
		from := c.LinkOf(p, model.Destination{End: model.End{Addr: serverAddr}}).From
		if !from.Addr.IsValid() {
			continue
		}
		match := r.Networks.Match(c.Real(from).Address)
		if match == policy.Yes {
			m.certain.Add(p.Index)
		}
		if match != policy.No {
			m.possible.Add(p.Index)
		}
		if r.Networks.Contains(from.Addr) {
			m.simulated.Add(p.Index)
		}
	}
	c.networkMatches[key] = m
	return m
}

// AdmitsByAddress reports whether any of the destinations admits clients by their IP address. That is the case if an
// ingress rule for the destination's port has CIDRs, and no ingress rule for that port matches all peers.
func AdmitsByAddress(to ...model.Destination) bool {
	return slices.ContainsFunc(to, func(d model.Destination) bool {
		found := false
		for _, p := range d.Pod.Policies(policy.Ingress) {
			for _, r := range p.Rules[policy.Ingress] {
				if (r.Everybody || !r.Networks.IsEmpty()) && r.HasPort(d.Port, d.Protocol, d.Pod.View) {
					found = true
					if r.Everybody {
						return false
					}
				}
			}
		}
		return found
	})
}
