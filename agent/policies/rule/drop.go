package rule

import "net/netip"

// The values of Drop.By for drops that no rule caused. The IDs of rules start at FirstID.
const (
	Isolated = iota // the Pod is isolated, and no NetworkPolicy allows the connection
	Closed          // the labels of the Pod or its Namespace are unknown
	FirstID
)

// Drop is a connection that policies have denied, as reported by the switch. For a connection to a Service, To is the
// address of the endpoint.
type Drop struct {
	Direction Direction
	By        uint32 // Isolated, Closed, or the identifier of a rule
	From, To  netip.Addr
	Proto     uint8 // 0: neither TCP, UDP nor SCTP
	Port      uint16
}

// PolicyRef identifies a NetworkPolicy or a ClusterNetworkPolicy by its kind and its key in the API.
type PolicyRef struct{ Kind, Key string }

// Reason explains to a user why policies have denied a connection (see Drop).
type Reason struct {
	// From and To are the namespace/name of the client and server Pods, or "" if unknown.
	From, To string
	// Name is the domain name for which the client has received the address, if it is known.
	Name string
	// Policies has the kind and name of each policy that caused the drop.
	Policies []string
	// First identifies the first of Policies, and is zero if there is none.
	First PolicyRef
	// Why is a human-readable explanation, such as the rules that the connection failed to match.
	Why string
}
