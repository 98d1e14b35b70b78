// Package boundary defines the agent's interfaces to the outside world, called seams, and the events that arrive
// through them. It covers the Kubernetes API ([Cluster], [ObjectEvent]), the container runtime ([CNIRequest]), address
// management ([IPAM]), membership ([Members]) and time ([Clock]). Package datapath has the seams to the switch and the
// host.
//
// The agent does no I/O except through seams, so the simulator can replace all of them.
package boundary

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// Clock is the only source of time for the agent's loop.
type Clock interface {
	// Now returns the current time.
	Now() time.Time
	// AfterFunc calls f once, on the loop, after d. class determines whether the simulator waits for the timer before
	// it considers the cluster settled.
	AfterFunc(d time.Duration, class TimerClass, f func()) Timer
}

// TimerClass determines whether a pending timer counts as unfinished work when the simulator waits for the cluster to
// settle.
type TimerClass int

// The values of TimerClass. Before the simulator considers a cluster settled, it waits for Work timers, such as retries
// and rate limits. It does not wait for Background timers, such as audits, resyncs and gossip.
const (
	Work TimerClass = iota
	Background
)

// Timer is a timer from Clock.AfterFunc. After Stop, its function is not called. Stop is idempotent.
type Timer interface{ Stop() }

// Kinds of Kubernetes objects that agents and the controller watch.
const (
	KindService        = "Service"
	KindEndpointSlice  = "EndpointSlice"
	KindNode           = "Node"
	KindPod            = "Pod"
	KindNamespace      = "Namespace"
	KindEgress         = "Egress"
	KindExternalIPPool = "ExternalIPPool"
	KindEgressGroup    = "EgressGroup"
	KindIPPool         = "IPPool"
	KindStatefulSet    = "StatefulSet"
	KindNetworkPolicy  = "NetworkPolicy"
	// KindClusterNetworkPolicy is watched by agents that enforce or audit policies. Its objects are always delivered as
	// v1beta1, whichever version the API server serves. If the server lacks the kind, there are no objects.
	KindClusterNetworkPolicy = "ClusterNetworkPolicy"
	// KindPeerPod is not a real API kind. It names the watch for the Pods of all nodes, which an agent runs only while
	// a policy needs it.
	KindPeerPod = "PeerPod"
)

// AgentKinds returns the kinds of Kubernetes objects that an agent watches, except KindClusterNetworkPolicy and
// KindPeerPod, which only policies need. For KindPod, the agent watches only the Pods of its own node. Set byGroup if
// the agent reads the Pods of each Egress from EgressGroups; KindEgressGroup is then included.
func AgentKinds(byGroup bool) []string {
	kinds := []string{
		KindService, KindEndpointSlice, KindNode, KindPod, KindNamespace, KindEgress, KindExternalIPPool,
		KindNetworkPolicy, KindIPPool,
	}
	if byGroup {
		kinds = append(kinds, KindEgressGroup)
	}
	return kinds
}

// ControllerKinds returns the kinds of Kubernetes objects that the controller watches to allocate from ExternalIPPools
// and to track the owners of IPPool addresses. If withGroups is true, it adds the kinds needed to compute EgressGroups.
func ControllerKinds(withGroups bool) []string {
	kinds := []string{KindEgress, KindExternalIPPool, KindService, KindIPPool, KindNode, KindStatefulSet}
	if withGroups {
		kinds = append(kinds, KindEgressGroup, KindPod, KindNamespace)
	}
	return kinds
}

// ObjectEvent delivers the current state of a Kubernetes object, or its deletion if Object is nil. Several changes to
// one object may be coalesced into one event. Objects are shared and must not be modified.
type ObjectEvent struct {
	Kind   string
	Key    string // namespace/name, or name
	Object runtime.Object
	// Version is the resource version of the change, 0 if it is not known.
	Version uint64
}

// VersionOf returns the resourceVersion of the object as a number, or 0 if it is not numeric. Kubernetes allows
// comparing resource versions numerically since 1.35.
func VersionOf(o metav1.Object) uint64 { return ParseVersion(o.GetResourceVersion()) }

// ParseVersion returns a resourceVersion as a number, or 0 if it is none.
func ParseVersion(resourceVersion string) uint64 {
	v, err := strconv.ParseUint(resourceVersion, 10, 64)
	if err != nil {
		return 0
	}
	return v
}

// SyncedEvent signals that all objects of Kind that existed at the start have been delivered.
type SyncedEvent struct{ Kind string }

// ListedEvent signals that all changes to objects of Kind, up to the resource version Version, have been delivered. It
// is sent after the initial list of a kind, and after each relist that follows a broken watch.
//
// The agent also reads some Pods and Namespaces directly with Cluster.Get, and the watch may never report such an
// object. A later ListedEvent lets the agent conclude that the object has been deleted.
type ListedEvent struct {
	Kind    string
	Version uint64
}

