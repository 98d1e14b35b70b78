package invariant

import (
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/scenarios/reference"
	"towtank/sim/kube"
)

// Cluster is what the invariants that hold on every backend need to know of a cluster: what nodes were told, who holds
// an address, which nodes are quiet. A backend that cannot know something says so here, and the invariant is not
// checked.
type Cluster interface {
	// API runs f alone with the objects of the API.
	API(f func(k *kube.Cluster))
	// Told returns the Kubernetes objects that a node's agent has received. A backend that cannot see that returns
	// those of the API once the node is quiet.
	Told(node string) *reference.View
	// Holders are the nodes that are up and have an address.
	Holders(ip netip.Addr) []string
	// State is that of all nodes, in the order of the file.
	State() []NodeState
	// MembersSettled reports whether gossip has had the time to find out which nodes are alive.
	MembersSettled() bool
	// GroupsKept reports whether EgressGroups say which Pods an Egress applies to, and their controller is quiet.
	GroupsKept() bool
}

// NodeState says whether a node had the time to do what it was told.
type NodeState struct {
	Name string
	// Unquiet is the reason why the node may lag behind what it was told, "" if it must not. UnquietHost is the same
	// for what needs no switch, such as addresses.
	Unquiet, UnquietHost string
	Off                  bool // it has no power
}

// Quiet reports whether every node is quiet, and knows who is alive.
func Quiet(c Cluster) bool {
	return c.MembersSettled() && !slices.ContainsFunc(c.State(), func(n NodeState) bool { return n.Unquiet != "" })
}

// List returns the API's objects of a kind.
func List(c Cluster, kind kube.Kind) (list []runtime.Object) {
	c.API(func(k *kube.Cluster) { list = k.List(kind) })
	return list
}

// Get returns an object of the API, or nil.
func Get(c Cluster, kind kube.Kind, namespace, name string) (o runtime.Object) {
	c.API(func(k *kube.Cluster) {
		if found, err := k.Get(kind, namespace, name); err == nil {
			o = found
		}
	})
	return o
}

// InPrefixes reports whether one of some networks has an address.
func InPrefixes(list []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(list, func(p netip.Prefix) bool { return p.Contains(a) })
}

// Addresses returns the texts that are IP addresses.
func Addresses(texts []string) (out []netip.Addr) {
	for _, text := range texts {
		if a, err := netip.ParseAddr(text); err == nil {
			out = append(out, a)
		}
	}
	return out
}

// hostOnlyPrefixes are the networks of addresses that exist only between a bridge and its host.
var hostOnlyPrefixes = []netip.Prefix{netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("fc01::/16")}

// Unroutable reports whether an address exists only between a bridge and its host.
func Unroutable(a netip.Addr) bool { return InPrefixes(hostOnlyPrefixes, a) }
