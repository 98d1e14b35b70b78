package pools

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
)

// This file allocates the addresses of Pods from IPPools. The agent on a Pod's node records them in the pool's status
// and removes them again. The controller removes them for deleted Nodes and StatefulSets.

// Wish is a Pod's request for addresses from IPPools. It comes from the annotations of the Pod and its Namespace.
type Wish struct {
	Pools []string
	IPs   []netip.Addr // the requested addresses; if empty, any address will do
}

// WishOf returns the IPPools and addresses that a Pod requests in its annotations. If the Pod names no pools, those of
// its Namespace apply. The Namespace may be nil. If the result has no pools, the Pod gets its addresses from the node's
// Pod network.
func WishOf(pod *corev1.Pod, ns *corev1.Namespace) (w Wish, err error) {
	names := pod.Annotations[v1beta1.AnnotationIPPools]
	if names == "" && ns != nil {
		names = ns.Annotations[v1beta1.AnnotationIPPools]
	}
	for _, name := range strings.FieldsFunc(names, isSeparator) {
		if !slices.Contains(w.Pools, name) {
			w.Pools = append(w.Pools, name)
		}
	}
	for _, text := range strings.FieldsFunc(pod.Annotations[v1beta1.AnnotationPodIPs], isSeparator) {
		ip, err := netip.ParseAddr(text)
		if err != nil {
			return w, fmt.Errorf("annotation %s: found %q, allowed: IP addresses", v1beta1.AnnotationPodIPs, text)
		}
		if slices.ContainsFunc(w.IPs, func(o netip.Addr) bool { return o.Is4() == ip.Is4() }) {
			return w, fmt.Errorf("annotation %s: found a second address of the family of %s, allowed: one of each",
				v1beta1.AnnotationPodIPs, ip)
		}
		w.IPs = append(w.IPs, ip)
	}
	if len(w.IPs) > 0 && len(w.Pools) == 0 {
		return w, fmt.Errorf("annotation %s: found %s without a pool; also set %s on the Pod or its Namespace",
			v1beta1.AnnotationPodIPs, w.IPs[0], v1beta1.AnnotationIPPools)
	}
	return w, nil
}

func isSeparator(r rune) bool { return r == ',' || r == ' ' }

// OwnerOf returns the owner to record in an IPPool's status for an address of the given Pod, attachment and node. If
// the Pod belongs to a StatefulSet, the owner includes the StatefulSet and the Pod's index.
func OwnerOf(pod *corev1.Pod, a boundary.Attachment, node string) v1beta1.IPAddressOwner {
	o := v1beta1.IPAddressOwner{Pod: &v1beta1.PodOwner{
		Name: pod.Name, Namespace: pod.Namespace, ContainerID: a.ContainerID, IFName: a.Ifname, Node: node,
	}}
	c := metav1.GetControllerOf(pod)
	if c == nil || c.Kind != boundary.KindStatefulSet {
		return o
	}
	if n, err := strconv.Atoi(strings.TrimPrefix(pod.Name, c.Name+"-")); err == nil {
		o.StatefulSet = &v1beta1.StatefulSetOwner{Name: c.Name, Namespace: pod.Namespace, Index: n}
	}
	return o
}

// Same reports whether two address owners refer to the same Pod. If both have a StatefulSet, it compares the
// StatefulSet and the index, and otherwise the Pod's namespace and name. A recreated Pod counts as the same, because
// only one Pod of a name exists at a time.
func Same(a, b v1beta1.IPAddressOwner) bool {
	if a.StatefulSet != nil && b.StatefulSet != nil {
		return *a.StatefulSet == *b.StatefulSet
	}
	return a.Pod != nil && b.Pod != nil && a.Pod.Namespace == b.Pod.Namespace && a.Pod.Name == b.Pod.Name
}

// Claim is a request for one address from an IPPool.
type Claim struct {
	Owner v1beta1.IPAddressOwner
	V6    bool
	IP    netip.Addr // the required address; if invalid, any address will do
	// Usable returns an error if an address must not be allocated, no matter who requests it.
	Usable func(netip.Addr) error
}

