package pools

import (
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"towtank/agent/addresses/allocation"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/serviceip"
)

// External firewalls identify a tenant by its address. So an Egress or a Service that has lost its address gets the
// same address back if possible, and a released address goes to another tenant only if no other address is free.

// releasedAddress is a pool address that is no longer in use, with the Egress or Service that had it last.
type releasedAddress struct {
	ip netip.Addr
	addressUser
}

// maxReleased is the number of released addresses that the controller remembers for each pool.
const maxReleased = 256

// maxReleasedOfDeleted is the same limit for all deleted pools together. Such a pool may be created again.
const maxReleasedOfDeleted = 16 * maxReleased

// noteReleases updates c.released, the list of released addresses. The argument has the addresses that are in use now.
// An address counts as released if it was in use at the previous call and no longer is.
//
// If an address now belongs to another Egress, noteReleases also removes it from its former Egress's entry in c.last,
// so that the former Egress does not get it back.
func (c *Controller) noteReleases(used map[netip.Addr]addressUser) {
	if c.used == nil {
		c.readStatuses()
	}
	c.released = slices.DeleteFunc(c.released, func(r releasedAddress) bool { _, is := used[r.ip]; return is })
	for _, ip := range slices.SortedFunc(maps.Keys(c.used), netip.Addr.Compare) {
		if _, is := used[ip]; !is {
			c.released = append(c.released, releasedAddress{ip, c.used[ip]})
		}
	}
	c.used = maps.Clone(used)
	for name, last := range c.last { //determinism:ignore each is changed by itself
		// An address that has a new tenant must not be reassigned to an earlier tenant.
		last.addresses = slices.DeleteFunc(slices.Clone(last.addresses), func(a v1beta1.EgressAddress) bool {
			ip, _ := boundary.ParseAddr(a.IP)
			u, is := used[ip]
			return is && u.egress != name
		})
		c.last[name] = last
	}
	newer := map[string]int{}
	ofDeleted := 0
	for i, r := range slices.Backward(c.released) {
		newer[r.pool]++
		isExcess := newer[r.pool] > maxReleased
		if !isExcess && c.pools[r.pool] == nil {
			ofDeleted++
			isExcess = ofDeleted > maxReleasedOfDeleted
		}
		if isExcess {
			c.released = slices.Delete(c.released, i, i+1)
		}
	}
}

// readStatuses restores the used and the released addresses from the pool statuses that an earlier controller wrote.
func (c *Controller) readStatuses() {
	c.used = map[netip.Addr]addressUser{}
	for _, name := range slices.Sorted(maps.Keys(c.pools)) {
		status := c.pools[name].Status.Addresses
		if status == nil {
			continue
		}
		for _, text := range status.Released {
			if ip, err := netip.ParseAddr(text); err == nil {
				c.released = append(c.released, releasedAddress{ip, addressUser{pool: name}})
			}
		}
		allocated := parsePool(status.Allocated, nil)
		if allocated.invalid != nil || allocated.total() > int64(c.pools[name].Status.Usage.Used) {
			continue // The ranges were merged, so they also contain free addresses.
		}
		for _, s := range allocated.spans {
			for ip := s.first; s.contains(ip); ip = ip.Next() {
				c.used[ip] = addressUser{pool: name}
			}
		}
	}
}

// lastAddressesOf returns the pool addresses that the Egress eg had most recently. If this process has no record of the
// Egress, for example after a restart, it reads them from the messages of the Egress's status conditions.
func (c *Controller) lastAddressesOf(eg *v1beta1.Egress) []v1beta1.EgressAddress {
	if last := c.last[eg.Name]; last.uid == eg.UID {
		return last.addresses
	}
	partial := findCondition(eg, isPartialAllocation)
	return slices.Concat(allocation.Mentioned(partial.Message), allocation.Mentioned(condition(eg).Message))
}

// lastAddresses records the pool addresses that an Egress or Service had most recently, and the object's UID (see
// lastAddressesOf).
type lastAddresses struct {
	uid       types.UID
	addresses []v1beta1.EgressAddress
}

// rememberAddresses records the current pool addresses of the request's Egress, so that the Egress can get them back
// later. For a pool that gives the Egress no address now, the last address from that pool stays recorded.
func (c *Controller) rememberAddresses(k *allocRequest) {
	var list []v1beta1.EgressAddress
	for _, a := range k.want {
		if a.Pool != "" && slices.Contains(k.assigned, a.IP) {
			list = append(list, a)
		}
	}
	for _, a := range k.want {
		for _, last := range k.last {
			listed := slices.ContainsFunc(list, func(o v1beta1.EgressAddress) bool { return o.IP == last.IP })
			if a.IP == "" && last.Pool == a.Pool && !listed {
				list = append(list, last)
			}
		}
	}
	k.last, c.last[k.eg.Name] = list, lastAddresses{k.eg.UID, list}
}

// releasedByName returns the released addresses that last belonged to an Egress with the same name as the given one.
// That may have been a deleted object. The most recently released address comes first.
func (c *Controller) releasedByName(eg *v1beta1.Egress) (list []v1beta1.EgressAddress) {
	for _, r := range slices.Backward(c.released) {
		if r.egress == eg.Name {
			list = append(list, v1beta1.EgressAddress{IP: r.ip.String(), Pool: r.pool})
		}
	}
	return list
}

