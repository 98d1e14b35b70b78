// Package explain explains in one sentence why a connection got no answer, was answered by an unexpected Pod, or was
// answered although it should have been dropped. It uses the Kubernetes objects, as a person with kubectl would, and
// the last step of the packet's trace. Start reading at Cluster.Why.
package explain

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/services/serviceproxy"
	"towtank/datapath/openflow"
	"towtank/scenarios/judge/failure"
	"towtank/scenarios/lang"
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
	// ToNoMachine is set if no simulated node or external host has the address of To.
	ToNoMachine bool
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

// End describes where a packet's journey ended: the last relevant line of its trace.
type End struct {
	Node, Where, Text string
	// Event is the value from which Text was printed, or nil.
	Event packet.Event
	// HasFlows is set if the switch of Node has matched a flow anywhere in the trace, so it has not lost all flows.
	HasFlows bool
	// Solicited is the address whose MAC address was requested last, if no switch has forwarded a frame since.
	Solicited netip.Addr
}

// Cluster holds the API objects and the agent settings from which explanations are derived.
type Cluster struct {
	config.Settings

	Objects Objects
	// LacksKubeProxy is set if the agents have proxyAll=false, but no kube-proxy runs.
	LacksKubeProxy bool
	// Names returns the domain names for which a client has received a server's address from DNS. If it is nil, policy
	// rules with domain names are not evaluated.
	Names func(client, server netip.Addr) netpol.Names
}

// Why explains the outcome of the connection x in a sentence without a final full stop. It returns no reason if it
// finds no explanation.
func (c *Cluster) Why(x Connection) failure.Reason {
	if x.Backend != "" {
		return c.explainPermitted(x)
	}
	if d, ok := x.End.Event.(netpol.Drop); ok && !x.Answered {
		return c.explainPolicyDrop(x, d)
	}
	if svc, port := c.serviceAt(x); svc != nil {
		if why := c.explainService(svc, port, x); why.Found() {
			return why
		}
	} else if slices.ContainsFunc(c.ServiceCIDRs, func(p netip.Prefix) bool { return p.Contains(x.To.Addr()) }) {
		return failure.NoService.Of().Textf("no Service has the address %s", x.To.Addr())
	}
	if x.Answered {
		return failure.Reason{}
	}
	if why := c.explainLastStep(x); why.Found() {
		return why
	}
	if mayHideDenial(x.End) {
		if why := c.explainPossibleDenial(x); why.Found() {
			return why
		}
	}
	if why := c.explainMissingPod(x.To.Addr()); why.Found() {
		return why
	}
	if why := c.explainEgress(x); why.Found() {
		return why
	}
	if why := c.explainEncryptionDrop(x); why.Found() {
		return why
	}
	// This comes late, because kube-proxy may have handled the connection.
	if svc, port := c.serviceAt(x); port != nil && c.proxyOf(svc).Proxy == serviceproxy.KubeProxy {
		return c.explainSkipped(svc)
	}
	if c.lacksHost(x) {
		return explainMissingHost(x)
	}
	if _, wentNowhere := x.End.Event.(packet.NoOutput); wentNowhere && x.End.HasFlows {
		return c.explainMissingFlow(x.End)
	}
	return explainSwitchDrop(x.End)
}

// lacksHost reports whether the connection x found no route or no neighbour because its destination is an address
// outside the cluster that no machine has.
func (c *Cluster) lacksHost(x Connection) bool {
	ip := x.To.Addr()
	foundNoWay := x.End.Where == "route" || x.End.Where == ""
	if !x.ToNoMachine || !foundNoWay || !ip.IsGlobalUnicast() || c.isNodeIP(ip) {
		return false
	}
	isTarget := func(text string) bool { return equalsIP(text, ip) }
	for _, pod := range list[corev1.Pod](c.Objects, kube.KindPod) {
		if slices.ContainsFunc(pod.Status.PodIPs, func(p corev1.PodIP) bool { return isTarget(p.IP) }) {
			return false
		}
	}
	for _, eg := range list[v1beta1.Egress](c.Objects, kube.KindEgress) {
		if slices.ContainsFunc(eg.IPs(), isTarget) {
			return false
		}
	}
	svc, _ := c.serviceAt(x)
	return svc == nil
}

// explainMissingHost names the lines that give a scenario a host at the destination of x.
func explainMissingHost(x Connection) failure.Reason {
	ip := x.To.Addr()
	lines := fmt.Sprintf(`"external NAME ip=%s"`, ip)
	if x.End.Where == "route" {
		network := netip.PrefixFrom(ip, ip.BitLen()-8).Masked()
		lines = fmt.Sprintf(`"option onLink=%s" and %s`, network, lines)
	}
	return failure.NoHost.Of().Textf("no simulated host has the address %s. In a scenario, add %s", ip, lines)
}

// mayHideDenial reports whether network policies may have dropped a packet although the end of its trace names no
// policy. This happens because traces from real nodes never name policies, and because a meter limits how many denials
// OVS reports.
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

// explainMissingFlow explains why a working switch has sent a packet nowhere. The usual cause is an ARP request or a
// neighbour solicitation for an address that no Pod has.
func (c *Cluster) explainMissingFlow(end End) failure.Reason {
	if why := c.explainMissingPod(end.Solicited); why.Found() {
		return why
	}
	return failure.Dropped.Of(end.Node, end.Where).Textf("Open vSwitch on %s has no flow for the packet", end.Node)
}

