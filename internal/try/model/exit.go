package model

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/internal/try/bitset"
	"towtank/internal/try/lists"
	"towtank/internal/try/policy"
	"towtank/sim/kube"
)

// Exit is an Egress, with the Pods that it applies to.
type Exit struct {
	*v1beta1.Egress
	Pods bitset.Set
}

func (c *Cluster) findExits() {
	for _, e := range List[*v1beta1.Egress](c, kube.KindEgress) {
		to := e.Spec.AppliedTo
		if to.PodSelector == nil && to.NamespaceSelector == nil {
			continue
		}
		x, s := Exit{Egress: e}, policy.PodsOf(to.NamespaceSelector, to.PodSelector)
		for _, p := range c.EveryPod {
			if s.InNamespace(p.Namespace, c.Namespaces[p.Namespace]) && s.Pods.Matches(labels.Set(p.Labels)) {
				x.Pods.Add(p.Index)
			}
		}
		c.Exits = append(c.Exits, x)
		for i := range x.Pods.All() {
			if from := c.EveryPod[i].Of.Client; from != nil {
				from.Related = lists.Union(from.Related, "Egress "+e.Name)
				for _, a := range e.Spec.Addresses() {
					from.Related = lists.Union(from.Related, "ExternalIPPool "+a.Pool)
				}
			}
		}
	}
}

func (c *Cluster) ExitsOf(p *Pod) []Exit {
	return slices.DeleteFunc(slices.Clone(c.Exits), func(e Exit) bool { return !e.Pods.Has(p.Index) })
}
