package v1beta1

import (
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// EgressGroup lists the Pods that the Egress of the same name applies to, as computed by the controller. Agents with
// membership=egressgroup read it instead of evaluating the selectors. In Antrea, this is an internal type served by its
// controller; in Towtank, it is a custom resource owned by the Egress.
//
// +kubebuilder:object:root=true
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
//
// +kubebuilder:object:root=true
type EgressGroupList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []EgressGroup `json:"items"`
}