// Take allocates an address from the IPPool p to c.Owner. It returns a copy of the pool with the updated status, and
// the address. Unless the claim requires a specific address, Take prefers the one that the owner already has.
//
// A pool with a VLAN always causes an error. Otherwise, if the pool's valid ranges are all of the other IP family, or
// do not contain the required address, Take returns a nil pool, the zero Addr and no error. Take skips invalid ranges.
// It returns an error about an invalid range only if the pool has no valid range, or no free address in its valid
// ranges.
func Take(p *v1beta1.IPPool, c Claim) (*v1beta1.IPPool, netip.Addr, error) {
	all := rangesOf(p)
	if s := p.Spec.SubnetInfo; s != nil && s.VLAN != 0 {
		return nil, netip.Addr{}, fmt.Errorf(
			"IPPool %s: spec.subnetInfo.vlan: found %d, but VLANs are not supported because nodes route to Pods",
			p.Name, s.VLAN)
	}
	used := map[netip.Addr]v1beta1.IPAddressOwner{}
	had := netip.Addr{}
	for _, a := range p.Status.IPAddresses {
		ip, err := netip.ParseAddr(a.IPAddress)
		if err != nil {
			continue
		}
		used[ip] = a.Owner
		if ip.Is6() == c.V6 && Same(a.Owner, c.Owner) {
			had = ip
		}
	}
	family := func(ip netip.Addr) bool { return ip.Is6() == c.V6 }
	ip := c.IP
	switch o, taken := used[ip]; {
	case len(all.spans) == 0:
		return nil, netip.Addr{}, invalidRangeError(p, all)
	case ip.IsValid() && !all.contains(ip),
		!slices.ContainsFunc(all.spans, func(s span) bool { return family(s.first) }):
		return nil, netip.Addr{}, nil
	case ip.IsValid() && taken && !Same(o, c.Owner):
		return nil, netip.Addr{}, fmt.Errorf("IPPool %s: address %s is used by %s", p.Name, ip, ownerText(o))
	case ip.IsValid():
		if err := c.Usable(ip); err != nil {
			return nil, netip.Addr{}, fmt.Errorf("IPPool %s: %w", p.Name, err)
		}
	case had.IsValid() && all.contains(had) && c.Usable(had) == nil:
		ip = had
	default:
		free, err := all.firstUsable(c, used)
		if err != nil {
			full := fmt.Errorf("IPPool %s has no free %s address%w", p.Name, familyText(c.V6), err)
			return nil, netip.Addr{}, cmp.Or(invalidRangeError(p, all), full)
		}
		ip = free
	}
	next := p.DeepCopy()
	list := slices.DeleteFunc(next.Status.IPAddresses, func(a v1beta1.IPAddressState) bool {
		old, err := netip.ParseAddr(a.IPAddress)
		return err == nil && (old == ip || (family(old) && Same(a.Owner, c.Owner)))
	})
	next.Status.IPAddresses = append(list, v1beta1.IPAddressState{
		IPAddress: ip.String(), Phase: v1beta1.IPAddressAllocated, Owner: c.Owner,
	})
	all.setUsage(next)
	return next, ip, nil
}

// maxTried is the number of addresses in one range that Claim.Usable may reject before firstUsable gives up on that
// range. The limit is needed because a range may be too large to search completely.
const maxTried = 1 << 16

// firstUsable returns the pool's first address in the claim's IP family that is not in usedIPs, and that c.Usable
// accepts. It gives up on a range after maxTried rejections.
//
// If it finds no address, it returns an error for the caller to append to its own message. The error's message gives
// the last rejection by c.Usable, and is empty if there was none.
func (p *pool) firstUsable(c Claim, usedIPs map[netip.Addr]v1beta1.IPAddressOwner) (netip.Addr, error) {
	why := errors.New("")
	for _, s := range p.spans {
		for ip, tried := s.first, 0; ip.Is6() == c.V6 && s.contains(ip) && tried < maxTried; ip = ip.Next() {
			if _, taken := usedIPs[ip]; taken || ip == p.gateway {
				continue
			}
			err := c.Usable(ip)
			if err == nil {
				return ip, nil
			}
			tried++
			why = fmt.Errorf(": %w", err)
		}
	}
	return netip.Addr{}, why
}

