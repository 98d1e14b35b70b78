package invariant

import (
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/scenarios/judge/reference"
	"towtank/sim/kube"
)

// Cluster gives the checks access to the cluster under test, whether it is simulated or consists of real nodes. It
// shows the objects that each node has received, the nodes that hold an address, and the nodes that have a fault. If an
// implementation cannot observe something, its methods report that, and the checks that depend on it are skipped.
type Cluster interface {
	// API calls f with exclusive access to the model of the API server.
	API(f func(k *kube.Cluster))
	// Told returns the Kubernetes objects that the agent of node has received. A backend that cannot observe the agent
	// returns the API server's objects instead, once the node is quiet.
	Told(node string) *reference.View
	// Holders returns the names of the nodes that are up and have ip.
	Holders(ip netip.Addr) []string
	// State returns the state of every node, in the order in which the scenario declares them.
	State() []NodeState
	// MembersSettled reports whether gossip has had enough time to agree on which nodes are alive.
	MembersSettled() bool
	// GroupsKept reports whether agents read the Pods of an Egress from EgressGroups, and the controller that maintains
	// these groups is quiet.
	GroupsKept() bool
}

// NodeState describes whether a node is quiet. A quiet node is up, is connected and has no fault. It is therefore
// expected to apply all Kubernetes objects that it has received.
type NodeState struct {
	Name string
	// Unquiet is the reason why the node may lag behind the objects that it has received, or "" if the node is quiet.
	// UnquietHost is the same for host state that does not depend on the switch, such as addresses.
	Unquiet, UnquietHost string
	Off                  bool // the node is powered off
}

// Quiet reports whether gossip has converged and every node is quiet: up, connected and free of faults.
func Quiet(c Cluster) bool {
	return c.MembersSettled() && !slices.ContainsFunc(c.State(), func(n NodeState) bool { return n.Unquiet != "" })
}

// List returns all objects of the given kind from the API server.
func List(c Cluster, kind kube.Kind) (list []runtime.Object) {
	c.API(func(k *kube.Cluster) { list = k.List(kind) })
	return list
}

// Get returns an object from the API server, or nil if it does not exist.
func Get(c Cluster, kind kube.Kind, namespace, name string) (o runtime.Object) {
	c.API(func(k *kube.Cluster) {
		if found, err := k.Get(kind, namespace, name); err == nil {
			o = found
		}
	})
	return o
}

// InPrefixes reports whether any prefix in list contains the address a.
func InPrefixes(list []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(list, func(p netip.Prefix) bool { return p.Contains(a) })
}

// ParseAddresses parses texts as IP addresses, and skips the invalid entries.
func ParseAddresses(texts []string) (out []netip.Addr) {
	for _, text := range texts {
		if a, err := netip.ParseAddr(text); err == nil {
			out = append(out, a)
		}
	}
	return out
}

// hostOnlyPrefixes contain the addresses that are used only between a node's bridge and its host network stack.
var hostOnlyPrefixes = []netip.Prefix{
	netip.MustParsePrefix("169.254.0.0/16"),
	netip.MustParsePrefix("253.254.0.0/16"),
	netip.MustParsePrefix("fc01::/16"),
}

// Unroutable reports whether the address a is in a range that is used only between a node's bridge and its host network
// stack. Such an address must not appear on the network.
func Unroutable(a netip.Addr) bool { return InPrefixes(hostOnlyPrefixes, a) }
