package pools

import (
	"net/netip"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/serviceip"
)

// answer writes the addresses if they changed, and else the condition. A Service has both in its status.
func (c *Controller) answer(k *claim) {
	if w := c.writes["egress/"+k.eg.Name]; w != nil && w.flight {
		return // the turn after that looks at it again
	}
	var has []string
	ips := make([]string, len(k.want))
	for i, a := range k.want {
		ips[i] = a.IP
		if a.Pool != "" {
			has = append(has, allocation(a)+a.Pool)
		}
	}
	eg := k.eg
	if k.moved {
		eg = eg.DeepCopy()
		eg.Spec.SetIPs(ips)
		if !serviceip.IsService(eg) {
			k.annotate(eg)
			c.send("egress/"+eg.Name, boundary.KindEgress, eg.Name, eg, c.s.Cluster.Update)
			return
		}
		eg.Status.EgressNode, eg.Status.EgressIP = "", "" // which had the address before
	}
	if len(k.wrong) > 0 {
		for _, a := range k.last { // a controller that starts later gives them back
			if ip, _ := boundary.ParseAddr(a.IP); !slices.Contains(ips, a.IP) && c.network.owner(ip, true) == "" {
				k.fail("last allocation: %s%s", allocation(a), a.Pool)
			}
		}
		c.report(eg, corev1.ConditionFalse, v1beta1.ReasonAllocationError, strings.Join(k.wrong, "; "))
		return
	}
	message := strings.Join(has, " and ")
	if k.dual {
		message += ", and none of " + string(ipFamily(!strings.Contains(ips[0], ":"))) +
			": a Service gets one address from a pool"
	}
	if k.moved {
		// Somebody else may have taken the address from the status, and left the condition: both are written anew.
		eg.Status.Conditions = slices.DeleteFunc(eg.Status.Conditions, isAllocation)
	}
	c.report(eg, corev1.ConditionTrue, v1beta1.ReasonAllocated, message)
}

// release takes from a Service what it was given, and is not to have any more.
func (c *Controller) release(eg *v1beta1.Egress) {
	next := eg.DeepCopy()
	next.Spec.EgressIP = ""
	next.Status.Conditions = nil
	c.send("egress/"+eg.Name, boundary.KindEgress, eg.Name, next, c.s.Cluster.UpdateStatus)
}

func isAllocation(k v1beta1.EgressCondition) bool { return k.Type == v1beta1.IPAllocated }

func condition(eg *v1beta1.Egress) v1beta1.EgressCondition {
	if i := slices.IndexFunc(eg.Status.Conditions, isAllocation); i >= 0 {
		return eg.Status.Conditions[i]
	}
	return v1beta1.EgressCondition{}
}

func allocated(eg *v1beta1.Egress) bool { return condition(eg).Status == corev1.ConditionTrue }

// report writes the condition IPAllocated, and an Event if something is wrong.
func (c *Controller) report(eg *v1beta1.Egress, status corev1.ConditionStatus, reason, message string) {
	if status == corev1.ConditionFalse && c.told[eg.Name] != message {
		c.s.Cluster.Record(boundary.Ref{Kind: "Egress", Name: eg.Name}, "Warning", reason, message)
	}
	c.told[eg.Name] = message
	cur := condition(eg)
	if cur.Status == status && cur.Reason == reason && cur.Message == message {
		return
	}
	next := eg.DeepCopy()
	k := v1beta1.EgressCondition{
		Type: v1beta1.IPAllocated, Status: status, Reason: reason, Message: message,
		LastTransitionTime: metav1.NewTime(c.s.Clock.Now()),
	}
	if i := slices.IndexFunc(next.Status.Conditions, isAllocation); i >= 0 {
		next.Status.Conditions[i] = k
	} else {
		next.Status.Conditions = append(next.Status.Conditions, k)
	}
	c.send("egress/"+eg.Name, boundary.KindEgress, eg.Name, next, c.s.Cluster.UpdateStatus)
}

// overlap says, once, that a pool has addresses that are the cluster's own.
func (c *Controller) overlap(name string, p *pool) {
	found := c.network.overlap(p)
	if found != "" && c.overlaps[name] != found {
		c.s.Cluster.Record(boundary.Ref{Kind: boundary.KindExternalIPPool, Name: name}, "Warning", "AddressesInUse",
			"spec.ipRanges has addresses of the cluster itself, which are never given: "+found)
	}
	c.overlaps[name] = found
}

// usage writes the numbers of a pool, whose used addresses are sorted.
func (c *Controller) usage(p *v1beta1.ExternalIPPool, pl *pool, used []netip.Addr) {
	if w := c.writes["pool/"+p.Name]; w != nil {
		if l, ok := w.latest.(*v1beta1.ExternalIPPool); ok && l.UID == p.UID &&
			newer(l.ResourceVersion, p.ResourceVersion) {
			p = l
		}
	}
	total := int(pl.total())
	n := len(used)
	addresses := c.addressesOf(p.Name, pl, used)
	if p.Status.Usage.Total == total && p.Status.Usage.Used == n &&
		(reflect.DeepEqual(p.Status.Addresses, addresses) || c.dropsAddresses(p)) {
		return
	}
	next := p.DeepCopy()
	next.Status.Addresses = addresses
	next.Status.Usage.Total = total
	next.Status.Usage.Used = n
	c.send("pool/"+p.Name, boundary.KindExternalIPPool, p.Name, next, c.s.Cluster.UpdateStatus)
}

// dropsAddresses reports whether the API server has dropped status.addresses from the last write, because it has an
// earlier definition of ExternalIPPools, or Antrea's.
func (c *Controller) dropsAddresses(p *v1beta1.ExternalIPPool) bool {
	w := c.writes["pool/"+p.Name]
	if w == nil {
		return false
	}
	answer, ok := w.latest.(*v1beta1.ExternalIPPool)
	sent, _ := w.sent.(*v1beta1.ExternalIPPool)
	return ok && answer.UID == p.UID && answer.Status.Addresses == nil && sent != nil && w.tries == 0
}
