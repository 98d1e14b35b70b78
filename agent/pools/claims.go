package pools

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/serviceip"
)

func fromPool(a v1beta1.EgressAddress) bool { return a.Pool != "" }

// claim is what an Egress is to have from pools.
type claim struct {
	eg        *v1beta1.Egress
	want      []v1beta1.EgressAddress // with what was given
	wrong     []string                // why some have no address, or a wrong one
	moved     bool                    // want has other addresses than the Egress
	families  []bool                  // those that the addresses can be of, see network.families
	dual      bool                    // it is for a Service of both families
	given     []string                // see Controller.given
	known     bool                    // the controller looked at the Egress before
	has       []string                // what is given now
	requested string                  // spec.loadBalancerIP of a Service
	last      []v1beta1.EgressAddress // see Controller.lastOwn
}

// claim returns what an Egress is to have, where Pods have addresses of some families.
func (c *Controller) claim(eg *v1beta1.Egress, want []v1beta1.EgressAddress, families []bool) *claim {
	k := &claim{eg: eg, want: want, families: families, last: c.lastOwn(eg)}
	k.given, k.known = c.given[eg.Name]
	if ip := lostAddress(eg); ip != "" {
		k.set(0, ip)
	}
	if svc := c.network.Services[eg.Name]; serviceip.IsService(eg) && svc != nil && len(svc.Spec.IPFamilies) > 0 {
		k.dual = len(svc.Spec.IPFamilies) > 1
		k.requested = svc.Spec.LoadBalancerIP
		k.families = slices.DeleteFunc([]bool{false, true}, func(v6 bool) bool {
			return !slices.Contains(svc.Spec.IPFamilies, ipFamily(v6))
		})
	}
	return k
}

func ipFamily(v6 bool) corev1.IPFamily {
	if v6 {
		return corev1.IPv6Protocol
	}
	return corev1.IPv4Protocol
}

// only says why an address of the other family is of no use.
func (k *claim) only() string {
	who := "Pods have"
	if serviceip.IsService(k.eg) {
		who = "the Service has"
	}
	return who + " " + string(ipFamily(k.families[0])) + " addresses only"
}

// user says what an address is used for.
type user struct{ egress, pool string }

func (k *claim) set(i int, ip string) {
	k.want[i].IP = ip
	k.moved = true
}

func (k *claim) take(i int, ip netip.Addr, used map[netip.Addr]user) {
	used[ip] = user{k.eg.Name, k.want[i].Pool}
	k.set(i, ip.String())
	k.has = append(k.has, ip.String())
}

func (k *claim) fail(format string, args ...any) {
	k.wrong = append(k.wrong, fmt.Sprintf(format, args...))
}

// was reports whether the controller gave or confirmed an address before. It knows what it did itself. Of the time
// before its start the condition tells: it names the address, or has problems of other addresses only. A user may have
// written another address into the Egress since.
func (k *claim) was(a v1beta1.EgressAddress) bool {
	last := condition(k.eg)
	return slices.Contains(k.given, a.IP) || strings.Contains(last.Message, allocation(a)) ||
		(last.Status == corev1.ConditionFalse && !k.known && len(k.want) > 1 &&
			!strings.Contains(last.Message, field(k.eg, a)+" "))
}

// allocation is how the condition names an address that is given.
func allocation(a v1beta1.EgressAddress) string { return allocationPrefix + a.IP + " of pool " }

const allocationPrefix = "address "

// keep takes the addresses that an Egress had and may keep, or those that its user asks for, and says what is wrong
// with them.
func (c *Controller) keep(k *claim, had bool, pools map[string]*pool, used map[netip.Addr]user) {
	for i, a := range k.want {
		was := k.was(a)
		if a.Pool == "" || a.IP == "" || was != had {
			continue
		}
		ip, err := boundary.ParseAddr(a.IP)
		p := pools[a.Pool]
		o, taken := used[ip]
		own := c.network.owner(ip, was)
		fits := slices.Contains(k.families, ip.Is6())
		inPool := p != nil && (p.contains(ip) || (was && p.covers(ip)))
		switch {
		case err != nil:
			k.fail("%s %q is not an IP address", field(k.eg, a), a.IP)
		case !inPool && was && k.mayErase(a):
			k.set(i, "") // the pool it came from is gone, or is another one now: the address goes with it
		case (own != "" || !fits) && was && k.mayErase(a):
			k.set(i, "") // a Node, Pod network or Service came to it: the Egress gets another one
		case p == nil:
			// It may be heard of later: the address that a user asked for is kept for it.
			k.fail("%s %s: pool %s does not exist", field(k.eg, a), ip, a.Pool)
		case !inPool:
			k.fail("%s %s is not in pool %s", field(k.eg, a), ip, a.Pool)
		case own != "":
			k.fail("%s %s is %s", field(k.eg, a), ip, own)
		case !fits:
			k.fail("%s %s is not used: %s", field(k.eg, a), ip, k.only())
		case taken && (o.pool != a.Pool || !c.shares(o.egress) || !c.shares(k.eg.Name)):
			k.fail("%s %s is used by %s", field(k.eg, a), ip, c.title(o.egress))
		default:
			if !taken {
				used[ip] = user{k.eg.Name, a.Pool}
			}
			was = true
		}
		if _, taken := used[ip]; was && !taken && k.want[i].IP != "" && !serviceip.IsService(k.eg) {
			used[ip] = user{egress: k.eg.Name} // agents go on using it, although it is in no pool
		}
		if was && (k.want[i].IP != "" || !serviceip.IsService(k.eg)) { // a Service goes on asking for a lost one
			k.has = append(k.has, a.IP)
		}
	}
}

// sharedAnnotation lets Services have one address, if each of them has it with "true"; the name is Antrea's.
const sharedAnnotation = "service.antrea.io/allow-shared-load-balancer-ip"

// shares reports whether an Egress stands for a Service that lets others have its address, too.
func (c *Controller) shares(egress string) bool {
	svc := c.network.Services[egress]
	return svc != nil && svc.Annotations[sharedAnnotation] == "true"
}

// give fills in the addresses that are missing.
func (c *Controller) give(k *claim, pools map[string]*pool, broken map[string]error, used map[netip.Addr]user) {
	for i, a := range k.want {
		if a.Pool == "" || a.IP != "" {
			continue
		}
		p := pools[a.Pool]
		if err := broken[a.Pool]; err != nil {
			k.fail("pool %s: %v", a.Pool, err)
		} else if p == nil {
			k.fail("pool %s does not exist", a.Pool)
		} else if !p.has(k.families) && len(p.spans) > 0 {
			k.fail("pool %s has no %s address: %s", a.Pool, ipFamily(k.families[0]), k.only())
		} else if ip, own := c.nextFree(a.Pool, p, k.families, used); !ip.IsValid() {
			k.fail("pool %s has no free address%s", a.Pool, own)
		} else {
			k.take(i, ip, used)
		}
	}
}

// field names what a user asks for an address with.
func field(eg *v1beta1.Egress, a v1beta1.EgressAddress) string {
	if serviceip.IsService(eg) {
		return "spec.loadBalancerIP"
	}
	return "spec." + a.IPField
}

// title names the object that an Egress is, or stands for.
func (c *Controller) title(egress string) string {
	if eg := c.egresses[egress]; eg != nil && serviceip.IsService(eg) {
		return "Service " + egress
	}
	return "Egress " + egress
}
