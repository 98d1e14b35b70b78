package pools

import (
	"net/netip"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/addresses/allocation"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/serviceip"
)

// writeResult writes the outcome of an allocation request to the API server, unless another write for the Egress is
// pending. If the addresses changed, it writes them into the Egress's spec. Otherwise it writes the IPAllocated
// condition. A Service has both the address and the condition in its status, so they are written together. The
// parameter poolProblems has the mistake in each pool's spec, if any, by the pool's name.
func (c *Controller) writeResult(k *allocRequest, poolProblems map[string]string) {
	if w := c.writes["egress/"+k.eg.Name]; w != nil && w.pending {
		return // The reconcile after the write tries again.
	}
	ips := make([]string, len(k.want))
	for i, a := range k.want {
		ips[i] = a.IP
	}
	eg := k.eg
	if k.changed {
		eg = eg.DeepCopy()
		eg.Spec.SetIPs(ips)
		if !serviceip.IsService(eg) {
			k.annotate(eg)
			c.send("egress/"+eg.Name, boundary.KindEgress, eg.Name, eg, c.s.Cluster.Update)
			return
		}
		eg.Status.EgressNode, eg.Status.EgressIP = "", "" // They describe the old address.
	}
	if len(k.problems) > 0 {
		for _, a := range k.last { // Record them, so that a restarted controller can reassign them.
			if ip, _ := boundary.ParseAddr(a.IP); !slices.Contains(ips, a.IP) && c.network.owner(ip, true) == "" {
				k.fail("last allocation: %s", allocation.Text(a))
			}
		}
		message := k.withPoolProblems(k.problems, poolProblems)
		c.report(eg, corev1.ConditionFalse, v1beta1.ReasonAllocationError, message, k.validAddresses())
		return
	}
	message := allocation.Text(k.want...)
	if k.dual {
		message += ", and none of " + string(ipFamily(!strings.Contains(ips[0], ":"))) +
			": a Service gets one address from a pool"
	}
	if k.changed {
		// Another writer may have removed the address from the status and left the condition, so write both again.
		eg.Status.Conditions = slices.DeleteFunc(eg.Status.Conditions, isAllocation)
	}
	message = k.withPoolProblems([]string{message}, poolProblems)
	c.report(eg, corev1.ConditionTrue, v1beta1.ReasonAllocated, message, nil)
}

// validAddresses returns the addresses in the spec that have no problem, in the order of the spec.
func (k *allocRequest) validAddresses() []v1beta1.EgressAddress {
	isInvalid := func(a v1beta1.EgressAddress) bool { return !slices.Contains(k.valid, a.IP) }
	return slices.DeleteFunc(slices.Clone(k.want), isInvalid)
}

// withPoolProblems joins the given message parts with "; ", and appends the configuration mistake of each pool that the
// request k uses. The parameter poolProblems maps a pool's name to its mistake, if it has one.
func (k *allocRequest) withPoolProblems(parts []string, poolProblems map[string]string) string {
	for _, a := range k.want {
		problem := poolProblems[a.Pool]
		if problem != "" && !slices.Contains(parts, poolProblemText(a.Pool, problem)) {
			parts = append(parts, poolProblemText(a.Pool, problem))
		}
	}
	return strings.Join(parts, "; ")
}

func poolProblemText(pool, problem string) string { return "pool " + pool + ": " + problem }

// forgetAllocations removes the conditions that record allocated addresses from an Egress that no longer names a pool.
// If they stayed and the Egress later named the pool again, the agents would use the recorded address, which another
// Egress may have by then.
func (c *Controller) forgetAllocations(eg *v1beta1.Egress) {
	if !slices.ContainsFunc(eg.Status.Conditions, allocation.IsRecord) {
		return
	}
	next := eg.DeepCopy()
	next.Status.Conditions = slices.DeleteFunc(next.Status.Conditions, allocation.IsRecord)
	c.send("egress/"+eg.Name, boundary.KindEgress, eg.Name, next, c.s.Cluster.UpdateStatus)
}

// releaseService removes the address and the conditions from a Service that no longer requests an address from a pool.
func (c *Controller) releaseService(eg *v1beta1.Egress) {
	next := eg.DeepCopy()
	next.Spec.EgressIP = ""
	next.Status.Conditions = nil
	c.send("egress/"+eg.Name, boundary.KindEgress, eg.Name, next, c.s.Cluster.UpdateStatus)
}

