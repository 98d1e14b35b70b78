// Package flowrecord defines the records of the connections that agents observe in a cluster. Agents, towtank observe,
// support bundles, try and suggest all use these types. Users store their JSON, so keys may be added but never changed.
//
//	agent: a Record for each connection ─▶ flowLog, observe --json
//	         └─▶ Counts by pair of addresses ─▶ Join: both ends named, by workload ─▶ File: observe --save, bundles
//
// An agent can identify only its own Pods. It keeps both addresses in its counts, so that Join can match the counts of
// the client's node and the server's node, even if both Pods are gone by then.
package flowrecord

import (
	"net/netip"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Verdict is the outcome of a new connection: allowed, audited, dropped or rejected.
type Verdict string

// The values of Verdict, which are the possible outcomes of a new connection.
const (
	Allowed  Verdict = "allowed"
	Audited  Verdict = "audited"  // a policy denies it, but it was delivered because the mode is audit
	Dropped  Verdict = "dropped"  // a policy denies it
	Rejected Verdict = "rejected" // its Service has no endpoint
)

// Delivered reports whether the network let the connection through.
func (v Verdict) Delivered() bool { return v == Allowed || v == Audited }

// APIService is the namespace/name of the API server's Service.
const APIService = "default/kubernetes"

// End is the client or the server of a connection. It is one of three things:
//
//   - a Pod or a workload, if Namespace is set;
//   - a node, or a Pod on the network of that node, if only Node is set;
//   - a bare address, which is outside the cluster, or belongs to a Pod that could not be named.
type End struct {
	// Address is the address that policies see. Join removes it from workloads.
	Address   netip.Addr `json:"address,omitzero"`
	Namespace string     `json:"namespace,omitempty"`
	// Pod is the name of the Pod. Join removes it.
	Pod string `json:"pod,omitempty"`
	// Kind and Workload are the result of WorkloadOf.
	Kind     string `json:"kind,omitempty"`
	Workload string `json:"workload,omitempty"`
	// Node is the node itself, or the node on which the Pod runs. Join removes it from workloads.
	Node string `json:"node,omitempty"`
	// Name is the domain name that the client resolved to this bare address through a trusted resolver.
	Name string `json:"name,omitempty"`
}

// IsPod reports whether the end is a Pod or a workload.
func (e End) IsPod() bool { return e.Namespace != "" }

// IsNode reports whether the end is a node, or a Pod that uses the network of a node.
func (e End) IsNode() bool { return e.Namespace == "" && e.Node != "" }

// String returns the most specific name of e: a Pod (shop/web-0), a workload (shop/web), a node (node/n1) or an
// address.
func (e End) String() string {
	switch {
	case e.Pod != "":
		return e.Namespace + "/" + e.Pod
	case e.IsPod():
		return e.Namespace + "/" + e.Workload
	case e.IsNode():
		return "node/" + e.Node
	}
	return e.Address.String()
}

// WorkloadOf returns the kind and name of the workload that a Pod belongs to, using only the Pod's metadata. A static
// Pod, or a Pod without a controller, is its own workload. The name of a Deployment or CronJob is derived from the name
// of the ReplicaSet or Job that owns the Pod.
func WorkloadOf(pod metav1.Object) (kind, name string) {
	owner := metav1.GetControllerOfNoCopy(pod)
	if owner == nil || owner.Kind == "Node" {
		return "Pod", pod.GetName()
	}
	return Owner(owner.Kind, owner.Name, pod.GetLabels()["pod-template-hash"])
}

// Owner returns the kind and name of a Pod's workload. The parameters kind and name identify the Pod's controller, and
// templateHash is the Pod's label pod-template-hash. A Deployment's ReplicaSet is mapped to the Deployment, and a
// CronJob's Job to the CronJob. Any other controller is returned unchanged.
func Owner(kind, name, templateHash string) (workloadKind, workload string) {
	i := strings.LastIndexByte(name, '-')
	switch suffix := name[i+1:]; {
	case i <= 0:
	case kind == "ReplicaSet" && suffix == templateHash:
		return "Deployment", name[:i]
	case kind == "Job" && len(suffix) == 8 && strings.Trim(suffix, "0123456789") == "": // minutes since 1970
		return "CronJob", name[:i]
	}
	return kind, name
}

// Edge is the key by which connections are counted. Its main parts are the client, server, protocol, port, Service and
// verdict. It is comparable, so it can be a map key.
type Edge struct {
	Client End `json:"client"`
	// Server is the endpoint, never the address of a Service. It is empty if the verdict is Rejected.
	Server End `json:"server,omitzero"`
	// Protocol is TCP, UDP, SCTP, ICMP, ICMPv6, or the number of another protocol.
	Protocol string `json:"protocol"`
	// Port is the port of the endpoint, or 0 if the protocol has no ports.
	Port uint16 `json:"port,omitempty"`
	// Service is the namespace and name of the Service that the client dialled, and ServicePort the port in its spec.
	Service     string  `json:"service,omitempty"`
	ServicePort uint16  `json:"servicePort,omitempty"`
	Verdict     Verdict `json:"verdict"`
	// Entry is the node port, load balancer or external IP that an outside client dialled. Counted sets it.
	Entry netip.AddrPort `json:"entry,omitzero"`
}

// Record describes one new connection. Records are written as JSON lines by "towtank observe --json", and by agents
// that have the setting flowLog.
type Record struct {
	Time time.Time `json:"time"`
	// Node is the node that recorded the connection.
	Node string `json:"node"`
	Edge
	ClientPort uint16 `json:"clientPort,omitempty"`
	// Dialled is the address that the client dialled, if that is not the endpoint.
	Dialled netip.AddrPort `json:"dialled,omitzero"`
	// Policy names the policy that decided, as in "NetworkPolicy shop/db", and Direction is ingress or egress.
	Policy    string     `json:"policy,omitempty"`
	Direction string     `json:"direction,omitempty"`
	EgressIP  netip.Addr `json:"egressIP,omitzero"`
	// Masqueraded is the source that the server's node sees, if this node translated the client's address to its
	// gateway address.
	Masqueraded netip.AddrPort `json:"masqueraded,omitzero"`
}

// Counted returns the key under which the connection r is counted. The key is a copy of r.Edge, with up to two changes:
//   - If a client that is neither a Pod nor a node has connected to a Service, the field Entry is set to the address
//     that the client used.
//   - If the node r.Node has replaced the client's source address with its own gateway address, that node becomes the
//     client, because the server's policies see that address. This does not apply to a connection with an Egress IP.
func (r *Record) Counted() Edge {
	e := r.Edge
	if e.Service != "" && !e.Client.IsPod() && !e.Client.IsNode() {
		e.Entry = r.Dialled
	}
	if a := r.Masqueraded.Addr(); a.IsValid() && a != e.Client.Address && !r.EgressIP.IsValid() {
		e.Client = End{Address: a, Node: r.Node}
	}
	return e
}

// Loss reports that connection Records are missing from the stream in which it appears. Either Lost is the number of
// records that a node has lost since its previous report, or Partial explains why an unknown number is missing.
type Loss struct {
	Time time.Time `json:"time"`
	Node string    `json:"node"`
	Lost uint64    `json:"lost"`
	// Partial is the reason why an unknown number of records is missing. Node is empty if that affects all nodes.
	Partial string `json:"partial,omitempty"`
}

// Count is the number of connections that share one Edge (client, server, port and verdict). It also has the times of
// the first and the last of these connections.
type Count struct {
	Edge
	// Node is the node that counted. Join removes it.
	Node string `json:"node,omitempty"`
	// Local is set by Join if the client is the node on which the server runs. Policies always allow that.
	Local bool      `json:"local,omitempty"`
	Count uint64    `json:"count"`
	First time.Time `json:"first,omitzero"`
	Last  time.Time `json:"last,omitzero"`
}

// Add adds n connections to the count. firstTime and lastTime are the times of the earliest and the latest of these
// connections. Add extends the count's time range to include both times.
func (c *Count) Add(n uint64, firstTime, lastTime time.Time) {
	if c.Count == 0 || firstTime.Before(c.First) {
		c.First = firstTime
	}
	if c.Count == 0 || lastTime.After(c.Last) {
		c.Last = lastTime
	}
	c.Count += n
}
