// Package reason says in one sentence why a connection was not answered, or not by whom one would think. It reads the
// Kubernetes objects, as a person with kubectl would, and the step at which the packet ended.
package reason

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/internal/netpol"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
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
}

// End is the step of a trace at which a packet ended.
type End struct{ Node, Where, Text string }

// Cluster is what a reason is looked for in.
type Cluster struct {
	Objects      Objects
	ServiceCIDRs []netip.Prefix
	// NetworkPolicy is the agents' setting; "" is enforce.
	NetworkPolicy string
}

// Why returns a sentence without its full stop, or "" if nothing explains what happened.
func (c *Cluster) Why(x Connection) string {
	if x.Backend != "" {
		return c.permitted(x)
	}
	if d, ok := netpol.ParseDrop(x.End.Text); ok && !x.Answered {
		return c.denied(x, d)
	}
	if svc, port := c.serviceAt(x); svc != nil {
		if why := c.service(svc, port, x); why != "" {
			return why
		}
	} else if slices.ContainsFunc(c.ServiceCIDRs, func(p netip.Prefix) bool { return p.Contains(x.To.Addr()) }) {
		return fmt.Sprintf("no Service has the address %s", x.To.Addr())
	}
	if x.Answered {
		return ""
	}
	if why := c.whereItEnded(x); why != "" {
		return why
	}
	// A trace of real nodes ends at the first switch, and a switch does not report more than its meter lets pass.
	if w := x.End.Where; w == "" || w == "ofproto/trace" || strings.HasSuffix(w, " PolicyDenied") {
		if why := c.mayBeDenied(x); why != "" {
			return why
		}
	}
	if why := c.missingPod(x.To.Addr()); why != "" {
		return why
	}
	if why := c.egress(x); why != "" {
		return why
	}
	return inSwitch(x.End)
}

// inSwitch says why the switch of a node dropped a packet.
func inSwitch(end End) string {
	flow := strings.HasSuffix(end.Text, " actions=drop")
	switch {
	case end.Text == "":
		return ""
	case end.Text == "Open vSwitch is down", end.Text == "no action sent the packet anywhere":
		return fmt.Sprintf("Open vSwitch on %s is down, or has lost its flows", end.Node)
	case flow && strings.Contains(end.Text, "ct_state=+inv"):
		return fmt.Sprintf("%s drops the packet: it belongs to a connection that did not begin there", end.Node)
	case flow && strings.Contains(end.Text, ",tp_dst="):
		return fmt.Sprintf("%s drops the packet: the nodes' tunnels end at this port, and Pods may not send to it", end.Node)
	case flow && strings.HasSuffix(end.Where, " L3Forwarding"):
		return fmt.Sprintf("%s drops the packet: no Pod there has the address to which it was sent", end.Node)
	}
	return fmt.Sprintf("%s drops the packet (%s: %s)", end.Node, end.Where, end.Text)
}

// tooLong is what a host says of a packet that must not be cut.
var tooLong = regexp.MustCompile(`^packet of (\d+) bytes, MTU of (\S+) is (\d+)$`)

// whereItEnded explains a packet that a process or the network ended.
func (c *Cluster) whereItEnded(x Connection) string {
	switch text := x.End.Text; {
	case strings.Contains(text, "refused with"):
		port, _, _ := strings.Cut(strings.TrimPrefix(text, "tcp port "), ":")
		return fmt.Sprintf("%s was reached, and no process listens on port %s there%s", x.End.Node, port,
			c.declared(x.End.Node, port))
	case tooLong.MatchString(text):
		m := tooLong.FindStringSubmatch(text)
		return fmt.Sprintf("a packet of %s bytes does not fit: %s of %s takes %s", m[1], m[2], x.End.Node, m[3])
	case text == "partition":
		return fmt.Sprintf("the network between %s is cut", strings.Replace(x.End.Where, " -> ", " and ", 1))
	case strings.HasSuffix(text, " has no power"):
		return fmt.Sprintf("%s is off", strings.TrimSuffix(text, " has no power"))
	}
	return ""
}

// declared names the ports that a Pod declares: they tell a wrong targetPort from a port that is open and not declared.
func (c *Cluster) declared(key, dialled string) string {
	for _, pod := range list[corev1.Pod](c.Objects, kube.KindPod) {
		if name(pod) != key {
			continue
		}
		var out []string
		for _, p := range kube.ServedPorts(pod) {
			out = append(out, fmt.Sprintf("%d/%s", p.Port, p.Protocol))
		}
		if len(out) > 0 {
			return fmt.Sprintf("; it declares %s (if a process does listen on %s, declare that, too)",
				strings.Join(out, ", "), dialled)
		}
	}
	return ""
}

// missingPod explains an address in a Pod network that no running Pod has.
func (c *Cluster) missingPod(ip netip.Addr) string {
	for _, pod := range list[corev1.Pod](c.Objects, kube.KindPod) {
		if !slices.ContainsFunc(pod.Status.PodIPs, func(p corev1.PodIP) bool { return same(p.IP, ip) }) {
			continue
		}
		if why := c.Unready(pod); why != "" && pod.Status.Phase != corev1.PodRunning {
			return fmt.Sprintf("Pod %s %s", name(pod), why)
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

func same(text string, ip netip.Addr) bool {
	a, err := netip.ParseAddr(text)
	return err == nil && a == ip
}

func name(o interface {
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