// WatchesEvent reports that the agent's watches have lost the API server, or have found it again. While Stale is set,
// the objects that the agent has may be out of date.
type WatchesEvent struct{ Stale bool }

// PublicKeyAnnotation is the Node annotation that holds the node's WireGuard public key. Cluster.UpdateStatus writes it
// along with the Node's status.
const PublicKeyAnnotation = "towtank.io/wireguard-public-key"

// TransportAnnotation is the Node annotation that lists the addresses of the node's transportInterface, separated by
// commas. Cluster.UpdateStatus writes it along with the Node's status. It is not Antrea's annotation, because a Node
// that was migrated from Antrea keeps that one, even if its agent does not use the addresses.
const TransportAnnotation = "towtank.io/transport-addresses"

// SubnetsAnnotation is the Node annotation that lists the subnets of the node's network cards, separated by commas and
// without the subnets of the transport addresses. Cluster.UpdateStatus writes it along with the Node's status.
const SubnetsAnnotation = "towtank.io/subnets"

// Ref identifies the object that a Kubernetes Event is about.
type Ref struct{ Kind, Namespace, Name string }

// Event is a Kubernetes Event that the agent records about the object Ref.
type Event struct {
	Ref     Ref
	Type    string // Normal or Warning
	Reason  string
	Message string
}

// Cluster is the agent's interface to the Kubernetes API, for writes, Events and uncached reads. The methods return
// immediately. Each method that takes a callback done calls it exactly once, later, on the agent's loop. A write
// conflict is reported as an error with the reason metav1.StatusReasonConflict.
type Cluster interface {
	UpdateStatus(obj runtime.Object, done func(runtime.Object, error))
	Update(obj runtime.Object, done func(runtime.Object, error))
	Create(obj runtime.Object, done func(runtime.Object, error))
	Get(kind, namespace, name string, done func(runtime.Object, error))
	// Record writes a Kubernetes Event; eventType is Normal or Warning.
	Record(ref Ref, eventType, reason, message string)
}

// CNI error codes. Those below 100 are defined by the CNI specification (section "Error"), and the others by Towtank.
const (
	CNIUnsupportedField     = 2
	CNIUnknownContainer     = 3
	CNIInvalidEnv           = 4
	CNIInvalidNetworkConfig = 7
	CNITryAgainLater        = 11
	CNIPluginNotAvailable   = 50
	CNIIPAMFailure          = 101
	CNIConfigInterface      = 102
	CNICheckInterface       = 103
)

// CNIError is the error object of a CNI reply.
type CNIError struct {
	Code int
	Msg  string
}

func (e *CNIError) Error() string { return fmt.Sprintf("CNI error %d: %s", e.Code, e.Msg) }

// Attachment identifies one network interface of one container.
type Attachment struct{ ContainerID, Ifname string }

// FirstInterface is the name that container runtimes give a Pod's primary interface.
const FirstInterface = "eth0"

// First reports whether the attachment is the Pod's primary interface, eth0. Only that interface has Services, Egress
// and the default route.
func (a Attachment) First() bool { return a.Ifname == FirstInterface }

// Wire describes the layer 2 network that a Pod's secondary interface is attached to.
type Wire struct {
	VLAN   uint16 // 0 means untagged
	Uplink string // the host device that connects to the physical network, or "" for none
	MTU    int    // in bytes; 0 means the MTU of the node's uplink
}

// Device is an SR-IOV virtual function that becomes a container's interface. Its representor is the host device at the
// other end: packets that the container sends appear on the representor, and vice versa.
type Device struct {
	Name        string // the name on the host, or "" if it is not there, as while a container has it
	MAC         string // the device's own address, which it keeps in the container
	Representor string
}

// CNIVerb is a CNI command.
type CNIVerb string

// The CNI verbs of version 1.1.0 of the specification (VERSION is answered by the plugin itself).
const (
	CNIAdd    CNIVerb = "ADD"
	CNIDel    CNIVerb = "DEL"
	CNICheck  CNIVerb = "CHECK"
	CNIGC     CNIVerb = "GC"
	CNIStatus CNIVerb = "STATUS"
)

// CNIRequest is one CNI call from the container runtime. The agent calls Reply exactly once.
type CNIRequest struct {
	Verb CNIVerb
	Attachment
	Network      string // name of the network configuration
	Netns        string
	PodNamespace string
	PodName      string
	PodUID       string       // "" if the runtime does not pass it
	Given        *Given       // for ADD: the IPAM plugin's result, or nil if the agent allocates
	Wire         Wire         // for ADD of a secondary interface
	Device       *Device      // for ADD: nil if the agent creates the interface
	PrevResult   *CNIResult   // for CHECK, and for ADD after another plugin created the interface
	Valid        []Attachment // for GC: the attachments to keep
	Reply        func(CNIReply)
}

