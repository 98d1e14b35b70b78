package v1beta1

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Egress sets the source IP address with which the traffic of the selected Pods leaves the cluster.
//
// +kubebuilder:object:root=true
type Egress struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`

	Spec   EgressSpec   `json:"spec"`
	Status EgressStatus `json:"status,omitempty"`
}

// EgressSpec is the desired state of an Egress.
type EgressSpec struct {
	// AppliedTo selects the Pods.
	AppliedTo AppliedTo `json:"appliedTo"`
	// EgressIP is the source address, IPv4 or IPv6. Without ExternalIPPool it is static: traffic leaves through the
	// node on which an administrator has configured it. With ExternalIPPool, the agents assign it to one of the pool's
	// nodes; if it is empty, the controller allocates a free address from the pool.
	EgressIP string `json:"egressIP,omitempty"`
	// EgressIPs replaces EgressIP if there are several source addresses, for example one per IP family. A Pod uses one
	// address of each family.
	EgressIPs []string `json:"egressIPs,omitempty"`
	// ExternalIPPool is the name of the pool that EgressIP comes from.
	ExternalIPPool string `json:"externalIPPool,omitempty"`
	// ExternalIPPools replaces ExternalIPPool, and names the pool for each entry of EgressIPs, by index. The controller
	// allocates the addresses that are missing or empty.
	ExternalIPPools []string `json:"externalIPPools,omitempty"`
	// Bandwidth limits the traffic of this Egress; nil is no limit.
	Bandwidth *Bandwidth `json:"bandwidth,omitempty"`
	// To limits the Egress to some destinations. If it is empty, the Egress applies to all. If several Egresses match a
	// packet, the longest CIDR decides, and then the oldest Egress.
	To []EgressDestination `json:"to,omitempty"`
}

// EgressDestination selects the destinations that are in CIDR and in none of the CIDRs in Except.
type EgressDestination struct {
	CIDR   string   `json:"cidr"`
	Except []string `json:"except,omitempty"`
}

// AddressCondition is the prefix of the Egress condition type "Address/IP", where IP is one of the Egress's addresses.
// The field Node of such a condition names the node that holds that address. An Egress has these conditions if its
// addresses must be on different nodes, because no node belongs to all of its ExternalIPPools.
const AddressCondition = "Address/"

// EgressAddress is one address that the spec of an Egress requests, together with its pool.
type EgressAddress struct {
	IP   string // "" until it is allocated from the pool
	Pool string // "" for a static address
	// IPField and PoolField are the names of the spec fields that hold IP and Pool, such as egressIPs[1].
	IPField, PoolField string
}

// Addresses returns the Egress IPs that the spec requests, in order, each with its pool. It reads the lists EgressIPs
// and ExternalIPPools. If both lists are empty, it reads the single fields EgressIP and ExternalIPPool instead.
func (s *EgressSpec) Addresses() []EgressAddress {
	n := max(len(s.EgressIPs), len(s.ExternalIPPools))
	if n == 0 {
		if s.EgressIP == "" && s.ExternalIPPool == "" {
			return nil
		}
		return []EgressAddress{{s.EgressIP, s.ExternalIPPool, "egressIP", "externalIPPool"}}
	}
	out := make([]EgressAddress, n)
	for i := range out {
		if i < len(listFields) {
			out[i] = listFields[i]
		} else {
			out[i] = fieldsAt(i)
		}
		if i < len(s.EgressIPs) {
			out[i].IP = s.EgressIPs[i]
		}
		if i < len(s.ExternalIPPools) {
			out[i].Pool = s.ExternalIPPools[i]
		}
	}
	return out
}

func fieldsAt(i int) EgressAddress {
	return EgressAddress{IPField: fmt.Sprintf("egressIPs[%d]", i), PoolField: fmt.Sprintf("externalIPPools[%d]", i)}
}

// listFields caches the names of the spec fields, such as "egressIPs[1]" and "externalIPPools[1]", for each index that
// the schema allows. It saves formatting them in EgressSpec.Addresses, which is called very often.
var listFields = func() (all [16]EgressAddress) {
	for i := range all {
		all[i] = fieldsAt(i)
	}
	return all
}()

// FromPool reports whether the spec lists ip as an address from an ExternalIPPool, as opposed to a static address.
func (s *EgressSpec) FromPool(ip string) bool {
	return slices.ContainsFunc(s.Addresses(), func(a EgressAddress) bool { return a.Pool != "" && a.IP == ip })
}

// SetIPs stores the given Egress IPs in the spec. The caller must pass them in the order of the result of Addresses. If
// the spec uses the lists EgressIPs or ExternalIPPools, SetIPs replaces EgressIPs. If it uses neither list, SetIPs sets
// EgressIP to ips[0].
func (s *EgressSpec) SetIPs(ips []string) {
	if len(s.EgressIPs) == 0 && len(s.ExternalIPPools) == 0 {
		s.EgressIP = ips[0]
		return
	}
	s.EgressIPs = slices.Clone(ips)
}

// AppliedTo selects Pods. A nil PodSelector selects all Pods of the selected Namespaces; a nil
// NamespaceSelector selects all Namespaces. Both nil select nothing.
type AppliedTo struct {
	PodSelector       *metav1.LabelSelector `json:"podSelector,omitempty"`
	NamespaceSelector *metav1.LabelSelector `json:"namespaceSelector,omitempty"`
}

// Bandwidth is a rate limit. Both fields are Kubernetes quantities: Rate in bits per second, Burst in bits.
type Bandwidth struct {
	Rate  string `json:"rate"`
	Burst string `json:"burst"`
}

// EgressStatus reports the addresses of an Egress and the node that holds them. Several nodes write it; package
// agent/egress has the rules for which node writes which field.
type EgressStatus struct {
	// EgressNode is the node that holds the addresses, or "" if no single node does (see Holders). The holder sets it,
	// and clears it when it gives up the address. If the holder is dead, another node clears it.
	EgressNode string `json:"egressNode"`
	// EgressIP is the source address in use, the first one if there are several.
	EgressIP string `json:"egressIP"`
	// EgressIPs lists all source addresses in use, if there are several.
	EgressIPs []string `json:"egressIPs,omitempty"`
	// Conditions has at most one entry of each type.
	Conditions []EgressCondition `json:"conditions,omitempty"`
}

// IPs returns the Egress IPs that the status reports as in use, in the order of the spec.
func (s *EgressStatus) IPs() []string {
	if len(s.EgressIPs) > 0 || s.EgressIP == "" {
		return s.EgressIPs
	}
	return []string{s.EgressIP}
}

// IPOf returns the first IPv6 Egress IP in the status if v6 is true, or else the first IPv4 one. It returns false if
// there is none.
func (s *EgressStatus) IPOf(v6 bool) (netip.Addr, bool) {
	for _, text := range s.IPs() {
		if ip, err := netip.ParseAddr(text); err == nil && ip.Is6() == v6 {
			return ip, true
		}
	}
	return netip.Addr{}, false
}

// IPs returns the Egress IPs in the status. If the status has none, it returns the Egress IPs in the spec.
func (e *Egress) IPs() []string {
	out := e.Status.IPs()
	if len(out) > 0 {
		return out
	}
	for _, a := range e.Spec.Addresses() {
		if a.IP != "" {
			out = append(out, a.IP)
		}
	}
	return out
}

// EgressConditionType names a condition of an Egress.
type EgressConditionType string

const (
	// IPAllocated is true if the address has been allocated from the pool. The controller writes it.
	IPAllocated EgressConditionType = "IPAllocated"
	// IPPartlyAllocated is present if IPAllocated is false although some addresses are allocated. Its message lists
	// those addresses. The controller writes it.
	IPPartlyAllocated EgressConditionType = "IPPartlyAllocated"
	// IPAssigned is true if a node holds the address. The agents write it.
	IPAssigned EgressConditionType = "IPAssigned"
	// TunnelAvailable is false if only Pods on the holder's own node can use the address, because other nodes cannot
	// tunnel to it. The holder writes it.
	TunnelAvailable EgressConditionType = "TunnelAvailable"
	// Unused is present, and true, while no Pod uses the Egress. The controller writes it.
	Unused EgressConditionType = "Unused"
	// NodeCondition is the prefix of the condition type Node/NAME, in which that node reports its own state as a holder
	// of the address.
	NodeCondition = "Node/"
)

// The values of EgressCondition.Reason for the condition types IPAllocated and IPAssigned.
const (
	ReasonAllocated       = "Allocated"
	ReasonAllocationError = "AllocationError"
	ReasonAssigned        = "Assigned"
	ReasonAssignmentError = "AssignmentError"
)

// The values of EgressCondition.Reason or Warning for an Egress that may have no effect although it has a holder.
const (
	ReasonOutsideSubnet = "OutsideSubnet" // the address is outside the holder's subnet
	ReasonNoTunnel      = "NoTunnel"      // only the holder's own Pods can use the address
	ReasonNoLink        = "NoLink"        // the holder has lost the link of the address's card
	ReasonNoRouter      = "NoRouter"      // the holder's router does not reply
	ReasonNoPods        = "NoPods"        // the Egress selects no Pod
	ReasonOverridden    = "Overridden"    // all selected Pods use other Egresses
)

// EgressCondition is the state of one aspect of an Egress.
type EgressCondition struct {
	Type               EgressConditionType    `json:"type"`
	Status             corev1.ConditionStatus `json:"status"`
	LastTransitionTime metav1.Time            `json:"lastTransitionTime,omitempty"`
	Reason             string                 `json:"reason,omitempty"`
	Message            string                 `json:"message,omitempty"`
	// Node is set in IPAssigned and Address/IP conditions, to the node that holds the address or fails to hold it.
	// Address is set in a Node/NAME condition, to the address concerned. Older agents omit both, and put the same
	// information only in Message.
	Node    string `json:"node,omitempty"`
	Address string `json:"address,omitempty"`
	// Warning may be ReasonOutsideSubnet, ReasonNoTunnel, ReasonNoLink or ReasonNoRouter in an IPAssigned or
	// Address/IP condition that is true. Message has the details. Older programs drop the field, so its absence never
	// causes a write.
	Warning string `json:"warning,omitempty"`
}

// EgressList is a list of Egresses.
//
// +kubebuilder:object:root=true
type EgressList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []Egress `json:"items"`
}

// Assigned reports whether a node holds an address of the Egress, and the condition IPAssigned is not false.
func (s *EgressStatus) Assigned() bool {
	failed := func(c EgressCondition) bool { return c.Type == IPAssigned && c.Status == corev1.ConditionFalse }
	return len(s.Holders()) > 0 && !slices.ContainsFunc(s.Conditions, failed)
}

// Holders returns the sorted names of the nodes that hold the Egress IPs. There are several only if no single node
// belongs to all ExternalIPPools of the Egress.
func (s *EgressStatus) Holders() (nodes []string) {
	if s.EgressNode != "" {
		return []string{s.EgressNode}
	}
	for _, c := range s.Conditions {
		if strings.HasPrefix(string(c.Type), AddressCondition) && c.Status == corev1.ConditionTrue &&
			!slices.Contains(nodes, c.Node) {
			nodes = append(nodes, c.Node)
		}
	}
	slices.Sort(nodes)
	return nodes
}
