// Package reason says in one sentence why a connection was not answered, or not by whom one would think. It reads the
// Kubernetes objects, as a person with kubectl would, and the step at which the packet ended.
package reason

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
	"towtank/internal/netpol"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// Objects is the Kubernetes API, as far as it is read.
type Objects interface {
	List(kind kube.Kind) []runtime.Object
	Events(kind kube.Kind, namespace, name string) []kube.RecordedEvent
}

// Connection is a connection that did not fare as somebody wished.
type Connection struct {
	// From is the Pod (namespace/name), node or host that dials; Addr is its address.
	From string
	Addr netip.Addr
	// To is what it dialled. The port of an ICMP echo is 0.
	To    netip.AddrPort
	Proto corev1.Protocol
	// Node is the node that decides where the connection goes: the client's own, or the one that it dialled.
	Node string
	// Answered is set if somebody answered, and not who should have.
	Answered bool
	// Backend is the Pod that answered although nobody should have; else "".
	Backend string
	// At is where it was answered then, and Seen the source that it had there.
	At   netip.AddrPort
	Seen netip.Addr
	// Wanted are the Pods of which one should have answered.
	Wanted []string
	// End is where the packet ended; zero if it is not known.
	End End
	// ClusterCIDRs is that setting of the node where the packet ended, if the node requires encryption.
	ClusterCIDRs []netip.Prefix
}

// End is the step of a trace at which a packet ended.
type End struct {
	Node, Where, Text string
	// Event is the value from which Text was printed, or nil.
	Event packet.Event
}

// Cluster is what a reason is looked for in.
type Cluster struct {
	Objects      Objects
	ServiceCIDRs []netip.Prefix
	// NetworkPolicy is the agents' setting; "" is enforce.
	NetworkPolicy string
	// StrictEgress is that setting.
	StrictEgress bool

	names func(client, server netip.Addr) netpol.Names
}

// WhyWithNames is Why for clients that have received addresses from DNS.
func (c Cluster) WhyWithNames(x Connection, names func(client, server netip.Addr) netpol.Names) string {
	c.names = names
	return c.Why(x)
}

// Why returns a sentence without its full stop, or "" if nothing explains what happened.
func (c *Cluster) Why(x Connection) string {
	if x.Backend != "" {
		return c.explainPermitted(x)
	}
	if d, ok := x.End.Event.(netpol.Drop); ok && !x.Answered {
		return c.explainPolicyDrop(x, d)
	}
	if svc, port := c.serviceAt(x); svc != nil {
		if why := c.explainService(svc, port, x); why != "" {
			return why
		}
	} else if slices.ContainsFunc(c.ServiceCIDRs, func(p netip.Prefix) bool { return p.Contains(x.To.Addr()) }) {
		return fmt.Sprintf("no Service has the address %s", x.To.Addr())
	}
	if x.Answered {
		return ""
	}
	if why := c.explainLastStep(x); why != "" {
		return why
	}
	if mayHideDenial(x.End) {
		if why := c.explainPossibleDenial(x); why != "" {
			return why
		}
	}
	if why := c.explainMissingPod(x.To.Addr()); why != "" {
		return why
	}
	if why := c.explainEgress(x); why != "" {
		return why
	}
	if why := c.explainEncryptionDrop(x); why != "" {
		return why
	}
	return explainSwitchDrop(x.End)
}

// mayHideDenial reports whether policies may have dropped a packet although its trace does not say so. A trace of real
// nodes names no policy, and a switch does not report more denials than its meter lets pass.
func mayHideDenial(end End) bool {
	switch e := end.Event.(type) {
	case packet.Observed:
		return true
	case packet.Unreported:
		return e.Table == pipeline.TablePolicyDenied
	case packet.Matched:
		return e.Flow.Table() == pipeline.TablePolicyDenied
	}
	return end.Where == ""
}

// explainSwitchDrop says why the switch of a node dropped a packet.
func explainSwitchDrop(end End) string {
	if end.Text == "" {
		return ""
	}
	switch e := end.Event.(type) {
	case packet.SwitchDown, packet.NoOutput:
		return fmt.Sprintf("Open vSwitch on %s is down, or has lost its flows", end.Node)
	case packet.Matched:
		if why := dropFlowPurpose(e.Flow); why != "" {
			return fmt.Sprintf("%s drops the packet: %s", end.Node, why)
		}
	}
	return fmt.Sprintf("%s drops the packet (%s: %s)", end.Node, end.Where, end.Text)
}

