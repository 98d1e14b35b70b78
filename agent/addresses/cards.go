package addresses

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/reads"
	"towtank/datapath"
	"towtank/datapath/cards"
	"towtank/datapath/host"
)

// A pool address lives on its card: the network device whose subnet contains the address.

// cardMemory is how long a card keeps its pool addresses after it has lost its own address. A network manager removes
// that address whenever it configures the card again, or finds its link down. Meanwhile the card counts as a lost
// dependency, so a node whose card works can take over.
const cardMemory = time.Minute

// networksChanged stores the node's subnets and routes, without those on the links of Towtank and Antrea. A subnet with
// pool addresses stays for cardMemory after it has disappeared, unless another subnet replaces it.
func (e *Addresses) networksChanged(event datapath.NetworksEvent) {
	v := e.view
	event.Subnets = slices.DeleteFunc(slices.Clone(event.Subnets), func(s datapath.LinkSubnet) bool {
		return s.Link == v.Cfg.ToHost.Name || s.Link == ipvsLink || host.IsAntreaLink(s.Link)
	})
	now := nodeNetworks{uplink: v.Cfg.Uplink, NetworksEvent: event}
	for _, s := range v.networks.Get().Subnets {
		replaces := func(other datapath.LinkSubnet) bool {
			return other.Prefix == s.Prefix || (other.Link == s.Link && other.Prefix.Overlaps(s.Prefix))
		}
		timer := e.cardTimers[s]
		switch {
		case !slices.ContainsFunc(event.Subnets, replaces) && v.hasPoolAddress(s):
			now.lost = append(now.lost, s)
			if timer == nil {
				e.cardTimers[s] = e.forgetCardLater(s)
			}
		case timer != nil:
			timer.Stop()
			delete(e.cardTimers, s)
		}
	}
	now.Subnets = append(now.Subnets, now.lost...)
	v.networks.Set(now)
}

// hasPoolAddress reports whether a pool address lives in the subnet s of this node, or would if the node held it.
func (v *view) hasPoolAddress(s datapath.LinkSubnet) bool {
	return slices.ContainsFunc(reads.Keys(v.assignedNode.Keyed, netip.Addr.Compare), func(ip netip.Addr) bool {
		return s.Prefix.Contains(ip) && v.attachmentOf(ip).subnet == s.Prefix && !v.isUnmanaged(ip)
	})
}

// forgetCardLater starts the timer after which this node no longer has the lost subnet s.
func (e *Addresses) forgetCardLater(s datapath.LinkSubnet) boundary.Timer {
	return e.env.Clock.AfterFunc(cardMemory, boundary.Background, func() {
		delete(e.cardTimers, s)
		e.env.Log.Info("Card has not regained its address; its pool addresses no longer use it", "card", s.Link,
			"subnet", s.Prefix)
		isForgotten := func(other datapath.LinkSubnet) bool { return other == s }
		n := e.view.networks.Get()
		n.Subnets = slices.DeleteFunc(slices.Clone(n.Subnets), isForgotten)
		n.lost = slices.DeleteFunc(slices.Clone(n.lost), isForgotten)
		e.view.networks.Set(n)
	})
}

// filteredCard returns the device on which the packets for the address ip arrive, given its attachment a. It returns
// false if an rp_filter cannot drop them there, because the node's routes lead nowhere else, or because
// pipeline.SubnetDevice deals with it.
func (v *view) filteredCard(ip netip.Addr, a attachment) (cards.Card, bool) {
	if ip.Is6() {
		return cards.Card{}, false
	}
	networks := v.networks.Get()
	links := []string{v.Cfg.Uplink}
	for _, s := range networks.Subnets {
		if s.Prefix.Addr().Is4() && !slices.Contains(links, s.Link) {
			links = append(links, s.Link)
		}
	}
	hasOneWay := len(links) == 1 && cmp.Or(networks.defaultLink(false), v.Cfg.Uplink) == v.Cfg.Uplink
	if hasOneWay && a.routing != byPoolGateway {
		return cards.Card{}, false
	}
	return cards.Number(links, a.device())
}
