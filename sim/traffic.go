package sim

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/datapath/openflow"
	"towtank/sim/dns"
	"towtank/sim/fabric"
	"towtank/sim/host"
	"towtank/sim/journey"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
	"towtank/sim/netpol"
	"towtank/sim/packet"
)

// Verdict is the outcome of a connection or a packet, as the client sees it.
type Verdict string

// The values of Result.Verdict.
const (
	OK     Verdict = "ok"     // answered end to end
	Drop   Verdict = "drop"   // no valid reply
	Reject Verdict = "reject" // refused with an RST or an ICMP error
	// Unclosed means that a TCP probe was answered, but a FIN was lost. Result.Note gives the direction.
	Unclosed Verdict = "unclosed"
)

// Flow describes a connection to open, or a datagram to send. It is unrelated to an OpenFlow flow.
type Flow struct {
	From  *Source
	Bind  netip.Addr // the source address; if invalid, the sender's own, or for a node the route's
	To    netip.Addr
	Port  uint16
	Proto uint8
	SPort uint16 // 0: the client's next port from 40000 up
	Size  int    // bytes of the IP packet; 0: as small as possible
	DF    bool
	Next  *Node // next hop of an external
	// HTTP sends a health check request, whose status code is returned in Result.HTTP.
	HTTP bool
	// EveryEndpoint makes a stream try, after each change, every endpoint that a connection could be sent to. Whether
	// it loses any connection, and whether any arrives, then does not depend on chance.
	EveryEndpoint bool
	// Unbound rolls back the connections of a stream with EveryEndpoint, so that session affinity does not bind its
	// client.
	Unbound bool
	// Patient lets virtual time pass if an agent holds a packet for a rule with domain names. It must not be set from
	// within an event of the world. Without it, such a packet counts as denied.
	Patient bool
}

// Result is the outcome of a Flow.
type Result struct {
	Verdict    Verdict
	Arrived    bool // the request reached a server
	Backend    string
	Port       uint16 // of the receiver
	Source, To netip.Addr
	SPort      uint16 // of the client; 0: not known
	Via        string // the last node or host that the request left
	ReplyVia   string // the last node or host that the reply left
	// PathUnseen is set if the backend could not follow the request, so that Via and ReplyVia are empty. The simulator
	// never sets it.
	PathUnseen bool
	// Encrypted is set if a packet crossed between nodes encrypted, and Clear if one crossed unencrypted, in either
	// direction. Only the simulator sets them.
	Encrypted, Clear bool
	// Copied is set if a switch copied the reply to its agent as a DNS reply.
	Copied bool
	HTTP   int
	Note   string // explains the verdict, if it needs an explanation
	// Cause is the typed form of Note. Programs compare it, and only print Note.
	Cause Cause
	// Denied is the connection as seen by the node whose policies dropped it, or nil. Note has its text.
	Denied *netpol.Drop
	// Gap says why the Pod that the packet reached did not listen at that moment, or is nil. Note has its text.
	Gap    *kubelet.Gap
	report *openflow.PacketIn // the packet-in that reported Denied to the agent
	// At is the time at which a stream sent the packet, counted from the start of the stream.
	At time.Duration
}

// traffic sends the packets of probes and connections, and records where they arrive.
type traffic struct {
	w                *World
	lastTraceID      uint64
	lastPortBySource map[string]uint16 // the last source port assigned, by Source.Name
	cur              *flight
	// chosenPorts holds the source ports that Flows have requested explicitly.
	chosenPorts map[uint16]bool
	// journey is the path of the last exchange outside a peek.
	journey journey.Journey
	// endpointCount is the number of endpoints that SetEndpoints has created, and endpointNS serves their addresses.
	endpointCount int
	endpointNS    *host.Netns
	// caches holds each server's DNS replies over TCP. sequence is the last initial sequence number given to an agent.
	caches   map[string]dns.Cache
	sequence uint32
}

// flight is the record of one request and its reply on their way through the network. Its packets carry its id in their
// Trace field.
type flight struct {
	id      uint64
	result  *Result
	size    int  // Flow.Size
	reached bool // a server has received the request
	// delivered is set once the request has reached the socket layer of a machine or Pod, with the addresses seenSrc
	// and seenDst. Packets after that count as the reply.
	delivered        bool
	seenSrc, seenDst netip.Addr
	seenPort         uint16         // of the source
	at               netip.AddrPort // where it was delivered; invalid if the packet was a refusal
	// answered is set once the client has the reply. Later packets, such as the last ACK of a handshake, do not change
	// Result.ReplyVia.
	answered bool
	// src is the client's own address, dialled the one that it sends to.
	src, dialled netip.Addr
	sport, port  uint16
	from         *Source
	journey      journey.Journey
	// stray is the sender of a reply that the client's socket does not accept.
	stray netip.AddrPort
	// gotICMPError is set once the server has received an ICMP error about its reply.
	gotICMPError bool
	// switched is set once the packet has left a switch.
	switched bool
	// endpoint is the last destination, other than the dialled one, with which the request left a switch.
	endpoint netip.AddrPort
	// reply, if not empty, is the payload that the server returns instead of an echo.
	reply string
	// heldBy is the agent that holds the packet, and awaited is set while the client waits for that.
	heldBy  *proc
	awaited bool
}

