package egress

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
)

// selection says whether an Egress applies to a Pod: not at all, now, or only after a wait.
type selection int

const (
	notSelected selection = iota
	selected
	// awaited means that the Pod's packets are dropped for now. Either the Egress's selectors match the Pod but its
	// group does not list the Pod yet, or strictEgress is on and the Egress has no address yet.
	awaited
)

// exit says with which Egress and source address a Pod's packets leave the cluster. The zero value means that they
// leave with the node's address.
type exit struct {
	egress string
	ip     netip.Addr // valid only if selected
	how    selection
}

// route says how a Pod's packets for one destination network leave the cluster. It applies to the network in the field
// to, without the networks in the field except.
type route struct {
	exit
	to     netip.Prefix
	except []netip.Prefix
}

// routes lists how a Pod's packets leave the cluster, by destination. It is ordered by precedence: the longest prefix
// first, and then the oldest Egress.
type routes []route

func everywhere(v6 bool) netip.Prefix {
	if v6 {
		return netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	return netip.PrefixFrom(netip.IPv4Unspecified(), 0)
}

// routesOf returns the destination networks of the Egresses that apply to a Pod in one IP family, each with its source
// address. The list is ordered by precedence. An Egress without an address of that family is left out, except while
// strictEgress makes its Pods wait for one (see awaitsAddress).
//
// Normally an Egress applies if its selectors match the Pod. If the agent is configured to read EgressGroups, the
// Egress applies once its group lists the Pod. Until then, the routes of a matching Egress drop the traffic.
func (e *egress) routesOf(pod string, v6 bool) (list routes) {
	add := func(eg *v1beta1.Egress, how selection) {
		x := exit{egress: eg.Name, ip: sourceFor(pod, e.addresses.SourcesOf(eg.Name), v6), how: how}
		if !x.ip.IsValid() && !e.awaitsAddress(eg) {
			return
		}
		if !x.ip.IsValid() || how == awaited {
			x.ip = netip.Addr{}
			x.how = awaited
		}
		list = append(list, destinationsOf(eg, x, v6)...)
	}
	bySelector := selected
	if e.Cfg.ByGroup() {
		bySelector = awaited
		for _, g := range e.GroupsOf.Get(pod) {
			if eg := e.Egresses.Get(g.Name); eg != nil && eg.UID == g.Owner && e.Pods.Get(pod) {
				add(eg, selected)
			}
		}
	}
	for _, s := range e.SelectedBy.Get(pod) {
		if s.Kind == boundary.KindEgress {
			add(e.Egresses.Get(s.Name), bySelector)
		}
	}
	slices.SortStableFunc(list, func(a, b route) int {
		return cmp.Or(b.to.Bits()-a.to.Bits(), state.CompareAge(e.Egresses.Get(a.egress), e.Egresses.Get(b.egress)))
	})
	return list
}

// awaitsAddress reports whether strictEgress is on and the controller has not yet allocated all addresses of the
// Egress. Pods for which the Egress has no address then have their outbound traffic dropped.
func (e *egress) awaitsAddress(eg *v1beta1.Egress) bool {
	missing := func(a v1beta1.EgressAddress) bool { return a.IP == "" }
	return e.Cfg.StrictEgress && slices.ContainsFunc(eg.Spec.Addresses(), missing)
}

// destinationsOf returns a route for each network of one IP family in the Egress's spec.to, or a default route if
// spec.to is empty. All routes leave the cluster as the argument x describes. Networks that cannot be parsed are
// skipped; the API server rejects them anyway.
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

// flatten turns a Pod's overlapping routes into a default and its exceptions. The result defaultExit says how traffic
// leaves the cluster by default. The result exceptions lists the disjoint networks whose traffic leaves differently.
// Two flow priorities are then enough, however deeply the networks are nested.
func (list routes) flatten(v6 bool) (defaultExit exit, exceptions routes) {
	if i := slices.IndexFunc(list, func(r route) bool { return r.to.Bits() == 0 }); i >= 0 {
		defaultExit = list[i].exit
	}
	return defaultExit, slices.DeleteFunc(list.partition(everywhere(v6)),
		func(r route) bool { return r.exit == defaultExit })
}

// partition divides the given network into disjoint prefixes, so that all traffic for one prefix leaves the cluster in
// the same way. The prefixes are as large as possible. It returns a route for each prefix, with the zero exit where no
// route in the list applies.
func (list routes) partition(network netip.Prefix) routes {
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
	lower := list.partition(netip.PrefixFrom(network.Addr(), bits+1))
	upper := list.partition(netip.PrefixFrom(middle, bits+1))
	parts := slices.Concat(lower, upper)
	if len(parts) == 2 && parts[0].exit == parts[1].exit {
		return routes{{exit: parts[0].exit, to: network}}
	}
	return parts
}

// exitsOf returns each distinct pair of Egress and source address that applies to some of the Pod's traffic, in both IP
// families.
func (e *egress) exitsOf(pod string) (exits []exit) {
	for _, v6 := range []bool{false, true} {
		for _, r := range e.routesOf(pod, v6).partition(everywhere(v6)) {
			if r.how != notSelected && !slices.Contains(exits, r.exit) {
				exits = append(exits, r.exit)
			}
		}
	}
	return exits
}

// renderLocal adds the flows that exempt traffic for this node's own addresses from Egresses. It omits the addresses
// that the pipeline exempts anyway, and the pool addresses that the agent installed, which move between nodes. It also
// adds the flows that apply Egresses to connections whose conntrack entries this node has lost. It adds nothing if no
// Egress exists.
func (e *egress) renderLocal(l *pipeline.List, key string) (rank datapath.Precedence) {
	if e.Egresses.Len() == 0 {
		return rank
	}
	own := slices.DeleteFunc(e.addresses.Unmanaged(), func(a netip.Addr) bool {
		transport, _ := e.Cfg.Transport(a.Is6())
		return a == transport || !a.IsGlobalUnicast() || e.Cfg.IsPodAddress(a)
	})
	e.pipeline().StayOnNode(l, unit.EgressLocal.Of(key), own)
	e.pipeline().RepliesByEgress(l, unit.EgressLocal.Of(key))
	return rank
}

// isExempt reports whether Egresses never apply to the given destination address. This is true of node addresses,
// link-local addresses, the Service CIDRs and the configured ExceptCIDRs.
func (e *egress) isExempt(to netip.Addr) bool {
	cfg := e.Cfg
	in := func(p netip.Prefix) bool { return p.Contains(to) }
	other := func(node string) bool { return node != cfg.NodeName }
	return e.addresses.IsOnNode(to) || to.IsLinkLocalUnicast() || slices.ContainsFunc(e.NodesAt.Get(to), other) ||
		slices.ContainsFunc(cfg.ExceptCIDRs, in) || slices.ContainsFunc(cfg.ServiceCIDRs, in)
}
