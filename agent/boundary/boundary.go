// Package boundary names the seams of the agent besides the Switch and the Host: Kubernetes (Cluster),
// the container runtime (CNI requests), address management (IPAM), membership and time; and the
// events that come in by them. Every effect of the agent crosses one of these seams, and every input
// is one of these events.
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

// Clock is the agent's only source of time.
type Clock interface {
	// Now returns the current time.
	Now() time.Time
	// AfterFunc calls f once, as an event of the loop, after d. A work timer (retry, back-off, pacing)
	// is part of settling; a background timer (audit, resync, gossip) is not waited for.
	AfterFunc(d time.Duration, class TimerClass, f func()) Timer
}

// TimerClass says whether settling waits for a timer.
type TimerClass int

// The classes of timers.
const (
	Work TimerClass = iota
	Background
)

// Timer is a running timer; after Stop, which is idempotent, its function is not called.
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
	// KindClusterNetworkPolicy is watched by agents that enforce or audit policies. Its objects are of v1beta1,
	// whatever version the API server has, and there are none if it lacks the kind.
	KindClusterNetworkPolicy = "ClusterNetworkPolicy"
	// KindPeerPod is no kind of the API. Its objects are the Pods of all nodes, which an agent asks for while a policy
	// needs them.
	KindPeerPod = "PeerPod"
)

// AgentKinds are the kinds that an agent watches, byGroup if it reads from EgressGroups which Pods an Egress applies
// to. Of Pods it watches those of its node.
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

// ControllerKinds are the kinds that the controller watches: those of the pool allocation, what an address of an
// IPPool stays with, and with groups all that they are computed from.
func ControllerKinds(groups bool) []string {
	kinds := []string{KindEgress, KindExternalIPPool, KindService, KindIPPool, KindNode, KindStatefulSet}
	if groups {
		kinds = append(kinds, KindEgressGroup, KindPod, KindNamespace)
	}
	return kinds
}

// ObjectEvent says that an object is now as given, or gone (Object nil). Several changes of one
// object may arrive as one event. Objects are shared: nobody changes them.
type ObjectEvent struct {
	Kind   string
	Key    string // namespace/name, or name
	Object runtime.Object
	// Version is the resource version of the change, 0 if it is not known.
	Version uint64
}

// Outdated reports whether an event is about an earlier object of the same name than the one that is known. A Pod that
// was read live is newer than what its watch brings until it has brought that Pod, too.
//
// Deprecated: compare versions with VersionOf. An earlier version of the same object is outdated, too.
func (e ObjectEvent) Outdated(known metav1.Object) bool {
	now, ok := e.Object.(metav1.Object)
	return e.Version < VersionOf(known) && e.Version != 0 && (!ok || now.GetUID() != known.GetUID())
}

// VersionOf returns an object's resource version as a number, as Kubernetes compares them since 1.35; 0 if it is none.
func VersionOf(o metav1.Object) uint64 {
	v, err := strconv.ParseUint(o.GetResourceVersion(), 10, 64)
	if err != nil {
		return 0
	}
	return v
}

// SyncedEvent says that every object of a kind that existed at the start has been delivered.
type SyncedEvent struct{ Kind string }

// ListedEvent follows the events of each list of a kind: the first list, and the new one after a watch broke. It says
// that every change up to a resource version has been delivered. The agent needs it for Pods and Namespaces, to learn
// of the deletion of an object that it has read with Cluster.Get and that the watch never reported.
type ListedEvent struct {
	Kind    string
	Version uint64
}

// PublicKeyAnnotation has a Node's WireGuard public key. Cluster.UpdateStatus of a Node also writes this annotation.
const PublicKeyAnnotation = "towtank.io/wireguard-public-key"

// Ref names the object of a Kubernetes Event.
type Ref struct{ Kind, Namespace, Name string }

// Event is a Kubernetes Event: what an agent says of an object.
type Event struct {
	Ref     Ref
	Type    string // Normal or Warning
	Reason  string
	Message string
}

// Cluster is the seam to the Kubernetes API: writes, Events, and live reads. done is called later as
// an event of the loop, exactly once; a conflict is a metav1.StatusReasonConflict error.
type Cluster interface {
	UpdateStatus(obj runtime.Object, done func(runtime.Object, error))
	Update(obj runtime.Object, done func(runtime.Object, error))
	Create(obj runtime.Object, done func(runtime.Object, error))
	Get(kind, namespace, name string, done func(runtime.Object, error))
	// Record writes a Kubernetes Event; eventType is Normal or Warning.
	Record(ref Ref, eventType, reason, message string)
}

