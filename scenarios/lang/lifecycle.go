package lang

import (
	"fmt"
	"net/netip"
	"time"
)

// NodeJoin is the step that adds a node to a running cluster.
type NodeJoin struct {
	Name string
	// IPs and PodCIDRs are the node's addresses and Pod CIDRs. The backend assigns defaults for missing values.
	IPs      []netip.Addr
	PodCIDRs []netip.Prefix
	// Labels are the initial labels of the Node object.
	Labels []KeyValue
}

func (s NodeJoin) String() string { return text(s) }

func (s NodeJoin) syntax(x *syntax) Step {
	x.command("node-join", "boots a new machine, which may have the name, address or Pod CIDR of a removed one")
	x.arg(hostName("NAME", "", &s.Name))
	x.options(
		ips("ip", &s.IPs),
		listField("podCIDR", "CIDR[,CIDR]", ",", &s.PodCIDRs, parsePodCIDRs),
		labels(&s.Labels),
	)
	return s
}

// parsePodCIDRs parses a single CIDR, or an IPv4 and an IPv6 CIDR separated by a comma.
func parsePodCIDRs(w string) ([]netip.Prefix, error) {
	list, err := splitList(w, parsePrefix)
	if len(list) > 2 || (len(list) == 2 && list[0].Addr().Is4() == list[1].Addr().Is4()) {
		return nil, fmt.Errorf("found %q, allowed: one network, or one of each family", w)
	}
	return list, err
}

// NodeCordon is the step that marks a node as unschedulable.
type NodeCordon struct{ Node NodeRef }

func (s NodeCordon) String() string { return text(s) }

func (s NodeCordon) syntax(x *syntax) Step {
	x.command("node-cordon", "marks a node as unschedulable, which also moves its addresses from pools")
	x.arg(node("N", &s.Node))
	return s
}

// NodeUncordon is the step that marks a node as schedulable again.
type NodeUncordon struct{ Node NodeRef }

func (s NodeUncordon) String() string { return text(s) }

func (s NodeUncordon) syntax(x *syntax) Step {
	x.command("node-uncordon", "marks a node as schedulable again, after node-cordon or node-drain")
	x.arg(node("N", &s.Node))
	return s
}

// NodeDrain is the step that cordons a node and evicts its Pods, except for those of DaemonSets.
type NodeDrain struct{ Node NodeRef }

func (s NodeDrain) String() string { return text(s) }

func (s NodeDrain) syntax(x *syntax) Step {
	x.command("node-drain", "cordons a node, and deletes its Pods gracefully, except those of DaemonSets")
	x.arg(node("N", &s.Node))
	return s
}

// NodeShutdown is the step that shuts a node down gracefully.
type NodeShutdown struct{ Node NodeRef }

func (s NodeShutdown) String() string { return text(s) }

func (s NodeShutdown) syntax(x *syntax) Step {
	x.command("node-shutdown", "makes a node unready, waits for its Pods to end, stops its agent and powers it off")
	x.arg(node("N", &s.Node))
	return s
}

// NodeRemove is the step that permanently removes a node's machine from the cluster.
type NodeRemove struct {
	Node NodeRef
	// DeleteAfter is how long its Node and Pods stay in the API.
	DeleteAfter time.Duration
}

func (s NodeRemove) String() string { return text(s) }

func (s NodeRemove) syntax(x *syntax) Step {
	x.command("node-remove", "takes a machine away for good; its Node and Pods are deleted at once, or after D")
	x.arg(node("N", &s.Node))
	x.options(duration("delete-after", "D", &s.DeleteAfter, time.Second))
	return s
}

// NodeChange is the step that changes the IP addresses or the MTU of a running node's uplink.
type NodeChange struct {
	Node NodeRef
	// IPs replace the node's transport addresses of the same IP families.
	IPs []netip.Addr
	// MTU is in bytes; 0 keeps it.
	MTU int
}

func (s NodeChange) String() string { return text(s) }

func (s NodeChange) syntax(x *syntax) Step {
	x.command("node-change", "changes the address or the MTU of a running node")
	x.arg(node("N", &s.Node))
	x.options(ips("ip", &s.IPs), number("mtu", &s.MTU, 1280, 9216))
	x.require(len(s.IPs) > 0 || s.MTU != 0, "ip=A or mtu=N")
	return s
}

// APIBackup is the step that takes a backup of the API server's data.
type APIBackup struct{}

func (s APIBackup) String() string { return text(s) }

func (s APIBackup) syntax(x *syntax) Step {
	x.command("api-backup", "takes a backup of all objects, which replaces an earlier one")
	return s
}

// APIRestore is the step that restores the API server from the last backup.
type APIRestore struct{}

func (s APIRestore) String() string { return text(s) }

func (s APIRestore) syntax(x *syntax) Step {
	x.command("api-restore", "restores the last backup, so that objects and resource versions go back")
	return s
}

// NamespaceTerminate is the step that begins the deletion of a Namespace.
type NamespaceTerminate struct{ Name string }

func (s NamespaceTerminate) String() string { return text(s) }

func (s NamespaceTerminate) syntax(x *syntax) Step {
	x.command("namespace-terminate", "deletes the Pods of a Namespace gracefully, and then the rest of it")
	x.arg(word("NAME", "", &s.Name, checkName))
	return s
}

// ConntrackFill is the step that fills a node's conntrack table with idle connections of other software.
type ConntrackFill struct {
	Node NodeRef
	// Count is the number of entries. It replaces the count of any earlier conntrack-fill on the node.
	Count int
}

func (s ConntrackFill) String() string { return text(s) }

func (s ConntrackFill) syntax(x *syntax) Step {
	const maxEntries = 100_000_000
	x.command("conntrack-fill", "has COUNT idle TCP connections of other software use the kernel's conntrack table")
	x.arg(node("N", &s.Node), number("COUNT", &s.Count, 0, maxEntries))
	return s
}
