package addresses

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/reference"
	"towtank/sim/kube"
)

var tenantRule = invariant.NewRule(18, "same-tenant",
	"An Egress or a Service keeps its address from a pool, or gets it back, unless it has given the address up.")

// Tenants checks that an address from a pool stays allocated to the same Egress or Service until that object gives it
// up (invariant 18). The object is called the tenant of the address.
type Tenants struct {
	cluster *history.Cluster
	judge   *invariant.Judge
	leases  map[netip.Addr]lease
}

// lease records the Egress or Service to which an address from a pool was allocated when the cluster settled.
type lease struct {
	uid        types.UID
	name, pool string
	// index is the position of the address in tenant.addresses.
	index int
	// replacements are former addresses of the tenant that may replace this address, see Tenants.endLease.
	replacements []string
}

// tenant describes the addresses that an Egress or a Service requests and has been allocated.
type tenant struct {
	uid  types.UID
	name string
	// addresses has an entry for each address that the tenant needs: the pool, and the IP if it is allocated or
	// requested.
	addresses []v1beta1.EgressAddress
	// requested lists the IPs that the user has specified, as opposed to the ones that the controller has chosen.
	requested []string
	allocated bool
}

func tenantOf(object any) (t tenant, ok bool) {
	switch o := object.(type) {
	case *v1beta1.Egress:
		t = tenant{uid: o.UID, name: "Egress " + o.Name, addresses: reference.Wishes(o)}
		for _, a := range t.addresses {
			if !slices.Contains(strings.Split(o.Annotations["towtank.io/allocated-addresses"], ","), a.IP) {
				t.requested = append(t.requested, a.IP)
			}
		}
		t.allocated = slices.ContainsFunc(o.Status.Conditions, func(c v1beta1.EgressCondition) bool {
			return c.Type == v1beta1.IPAllocated && c.Status == corev1.ConditionTrue
		})
		return t, true
	case *corev1.Service:
		t = tenant{uid: o.UID, name: "Service " + o.Namespace + "/" + o.Name}
		t.requested = []string{o.Spec.LoadBalancerIP}
		a := v1beta1.EgressAddress{Pool: o.Annotations["service.antrea.io/external-ip-pool"], IP: o.Spec.LoadBalancerIP}
		if ip, _ := reference.BalancerOf(o); ip.IsValid() && (a.IP == "" || a.IP == ip.String()) {
			a.IP = ip.String()
			t.allocated = true
		}
		if o.Spec.Type == corev1.ServiceTypeLoadBalancer {
			t.addresses = []v1beta1.EgressAddress{a}
		}
		return t, true
	}
	return t, false
}

// NewTenants returns a Tenants checker that reports to j.
func NewTenants(c *history.Cluster, j *invariant.Judge) *Tenants {
	return &Tenants{cluster: c, judge: j, leases: map[netip.Addr]lease{}}
}

// ObjectChanged stops tracking the allocations that the API event e legitimately ends. For example, the Egress or
// Service is deleted, or the pool no longer contains the address.
func (c *Tenants) ObjectChanged(e kube.Event) {
	t, isTenant := tenantOf(e.Object)
	pool, isPool := e.Object.(*v1beta1.ExternalIPPool)
	if !isTenant && !isPool {
		return
	}
	ends := func(ip netip.Addr, l lease) bool {
		switch {
		case isPool:
			// The lease's pool has lost the address, or another pool has gained it.
			if pool.Name == l.pool {
				return !kube.PoolContains(pool, ip)
			}
			return kube.PoolContains(pool, ip)
		case t.uid != l.uid:
			return false
		case e.Type == kube.Deleted || l.index >= len(t.addresses):
			return true
		}
		a := t.addresses[l.index]
		requestsOther := a.IP != "" && a.IP != ip.String() && slices.Contains(t.requested, a.IP)
		return a.Pool != l.pool || requestsOther
	}
	var ended []netip.Addr
	for ip, l := range c.leases { //determinism:ignore it is a set
		if ends(ip, l) {
			ended = append(ended, ip)
		}
	}
	for _, ip := range ended {
		c.endLease(ip, t)
	}
}