func newTraffic(w *World) *traffic {
	return &traffic{
		w:                w,
		lastPortBySource: map[string]uint16{},
		chosenPorts:      map[uint16]bool{},
		caches:           map[string]dns.Cache{},
	}
}

// server returns the packet handler of a simulated server on a port. The handler echoes the payload, or returns a DNS
// reply. For the request of the probe that is being sent, it also records the arrival in the probe's Result, with name
// as the backend.
func (t *traffic) server(name string, proto uint8, port uint16) host.Handler {
	return func(in *packet.Packet) *packet.Packet {
		if f := t.cur; f != nil && in.Trace == f.id && !f.reached {
			if proto == packet.ProtoUDP && f.size > 0 && in.Size == 0 {
				return nil // the agent sent this empty datagram ahead of the fragments
			}
			f.reached = true
			f.result.Arrived = true
			f.result.Backend = name
			f.result.Port = port
			f.result.Source, f.result.To = in.Src, in.Dst
			if f.reply != "" {
				return replyTo(in, f.reply)
			}
		}
		if reply := t.replyToAgent(name, in); reply != nil {
			return reply
		}
		return &packet.Packet{Payload: in.Payload}
	}
}

// onDelivery is called for each packet that reaches the socket layer of a machine or Pod. If the packet belongs to the
// probe that is being sent, onDelivery records the delivery in t.cur.
func (t *traffic) onDelivery(p *packet.Packet) {
	t.checkResolverLeak(p)
	f := t.cur
	if f != nil && p.Trace == f.id {
		f.noteError(p)
		f.noteStray(p)
		f.setDrop(p, journey.Drop{})
		f.journey.End = nil
	}
	// The delivery of a tunnel packet is not the delivery of the packet inside it.
	if f == nil || p.Trace != f.id || f.delivered || p.Inner != nil || p.Sealed != nil {
		return
	}
	f.noteDestination("", p)
	f.delivered = true
	f.seenSrc = p.Src
	f.seenDst = p.Dst
	f.seenPort = p.SrcPort
	if !isRefusal(p) {
		f.at = netip.AddrPortFrom(p.Dst, p.DstPort)
		f.reached = f.reached || p.TCPFlags&packet.FIN != 0 // the kernel answers it
	}
}

// noteStray checks whether the delivered packet p is a reply to the client's port from an address or port that the
// client did not dial. It records the sender of the first such reply in f.stray.
func (f *flight) noteStray(p *packet.Packet) {
	from := netip.AddrPortFrom(p.Src, p.SrcPort)
	isReply := p.Inner == nil && p.DstPort == f.sport && (f.delivered || isRefusal(p))
	if isReply && !f.stray.IsValid() && from != netip.AddrPortFrom(f.dialled, f.port) {
		f.stray = from
	}
}

// isRefusal reports whether p is an ICMP error or a TCP RST.
func isRefusal(p *packet.Packet) bool {
	return p.IsICMPError() || (p.Proto == packet.ProtoTCP && p.TCPFlags&packet.RST != 0)
}

// onTransmit is called when the named machine sends packet p on the physical network. If p belongs to the probe that is
// being sent, onTransmit records in the probe's Result which machine sent p, and whether p was encrypted.
func (t *traffic) onTransmit(from string, p *packet.Packet) {
	f := t.cur
	if f == nil || p.Trace != f.id {
		return
	}
	f.journey.End = nil
	// A router only forwards the packet, so keep the previous machine as the sender.
	if t.w.nets[strings.TrimSuffix(from, fabric.VLANPort)] != nil {
		return
	}
	inner := p.Unsealed()
	f.result.Encrypted = f.result.Encrypted || inner != p
	f.result.Clear = f.result.Clear || (inner == p && t.w.betweenNodes(from, p))
	for inner.Inner != nil && !inner.IsICMPError() {
		inner = inner.Inner
	}
	switch {
	case !f.delivered && !isRefusal(inner):
		f.result.Via = from
	case !f.answered:
		f.result.ReplyVia = from
	}
}

// leftSwitch is called when packet p leaves the named node's switch by a port. If p belongs to the probe that is being
// sent, leftSwitch records that in t.cur, together with any translated destination.
func (t *traffic) leftSwitch(node string, p *packet.Packet) {
	if f := t.cur; f != nil && p.Trace == f.id {
		f.switched = true
		if p.IsIP() {
			f.noteDestination(node, p)
			f.setDrop(p, journey.Drop{})
			f.journey.End = nil
		}
		if !f.delivered && !isRefusal(p) && p.Inner == nil && p.Dst != f.dialled && p.Src != f.dialled {
			f.endpoint = netip.AddrPortFrom(p.Dst, p.DstPort)
		}
	}
}

