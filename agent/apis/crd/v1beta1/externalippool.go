package v1beta1

import metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

// ExternalIPPool is a set of addresses for Egresses and LoadBalancer Services, and the nodes that may hold them.
//
// +kubebuilder:object:root=true
type ExternalIPPool struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`

	Spec   ExternalIPPoolSpec   `json:"spec"`
	Status ExternalIPPoolStatus `json:"status,omitempty"`
}

// ExternalIPPoolSpec is the desired state of an ExternalIPPool.
type ExternalIPPoolSpec struct {
	// IPRanges are the addresses; ranges should not overlap, and must keep the allocated addresses.
	IPRanges []IPRange `json:"ipRanges"`
	// SubnetInfo describes the subnet of the addresses if it is not the nodes' own; all ranges are
	// inside it.
	SubnetInfo *SubnetInfo `json:"subnetInfo,omitempty"`
	// NodeSelector selects the nodes that may hold addresses; an empty one selects all.
	NodeSelector metav1.LabelSelector `json:"nodeSelector"`
}

// IPRange is either a CIDR, or the inclusive range from Start to End. In a CIDR of more than two addresses, the first
// address is not allocated, and for IPv4 neither is the last.
type IPRange struct {
	CIDR  string `json:"cidr,omitempty"`
	Start string `json:"start,omitempty"`
	End   string `json:"end,omitempty"`
}

// SubnetInfo describes a subnet that the nodes reach over their transport interface.
type SubnetInfo struct {
	// Gateway is the address of the subnet's router.
	Gateway string `json:"gateway"`
	// PrefixLength is the length of the subnet's prefix in bits. It must be less than the length of an address.
	PrefixLength int32 `json:"prefixLength"`
	// VLAN is the subnet's VLAN id, 0 (untagged) to 4094.
	VLAN int32 `json:"vlan,omitempty"`
}

// ExternalIPPoolStatus is the observed state of an ExternalIPPool.
type ExternalIPPoolStatus struct {
	Usage ExternalIPPoolUsage `json:"usage,omitempty"`
	// Addresses is nil until a controller of version 0.5 or later has seen the pool.
	Addresses *ExternalIPPoolAddresses `json:"addresses,omitempty"`
}

// ExternalIPPoolAddresses records which addresses of a pool are allocated now, and which were released.
type ExternalIPPoolAddresses struct {
	// Allocated covers the addresses in use. The API server rejects a spec whose ranges do not contain them.
	Allocated []IPRange `json:"allocated,omitempty"`
	// Released has free addresses that were used before, in the order of their release. They are allocated last.
	Released []string `json:"released,omitempty"`
}

// AnnotationAllocated is an annotation on an Egress. It lists the addresses in the spec that the controller, and not a
// user, has chosen, separated by commas. The controller never removes any other address from the spec.
const AnnotationAllocated = "towtank.io/allocated-addresses"

// ExternalIPPoolUsage counts the addresses of a pool.
type ExternalIPPoolUsage struct {
	Total int `json:"total"`
	Used  int `json:"used"`
}

// ExternalIPPoolList is a list of ExternalIPPools.
//
// +kubebuilder:object:root=true
type ExternalIPPoolList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []ExternalIPPool `json:"items"`
}
