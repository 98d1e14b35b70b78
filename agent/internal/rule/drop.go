package rule

import "net/netip"

// What drops a connection, besides the rules. Those have identifiers from FirstID on.
const (
	Isolated = iota // its Pod is isolated, and no NetworkPolicy allows it
	Closed          // the labels of its Pod are not known
	FirstID
)

// Drop is a connection that the switch has reported. It is as the policies saw it: To is the endpoint of a Service.
type Drop struct {
	Direction Direction
	By        uint32 // Isolated, Closed, or the identifier of a rule
	From, To  netip.Addr
	Proto     uint8 // 0: neither TCP, UDP nor SCTP
	Port      uint16
}

// Reason explains a Drop.
type Reason struct {
	// From and To are the Pods that have the addresses, as far as they are known.
	From, To string
	// Name is the domain name for which the client has received the address, if it is known.
	Name string
	// Policies are those that drop it, each as its kind and name.
	Policies []string
	// Why is a sentence that says what would have to match.
	Why string
}