// rangesOf parses the ranges of an IPPool, which have the same format as those of an ExternalIPPool.
func rangesOf(p *v1beta1.IPPool) *pool { return parsePool(p.Spec.IPRanges, p.Spec.SubnetInfo) }

// invalidRangeError returns an error if the IPPool p has an invalid range or gateway. The parameter parsed is the
// result of rangesOf(p).
func invalidRangeError(p *v1beta1.IPPool, parsed *pool) error {
	if parsed.invalid == nil {
		return nil
	}
	return fmt.Errorf("IPPool %s: %w", p.Name, parsed.invalid)
}

func familyText(v6 bool) string {
	if v6 {
		return "IPv6"
	}
	return "IPv4"
}

func ownerText(o v1beta1.IPAddressOwner) string {
	switch {
	case o.Pod != nil:
		return "Pod " + o.Pod.Namespace + "/" + o.Pod.Name
	case o.StatefulSet != nil:
		set := o.StatefulSet
		return fmt.Sprintf("Pod %d of StatefulSet %s/%s", set.Index, set.Namespace, set.Name)
	}
	return "somebody"
}

// setUsage sets the total and the used number of addresses in the status of the given IPPool.
func (p *pool) setUsage(of *v1beta1.IPPool) {
	of.Status.Usage = v1beta1.IPPoolUsage{Total: int(p.total()), Used: len(of.Status.IPAddresses)}
}

// Release returns a copy of the IPPool in which unused addresses are freed and the usage counts are updated. It returns
// nil if nothing changes.
//   - If isContainerGone is true for an address's container, the address is freed. For a Pod of a StatefulSet, the
//     address becomes reserved instead.
//   - If isStatefulSetGone is true for a reserved address's StatefulSet, the address is freed.
func Release(p *v1beta1.IPPool, isContainerGone func(*v1beta1.PodOwner) bool,
	isStatefulSetGone func(*v1beta1.StatefulSetOwner) bool) *v1beta1.IPPool {
	next := p.DeepCopy()
	var changed bool
	next.Status.IPAddresses = slices.DeleteFunc(next.Status.IPAddresses, func(a v1beta1.IPAddressState) bool {
		if a.Owner.Pod == nil {
			return a.Owner.StatefulSet == nil || isStatefulSetGone(a.Owner.StatefulSet)
		}
		return a.Owner.StatefulSet == nil && isContainerGone(a.Owner.Pod)
	})
	changed = len(next.Status.IPAddresses) < len(p.Status.IPAddresses)
	for i, a := range next.Status.IPAddresses {
		if a.Owner.Pod != nil && a.Owner.StatefulSet != nil && isContainerGone(a.Owner.Pod) {
			next.Status.IPAddresses[i].Phase = v1beta1.IPAddressReserved
			next.Status.IPAddresses[i].Owner.Pod = nil
			changed = true
		}
	}
	rangesOf(p).setUsage(next)
	if !changed && next.Status.Usage == p.Status.Usage {
		return nil
	}
	return next
}

// ByAge compares IPPools by creation time, oldest first, and then by name.
func ByAge(a, b *v1beta1.IPPool) int {
	return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), strings.Compare(a.Name, b.Name))
}

// Before returns an error if one of the given pools is older than pool p and contains the address ip. Where IPPools
// overlap, only the oldest allocates the address.
func Before(p *v1beta1.IPPool, pools []*v1beta1.IPPool, ip netip.Addr) error {
	for _, o := range pools {
		if ByAge(o, p) >= 0 {
			continue
		}
		if rangesOf(o).contains(ip) {
			return errors.New("address " + ip.String() + " belongs to the older IPPool " + o.Name)
		}
	}
	return nil
}
