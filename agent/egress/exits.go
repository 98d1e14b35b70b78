package egress

import (
	"math/bits"
	"net/netip"
	"slices"

	"towtank/agent/addresses/handover"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// remoteExits notifies the node that holds an Egress IP when a Pod of this node stops using that address, for all
// or for some destinations. The holding node keeps the SNAT with which a connection started. It cannot know that the
// Pod now has another Egress, or that another Pod has taken over the Pod's address.
type remoteExits struct {
	*egress
	byPod map[string][]podExit // by Pod, as last realised
	// rendered has each set of exits that a Pod has been given since then. Their flows may have carried packets, even
	// if they were replaced before the Pod's unit was realised.
	rendered map[string][][]podExit
	// forgotten has the Pods whose earlier Egress IP is unknown, because the agent and the switch have both restarted.
	forgotten map[podFamily]bool
}

// podFamily is one IP family of the Pod with the given key.
type podFamily struct {
	pod string
	v6  bool
}

// podExit says that a Pod's address uses an Egress IP for one destination network. If to is invalid, it does so for all
// destinations that have no podExit of their own.
type podExit struct {
	handover.Exit
	to netip.Prefix
}

// restore recovers which Egress IPs on other nodes a Pod uses, from the flows that an earlier agent process has left.
// Of the Pod's other exceptions, it recovers only the destination.
func (r *remoteExits) restore(pod string, flows []datapath.Object) {
	for _, o := range flows {
		from, as, isRemote := pipeline.ByHolder(o)
		if to := destinationOf(o); isRemote || to.IsValid() {
			r.byPod[pod] = append(r.byPod[pod], podExit{handover.Exit{Pod: from, As: as}, to})
		}
	}
}

// destinationOf returns the destination network that a flow matches. The result is invalid for other objects, and for a
// flow that matches all destinations.
func destinationOf(o datapath.Object) netip.Prefix {
	f, isFlow := o.(*openflow.Flow)
	if !isFlow {
		return netip.Prefix{}
	}
	for _, m := range f.Match().Fields() {
		length := bits.OnesCount64(m.Mask.Hi) + bits.OnesCount64(m.Mask.Lo)
		switch m.Field {
		case openflow.IPDst:
			return netip.PrefixFrom(m.Value.Addr4(), length)
		case openflow.IPv6Dst:
			return netip.PrefixFrom(m.Value.Addr6(), length)
		}
	}
	return netip.Prefix{}
}

// noteRendered records the exits for which the Pod's flows are about to be written.
func (r *remoteExits) noteRendered(pod string) {
	if r.restoredFlows.Has(pod) {
		return
	}
	_, now := r.exitsOf(pod)
	isSame := func(exits []podExit) bool { return slices.Equal(exits, now) }
	if len(now) > 0 && !isSame(r.byPod[pod]) && !slices.ContainsFunc(r.rendered[pod], isSame) {
		r.rendered[pod] = append(r.rendered[pod], now)
	}
}

// exitsOf returns the addresses of a Pod, and the exits that they should use now.
func (r *remoteExits) exitsOf(pod string) (addresses []netip.Addr, exits []podExit) {
	for _, s := range r.SandboxesOf.Get(pod) {
		for _, a := range s.IPs {
			addresses = append(addresses, a.Addr())
			exits = append(exits, r.exitsFrom(pod, a.Addr())...)
		}
	}
	return addresses, exits
}

// update finds the Egress IPs that a Pod has stopped using for some destination, and asks the other nodes that hold
// them to flush the Pod's connections. It is called once the Pod's flows are installed, so that no new connection uses
// an old address.
func (r *remoteExits) update(pod string) {
	if r.restoredFlows.Has(pod) {
		return
	}
	addresses, now := r.exitsOf(pod)
	before := r.byPod[pod]
	narrowed := narrowedExits(before, now)
	for _, rendered := range r.rendered[pod] {
		narrowed = append(narrowed, narrowedExits(rendered, now)...)
	}
	delete(r.rendered, pod)
	for _, x := range now {
		if slices.ContainsFunc(before, func(old podExit) bool { return old.Exit == x.Exit }) {
			continue
		}
		wasPending := r.addresses.Handovers().CancelFlush(x.Exit)
		hasExceptions := slices.ContainsFunc(now, func(y podExit) bool { return y.Pod == x.Pod && y.to.IsValid() })
		if wasPending && hasExceptions { // the address may not have regained all the destinations that it lost
			narrowed = append(narrowed, x.Exit)
		}
	}
	for _, x := range narrowed {
		podIsGone := !slices.Contains(addresses, x.Pod)
		if r.addresses.IsLocal(x.As) {
			r.addresses.Handovers().FlushedHere(x, podIsGone)
		} else {
			r.addresses.Handovers().RequestFlush(x, podIsGone)
		}
	}
	for _, v6 := range []bool{false, true} {
		key := podFamily{pod, v6}
		hasEgressIP := slices.ContainsFunc(now, func(x podExit) bool { return x.As.IsValid() && x.As.Is6() == v6 })
		if r.forgotten[key] && (hasEgressIP || len(addresses) == 0) {
			delete(r.forgotten, key)
			r.flushOtherAddresses(now, v6)
		}
	}
	r.byPod[pod] = now
	if len(now) == 0 {
		delete(r.byPod, pod)
	}
}

// narrowedExits returns the exits that lose some or all destinations when a Pod's exits change from before to now.
func narrowedExits(before, now []podExit) (narrowed []handover.Exit) {
	hasNewException := func(from netip.Addr) bool {
		return slices.ContainsFunc(now, func(x podExit) bool {
			isKnown := slices.ContainsFunc(before, func(old podExit) bool { return old.to == x.to })
			return x.Pod == from && x.to.IsValid() && !isKnown
		})
	}
	for _, x := range before {
		isDefault := !x.to.IsValid()
		hasLostDestinations := !slices.Contains(now, x) || isDefault && hasNewException(x.Pod)
		if x.As.IsValid() && hasLostDestinations {
			narrowed = append(narrowed, x.Exit)
		}
	}
	return narrowed
}

// forget records that the Egress IPs which a Pod has used so far are unknown.
func (r *remoteExits) forget(pod string) {
	r.forgotten[podFamily{pod, false}] = true
	r.forgotten[podFamily{pod, true}] = true
}

// flushOtherAddresses asks each node through which a Pod leaves to flush the Pod's connections from that node's other
// Egress IPs of one family. The argument exits has the Egress IPs that the Pod uses now. If the holder of one is not
// known yet, the holders of all other addresses are asked.
func (r *remoteExits) flushOtherAddresses(exits []podExit, v6 bool) {
	for _, x := range exits {
		if !x.As.IsValid() || x.As.Is6() != v6 || r.addresses.IsLocal(x.As) {
			continue
		}
		holder := r.addresses.LikelyHolder(x.As)
		for _, ip := range r.addresses.EgressIPs() {
			other := handover.Exit{Pod: x.Pod, As: ip}
			isInUse := slices.ContainsFunc(exits, func(used podExit) bool { return used.Exit == other })
			if isInUse || ip.Is6() != v6 || r.addresses.IsLocal(ip) {
				continue
			}
			if holder == "" || r.addresses.LikelyHolder(ip) == holder {
				r.addresses.Handovers().RequestFlush(other, false)
			}
		}
	}
}

// exitsFrom returns the Egress IPs that the given address of a Pod uses. It also returns the destinations for which the
// Pod uses none, without an Egress IP.
func (r *remoteExits) exitsFrom(pod string, from netip.Addr) (exits []podExit) {
	usual, exceptions := r.routesOf(pod, from.Is6()).flatten(from.Is6())
	for _, x := range append(routes{{exit: usual}}, exceptions...) {
		switch {
		case x.how == selected:
			exits = append(exits, podExit{handover.Exit{Pod: from, As: x.ip}, x.to})
		case x.to.IsValid():
			exits = append(exits, podExit{handover.Exit{Pod: from}, x.to})
		}
	}
	return exits
}