// sport returns the source port for a new connection. That is f.SPort if it is set, and otherwise the client's next
// port from 40000 up.
func (t *traffic) sport(f *Flow) uint16 {
	if f.SPort != 0 {
		return f.SPort
	}
	n := t.lastPortBySource[f.From.Name]
	if n < 40000 || n == 65535 {
		n = 39999
	}
	n++
	t.lastPortBySource[f.From.Name] = n
	return n
}

// recordKernelReply records in r where the request of flight f has arrived, if the kernel answered the request instead
// of a server. An ICMP echo request is such a case.
func (t *traffic) recordKernelReply(r *Result, f *flight) {
	r.Arrived = true
	r.Source = f.seenSrc
	r.To = f.seenDst
	r.Backend = t.owner(f.seenDst)
}

// owner returns the name of the node, external host or Pod that has the given address, in the form of Result.Backend.
// It returns "" if there is none.
func (t *traffic) owner(a netip.Addr) string {
	for _, n := range t.w.nodeOrder {
		if n.ns.HasAddress(a) {
			return "node/" + n.name
		}
	}
	for _, x := range t.w.extOrder {
		if x.ns.HasAddress(a) {
			return x.name
		}
	}
	// A container that the agent has disconnected keeps its address if another plugin has created its interface.
	disconnected := ""
	for _, s := range kubeletOf(t.w).Sandboxes() {
		switch {
		case !s.Net.HasAddress(a):
		case kubeletOf(t.w).Runs(s.Pod):
			return s.Pod
		case disconnected == "":
			disconnected = s.Pod
		}
	}
	return disconnected
}

// nodeOf returns the name of the node on which a Result.Backend runs. It returns any other backend, such as an external
// host, unchanged.
func (t *traffic) nodeOf(backend string) string {
	if len(backend) > 5 && backend[:5] == "node/" {
		return backend[5:]
	}
	if node, known, _ := kubeletOf(t.w).NodeOf(backend); known {
		return node
	}
	return backend
}

// endpointHost is the name of the extra machine that serves the addresses of all endpoints from World.SetEndpoints.
const endpointHost = "endpoints"

// endpointAddress returns the i-th address for the endpoints of Services without a selector. The addresses start at
// 172.18.128.0 and fd00:18::1:0, an otherwise unused part of the nodes' subnet.
func endpointAddress(i int, v6 bool) netip.Addr {
	if v6 {
		b := netip.MustParseAddr("fd00:18::1:0").As16()
		b[13] = byte(1 + i>>16)
		b[14] = byte(i >> 8)
		b[15] = byte(i)
		return netip.AddrFrom16(b)
	}
	return netip.AddrFrom4([4]byte{172, 18, byte(128 + i>>8), byte(i)})
}

// maxEndpoints is the total number of endpoints that World.SetEndpoints can create in one world.
const maxEndpoints = 32000

// addEndpoints implements World.SetEndpoints. One extra machine, endpointHost, serves the addresses of all these
// endpoints.
func (t *traffic) addEndpoints(namespace, service string, count int, on []*Node) error {
	w := t.w
	if count < 0 || t.endpointCount+count > maxEndpoints {
		return fmt.Errorf("endpoints of %s/%s: %d: there are %d addresses left", namespace, service, count,
			maxEndpoints-t.endpointCount)
	}
	o, err := w.Kube.Get(kube.KindService, namespace, service)
	if err != nil {
		return err
	}
	svc, _ := o.(*corev1.Service)
	if t.endpointNS == nil {
		t.endpointNS = host.New(host.Config{Name: endpointHost, Now: w.queue.Now, Queue: w.packets,
			Delivered: w.traffic.onDelivery})
		w.attach(endpointHost, t.endpointNS, macOf(endpointHost), 0, nil)
	}
	var list []kube.SliceEndpoint
	for i := range count {
		for _, f := range svc.Spec.IPFamilies {
			a := endpointAddress(t.endpointCount+i, f == corev1.IPv6Protocol)
			if err := t.endpointNS.AddAddress(Uplink, netip.PrefixFrom(a, w.prefixLen(a))); err != nil {
				return err
			}
			list = append(list, kube.SliceEndpoint{IP: a, Node: on[i%len(on)].name})
		}
	}
	if t.endpointCount == 0 && count > 0 {
		w.addRoutes(t.endpointNS) // a gateway is reachable only once there is an address
		w.routePods()
	}
	t.endpointCount += count
	for _, p := range svc.Spec.Ports {
		proto := kube.ProtocolNumber(p.Protocol)
		port := uint16(p.TargetPort.IntVal)
		if port == 0 {
			port = uint16(p.Port)
		}
		t.endpointNS.Listen(proto, port, func(in *packet.Packet) *packet.Packet {
			return t.server(in.Dst.String(), proto, port)(in)
		})
	}
	return w.Kube.SetEndpoints(namespace, service, list)
}
