package v1beta1

import (
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// EgressGroup lists the Pods that the Egress of the same name applies to, as computed by the controller. Agents with
// membership=egressgroup read it instead of evaluating the selectors. In Antrea, this is an internal type served by its
// controller; in Towtank, it is a custom resource owned by the Egress.
type EgressGroup struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// GroupMembers are sorted by namespace and name.
	GroupMembers []GroupMember `json:"groupMembers,omitempty"`
}

// GroupMember is one Pod in an EgressGroup.
type GroupMember struct {
	Pod PodReference `json:"pod"`
}

// PodReference names a Pod.
type PodReference struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
}

// Has reports whether the Pod namespace/name is a member of g.
func (g *EgressGroup) Has(namespace, name string) bool {
	return slices.Contains(g.GroupMembers, GroupMember{PodReference{namespace, name}})
}

// Of reports whether the Egress e owns the group. It compares UIDs, so it returns false for the group of an earlier
// Egress with the same name.
func (g *EgressGroup) Of(e *Egress) bool {
	return slices.ContainsFunc(g.OwnerReferences, func(r metav1.OwnerReference) bool { return r.UID == e.UID })
}

// EgressGroupList is a list of EgressGroups.
type EgressGroupList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []EgressGroup `json:"items"`
}

// DeepCopyInto copies the receiver into out.
func (g *EgressGroup) DeepCopyInto(out *EgressGroup) {
	*out = *g
	g.ObjectMeta.DeepCopyInto(&out.ObjectMeta)
	out.GroupMembers = slices.Clone(g.GroupMembers)
}

// DeepCopy returns a copy that shares nothing with the receiver.
func (g *EgressGroup) DeepCopy() *EgressGroup {
	if g == nil {
		return nil
	}
	out := new(EgressGroup)
	g.DeepCopyInto(out)
	return out
}

func (g *EgressGroup) DeepCopyObject() runtime.Object {
	if g == nil {
		return nil
	}
	return g.DeepCopy()
}

// DeepCopyInto copies the receiver into out.
func (l *EgressGroupList) DeepCopyInto(out *EgressGroupList) {
	*out = *l
	l.ListMeta.DeepCopyInto(&out.ListMeta)
	if l.Items == nil {
		return
	}
	out.Items = make([]EgressGroup, len(l.Items))
	for i := range l.Items {
		l.Items[i].DeepCopyInto(&out.Items[i])
	}
}

func (l *EgressGroupList) DeepCopyObject() runtime.Object {
	if l == nil {
		return nil
	}
	out := new(EgressGroupList)
	l.DeepCopyInto(out)
	return out
}