// dropFlowPurpose says why the pipeline has a flow that drops packets, or "" if it is none of the usual ones.
func dropFlowPurpose(f *openflow.Flow) string {
	switch m := f.Match(); {
	case len(f.Actions()) > 0:
		return ""
	case m.Get(openflow.CTState).Value.Lo&uint64(openflow.CTInv) != 0:
		return "it belongs to a connection that did not begin there"
	case f.Table() == pipeline.TableServiceLB && slices.ContainsFunc(m.Fields(), isDstPort):
		return "the Service's source ranges or traffic policy, or strictEgress, leave this client no endpoint"
	case slices.ContainsFunc(m.Fields(), isDstPort):
		return "the nodes' tunnels end at this port, and Pods may not send to it"
	case f.Table() == pipeline.TableL3Forwarding:
		return "no Pod there has the address to which it was sent"
	}
	return ""
}

func isDstPort(m openflow.FieldMatch) bool {
	return m.Field == openflow.DstPortField(packet.ProtoTCP) || m.Field == openflow.DstPortField(packet.ProtoUDP)
}

// explainLastStep explains a packet that a process or the network ended.
func (c *Cluster) explainLastStep(x Connection) string {
	switch e := x.End.Event.(type) {
	case packet.NoListener:
		return fmt.Sprintf("%s was reached, and no process listens on port %d there%s", x.End.Node, e.Port,
			c.declaredPortsHint(x.End.Node, e.Port))
	case packet.OverMTU:
		return fmt.Sprintf("a packet of %d bytes does not fit: %s of %s takes %d", e.Bytes, e.Link, x.End.Node, e.MTU)
	case packet.Partitioned:
		return fmt.Sprintf("the network between %s and %s is cut", e.From, e.To)
	case packet.PoweredOff:
		return e.Machine + " is off"
	}
	return ""
}

// declaredPortsHint names the ports that a Pod declares: they tell a wrong targetPort from a port that is open and not declared.
func (c *Cluster) declaredPortsHint(key string, dialled uint16) string {
	for _, pod := range list[corev1.Pod](c.Objects, kube.KindPod) {
		if objectKey(pod) != key {
			continue
		}
		var out []string
		for _, p := range kube.ServedPorts(pod) {
			out = append(out, fmt.Sprintf("%d/%s", p.Port, p.Protocol))
		}
		// The command pod declares the default ports by itself.
		if len(out) > 0 && !slices.Equal(kube.ServedPorts(pod), kube.DefaultPorts()) {
			return fmt.Sprintf("; it declares %s (if a process does listen on %d, declare that, too)",
				strings.Join(out, ", "), dialled)
		}
	}
	return ""
}

// explainMissingPod explains an address in a Pod network that no running Pod has.
func (c *Cluster) explainMissingPod(ip netip.Addr) string {
	for _, pod := range list[corev1.Pod](c.Objects, kube.KindPod) {
		if !slices.ContainsFunc(pod.Status.PodIPs, func(p corev1.PodIP) bool { return equalsIP(p.IP, ip) }) {
			continue
		}
		if why := c.Unready(pod); why != "" && pod.Status.Phase != corev1.PodRunning {
			return fmt.Sprintf("Pod %s %s", objectKey(pod), why)
		}
		return ""
	}
	for _, node := range list[corev1.Node](c.Objects, kube.KindNode) {
		for _, cidr := range node.Spec.PodCIDRs {
			if p, err := netip.ParsePrefix(cidr); err == nil && p.Contains(ip) && p.Masked().Addr().Next() != ip {
				return fmt.Sprintf("no Pod has the address %s", ip)
			}
		}
	}
	return ""
}

// list returns the objects of a kind.
func list[T any, P interface {
	*T
	runtime.Object
}](o Objects, kind kube.Kind) []P {
	var out []P
	for _, x := range o.List(kind) {
		if v, ok := x.(P); ok {
			out = append(out, v)
		}
	}
	return out
}

func equalsIP(text string, ip netip.Addr) bool {
	a, err := netip.ParseAddr(text)
	return err == nil && a == ip
}

func objectKey(o interface {
	GetNamespace() string
	GetName() string
}) string {
	return strings.TrimPrefix(o.GetNamespace()+"/"+o.GetName(), "/")
}

// Protocol returns the protocol as Kubernetes writes it, "" for ICMP.
func Protocol(p string) corev1.Protocol {
	switch p {
	case "", lang.ProtoTCP, lang.ProtoHTTP:
		return corev1.ProtocolTCP
	case lang.ProtoUDP:
		return corev1.ProtocolUDP
	case lang.ProtoSCTP:
		return corev1.ProtocolSCTP
	}
	return ""
}
