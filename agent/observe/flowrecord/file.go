package flowrecord

import (
	"encoding/json"
	"net/netip"
	"time"
)

// FileKind and Format are the values of File.Kind and File.Format. Increase Format only if an older reader would
// misread a File.
const (
	FileKind = "SeenConnections"
	Format   = 1
)

// BundleFile is the file name under which a support bundle stores a File.
const BundleFile = "seen.json"

// File is the JSON format for saved connection counts. towtank observe --save writes it, and support bundles contain
// it.
type File struct {
	Kind   string `json:"kind"`
	Format int    `json:"format"`
	// Filter describes the filters of the command that saved the file, as in "-n shop". It is empty if there were none.
	Filter string `json:"filter,omitempty"`
	// Nodes are all nodes of the cluster, including those that could not be read.
	Nodes []Node `json:"nodes"`
	// APIServer has the endpoints of the Service default/kubernetes.
	APIServer []netip.AddrPort `json:"apiServer,omitempty"`
	// Workloads describes those workloads in Connections that still exist.
	Workloads []Workload `json:"workloads,omitempty"`
	// Connections are the result of Join.
	Connections []Count `json:"connections"`
}

// Node describes one node in a File of saved connection counts. It has the period in which the node recorded
// connections, the number of connections that the node failed to count, and the node's addresses.
type Node struct {
	Name string `json:"name"`
	// Unread is the error from reading the node's counts, or "" if they were read.
	Unread string `json:"unread,omitempty"`
	// Seconds is how long the node has recorded allowed connections, in total, between Since and Until.
	Seconds float64   `json:"seconds"`
	Since   time.Time `json:"since,omitzero"`
	Until   time.Time `json:"until,omitzero"`
	// Lost is how many connections are missing from the counts, because of the rate limit or because the table of
	// counts was full.
	Lost uint64 `json:"lost,omitempty"`
	// Addresses are the addresses in the Node's status, and PodCIDRs those in its spec. A bare address in a Pod CIDR
	// is a Pod that could not be named, or the node's gateway address.
	Addresses []netip.Addr   `json:"addresses,omitempty"`
	PodCIDRs  []netip.Prefix `json:"podCIDRs,omitempty"`
}

// Workload describes a group of Pods, such as a Deployment, by its name, labels and ports. With this information,
// policies for these Pods can be tested and written without their manifest.
type Workload struct {
	Namespace string `json:"namespace"`
	Kind      string `json:"kind"`
	Name      string `json:"name"`
	// Labels are the labels that all its Pods have in common.
	Labels          map[string]string `json:"labels,omitempty"`
	NamespaceLabels map[string]string `json:"namespaceLabels,omitempty"`
	// Ports are the ports that its containers declare. The list is nil if they are not known. A connection to any other
	// port shows that the Pods listen there without declaring it.
	Ports []Port `json:"ports,omitzero"`
}

// Port is a port of a container.
type Port struct {
	Protocol string `json:"protocol"`
	Port     uint16 `json:"port"`
}

// Encode returns f as indented JSON, with Kind and Format set.
func (f File) Encode() []byte {
	f.Kind = FileKind
	f.Format = Format
	f.Nodes = append([]Node{}, f.Nodes...)
	f.Connections = append([]Count{}, f.Connections...)
	data, _ := json.MarshalIndent(f, "", " ") // it is plain data
	return append(data, '\n')
}

// Paused returns how long the node was not recording connections between n.Since and n.Until. It returns 0 for a total
// of 5 seconds or less, because a node may take that long to start recording.
func (n *Node) Paused() time.Duration {
	const toBegin = 5 * time.Second
	if d := n.Until.Sub(n.Since) - time.Duration(n.Seconds*float64(time.Second)); d > toBegin {
		return d
	}
	return 0
}
