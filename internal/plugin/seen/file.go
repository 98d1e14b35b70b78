package seen

import (
	"encoding/json"
	"net/netip"
	"time"
)

// FileKind tells a File from other JSON. Format is raised only if an older reader would misread a File.
const (
	FileKind = "SeenConnections"
	Format   = 1
)

// BundleFile is the name of the File in a bundle.
const BundleFile = "seen.json"

// File is what towtank observe --save writes, and what a bundle carries.
type File struct {
	Kind   string `json:"kind"`
	Format int    `json:"format"`
	// Filter describes the filters of the command that saved the file, as in "-n shop". It is empty if there were none.
	Filter string `json:"filter,omitempty"`
	// Nodes are all nodes of the cluster, including those that could not be read.
	Nodes []Node `json:"nodes"`
	// APIServer has the endpoints of the Service default/kubernetes.
	APIServer []netip.AddrPort `json:"apiServer,omitempty"`
	// Workloads describes the workloads that the connections name, as far as they still exist.
	Workloads []Workload `json:"workloads,omitempty"`
	// Connections are the result of Join.
	Connections []Count `json:"connections"`
}

// Node says how completely a node has recorded.
type Node struct {
	Name string `json:"name"`
	// Unread says why the node's counts could not be read. It is empty if they were read.
	Unread string `json:"unread,omitempty"`
	// Seconds is how long the node has recorded allowed connections, in total, between Since and Until.
	Seconds float64   `json:"seconds"`
	Since   time.Time `json:"since,omitzero"`
	Until   time.Time `json:"until,omitzero"`
	// Lost is how many connections are missing from the counts, because of the meter or because the counts were full.
	Lost uint64 `json:"lost,omitempty"`
	// Addresses are the addresses in the Node's status, and PodCIDRs those in its spec. A bare address in a Pod CIDR
	// is a Pod that could not be named, or the node's gateway address.
	Addresses []netip.Addr   `json:"addresses,omitempty"`
	PodCIDRs  []netip.Prefix `json:"podCIDRs,omitempty"`
}

// Workload has the labels of a workload, so that policies can be tested and written without its manifest.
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

// Encode returns the JSON of the file, with its Kind and Format set.
func (f File) Encode() []byte {
	f.Kind = FileKind
	f.Format = Format
	f.Nodes = append([]Node{}, f.Nodes...)
	f.Connections = append([]Count{}, f.Connections...)
	data, _ := json.MarshalIndent(f, "", " ") // it is plain data
	return append(data, '\n')
}

// Paused returns for how long the node has not recorded between Since and Until. It is 0 for the moment that a node
// needs to begin.
func (n *Node) Paused() time.Duration {
	const toBegin = 5 * time.Second
	if d := n.Until.Sub(n.Since) - time.Duration(n.Seconds*float64(time.Second)); d > toBegin {
		return d
	}
	return 0
}
