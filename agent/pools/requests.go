package pools

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/addresses/allocation"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/serviceip"
)

func fromPool(a v1beta1.EgressAddress) bool { return a.Pool != "" }

// allocRequest is the working state of one Egress during a reconcile: the addresses that it requests from pools, and
// the outcome so far.
type allocRequest struct {
	eg        *v1beta1.Egress
	want      []v1beta1.EgressAddress // the requested addresses, updated with new allocations
	problems  []string                // why addresses are missing or invalid
	changed   bool                    // want differs from the addresses in the Egress
	families  []bool                  // the usable IP families, see network.families
	dual      bool                    // the request is for a dual-stack Service
	previous  []string                // see Controller.assignedIPs
	known     bool                    // this controller process has reconciled the Egress before
	assigned  []string                // the addresses allocated or confirmed in this reconcile
	valid     []string                // the addresses in the spec that have no problem
	requested string                  // spec.loadBalancerIP of a Service
	last      []v1beta1.EgressAddress // see Controller.lastAddressesOf
}

// newRequest returns the working state for allocating the wanted addresses of an Egress. The argument families has the
// IP families of the Pod networks. If the Egress represents a Service, the Service's own families are used instead.
func (c *Controller) newRequest(eg *v1beta1.Egress, want []v1beta1.EgressAddress, families []bool) *allocRequest {
	k := &allocRequest{eg: eg, want: want, families: families, last: c.lastAddressesOf(eg)}
	k.previous, k.known = c.assignedIPs[eg.Name]
	if ip := lostAddress(eg); ip != "" {
		k.set(0, ip)
	}
	if svc := c.network.Services.Peek(eg.Name); serviceip.IsService(eg) && svc != nil && len(svc.Spec.IPFamilies) > 0 {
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

// familyReason returns a message such as "Pods have IPv4 addresses only". It explains why the request cannot use an
// address of the other IP family.
func (k *allocRequest) familyReason() string {
	who := "Pods have"
	if serviceip.IsService(k.eg) {
		who = "the Service has"
	}
	return who + " " + string(ipFamily(k.families[0])) + " addresses only"
}

// addressUser names the Egress that uses an address, and the pool that the address is from.
type addressUser struct{ egress, pool string }

func (k *allocRequest) set(i int, ip string) {
	k.want[i].IP = ip
	k.changed = true
}

func (k *allocRequest) take(i int, ip netip.Addr, used map[netip.Addr]addressUser) {
	used[ip] = addressUser{k.eg.Name, k.want[i].Pool}
	k.set(i, ip.String())
	k.assigned = append(k.assigned, ip.String())
}

func (k *allocRequest) fail(format string, args ...any) {
	k.problems = append(k.problems, fmt.Sprintf(format, args...))
}

// wasAssigned reports whether a controller has already allocated or confirmed the given address for the Egress. It is
// false for an address that a user has just written into the Egress.
//
// This process remembers its own allocations. For those of an earlier process, it reads the IPAllocated condition. An
// address counts as assigned if the condition names it as allocated, or reports problems only with other addresses.
func (k *allocRequest) wasAssigned(a v1beta1.EgressAddress) bool {
	last := condition(k.eg)
	sameIP := func(other v1beta1.EgressAddress) bool { return other.IP == a.IP }
	return slices.Contains(k.previous, a.IP) || slices.ContainsFunc(allocation.Mentioned(last.Message), sameIP) ||
		(last.Status == corev1.ConditionFalse && !k.known && len(k.want) > 1 &&
			!strings.Contains(last.Message, fieldPath(k.eg, a)+" "))
}

// confirmAddresses validates the pool addresses that an Egress already has in its spec, and adds the valid ones to
// usedIPs. If assignedBefore is true, it handles only the addresses that a controller has assigned before. If it is
// false, it handles only the addresses that a user has newly requested.
//
// An address that the controller chose is cleared from the request if it has become unusable. Any other invalid address
// is recorded in k.problems.
func (c *Controller) confirmAddresses(k *allocRequest, assignedBefore bool, pools map[string]*pool,
	usedIPs map[netip.Addr]addressUser) {
	for i, a := range k.want {
		was := k.wasAssigned(a)
		if a.Pool == "" || a.IP == "" || was != assignedBefore {
			continue
		}
		ip, err := boundary.ParseAddr(a.IP)
		p := pools[a.Pool]
		o, taken := usedIPs[ip]
		own := c.network.owner(ip, was)
		fits := slices.Contains(k.families, ip.Is6())
		inPool := p != nil && (p.contains(ip) || (was && p.keeps(ip)))
		switch {
		case err != nil:
			k.fail("%s %q is not an IP address", fieldPath(k.eg, a), a.IP)
		case !inPool && was && k.mayErase(a):
			k.set(i, "") // Its pool was deleted or changed, so release the address.
		case (own != "" || !fits) && was && k.mayErase(a):
			k.set(i, "") // The address can no longer be used, so allocate another.
		case p == nil:
			// The pool may appear later, so keep the address that the user requested.
			k.fail("%s %s: pool %s does not exist", fieldPath(k.eg, a), ip, a.Pool)
		case !inPool:
			k.fail("%s %s is not in pool %s", fieldPath(k.eg, a), ip, a.Pool)
		case own != "":
			k.fail("%s %s is %s", fieldPath(k.eg, a), ip, own)
		case !fits:
			k.fail("%s %s is not used: %s", fieldPath(k.eg, a), ip, k.familyReason())
		case taken && !c.mayShare(o, addressUser{k.eg.Name, a.Pool}):
			k.fail("%s %s is used by %s", fieldPath(k.eg, a), ip, c.displayName(o.egress))
		default:
			if !taken {
				usedIPs[ip] = addressUser{k.eg.Name, a.Pool}
			}
			was = true
			k.valid = append(k.valid, a.IP)
		}
		if _, taken := usedIPs[ip]; was && !taken && k.want[i].IP != "" && !serviceip.IsService(k.eg) {
			usedIPs[ip] = addressUser{egress: k.eg.Name} // Agents keep using it, although it is in no pool.
		}
		if was && (k.want[i].IP != "" || !serviceip.IsService(k.eg)) { // A Service keeps requesting a lost address.
			k.assigned = append(k.assigned, a.IP)
		}
	}
}

// sharedAnnotation lets several Services share an address if each of them sets it to "true". The name is Antrea's.
const sharedAnnotation = "service.antrea.io/allow-shared-load-balancer-ip"

// mayShare reports whether the two given users may use the same address. Both must request it from the same pool, and
// both must be Services that allow sharing (see sharedAnnotation). Real Egresses never share an address.
func (c *Controller) mayShare(a, b addressUser) bool {
	return a.pool == b.pool && c.allowsSharing(a.egress) && c.allowsSharing(b.egress)
}

// allowsSharing reports whether the named Egress represents a Service that allows other Services to share its address.
func (c *Controller) allowsSharing(egress string) bool {
	svc := c.network.Services.Peek(egress)
	return svc != nil && svc.Annotations[sharedAnnotation] == "true"
}

// allocateMissing allocates a free address wherever the request names a pool but has no address yet. If it cannot, it
// records the reason in the request.
func (c *Controller) allocateMissing(k *allocRequest, pools map[string]*pool, used map[netip.Addr]addressUser) {
	for i, a := range k.want {
		if a.Pool == "" || a.IP != "" {
			continue
		}
		p := pools[a.Pool]
		if p == nil {
			k.fail("pool %s does not exist", a.Pool)
		} else if p.invalid != nil {
			k.fail("%s", poolProblemText(a.Pool, p.invalid.Error()))
		} else if !p.hasFamily(k.families) && len(p.spans) > 0 {
			k.fail("pool %s has no %s address: %s", a.Pool, ipFamily(k.families[0]), k.familyReason())
		} else if ip, own := c.nextFree(a.Pool, p, k.families, used); !ip.IsValid() {
			k.fail("pool %s has no free address%s", a.Pool, own)
		} else {
			k.take(i, ip, used)
		}
	}
}

// fieldPath returns the path of the spec field in which a user requests the given address, such as "spec.egressIP". It
// is used in messages.
func fieldPath(eg *v1beta1.Egress, a v1beta1.EgressAddress) string {
	if serviceip.IsService(eg) {
		return "spec.loadBalancerIP"
	}
	return "spec." + a.IPField
}

// displayName returns "Egress NAME", or "Service KEY" if the Egress represents a Service.
func (c *Controller) displayName(egress string) string {
	if eg := c.egresses[egress]; eg != nil && serviceip.IsService(eg) {
		return "Service " + egress
	}
	return "Egress " + egress
}
