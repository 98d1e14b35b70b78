package v1beta1

import metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

// The annotations with which a Pod requests addresses from IPPools. AnnotationIPPools may also be on the Namespace, and
// then applies to Pods that name no pools.
const (
	// AnnotationIPPools has the names of IPPools, separated by commas.
	AnnotationIPPools = "ipam.antrea.io/ippools"
	// AnnotationPodIPs has the addresses that a Pod requests, at most one per IP family, separated by commas.
	AnnotationPodIPs = "ipam.antrea.io/pod-ips"
)

// IPPool is a set of addresses for Pods. Its status records the allocations. An agent allocates an address by updating
// the status, so if two agents pick the same address, one of them gets a conflict.
//
// +kubebuilder:object:root=true
type IPPool struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`

	Spec   IPPoolSpec   `json:"spec"`
	Status IPPoolStatus `json:"status,omitempty"`
}

// IPPoolSpec is the desired state of an IPPool.
type IPPoolSpec struct {
	// IPRanges are the addresses; ranges should not overlap, and a valid range cannot be removed.
	IPRanges []IPRange `json:"ipRanges"`
	// SubnetInfo describes the subnet of the addresses. Its gateway address is never allocated.
	SubnetInfo *SubnetInfo `json:"subnetInfo,omitempty"`
}

// IPPoolStatus records the allocations of an IPPool.
type IPPoolStatus struct {
	// IPAddresses lists the allocated and reserved addresses.
	IPAddresses []IPAddressState `json:"ipAddresses,omitempty"`
	Usage       IPPoolUsage      `json:"usage,omitempty"`
}

// IPPoolUsage counts the addresses of a pool.
type IPPoolUsage struct {
	Total int `json:"total"`
	Used  int `json:"used"`
}

// IPAddressState records the phase and the owner of one address of an IPPool.
type IPAddressState struct {
	IPAddress string         `json:"ipAddress"`
	Phase     IPAddressPhase `json:"phase"`
	Owner     IPAddressOwner `json:"owner"`
}

// IPAddressPhase distinguishes an address that a Pod uses from one that is only reserved.
type IPAddressPhase string

// The phases of an address that is not free.
const (
	// IPAddressAllocated means that a Pod has the address.
	IPAddressAllocated IPAddressPhase = "Allocated"
	// IPAddressReserved means that the address is kept for the next StatefulSet Pod with the same name.
	IPAddressReserved IPAddressPhase = "Reserved"
)

// IPAddressOwner identifies the Pod that has an address, the StatefulSet replica for which it is reserved, or both.
type IPAddressOwner struct {
	Pod         *PodOwner         `json:"pod,omitempty"`
	StatefulSet *StatefulSetOwner `json:"statefulSet,omitempty"`
}

// PodOwner identifies the Pod, container and interface to which an address is allocated.
type PodOwner struct {
	Name        string `json:"name"`
	Namespace   string `json:"namespace"`
	ContainerID string `json:"containerID"`
	IFName      string `json:"ifName,omitempty"`
	// Node is the Pod's node, to which all other nodes route the address.
	Node string `json:"node"`
}

// StatefulSetOwner identifies the StatefulSet replica, by its ordinal Index, that keeps an address when its Pod is
// recreated.
type StatefulSetOwner struct {
	Name      string `json:"name"`
	Namespace string `json:"namespace"`
	Index     int    `json:"index"`
}

// IPPoolList is a list of IPPools.
//
// +kubebuilder:object:root=true
type IPPoolList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []IPPool `json:"items"`
}
