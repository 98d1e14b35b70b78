package egress

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/internal/reads"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/internal/plugin/unit"
)

// selection is how an Egress applies to a Pod.
type selection int

const (
	notSelected selection = iota
	selected
	// awaited drops the Pod's packets. Its selectors pick the Pod and its group does not have it yet, or with
	// strictEgress, the Egress has no address yet.
	awaited
)

// exit is how some packets of a Pod leave the cluster. The zero exit uses the node's address.
type exit struct {
	egress string
	ip     netip.Addr // valid only if selected
	how    selection
}

// route is an exit for a network, without some of its parts.
type route struct {
	exit
	to     netip.Prefix
	except []netip.Prefix
}

// routes are ordered by their precedence: the longest prefix first, and then the oldest Egress.
type routes []route

func everywhere(v6 bool) netip.Prefix {
	if v6 {
		return netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	return netip.PrefixFrom(netip.IPv4Unspecified(), 0)
}

// routesOf returns the routes of a Pod in one family. An Egress applies by its group if membership is read from groups,
// and otherwise by its selectors.
func (v *view) routesOf(pod string, v6 bool) (list routes) {
	add := func(eg *v1beta1.Egress, how selection) {
		x := exit{egress: eg.Name, ip: sourceFor(pod, v.chosen.Get(eg.Name), v6), how: how}
		if !x.ip.IsValid() && !v.awaitsAddress(eg) {
			return
		}
		if !x.ip.IsValid() || how == awaited {
			x.ip = netip.Addr{}
			x.how = awaited
		}
		list = append(list, destinationsOf(eg, x, v6)...)
	}
	bySelector := selected
	if v.Cfg.ByGroup() {
		bySelector = awaited
		for _, g := range v.GroupsOf.Get(pod) {
			if eg := v.Egresses.Get(g.Name); eg != nil && eg.UID == g.Owner && v.Pods.Get(pod) {
				add(eg, selected)
			}
		}
	}
	for _, s := range v.SelectedBy.Get(pod) {
		if s.Kind == boundary.KindEgress {
			add(v.Egresses.Get(s.Name), bySelector)
		}
	}
	slices.SortStableFunc(list, func(a, b route) int {
		return cmp.Or(b.to.Bits()-a.to.Bits(), older(v.Egresses.Get(a.egress), v.Egresses.Get(b.egress)))
	})
	return list
}

// awaitsAddress reports whether the Pods of an Egress wait until the controller has allocated its addresses.
func (v *view) awaitsAddress(eg *v1beta1.Egress) bool {
	missing := func(a v1beta1.EgressAddress) bool { return a.IP == "" }
	return v.Cfg.StrictEgress && slices.ContainsFunc(eg.Spec.Addresses(), missing)
}

// destinationsOf reads spec.to. The API server rejects networks that cannot be parsed.
func destinationsOf(eg *v1beta1.Egress, x exit, v6 bool) (list routes) {
	if len(eg.Spec.To) == 0 {
		return routes{{exit: x, to: everywhere(v6)}}
	}
	for _, d := range eg.Spec.To {
		to, err := boundary.ParsePrefix(d.CIDR)
		if err != nil || to.Addr().Is6() != v6 {
			continue
		}
		r := route{exit: x, to: to.Masked()}
		for _, text := range d.Except {
			if except, err := boundary.ParsePrefix(text); err == nil {
				r.except = append(r.except, except.Masked())
			}
		}
		list = append(list, r)
	}
	return list
}

// flatten returns the usual exit, and disjoint networks that have another one. So two priorities are enough for the
// flows, however deeply the networks are nested.
func (list routes) flatten(v6 bool) (usual exit, others routes) {
	if i := slices.IndexFunc(list, func(r route) bool { return r.to.Bits() == 0 }); i >= 0 {
		usual = list[i].exit
	}
	return usual, slices.DeleteFunc(list.cut(everywhere(v6)), func(r route) bool { return r.exit == usual })
}

// cut divides a network into the largest parts that have one exit each.
func (list routes) cut(network netip.Prefix) routes {
	covers := func(p netip.Prefix) bool { return p.Bits() <= network.Bits() && p.Overlaps(network) }
	list = slices.DeleteFunc(slices.Clone(list), func(r route) bool {
		return !r.to.Overlaps(network) || slices.ContainsFunc(r.except, covers)
	})
	switch {
	case len(list) == 0:
		return routes{{to: network}}
	case covers(list[0].to) && !slices.ContainsFunc(list[0].except, network.Overlaps):
		return routes{{exit: list[0].exit, to: network}}
	}
	bits := network.Bits()
	bytes := network.Addr().AsSlice()
	bytes[bits/8] |= 0x80 >> (bits % 8)
	middle, _ := netip.AddrFromSlice(bytes)
	parts := append(list.cut(netip.PrefixFrom(network.Addr(), bits+1)), list.cut(netip.PrefixFrom(middle, bits+1))...)
	if len(parts) == 2 && parts[0].exit == parts[1].exit {
		return routes{{exit: parts[0].exit, to: network}}
	}
	return parts
}

// exitsOf returns the exits that Egresses give to some packets of a Pod.
func (v *view) exitsOf(pod string) (exits []exit) {
	for _, v6 := range []bool{false, true} {
		for _, r := range v.routesOf(pod, v6).cut(everywhere(v6)) {
			if r.how != notSelected && !slices.Contains(exits, r.exit) {
				exits = append(exits, r.exit)
			}
		}
	}
	return exits
}

// deciders returns the names of the Egresses that decide a Pod's source addresses.
func (v *view) deciders(pod string) (names []string) {
	for _, x := range v.exitsOf(pod) {
		names = append(names, x.egress)
	}
	return names
}

// renderLocal keeps the traffic for this node's addresses on the node, if any Egress exists. It leaves out the
// addresses that the pipeline exempts anyway, and those from pools, which come and go.
func (v *view) renderLocal(l *pipeline.List, key string) (rank datapath.Precedence) {
	if v.Egresses.Len() == 0 {
		return rank
	}
	own := slices.DeleteFunc(reads.Keys(v.Addresses.Keyed, netip.Addr.Compare), func(a netip.Addr) bool {
		transport, _ := v.Cfg.Transport(a.Is6())
		return a == transport || !a.IsGlobalUnicast() || v.Cfg.IsPodAddress(a) || v.put.Has(a)
	})
	v.pipeline().StayOnNode(l, unit.EgressLocal.Of(key), own)
	v.pipeline().RepliesByEgress(l, unit.EgressLocal.Of(key))
	return rank
}

// isExempt reports whether no Egress applies to a destination: nodes, Services, link-local addresses, and what the
// configuration names.
func (v *view) isExempt(to netip.Addr) bool {
	cfg := v.Cfg
	in := func(p netip.Prefix) bool { return p.Contains(to) }
	other := func(node string) bool { return node != cfg.NodeName }
	return v.Addresses.Has(to) || to.IsLinkLocalUnicast() || slices.ContainsFunc(v.NodesAt.Get(to), other) ||
		slices.ContainsFunc(cfg.ExceptCIDRs, in) || slices.ContainsFunc(cfg.ServiceCIDRs, in)
}