// CNIResult describes the interface that a CNI ADD has set up.
type CNIResult struct {
	HostInterface string
	Ifname        string
	Netns         string
	MAC           string
	IPs           []netip.Prefix
	Gateways      []netip.Addr // the default gateway for each address in IPs
	Routes        []Route      // routes other than the default routes
}

// Given holds the addresses and routes that an external IPAM plugin allocated for an interface.
type Given struct {
	IPs      []netip.Prefix
	Gateways []netip.Addr // the gateways of those networks in IPs that have one
	Routes   []Route      // a route without Via uses the gateway of its IP family
}

// Route is a route on a container's interface. If Via is not set, Dst is directly on the link.
type Route struct {
	Dst netip.Prefix
	Via netip.Addr
}

// String returns "DST" or "DST,VIA", the format that ParseRoute accepts.
func (r Route) String() string {
	if r.Via.IsValid() {
		return r.Dst.String() + "," + r.Via.String()
	}
	return r.Dst.String()
}

// ParseRoute parses "DST" or "DST,VIA", the format of Route.String.
func ParseRoute(text string) (r Route, err error) {
	dst, via, found := strings.Cut(text, ",")
	if r.Dst, err = netip.ParsePrefix(dst); err == nil && found {
		r.Via, err = netip.ParseAddr(via)
	}
	if err != nil {
		return Route{}, fmt.Errorf("route %q: want PREFIX or PREFIX,NEXT-HOP: %w", text, err)
	}
	return r, nil
}

// CNIReply is the response to a CNIRequest. Err is nil on success.
type CNIReply struct {
	Err    *CNIError
	Result *CNIResult
}

// IPAM is the interface through which the agent allocates and releases the IP addresses of container interfaces.
type IPAM interface {
	Add(a Attachment, done func(ips []netip.Prefix, err error))
	Del(a Attachment, done func(error))
	// GC releases all addresses except keepIPs and those allocated to the attachments in keep.
	GC(keep []Attachment, keepIPs []netip.Addr, done func(error))
}

// Members is the agent's interface to the gossip membership, which detects which nodes are alive.
type Members interface {
	// SetPeers sets the gossip address of each node, by node name. After each call, the membership tries to join the
	// peers and then sends a MembersEvent with Joined set.
	SetPeers(peers map[string]netip.Addr)
	// Leave announces to the other members that this agent is leaving deliberately.
	Leave()
}

// MembersEvent reports which nodes are alive, according to the gossip between the agents. Joined is set once the agent
// has tried to join the peers from Members.SetPeers.
//
// Alive lists the live nodes, sorted. It omits the agent's own node if that is leaving the gossip, so that the node
// gives up its addresses from pools.
type MembersEvent struct {
	Alive  []string `json:"Alive"`
	Joined bool     `json:"Joined"`
	// Missed is set if other nodes may have considered this node dead: it was cut off from all of them, and has just
	// reached one again.
	Missed bool `json:"Missed"`
	// Readiness has the members that are not Ready.
	Readiness map[string]Readiness `json:"Readiness,omitempty"`
	// Claims has the winning claim for each address, sorted by address.
	Claims []Claim `json:"Claims,omitempty"`
	// Isolated is set while this node has no network, and afterwards until it has received another member's claims.
	Isolated bool `json:"Isolated,omitempty"`
	// Unattended lists, sorted, the nodes that still reply to pings but no longer count as alive, because their agents
	// have been down for too long.
	Unattended []string `json:"Unattended,omitempty"`
	// Older lists, sorted, the nodes in Silent whose agents are too old to agree with this agent on the holders of
	// addresses. No address is taken from them.
	Older []string `json:"Older,omitempty"`
	// Silent lists, sorted, the nodes in Alive with which this agent cannot gossip. Their agents have just stopped
	// responding, have another gossip key, or are Older.
	Silent []string `json:"Silent,omitempty"`
	// Forwarding lists, sorted, the nodes in Silent or Unattended that should keep their addresses although their
	// agents are down, because their switches are believed to forward. See the setting agentGrace.
	Forwarding []string `json:"Forwarding,omitempty"`
	// Unreachable lists, sorted, the nodes that do not reply to pings while no other node does either. They may be
	// down, or a firewall may have cut this node off from them.
	Unreachable []string `json:"Unreachable,omitempty"`
	// Switchless lists, sorted, the nodes in Unattended whose Open vSwitch does not reply to pings either.
	Switchless []string `json:"Switchless,omitempty"`
	// Left lists, sorted, the nodes whose agents have left the gossip on purpose as they stopped.
	Left []string `json:"Left,omitempty"`
}