// explainSwitchDrop explains a dropped packet using only the last step of its trace. It has specific explanations for
// an OVS that is down, and for the common drop flows. For any other step, it quotes the step's text. It returns no
// reason if the step has no text.
func explainSwitchDrop(end End) failure.Reason {
	if end.Text == "" {
		return failure.Reason{}
	}
	switch e := end.Event.(type) {
	case packet.SwitchDown, packet.NoOutput:
		return failure.SwitchDown.Of(end.Node).Textf("Open vSwitch on %s is down, or has lost its flows", end.Node)
	case packet.Matched:
		if why := dropFlowPurpose(e.Flow); why != "" {
			return failure.Dropped.Of(end.Node, e.Flow.Table(), e.Flow.Priority()).Textf(
				"%s drops the packet: %s", end.Node, why)
		}
	}
	return failure.Dropped.Of(end.Node, end.Where).Textf("%s drops the packet (%s: %s)", end.Node, end.Where, end.Text)
}

// dropFlowPurpose explains why the pipeline has the drop flow f. It returns "" if f is not one of the common drop
// flows.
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

// explainLastStep explains a packet that found no listener, exceeded an MTU, or hit a partition or a powered-off
// machine. It returns no reason in all other cases.
func (c *Cluster) explainLastStep(x Connection) failure.Reason {
	switch e := x.End.Event.(type) {
	case packet.NoListener:
		return failure.NoListener.Of(x.End.Node, e.Port).Textf(
			"%s was reached, and no process listens on port %d there%s", x.End.Node, e.Port,
			c.declaredPortsHint(x.End.Node, e.Port)+c.targetPortHint(x, e.Port))
	case packet.OverMTU:
		return failure.OverMTU.Of(x.End.Node, e.MTU).Textf(
			"a packet of %d bytes does not fit: %s of %s takes %d", e.Bytes, e.Link, x.End.Node, e.MTU)
	case packet.Partitioned:
		return failure.Partitioned.Of(e.From, e.To).Textf("the network between %s and %s is cut", e.From, e.To)
	case packet.PoweredOff:
		return failure.PoweredOff.Of(e.Machine).Textf("%s is off", e.Machine)
	}
	return failure.Reason{}
}

// targetPortHint returns a further sentence if the targetPort of a Service has led the connection x to another port
// than the client dialled, and that port is closed. Otherwise it returns "".
func (c *Cluster) targetPortHint(x Connection, closed uint16) string {
	svc, port := c.serviceAt(x)
	if port == nil || port.TargetPort.IntVal != int32(closed) || closed == x.To.Port() {
		return ""
	}
	return fmt.Sprintf(". Service %s has targetPort %d", objectKey(svc), closed)
}

// declaredPortsHint returns a sentence suffix that lists the container ports of the Pod whose NAMESPACE/NAME is key.
// The list helps a user to distinguish a wrong targetPort from a port that is open but not declared. The result is ""
// if the Pod declares no ports, or only the simulator's default ports.
func (c *Cluster) declaredPortsHint(key string, dialled uint16) string {
	for _, pod := range list[corev1.Pod](c.Objects, kube.KindPod) {
		if objectKey(pod) != key {
			continue
		}
		var out []string
		for _, p := range kube.ServedPorts(pod) {
			out = append(out, fmt.Sprintf("%d/%s", p.Port, p.Protocol))
		}
		// The scenario command "pod" declares the default ports implicitly.
		if len(out) > 0 && !slices.Equal(kube.ServedPorts(pod), kube.DefaultPorts()) {
			return fmt.Sprintf("; it declares %s (if a process does listen on %d, declare that, too)",
				strings.Join(out, ", "), dialled)
		}
	}
	return ""
}

// explainMissingPod explains a dropped packet whose destination address has no running Pod. The address either belongs
// to a Pod that is not running, or is unused in a node's Pod CIDR. For any other address it returns no reason.
func (c *Cluster) explainMissingPod(ip netip.Addr) failure.Reason {
	for _, pod := range list[corev1.Pod](c.Objects, kube.KindPod) {
		if !slices.ContainsFunc(pod.Status.PodIPs, func(p corev1.PodIP) bool { return equalsIP(p.IP, ip) }) {
			continue
		}
		if why := c.Unready(pod); why.Found() && pod.Status.Phase != corev1.PodRunning {
			return why.Cause.Textf("Pod %s %s", objectKey(pod), why.Text)
		}
		return failure.Reason{}
	}
	for _, node := range list[corev1.Node](c.Objects, kube.KindNode) {
		for _, cidr := range node.Spec.PodCIDRs {
			if p, err := netip.ParsePrefix(cidr); err == nil && p.Contains(ip) && p.Masked().Addr().Next() != ip {
				return failure.NoPod.Of().Textf("no Pod has the address %s", ip)
			}
		}
	}
	return failure.Reason{}
}

// list returns all objects of a kind, typed as *T.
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

// objectKey returns NAMESPACE/NAME, or NAME for a cluster-scoped object.
func objectKey(o interface {
	GetNamespace() string
	GetName() string
}) string {
	return strings.TrimPrefix(o.GetNamespace()+"/"+o.GetName(), "/")
}

// Protocol converts a protocol of the scenario language to its Kubernetes name. It treats "" and HTTP as TCP, and
// returns "" for ICMP.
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
