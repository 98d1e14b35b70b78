// Package reason explains in one sentence why a connection got no answer, was answered by an unexpected Pod, or was
// answered although it should have been dropped. It uses the Kubernetes objects, as a person with kubectl would, and
// the last step of the packet's trace. Start reading at Cluster.Why.
package reason

import (
	"net/netip"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/config"
	"towtank/agent/config/settings"
	"towtank/scenarios/judge/explain"
	"towtank/sim/kube"
	"towtank/sim/netpol"
	"towtank/sim/packet"
)

// Objects is the read-only part of the Kubernetes API that this package needs.
type Objects interface {
	List(kind kube.Kind) []runtime.Object
	Events(kind kube.Kind, namespace, name string) []kube.RecordedEvent
}

// Connection describes a connection whose outcome was not the expected one.
type Connection struct {
	// From is the client: a Pod (namespace/name), a node or an external host. Addr is the client's address.
	From string
	Addr netip.Addr
	// To is the address and port that the client dialled. The port is 0 for an ICMP echo.
	To    netip.AddrPort
	Proto corev1.Protocol
	// Node is the node that decides where the connection goes: the client's node, or the node that the client dialled.
	Node string
	// Answered is set if the connection was answered, but by the wrong backend.
	Answered bool
	// Backend is the Pod that answered a connection that should have failed, and otherwise "".
	Backend string
	// If Backend is set, At is the address and port on which it answered, and Seen is the source address that it saw.
	At   netip.AddrPort
	Seen netip.Addr
	// Wanted lists the Pods that were acceptable as the backend.
	Wanted []string
	// End is where the packet ended, or the zero value if that is unknown.
	End End
	// ClusterCIDRs is the clusterCIDRs setting of the node where the packet ended. It is set only if that node requires
	// encryption.
	ClusterCIDRs []netip.Prefix
}

func (x Connection) internal() explain.Connection {
	end := explain.End{Node: x.End.Node, Where: x.End.Where, Text: x.End.Text, Event: x.End.Event}
	return explain.Connection{
		From: x.From, Addr: x.Addr, To: x.To, Proto: x.Proto, Node: x.Node, Answered: x.Answered, Backend: x.Backend,
		At: x.At, Seen: x.Seen, Wanted: x.Wanted, End: end, ClusterCIDRs: x.ClusterCIDRs,
	}
}

// End describes where a packet's journey ended: the last relevant line of its trace.
type End struct {
	Node, Where, Text string
	// Event is the value from which Text was printed, or nil.
	Event packet.Event
}

// Cluster holds the API objects and the agent settings from which explanations are derived.
type Cluster struct {
	config.SharedSettings

	Objects      Objects
	ServiceCIDRs []netip.Prefix
	// NetworkPolicy is the agents' networkPolicy setting; "" means enforce.
	NetworkPolicy string
	// StrictEgress is the agents' strictEgress setting.
	StrictEgress bool
}

func (c *Cluster) internal() *explain.Cluster {
	cluster := &explain.Cluster{Objects: c.Objects}
	settings.Copy(cluster, c)
	return cluster
}

// Why explains the outcome of the connection x in a sentence without a final full stop. It returns "" if it finds no
// explanation.
func (c *Cluster) Why(x Connection) string {
	return c.internal().Why(x.internal()).Text
}

// WhyWithNames is like Why, but also evaluates policy rules with domain names. The caller supplies resolvedNames, which
// must return the domain names for which a client has received a server's address from DNS.
func (c Cluster) WhyWithNames(x Connection, resolvedNames func(client, server netip.Addr) netpol.Names) string {
	return c.internal().WhyWithNames(x.internal(), resolvedNames).Text
}

// Denial is the result of evaluating network policies for a connection. It counts the endpoints that the connection
// could reach, and how many of them the policies deny.
type Denial struct {
	// Endpoints is the number of possible endpoints, or 0 if no policy is enforced.
	Endpoints int
	// Sure counts the endpoints that policies always deny. Maybe also includes the endpoints whose denial depends on
	// the packet's path.
	Sure, Maybe int
}

// Denial evaluates the network policies in the API for every endpoint that the connection could reach, and counts the
// denials. The caller supplies resolvedNames, which must return the domain names for which a client has received a
// server's address from DNS.
func (c Cluster) Denial(x Connection, resolvedNames func(client, server netip.Addr) netpol.Names) Denial {
	return Denial(c.internal().Denial(x.internal(), resolvedNames))
}

// Held describes which nodes currently hold an Egress IP or a load-balancer IP. It is the input of WhyHeld.
type Held struct {
	IP netip.Addr
	// By lists the nodes that have IP on an interface.
	By []string
	// WithoutAgent lists the nodes whose agent is known to be down.
	WithoutAgent []string
	// Failback is the agents' failback setting.
	Failback bool
}

// WhyHeld explains why an Egress IP or load-balancer IP (h.IP) is configured on the nodes in h.By, and not on other
// nodes. It returns one or more sentences, without the final full stop.
func (c *Cluster) WhyHeld(h Held) string {
	held := explain.Held{IP: h.IP, By: h.By, WithoutAgent: h.WithoutAgent, Failback: h.Failback}
	return c.internal().WhyHeld(held).Text
}

// NoAddress explains why a Service of type LoadBalancer has no load-balancer IP. It returns "" if the Service has such
// an IP, is of another type, or names neither a pool nor an address.
func (c *Cluster) NoAddress(svc *corev1.Service) string {
	return c.internal().NoAddress(svc)
}

// NotHeld returns a sentence that states that no node has configured the given load-balancer IP of the Service. The
// sentence ends with the cause, if a Warning Event or a condition of the Service gives one.
func (c *Cluster) NotHeld(svc *corev1.Service, ip string) string {
	return c.internal().NotHeld(svc, ip)
}

// Egresses explains the Egresses that have no effect or no node, with one sentence for each. withoutANode covers the
// Egresses that select a Pod but are not assigned to a node. withoutAPod covers the Egresses that select no Pod, and
// names any selector that matches nothing.
func (c *Cluster) Egresses() (withoutANode, withoutAPod []string) {
	return c.internal().Egresses()
}

// WithoutEndpoint explains why the given port of svc has no ready endpoint.
func (c *Cluster) WithoutEndpoint(svc *corev1.Service, port *corev1.ServicePort) string {
	return c.internal().WithoutEndpoint(svc, port).Text
}

// Unready explains why pod cannot be a ready endpoint, in a phrase that follows the Pod's name, such as "is being
// deleted". It returns "" if the Pod is ready.
func (c *Cluster) Unready(pod *corev1.Pod) string {
	return c.internal().Unready(pod).Text
}

// NotStarted explains why pending Pods have no address. It returns one message for each distinct reason. The message
// names the first Pod with that reason, and counts the other such Pods.
func (c *Cluster) NotStarted() []string {
	return c.internal().NotStarted()
}

// Protocol converts a protocol of the scenario language to its Kubernetes name. It treats "" and HTTP as TCP, and
// returns "" for ICMP.
func Protocol(p string) corev1.Protocol {
	return explain.Protocol(p)
}