// CNI error codes: 1 to 11 of the CNI specification ("Error"), from 100 on our own.
const (
	CNIIncompatibleVersion  = 1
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

// Attachment is one interface of one container.
type Attachment struct{ ContainerID, Ifname string }

// FirstInterface is what container runtimes call the interface by which a Pod reaches the cluster.
const FirstInterface = "eth0"

// First reports whether it is the interface by which a Pod reaches the cluster: the only one with Services, an Egress
// and the default route.
func (a Attachment) First() bool { return a.Ifname == FirstInterface }

// Wire says where a secondary interface of a Pod is plugged in.
type Wire struct {
	VLAN   uint16 // 0: none
	Uplink string // device that leads to the rest of the network, "" if there is none
	MTU    int    // in bytes; 0: the node's uplink's
}

// Device is a virtual function of a network card (SR-IOV), which becomes the interface of a container. The representor
// is its other end: what the container sends comes out there, and the other way round.
type Device struct {
	Name        string // on the node; "" if it is not there, as while a container has it
	MAC         string // which it keeps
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

// CNIRequest is one call of the container runtime. Reply is called exactly once.
type CNIRequest struct {
	Verb CNIVerb
	Attachment
	Network      string // name of the network configuration
	Netns        string
	PodNamespace string
	PodName      string
	PodUID       string       // "" if the runtime does not say it
	Given        *Given       // ADD: by an IPAM plugin; nil: the agent gives the addresses
	Wire         Wire         // ADD: of an interface that is not the first
	Device       *Device      // ADD: nil: the agent makes the interface
	PrevResult   *CNIResult   // CHECK; ADD: what another plugin has made
	Valid        []Attachment // GC: what is to stay
	Reply        func(CNIReply)
}

// CNIResult is what ADD returns.
type CNIResult struct {
	HostInterface string
	Ifname        string
	Netns         string
	MAC           string
	IPs           []netip.Prefix
	Gateways      []netip.Addr // default gateway per address of IPs
	Routes        []Route      // others than the default routes
}

// Given is what the IPAM plugin that a network configuration names gave an interface.
type Given struct {
	IPs      []netip.Prefix
	Gateways []netip.Addr // of the addresses' networks, as far as they have one
	Routes   []Route      // without Via: by the gateway of the family
}

// Route is one of an interface in a container. Without Via the destination is on the interface's link.
type Route struct {
	Dst netip.Prefix
	Via netip.Addr
}

// String returns "DST" or "DST,VIA", as ParseRoute reads it.
func (r Route) String() string {
	if r.Via.IsValid() {
		return r.Dst.String() + "," + r.Via.String()
	}
	return r.Dst.String()
}

// ParseRoute reads what String returned.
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

// CNIReply answers a request: Err nil is success.
type CNIReply struct {
	Err    *CNIError
	Result *CNIResult
}

// IPAM is the seam to address management.
type IPAM interface {
	Add(a Attachment, done func(ips []netip.Prefix, err error))
	Del(a Attachment, done func(error))
	// GC frees every address but those of keep, and of keepIPs.
	GC(keep []Attachment, keepIPs []netip.Addr, done func(error))
}

// Members is the seam to membership.
type Members interface {
	// SetPeers says which nodes there are, by name, and where. Once they were tried a MembersEvent with Joined
	// set follows, each time.
	SetPeers(peers map[string]netip.Addr)
	// Leave says that this node's agent goes away on purpose.
	Leave()
}

// MembersEvent says which nodes are alive, sorted. This node is missing if it must not hold Egress IPs of pools: it is
// leaving, or agents with another gossip key take it for dead, and then those alone count. Joined is set once the peers
// of SetPeers were tried.
type MembersEvent struct {
	Alive  []string
	Joined bool
	// Missed is set if others may have taken this node for dead: it was cut off from all of them, and one is back.
	Missed bool
	// All agents have to place addresses alike. EarlierRelease is set while agents are among them that place a shared
	// address by its oldest Service alone. FirstRelease is set while they gossip in clear text, as the first release
	// does: that one also ignores cordons and the conditions of nodes.
	EarlierRelease, FirstRelease bool
	// HashOnly is set while a member may be older than version 0.4. Such an agent places addresses without regard to
	// readiness, present holders and zones, and does not hand connections over.
	HashOnly bool `json:",omitempty"`
	// Readiness has the members that are not Ready. It is empty if HashOnly is set.
	Readiness map[string]Readiness `json:",omitempty"`
	// Claims has the winning claim for each address, sorted by address.
	Claims []Claim `json:",omitempty"`
	// WithoutClaims is set while a member may be older than version 0.5. Such an agent knows the holder of an address
	// only from its status, and ignores the taints of autoscalers.
	WithoutClaims bool `json:",omitempty"`
	// Isolated is set while this node has no network, and until it has received the claims of another member again.
	Isolated bool `json:",omitempty"`
	// Unattended has the nodes that are not alive because their agents have been away for too long, but that still
	// reply to pings, sorted.
	Unattended []string `json:",omitempty"`
}
