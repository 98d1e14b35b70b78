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

// Addresses that Pods have from IPPools. The agent of a Pod's node writes them into the status of the pool and takes
// them out again; the controller does so for nodes and StatefulSets that are gone.

// Wish is what a Pod asks for by its annotations, or those of its Namespace.
type Wish struct {
	Pools []string
	IPs   []netip.Addr // those that it is to have, none: any
}

// WishOf reads the annotations. Without pools the node's Pod network gives the addresses.
func WishOf(pod *corev1.Pod, ns *corev1.Namespace) (w Wish, err error) {
	names := pod.Annotations[v1beta1.AnnotationIPPools]
	if names == "" && ns != nil {
		names = ns.Annotations[v1beta1.AnnotationIPPools]
	}
	for _, name := range strings.FieldsFunc(names, comma) {
		if !slices.Contains(w.Pools, name) {
			w.Pools = append(w.Pools, name)
		}
	}
	for _, text := range strings.FieldsFunc(pod.Annotations[v1beta1.AnnotationPodIPs], comma) {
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
		return w, fmt.Errorf("annotation %s: found %s without a pool, allowed: beside %s of the Pod or its Namespace",
			v1beta1.AnnotationPodIPs, w.IPs[0], v1beta1.AnnotationIPPools)
	}
	return w, nil
}

func comma(r rune) bool { return r == ',' || r == ' ' }

// OwnerOf returns whose the addresses of a Pod are, if this container has them.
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

// Same reports whether two owners are one Pod, be it made again: there is one of a name at a time.
func Same(a, b v1beta1.IPAddressOwner) bool {
	if a.StatefulSet != nil && b.StatefulSet != nil {
		return *a.StatefulSet == *b.StatefulSet
	}
	return a.Pod != nil && b.Pod != nil && a.Pod.Namespace == b.Pod.Namespace && a.Pod.Name == b.Pod.Name
}

// Claim is what is to be taken from a pool.
type Claim struct {
	Owner v1beta1.IPAddressOwner
	V6    bool
	IP    netip.Addr // the one that it is to be, if valid
	// Usable says why an address cannot be used, whoever has it.
	Usable func(netip.Addr) error
}

// Take returns a pool in whose status the owner has an address, and that address. It keeps one that it had. The
// address is not valid if the pool has none of the family, or not the one that is wanted.
func Take(p *v1beta1.IPPool, c Claim) (*v1beta1.IPPool, netip.Addr, error) {
	all, err := rangesOf(p)
	if err != nil {
		return nil, netip.Addr{}, fmt.Errorf("IPPool %s: %w", p.Name, err)
	}
	if s := p.Spec.SubnetInfo; s != nil && s.VLAN != 0 {
		return nil, netip.Addr{}, fmt.Errorf(
			"IPPool %s: spec.subnetInfo.vlan: found %d, allowed: none, as nodes route to Pods",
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
		if ip, err = all.first(c, used); err != nil {
			return nil, netip.Addr{}, fmt.Errorf("IPPool %s has no free %s address%w", p.Name, familyText(c.V6), err)
		}
	}
	next := p.DeepCopy()
	list := slices.DeleteFunc(next.Status.IPAddresses, func(a v1beta1.IPAddressState) bool {
		old, err := netip.ParseAddr(a.IPAddress)
		return err == nil && (old == ip || (family(old) && Same(a.Owner, c.Owner)))
	})
	next.Status.IPAddresses = append(list, v1beta1.IPAddressState{
		IPAddress: ip.String(), Phase: v1beta1.IPAddressAllocated, Owner: c.Owner,
	})
	all.count(next)
	return next, ip, nil
}

// maxTried is how many unusable addresses are passed over before a range counts as full: it may be too large to go
// through.
const maxTried = 1 << 16

// first returns the first address that nobody has and that can be used. The error ends the sentence that there is none.
func (p *pool) first(c Claim, used map[netip.Addr]v1beta1.IPAddressOwner) (netip.Addr, error) {
	why := errors.New("")
	for _, s := range p.spans {
		for ip, tried := s.first, 0; ip.Is6() == c.V6 && s.contains(ip) && tried < maxTried; ip = ip.Next() {
			if _, taken := used[ip]; taken || ip == p.gateway {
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

// rangesOf reads the ranges of an IPPool, which are those of an ExternalIPPool.
func rangesOf(p *v1beta1.IPPool) (*pool, error) {
	return readPool(&v1beta1.ExternalIPPool{
		Spec: v1beta1.ExternalIPPoolSpec{IPRanges: p.Spec.IPRanges, SubnetInfo: p.Spec.SubnetInfo},
	})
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

// count writes how many addresses there are, and how many of them are not free.
func (p *pool) count(of *v1beta1.IPPool) {
	of.Status.Usage = v1beta1.IPPoolUsage{Total: int(p.total()), Used: len(of.Status.IPAddresses)}
}

// Release returns a pool without the containers that are gone, nil if there are none. What belongs to a StatefulSet
// stays with it as long as that is there.
func Release(p *v1beta1.IPPool, gone func(*v1beta1.PodOwner) bool,
	over func(*v1beta1.StatefulSetOwner) bool) *v1beta1.IPPool {
	next := p.DeepCopy()
	var changed bool
	next.Status.IPAddresses = slices.DeleteFunc(next.Status.IPAddresses, func(a v1beta1.IPAddressState) bool {
		return (a.Owner.Pod == nil && (a.Owner.StatefulSet == nil || over(a.Owner.StatefulSet))) ||
			(a.Owner.Pod != nil && a.Owner.StatefulSet == nil && gone(a.Owner.Pod))
	})
	changed = len(next.Status.IPAddresses) < len(p.Status.IPAddresses)
	for i, a := range next.Status.IPAddresses {
		if a.Owner.Pod != nil && a.Owner.StatefulSet != nil && gone(a.Owner.Pod) {
			next.Status.IPAddresses[i].Phase = v1beta1.IPAddressReserved
			next.Status.IPAddresses[i].Owner.Pod = nil
			changed = true
		}
	}
	all, err := rangesOf(p)
	if err == nil {
		all.count(next)
	}
	if !changed && next.Status.Usage == p.Status.Usage {
		return nil
	}
	return next
}

// ByAge orders IPPools: the oldest first, and those of one second by name.
func ByAge(a, b *v1beta1.IPPool) int {
	return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), strings.Compare(a.Name, b.Name))
}

// Before returns an error if an older pool has an address, too: of two with the same addresses only one gives them.
func Before(p *v1beta1.IPPool, others []*v1beta1.IPPool, ip netip.Addr) error {
	for _, o := range others {
		if ByAge(o, p) >= 0 {
			continue
		}
		if all, err := rangesOf(o); err == nil && all.contains(ip) {
			return errors.New("address " + ip.String() + " is given by the older IPPool " + o.Name)
		}
	}
	return nil
}