// endLease stops tracking the allocation of the address ip. t is the Egress or Service whose change has ended the
// allocation.
//
// The spec of an Egress can request several addresses. If the request that got ip is removed or changes its pool, ip
// may pass to another request of the same Egress. endLease therefore records ip as an acceptable address for each
// remaining request that uses the same pool and names no specific IP.
func (c *Tenants) endLease(ip netip.Addr, t tenant) {
	ended := c.leases[ip]
	delete(c.leases, ip)
	if t.uid != ended.uid || (ended.index < len(t.addresses) && t.addresses[ended.index].Pool == ended.pool) {
		return
	}
	for other, l := range c.leases {
		if l.uid == t.uid && l.pool == ended.pool && l.index < len(t.addresses) && t.addresses[l.index].IP == "" {
			l.replacements = append(l.replacements, ip.String())
			c.leases[other] = l
		}
	}
}

// AfterSettle checks that each Egress and Service still has the addresses that were allocated to it earlier, and
// records new allocations. It must be called after the cluster has settled.
func (c *Tenants) AfterSettle() {
	w := c.cluster.World
	switch {
	case len(w.Nodes()) == 0 || len(w.Kube.List(kube.KindExternalIPPool)) == 0:
		c.judge.Record(tenantRule, invariant.PassBecause("no-pool"))
	case w.Controller().Unquiet() != "":
		c.judge.Record(tenantRule, invariant.NotJudged(invariant.Unsettled))
	default:
		c.checkLeases()
	}
}

func (c *Tenants) checkLeases() {
	w := c.cluster.World
	cluster := &reference.View{Options: c.cluster.Options, Nodes: map[string]*corev1.Node{}}
	for _, o := range w.Kube.List(kube.KindNode) {
		cluster.Nodes[o.(*corev1.Node).Name] = o.(*corev1.Node)
	}
	maps.DeleteFunc(c.leases, func(ip netip.Addr, _ lease) bool { return cluster.Belongs(ip, "") })
	tenants := map[types.UID]tenant{}
	var all []tenant
	for _, o := range slices.Concat(w.Kube.List(kube.KindEgress), w.Kube.List(kube.KindService)) {
		if t, _ := tenantOf(o); len(t.addresses) > 0 {
			tenants[t.uid], all = t, append(all, t)
		}
	}
	for _, ip := range slices.SortedFunc(maps.Keys(c.leases), netip.Addr.Compare) {
		l := c.leases[ip]
		same := func(a v1beta1.EgressAddress) bool { return a.IP == ip.String() }
		if i := slices.IndexFunc(tenants[l.uid].addresses, same); i >= 0 { // a pool may be listed twice
			l.index = i
			l.replacements = nil
			c.leases[ip] = l
		}
		c.judge.Record(tenantRule, c.judgeLease(ip, l, tenants[l.uid].addresses[l.index].IP))
	}
	for _, t := range all {
		for i, a := range t.addresses {
			if ip, err := netip.ParseAddr(a.IP); err == nil && t.allocated && a.Pool != "" {
				c.recordLease(ip, lease{uid: t.uid, name: t.name, pool: a.Pool, index: i}, tenants)
			}
		}
	}
}

// judgeLease checks that the Egress or Service of the lease l still has the address ip. The parameter has is the
// address that this object has now, or "". If that is another address, judgeLease stops tracking the lease.
func (c *Tenants) judgeLease(ip netip.Addr, l lease, has string) invariant.Verdict {
	switch has {
	case ip.String():
		return invariant.Decide(nil)
	case "":
		return invariant.NotJudged(invariant.Unsettled) // The tenant may still get the address back.
	}
	delete(c.leases, ip)
	if slices.Contains(l.replacements, has) {
		return invariant.PassBecause("another-of-its-addresses")
	}
	return invariant.Decide(invariant.Failf("", "%s has %s in place of %s, which it has not given up", l.name, has, ip))
}

func (c *Tenants) recordLease(ip netip.Addr, l lease, tenants map[types.UID]tenant) {
	pool, _ := invariant.Get(c.cluster, kube.KindExternalIPPool, "", l.pool).(*v1beta1.ExternalIPPool)
	was, leased := c.leases[ip]
	switch {
	case pool == nil || !kube.PoolContains(pool, ip):
	case !leased:
		c.leases[ip] = l
	case was.uid != l.uid && tenants[was.uid].addresses[was.index].IP != ip.String(): // Services may share an address
		c.leases[ip] = l
		failure := invariant.Failf("", "%s has %s, which %s has not given up", l.name, ip, was.name)
		c.judge.Record(tenantRule, invariant.Decide(failure))
	}
}