func isAllocation(k v1beta1.EgressCondition) bool { return k.Type == v1beta1.IPAllocated }

func isPartialAllocation(k v1beta1.EgressCondition) bool { return k.Type == v1beta1.IPPartlyAllocated }

func condition(eg *v1beta1.Egress) v1beta1.EgressCondition { return findCondition(eg, isAllocation) }

func findCondition(eg *v1beta1.Egress, matches func(v1beta1.EgressCondition) bool) v1beta1.EgressCondition {
	if i := slices.IndexFunc(eg.Status.Conditions, matches); i >= 0 {
		return eg.Status.Conditions[i]
	}
	return v1beta1.EgressCondition{}
}

func isAllocated(eg *v1beta1.Egress) bool { return condition(eg).Status == corev1.ConditionTrue }

// report writes the IPAllocated condition if it has changed. For a new failure it also records a warning Event. The
// parameter partial has the addresses that are allocated despite a failure, for the condition IPPartlyAllocated.
func (c *Controller) report(eg *v1beta1.Egress, status corev1.ConditionStatus, reason, message string,
	partial []v1beta1.EgressAddress) {
	if status == corev1.ConditionFalse && c.lastMessages[eg.Name] != message {
		c.s.Cluster.Record(boundary.Ref{Kind: "Egress", Name: eg.Name}, "Warning", reason, message)
	}
	c.lastMessages[eg.Name] = message
	cur := condition(eg)
	samePartial := findCondition(eg, isPartialAllocation).Message == allocation.Text(partial...)
	if cur.Status == status && cur.Reason == reason && cur.Message == message && samePartial {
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
	next.Status.Conditions = slices.DeleteFunc(next.Status.Conditions, isPartialAllocation)
	if len(partial) > 0 {
		next.Status.Conditions = append(next.Status.Conditions, v1beta1.EgressCondition{
			Type: v1beta1.IPPartlyAllocated, Status: corev1.ConditionTrue, Reason: v1beta1.ReasonAllocated,
			Message: allocation.Text(partial...), LastTransitionTime: k.LastTransitionTime,
		})
	}
	c.send("egress/"+eg.Name, boundary.KindEgress, eg.Name, next, c.s.Cluster.UpdateStatus)
}

// reportOverlap records a warning Event if the pool contains addresses of Nodes or Pod networks. It does not report the
// same overlap twice in a row.
func (c *Controller) reportOverlap(name string, p *pool) {
	found := c.network.overlap(p)
	if found != "" && c.overlaps[name] != found {
		c.s.Cluster.Record(boundary.Ref{Kind: boundary.KindExternalIPPool, Name: name}, "Warning", "AddressesInUse",
			"spec.ipRanges has addresses of the cluster itself, which are never given: "+found)
	}
	c.overlaps[name] = found
}

// updatePoolStatus writes the usage counts and the address lists of an ExternalIPPool if they have changed. The caller
// passes the pool's allocated addresses in usedIPs, sorted.
func (c *Controller) updatePoolStatus(p *v1beta1.ExternalIPPool, pl *pool, usedIPs []netip.Addr) {
	if w := c.writes["pool/"+p.Name]; w != nil {
		if l, ok := w.latest.(*v1beta1.ExternalIPPool); ok && l.UID == p.UID &&
			isNewerVersion(l.ResourceVersion, p.ResourceVersion) {
			p = l
		}
	}
	total := int(pl.total())
	n := len(usedIPs)
	addresses := c.addressesOf(p.Name, pl, usedIPs)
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

// dropsAddresses reports whether the API server pruned status.addresses from the controller's last write to the given
// pool. That happens with an earlier CRD for ExternalIPPools, or with Antrea's.
func (c *Controller) dropsAddresses(p *v1beta1.ExternalIPPool) bool {
	w := c.writes["pool/"+p.Name]
	if w == nil {
		return false
	}
	answer, ok := w.latest.(*v1beta1.ExternalIPPool)
	sent, _ := w.sent.(*v1beta1.ExternalIPPool)
	return ok && answer.UID == p.UID && answer.Status.Addresses == nil && sent != nil && w.tries == 0
}