// reassign gives an Egress its former addresses back. Where the request k still lacks an address from a pool, it takes
// one of oldAddresses that is from that pool, and is still free and usable.
func (c *Controller) reassign(k *allocRequest, oldAddresses []v1beta1.EgressAddress, pools map[string]*pool,
	used map[netip.Addr]addressUser) {
	for i := range k.want {
		for _, last := range oldAddresses {
			ip, err := boundary.ParseAddr(last.IP)
			_, taken := used[ip]
			p := pools[last.Pool]
			missing := k.want[i].IP == "" && k.want[i].Pool == last.Pool
			if !missing || p == nil || err != nil || taken {
				continue
			}
			inPool := p.contains(ip) || (p.keeps(ip) && k.stillHas(last))
			if inPool && slices.Contains(k.families, ip.Is6()) && c.network.owner(ip, true) == "" {
				k.take(i, ip, used)
			}
		}
	}
}

// stillHas reports whether the status conditions of the request's Egress list the given address as allocated. That can
// be true although an edit has removed the address from the spec. The agents then still use the address.
func (k *allocRequest) stillHas(a v1beta1.EgressAddress) bool {
	return slices.Contains(allocation.Current(k.eg), v1beta1.EgressAddress{IP: a.IP, Pool: a.Pool})
}

// nextFree returns the pool's first free address that was not released recently, or else the address that was released
// longest ago. If there is none, it returns the zero Addr and a suffix for an error message. The suffix describes an
// address that was skipped because the cluster uses it, and is empty if there was none.
func (c *Controller) nextFree(name string, p *pool, families []bool, used map[netip.Addr]addressUser) (free netip.Addr,
	own string) {
	released := make(map[netip.Addr]bool, len(c.released))
	for _, r := range c.released {
		released[r.ip] = r.pool == name
	}
	free, own = p.firstFree(families, c.network, func(ip netip.Addr) bool {
		_, taken := used[ip]
		return taken || released[ip]
	})
	for _, r := range c.released {
		if _, taken := used[r.ip]; free.IsValid() || taken || !p.contains(r.ip) ||
			!slices.Contains(families, r.ip.Is6()) {
			continue
		}
		if owner := c.network.owner(r.ip, false); owner == "" {
			free = r.ip
		} else if own == "" {
			own = ": " + r.ip.String() + " is " + owner
		}
	}
	return free, own
}

// chosenAddresses returns the addresses of the Egress that the controller chose, as opposed to addresses that a user
// requested. It reads them from an annotation.
func chosenAddresses(eg *v1beta1.Egress) []string {
	return strings.FieldsFunc(eg.Annotations[v1beta1.AnnotationAllocated], isSeparator)
}

// mayErase reports whether the controller may remove the given address from the request's Egress or Service. It may not
// remove an address that the user wrote.
func (k *allocRequest) mayErase(a v1beta1.EgressAddress) bool {
	if serviceip.IsService(k.eg) {
		return a.IP != k.requested
	}
	pinned := strings.Contains(k.eg.Annotations[corev1.LastAppliedConfigAnnotation], strconv.Quote(a.IP))
	return slices.Contains(chosenAddresses(k.eg), a.IP) && !pinned
}

// annotate sets the annotation that lists which of the request's addresses the controller chose, as opposed to the
// user. The argument must be a copy of the request's Egress.
func (k *allocRequest) annotate(eg *v1beta1.Egress) {
	var ours []string
	for i, a := range k.eg.Spec.Addresses() {
		if now := k.want[i].IP; now != "" && (now != a.IP || k.mayErase(a)) {
			ours = append(ours, now)
		}
	}
	if eg.Annotations == nil {
		eg.Annotations = map[string]string{}
	}
	eg.Annotations[v1beta1.AnnotationAllocated] = strings.Join(ours, ",")
}

// maxAllocatedRanges is the CRD's limit on the length of status.addresses.allocated in an ExternalIPPool.
const maxAllocatedRanges = 32

// addressesOf computes status.addresses for the named ExternalIPPool. The result lists the pool's released addresses,
// and the addresses in usedIPs as ranges. The caller must sort usedIPs. If there are more than maxAllocatedRanges
// ranges, some are merged, and then include free addresses too.
func (c *Controller) addressesOf(name string, p *pool, usedIPs []netip.Addr) *v1beta1.ExternalIPPoolAddresses {
	status := &v1beta1.ExternalIPPoolAddresses{}
	for _, r := range c.released {
		if r.pool == name && p.contains(r.ip) {
			status.Released = append(status.Released, r.ip.String())
		}
	}
	var spans []span
	for _, ip := range usedIPs {
		if !p.contains(ip) && !p.covers(ip) {
			continue // An invalid pool has kept it. Listing it could make the API server reject the correction.
		}
		if last := len(spans) - 1; last >= 0 && spans[last].last.Next() == ip &&
			p.spanOf(ip) == p.spanOf(spans[last].last) {
			spans[last].last = ip
		} else {
			spans = append(spans, span{ip, ip})
		}
	}
	// If there are too many ranges, merge them, first within each range of the pool. The API server then rejects more
	// changes to the pool than necessary.
	for _, anywhere := range []bool{false, true} {
		for i := len(spans) - 1; i > 0 && len(spans) > maxAllocatedRanges; i-- {
			if a, b := spans[i-1], spans[i]; p.spanOf(a.first) == p.spanOf(b.last) ||
				(anywhere && a.first.Is6() == b.last.Is6()) {
				spans = slices.Replace(spans, i-1, i+1, span{a.first, b.last})
			}
		}
	}
	for _, s := range spans {
		status.Allocated = append(status.Allocated, v1beta1.IPRange{Start: s.first.String(), End: s.last.String()})
	}
	return status
}
