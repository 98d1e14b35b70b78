package v1beta1

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Egress says with which source address the traffic of the Pods it selects leaves the cluster.
type Egress struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`

	Spec   EgressSpec   `json:"spec"`
	Status EgressStatus `json:"status,omitempty"`
}

// EgressSpec is what the user wants.
type EgressSpec struct {
	// AppliedTo selects the Pods.
	AppliedTo AppliedTo `json:"appliedTo"`
	// EgressIP is the source address, IPv4 or IPv6. Without ExternalIPPool it is static: it is used on whichever node
	// somebody has put it. With ExternalIPPool the agents put it on a node of the pool; if it is empty, the controller
	// fills in a free address of the pool.
	EgressIP string `json:"egressIP,omitempty"`
	// EgressIPs, in place of EgressIP, are several source addresses, as one of each family. A Pod leaves with one of each
	// family.
	EgressIPs []string `json:"egressIPs,omitempty"`
	// ExternalIPPool is the name of the pool that EgressIP comes from.
	ExternalIPPool string `json:"externalIPPool,omitempty"`
	// ExternalIPPools, in place of ExternalIPPool, are the pools of EgressIPs: the first address is from the first pool,
	// and so on. Addresses that are missing or empty are filled in.
	ExternalIPPools []string `json:"externalIPPools,omitempty"`
	// Bandwidth limits the traffic of this Egress; nil is no limit.
	Bandwidth *Bandwidth `json:"bandwidth,omitempty"`
	// To limits the Egress to some destinations. If it is empty, the Egress applies to all. If several Egresses match a
	// packet, the longest CIDR decides, and then the oldest Egress.
	To []EgressDestination `json:"to,omitempty"`
}

// EgressDestination is a network without some of its parts.
type EgressDestination struct {
	CIDR   string   `json:"cidr"`
	Except []string `json:"except,omitempty"`
}

// AddressCondition begins the type of the condition Address/IP, which names the holder of one address. An Egress has
// these conditions if its pools share no node.
const AddressCondition = "Address/"

// EgressAddress is one address that an Egress is to have.
type EgressAddress struct {
	IP   string // "" if it is to come from the pool, and did not yet
	Pool string // "" if it is static
	// IPField and PoolField say where in the spec they are, as egressIPs[1].
	IPField, PoolField string
}

// Addresses returns the addresses that an Egress is to have, in the order of its spec: those of the lists, or else that
// of EgressIP and ExternalIPPool.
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

// listFields are fieldsAt for as many addresses as the schema allows: Addresses is called all the time.
var listFields = func() (all [16]EgressAddress) {
	for i := range all {
		all[i] = fieldsAt(i)
	}
	return all
}()

// FromPool reports whether an address is one that an Egress has from a pool.
func (s *EgressSpec) FromPool(ip string) bool {
	return slices.ContainsFunc(s.Addresses(), func(a EgressAddress) bool { return a.Pool != "" && a.IP == ip })
}

// SetIPs fills in the IPs of Addresses.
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

// EgressStatus says where the address is now. Several nodes write it: agent/egress/situation.go says who may write
// what.
type EgressStatus struct {
	// EgressNode is the node that holds the addresses, "" if none does. The holder writes it, and takes it back when the
	// address goes; if the holder is dead, another node does.
	EgressNode string `json:"egressNode"`
	// EgressIP is the source address in use, the first one if there are several.
	EgressIP string `json:"egressIP"`
	// EgressIPs are all of them, if there are several.
	EgressIPs []string `json:"egressIPs,omitempty"`
	// Conditions has at most one entry of each type; only Egresses with a pool have any.
	Conditions []EgressCondition `json:"conditions,omitempty"`
}

// IPs returns the addresses in use, in the order of the spec.
func (s *EgressStatus) IPs() []string {
	if len(s.EgressIPs) > 0 || s.EgressIP == "" {
		return s.EgressIPs
	}
	return []string{s.EgressIP}
}

// IPOf returns the first address in use of a family.
func (s *EgressStatus) IPOf(v6 bool) (netip.Addr, bool) {
	for _, text := range s.IPs() {
		if ip, err := netip.ParseAddr(text); err == nil && ip.Is6() == v6 {
			return ip, true
		}
	}
	return netip.Addr{}, false
}

// IPs returns the addresses in use, and if there are none those that are wanted.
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
	// IPAllocated says whether an address of the pool was given; written by the controller.
	IPAllocated EgressConditionType = "IPAllocated"
	// IPAssigned says whether a node holds the address; written by the nodes.
	IPAssigned EgressConditionType = "IPAssigned"
	// TunnelAvailable is False if Pods of other nodes than the one with the address cannot leave with it; written by
	// that node.
	TunnelAvailable EgressConditionType = "TunnelAvailable"
	// NodeCondition begins the types of what a node says of itself as the holder of the address; its name follows.
	NodeCondition = "Node/"
)

// The reasons of the conditions of an Egress.
const (
	ReasonAllocated       = "Allocated"
	ReasonAllocationError = "AllocationError"
	ReasonAssigned        = "Assigned"
	ReasonAssignmentError = "AssignmentError"
)

// EgressCondition is the state of one aspect of an Egress.
type EgressCondition struct {
	Type               EgressConditionType    `json:"type"`
	Status             corev1.ConditionStatus `json:"status"`
	LastTransitionTime metav1.Time            `json:"lastTransitionTime,omitempty"`
	Reason             string                 `json:"reason,omitempty"`
	Message            string                 `json:"message,omitempty"`
	// Node is, in IPAssigned, the node that has the address or cannot hold it. Address is the one that a node's own
	// condition is about. Earlier agents do not write them: the message says the same.
	Node    string `json:"node,omitempty"`
	Address string `json:"address,omitempty"`
}

// EgressList is a list of Egresses.
type EgressList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []Egress `json:"items"`
}

// Assigned reports whether each address of the Egress has a holder that reports no problem.
func (s *EgressStatus) Assigned() bool {
	failed := func(c EgressCondition) bool { return c.Type == IPAssigned && c.Status == corev1.ConditionFalse }
	return len(s.Holders()) > 0 && !slices.ContainsFunc(s.Conditions, failed)
}

// Holders returns the nodes that hold the addresses. There are several only if the pools share no node.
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
	return nodes
}
