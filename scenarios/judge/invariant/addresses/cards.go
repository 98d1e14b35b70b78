package addresses

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/underlay"
)

var (
	cardRule = invariant.NewRule(3, "card",
		"An address from a pool is on the network card of its subnet.")
	cardNodeRule = invariant.NewRule(3, "card-placement",
		"An address is on a node without its card only if no healthy node with the card has "+
			"room.")
)

// subnetsAnnotation is the Node annotation in which an agent publishes the subnets of its node's second cards.
const subnetsAnnotation = "towtank.io/subnets"

// CheckCards verifies that each address from a pool is on the card of its subnet, and on a node that has such a card.
// It reads the cards from the nodes, not from what their agents publish. Call it after the cluster has settled, or
// after a fault has lasted beyond the deadline.
func CheckCards(c *history.Cluster, j *invariant.Judge, lag Lag) {
	check, addresses := newCardCheck(c, lag)
	for _, ip := range addresses {
		for _, name := range c.World.Holders(ip) {
			j.Record(cardRule, check.judgeCard(c.World.Node(name), ip))
			j.Record(cardNodeRule, check.judgeNode(c.World.Node(name), ip))
		}
	}
}

// newCardCheck returns the inputs of CheckCards, and the sorted list of the addresses to check. An address is listed if
// it belongs on a second card of at least one node.
func newCardCheck(c *history.Cluster, lag Lag) (cardCheck, []netip.Addr) {
	nodes := c.World.Nodes()
	if len(nodes) == 0 {
		return cardCheck{}, nil
	}
	check := cardCheck{cluster: c, lag: lag, view: c.View(nodes[0]), reliable: reliableNodes(c, lag)}
	if len(check.reliable) > 0 {
		check.view = c.View(check.reliable[0]) // the view of another node may be stale
	}
	check.places = check.view.Schedule()
	needsNoCard := func(ip netip.Addr) bool {
		return !slices.ContainsFunc(nodes, func(n *sim.Node) bool { return history.BelongsOnSecondCard(n, ip) })
	}
	return check, slices.DeleteFunc(slices.SortedFunc(maps.Keys(check.places), netip.Addr.Compare), needsNoCard)
}

// reliableNodes returns the nodes that must have agreed on the holders by now. If all nodes are quiet, these are all of
// them. Otherwise they are the healthy nodes, once they have had time to work around the faults of the others.
func reliableNodes(c *history.Cluster, lag Lag) []*sim.Node {
	nodes := c.World.Nodes()
	if invariant.Quiet(c) {
		return nodes
	}
	deadline := c.Deadline()
	if !slices.ContainsFunc(nodes, func(n *sim.Node) bool { return n.Up() && n.Unquiet() != "" }) {
		deadline = c.World.Options().MemberTimeout + moveTime // the only faults are nodes that are powered off
	}
	if lag.Unchanged < deadline {
		return nil
	}
	return c.HealthyNodes()
}

// cardCheck holds the inputs of one call of CheckCards.
type cardCheck struct {
	cluster  *history.Cluster
	lag      Lag
	view     *reference.View
	places   map[netip.Addr]reference.Place
	reliable []*sim.Node // see reliableNodes
}

func (c cardCheck) judgeCard(holder *sim.Node, ip netip.Addr) invariant.Verdict {
	links, cards := history.AgentLinks(holder, ip), history.CardsFor(holder, ip)
	switch {
	case !c.cluster.Settled(holder):
		return invariant.NotJudged(invariant.Unsettled)
	case !history.BelongsOnSecondCard(holder, ip):
		return invariant.PassBecause("no-second-card")
	case !history.AgentConfigured(holder, ip) && holder.Netns().HasAddress(ip):
		return invariant.PassBecause("added-by-hand")
	case slices.ContainsFunc(cards, func(card string) bool { return slices.Contains(links, card) }):
		return invariant.Decide(nil)
	}
	failure := invariant.Failf(holder.Name(), "%s is on %v, although its subnet is on %s", ip, links, cards[0])
	failure.Cause = ip.String()
	return invariant.Decide(failure)
}

func (c cardCheck) judgeNode(holder *sim.Node, ip netip.Addr) invariant.Verdict {
	switch {
	case len(history.CardsFor(holder, ip)) > 0:
		return invariant.Decide(nil)
	case !slices.Contains(c.reliable, holder):
		return invariant.NotJudged(invariant.Unsettled)
	case isInVLANPool(c.view, ip):
		return invariant.PassBecause("needs-no-card")
	case !history.AgentConfigured(holder, ip) && holder.Netns().HasAddress(ip):
		return invariant.PassBecause("added-by-hand")
	}
	for _, name := range c.places[ip].Nodes {
		n := c.cluster.World.Node(name)
		hasRoom := c.view.Capacity(name) >= len(c.places)
		isCandidate := slices.Contains(c.reliable, n) && history.BelongsOnSecondCard(n, ip)
		if isCandidate && hasRoom && !c.lag.isBackingOff(name) {
			return invariant.Decide(placementFailure("%s is on %s, which has no card in its subnet; %s has one", ip,
				holder.Name(), name))
		}
	}
	return invariant.PassBecause("no-node-with-card-has-room")
}

// isInVLANPool reports whether the address ip lies in the subnet of a pool that names a VLAN.
func isInVLANPool(view *reference.View, ip netip.Addr) bool {
	for _, pool := range view.Pools {
		if s := pool.Spec.SubnetInfo; s != nil && s.VLAN != 0 {
			gateway, _ := netip.ParseAddr(s.Gateway)
			if netip.PrefixFrom(gateway, int(s.PrefixLength)).Contains(ip) {
				return true
			}
		}
	}
	return false
}

// lacksCard reports whether the named node publishes no subnet that contains the address ip, while another node does.
// Such a node is the last choice for the address. lacksCard reads only Node annotations, so it works on every backend.
func lacksCard(view *reference.View, node string, ip netip.Addr) bool {
	shortest := history.PoolPrefixLength(view.Pools, ip)
	subnetOf := func(n *corev1.Node) netip.Prefix {
		for text := range strings.SplitSeq(n.Annotations[subnetsAnnotation], ",") {
			if p, err := netip.ParsePrefix(text); err == nil && p.Contains(ip) && p.Bits() >= shortest {
				return p
			}
		}
		return netip.Prefix{}
	}
	own := view.Nodes[node]
	if own == nil || subnetOf(own).IsValid() || isInVLANPool(view, ip) {
		return false
	}
	transport := underlay.FirstInternalIP(underlay.Addresses(own), ip.Is6())
	for _, other := range view.Nodes { //determinism:ignore it is an or
		if p := subnetOf(other); p.IsValid() && !p.Contains(transport) {
			return true
		}
	}
	return false
}
