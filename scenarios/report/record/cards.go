package record

import (
	"cmp"
	"slices"

	"towtank/sim"
	"towtank/sim/underlay"
)

// routerThings returns the routers of the networks that have a link of their own.
func routerThings(w *sim.World) (routers []Thing) {
	for _, nw := range w.SeparateNetworks() {
		routers = append(routers, Thing{
			ID:   KindRouter + "/" + nw.Name,
			Kind: KindRouter,
			Name: nw.Name,
			IPs:  []string{nw.Gateway().String(), nw.Router.String()},
		})
	}
	return routers
}

// cardsOf describes the second card of a node. It also returns the node's problem, if that card has no link, or if the
// node cannot reach the router of the card's network.
func cardsOf(w *sim.World, n *sim.Node) (cards []Card, problem string) {
	for _, nw := range w.SeparateNetworks() {
		if !slices.Contains(nw.Nodes, n.Name()) {
			continue
		}
		card := Card{Name: underlay.SecondCard, Network: nw.Name}
		link := n.Netns().Link(underlay.SecondCard)
		switch {
		case link == nil || !link.Up():
			card.Wrong = "down"
			problem = card.Name + " is down"
		case isPartitioned(w, underlay.CardPort(n.Name()), underlay.CardPort(nw.Name)):
			card.Wrong = "no router"
			problem = cmp.Or(problem, "lost its router")
		case nw.DefaultRoute == sim.Uplink && isPartitioned(w, n.Name(), nw.Name):
			problem = cmp.Or(problem, "lost its router")
		}
		if link != nil {
			for _, address := range link.Addresses() {
				if nw.CIDR.Contains(address.Addr()) { // the card's own address precedes any Egress IP
					card.IP = cmp.Or(card.IP, address.Addr().String())
				}
			}
		}
		cards = append(cards, card)
	}
	return cards, problem
}

// isPartitioned reports whether a partition separates two ports of the network.
func isPartitioned(w *sim.World, a, b string) bool {
	groupOf := func(port string) int {
		return slices.IndexFunc(w.Partition(), func(group []string) bool { return slices.Contains(group, port) })
	}
	return groupOf(a) >= 0 && groupOf(b) >= 0 && groupOf(a) != groupOf(b)
}

func reachesAllNodes(w *sim.World, n *sim.Node) bool {
	return !slices.ContainsFunc(w.Nodes(), func(other *sim.Node) bool { return isPartitioned(w, n.Name(), other.Name()) })
}
