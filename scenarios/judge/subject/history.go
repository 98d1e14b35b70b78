package subject

import (
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/lib/spelling"
	"towtank/sim/kube"
)

// History records the objects and addresses that have existed during a run. A test may check that a deleted Pod no
// longer replies, but naming a Pod that never existed is a mistake. History is safe for concurrent use, because the API
// server of real nodes writes at any time.
type History struct {
	mu sync.Mutex
	// keys has namespace/name for each object, or only the name if its kind has no namespaces.
	keys       map[kube.Kind]map[string]bool
	addresses  map[netip.Addr]bool
	poolRanges map[v1beta1.IPRange]bool
	writes     map[kube.Kind]int
}

// NewHistory returns a History that has the objects of c, and follows its writes.
func NewHistory(c *kube.Cluster) *History {
	h := &History{
		keys:       map[kube.Kind]map[string]bool{},
		addresses:  map[netip.Addr]bool{},
		poolRanges: map[v1beta1.IPRange]bool{},
		writes:     map[kube.Kind]int{},
	}
	for _, kind := range kube.AllKinds() {
		for _, o := range c.List(kind) {
			named := o.(metav1.Object)
			h.observe(kind, kube.Key(kind, named.GetNamespace(), named.GetName()), o)
		}
	}
	c.AddObserver(func(e kube.Event) { h.observe(e.Kind, e.Key, e.Object) })
	return h
}

func (h *History) observe(kind kube.Kind, key string, o runtime.Object) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.writes[kind]++
	if h.keys[kind] == nil {
		h.keys[kind] = map[string]bool{}
	}
	h.keys[kind][key] = true
	if pool, isPool := o.(*v1beta1.ExternalIPPool); isPool {
		for _, r := range pool.Spec.IPRanges {
			h.poolRanges[r] = true
		}
	}
	for _, text := range addressesOf(o) {
		if ip, err := netip.ParseAddr(text); err == nil {
			h.addresses[ip] = true
		}
	}
}

// addressesOf returns the addresses that an object has or requests. Some of them may be empty.
func addressesOf(o runtime.Object) (addresses []string) {
	switch o := o.(type) {
	case *corev1.Pod:
		for _, ip := range o.Status.PodIPs {
			addresses = append(addresses, ip.IP)
		}
	case *corev1.Node:
		for _, a := range o.Status.Addresses {
			addresses = append(addresses, a.Address)
		}
	case *corev1.Service:
		addresses = slices.Concat(o.Spec.ClusterIPs, o.Spec.ExternalIPs, []string{o.Spec.LoadBalancerIP})
		for _, in := range o.Status.LoadBalancer.Ingress {
			addresses = append(addresses, in.IP)
		}
	case *discoveryv1.EndpointSlice:
		for _, e := range o.Endpoints {
			addresses = append(addresses, e.Addresses...)
		}
	case *v1beta1.Egress:
		addresses = slices.Concat(o.Spec.EgressIPs, o.Status.IPs(), []string{o.Spec.EgressIP})
	}
	return addresses
}

// AddAddresses records IP addresses that appear in no API object, such as the address of an external host.
func (h *History) AddAddresses(ips ...netip.Addr) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, ip := range ips {
		h.addresses[ip] = true
	}
}

// HadAddress reports whether an object or a machine has had the address.
func (h *History) HadAddress(ip netip.Addr) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.addresses[ip]
}

// Requested returns a Check that reports an address which no node could have held, because no object or pool has it.
func (h *History) Requested(ip netip.Addr) Check {
	f := ImpossibleValue.Textf("no Egress, Service or pool has ever had the address %s", ip)
	return f.Unless(func() bool { return h.HadAddress(ip) || h.hadPoolWith(ip) })
}

// hadPoolWith reports whether an ExternalIPPool has had the address in one of its ranges.
func (h *History) hadPoolWith(ip netip.Addr) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	contains := func(r v1beta1.IPRange) bool {
		cidr, _ := netip.ParsePrefix(r.CIDR) // the zero values contain no address
		start, _ := netip.ParseAddr(r.Start)
		end, _ := netip.ParseAddr(r.End)
		return cidr.Contains(ip) || (start.Compare(ip) <= 0 && ip.Compare(end) <= 0)
	}
	//determinism:ignore the result does not depend on the order
	for r := range h.poolRanges {
		if contains(r) {
			return true
		}
	}
	return false
}

// Had reports whether an object with the given key has existed.
func (h *History) Had(kind kube.Kind, key string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.keys[kind][key]
}

// Keys returns the sorted keys of the objects of one kind that have existed.
func (h *History) Keys(kind kube.Kind) []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Sorted(maps.Keys(h.keys[kind]))
}

// Exists returns a Check that reports NeverExisted unless the object exists at some time.
func (h *History) Exists(kind kube.Kind, key string) Check {
	if h.Had(kind, key) {
		return nil
	}
	return func() Finding {
		if h.Had(kind, key) {
			return Finding{}
		}
		f := NeverExisted.Textf("there has never been %s %s", withArticle(kind), key)
		if similar := h.similarKey(kind, key); similar != "" {
			f.Text += ", but there has been " + similar
		}
		return f
	}
}

// similarKey returns the key of an object that has the same name in another namespace, or a similar key, or "".
func (h *History) similarKey(kind kube.Kind, key string) string {
	keys := h.Keys(kind)
	if i := slices.IndexFunc(keys, func(k string) bool { return path.Base(k) == path.Base(key) }); i >= 0 {
		return keys[i]
	}
	return spelling.Closest(key, keys)
}

func withArticle(kind kube.Kind) string {
	if strings.ContainsRune("AEIOU", rune(kind[0])) {
		return "an " + string(kind)
	}
	return "a " + string(kind)
}

// Writes returns the number of writes of objects of the given kind so far, or of all kinds if kind is empty.
func (h *History) Writes(kind kube.Kind) (count int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if kind != "" {
		return h.writes[kind]
	}
	for _, n := range h.writes {
		count += n
	}
	return count
}
