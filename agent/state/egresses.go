package state

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"towtank/agent/addresses/allocation"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/reads"
	"towtank/agent/serviceip"
)

// EgressAt is an entry of View.EgressesAt: an Egress whose spec or status has a particular address.
type EgressAt struct {
	Name                string
	FromPool, OfService bool
	// Holder is the node that holds the address according to the status, or "" if there is none.
	Holder string
	// IsUnassigned is set if the Egress has the condition IPAssigned=False. With strictEgress, the status may then
	// still name the last holder.
	IsUnassigned bool
}

// Group has the name of an EgressGroup, and the UID of the Egress that owns it.
type Group struct {
	Name  string
	Owner types.UID
}

func (s *State) indexEgresses() {
	type egress = *v1beta1.Egress
	v := s.View
	v.Egresses = reads.Project(s.Egresses.Table, func(_ string, e egress) (egress, bool) {
		return &v1beta1.Egress{
			ObjectMeta: metav1.ObjectMeta{
				Name: e.Name, Namespace: e.Namespace, UID: e.UID, CreationTimestamp: e.CreationTimestamp,
			},
			Spec: *effectiveSpec(e), Status: v1beta1.EgressStatus{Conditions: NodeConditions(e)},
		}, true
	})
	v.EgressNodes = reads.Project(s.Egresses.Table,
		func(_ string, e egress) (string, bool) { return e.Status.EgressNode, e.Status.EgressNode != "" })
	v.EgressesAt = reads.Index(s.Egresses.Table, func(a, b EgressAt) int { return strings.Compare(a.Name, b.Name) },
		func(name string, e egress, add func(netip.Addr, EgressAt)) {
			spec := effectiveSpec(e)
			for _, ip := range EgressAddresses(e) {
				at := EgressAt{Name: name, FromPool: spec.FromPool(ip.String()), OfService: serviceip.IsService(e)}
				if slices.Contains(e.Status.IPs(), ip.String()) {
					at.Holder = e.Status.EgressNode
				}
				for _, c := range e.Status.Conditions {
					if string(c.Type) == v1beta1.AddressCondition+ip.String() {
						at.Holder = cmp.Or(at.Holder, c.Node)
					}
					if c.Type == v1beta1.IPAssigned {
						at.IsUnassigned = c.Status == corev1.ConditionFalse
					}
				}
				add(ip, at)
			}
		})
	v.Pools = reads.Project(s.Pools.Table,
		func(_ string, p *v1beta1.ExternalIPPool) (*v1beta1.ExternalIPPoolSpec, bool) { return &p.Spec, true })
	v.GroupsOf = reads.Index(s.EgressGroups.Table, func(a, b Group) int { return strings.Compare(a.Name, b.Name) },
		func(name string, g *v1beta1.EgressGroup, add func(string, Group)) {
			for _, m := range g.GroupMembers {
				for _, owner := range g.OwnerReferences {
					add(m.Pod.Namespace+"/"+m.Pod.Name, Group{name, owner.UID})
				}
			}
		})
	selectors := s.selectPods()
	v.Egresses.Follow(func(name string, _, e egress, _, has bool) {
		var to v1beta1.AppliedTo
		if has {
			to = e.Spec.AppliedTo
		}
		selectors.SetSelector(Selector{boundary.KindEgress, name}, to.PodSelector, to.NamespaceSelector)
	})
}

// effectiveSpec returns the spec that the agent acts on for the Egress e. If an edit has removed an allocated address
// from the spec, the result still has that address. If e stands for a Service with an address from a pool, its spec is
// returned unchanged, because a Service's address is not in the Service's spec.
func effectiveSpec(e *v1beta1.Egress) *v1beta1.EgressSpec {
	if serviceip.IsService(e) {
		return &e.Spec
	}
	spec := allocation.EffectiveSpec(e)
	return &spec
}

// NodeConditions returns the status conditions of the Egress e that individual nodes write about themselves.
func NodeConditions(e *v1beta1.Egress) (list []v1beta1.EgressCondition) {
	for _, c := range e.Status.Conditions {
		if strings.HasPrefix(string(c.Type), v1beta1.NodeCondition) {
			list = append(list, c)
		}
	}
	return list
}

// EgressAddresses returns the distinct addresses in the spec and status of the Egress e. It returns nil if e is nil.
func EgressAddresses(e *v1beta1.Egress) []netip.Addr {
	var out []netip.Addr
	if e == nil {
		return nil
	}
	add := func(text string) {
		if ip, err := boundary.ParseAddr(text); err == nil && !slices.Contains(out, ip) {
			out = append(out, ip)
		}
	}
	for _, a := range effectiveSpec(e).Addresses() {
		add(a.IP)
	}
	add(e.Status.EgressIP)
	for _, text := range e.Status.EgressIPs {
		add(text)
	}
	return out
}

// CompareAge orders Egresses by age, the oldest first, and then by name.
func CompareAge(a, b *v1beta1.Egress) int {
	return cmp.Or(a.CreationTimestamp.Compare(b.CreationTimestamp.Time), cmp.Compare(a.Name, b.Name))
}
