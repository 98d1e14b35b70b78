package sim

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/datapath/openflow"
	"towtank/internal/journey"
	"towtank/internal/netpol"
	"towtank/sim/dns"
	"towtank/sim/fabric"
	"towtank/sim/host"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
	"towtank/sim/packet"
)

// Verdict is what a new connection or packet experienced.
type Verdict string

// The verdicts.
const (
	OK     Verdict = "ok"     // answered end to end
	Drop   Verdict = "drop"   // silence
	Reject Verdict = "reject" // refused in the name of the address that was dialled
	// Unclosed is a probe of TCP that was answered, but whose close was lost in one direction. The note says in which.
	Unclosed Verdict = "unclosed"
)

// Flow is one connection, or one datagram and its answer.
type Flow struct {
	From  *Source
	Bind  netip.Addr // the source address; invalid: the sender's own, or for a node what its routes say
	To    netip.Addr
	Port  uint16
	Proto uint8
	SPort uint16 // 0: the next unused from 40000 up
	Size  int    // bytes of the IP packet; 0: as small as possible
	DF    bool
	Next  *Node // next hop of an external
	// HTTP asks a health port for its status.
	HTTP bool
	// EveryEndpoint makes a stream try, after each change, every endpoint that a connection could be sent to. Whether
	// it loses any connection, and whether any arrives, then does not depend on chance.
	EveryEndpoint bool
	// Unbound makes the connections of such a stream leave no trace, so that session affinity does not bind its client.
	Unbound bool
	// Patient lets virtual time pass if an agent holds a packet for a rule with domain names. It must not be set from
	// within an event of the world. Without it, such a packet counts as denied.
	Patient bool
}

// Result is what a flow experienced.
type Result struct {
	Verdict    Verdict
	Arrived    bool // some receiver got it
	Backend    string
	Port       uint16 // of the receiver
	Source, To netip.Addr
	SPort      uint16 // of the client; 0: not known
	Via        string // node (or host) that it left last on its way there
	ReplyVia   string // the same of the answer
	// Encrypted and Clear say how its packets crossed between nodes, in both directions. Only the simulator sets them.
	Encrypted, Clear bool
	// Copied is set if a switch has copied the reply to its agent, as an answer of DNS.
	Copied bool
	HTTP   int
	Note   string // why the verdict is what it is, where that is not plain
	// Cause is the typed form of Note. Programs compare it, and only print Note.
	Cause Cause
	// Denied is the connection as the node saw it whose policies dropped it, or nil. Note has its text.
	Denied *netpol.Drop
	// Gap says why the Pod that the packet reached did not listen at that moment, or is nil. Note has its text.
	Gap    *kubelet.Gap
	report *openflow.PacketIn // what the switch has told its agent of that drop
	// At is when a stream sent it, since the stream began.
	At time.Duration
}

// traffic makes packets and sees who gets them.
type traffic struct {
	w                *World
	lastTraceID      uint64
	lastPortBySource map[string]uint16 // next source port by source name
	cur              *flight
	// chosenPorts has the source ports that flows have asked for.
	chosenPorts map[uint16]bool
	// journey is that of the last exchange outside a peek.
	journey journey.Journey
	// endpointCount counts the addresses of endpoints, and endpointNS answers for them.
	endpointCount int
	endpointNS    *host.Netns
	// caches has what servers have answered over TCP, and sequence the last initial sequence number of an agent.
	caches   map[string]dns.Cache
	sequence uint32
}

// flight is the packet that is under way.
type flight struct {
	id      uint64
	result  *Result
	size    int  // Flow.Size
	reached bool // a process got it, and the result says who
	// delivered is set once it came to the sockets of a machine or Pod; it had the addresses seenSrc and seenDst there.
	// What leaves from then on is the answer.
	delivered        bool
	seenSrc, seenDst netip.Addr
	seenPort         uint16         // of the source
	at               netip.AddrPort // the same socket, unless what came there was a refusal
	// answered is set once the answer is back: what leaves now (the last ACK of a handshake) counts no more.
	answered bool
	// src is the client's own address, dialled the one that it sends to.
	src, dialled netip.Addr
	sport, port  uint16
	from         *Source
	journey      journey.Journey
	// stray is the sender of a reply that the client's socket does not accept.
	stray netip.AddrPort
	// gotICMPError is set once the receiver got an ICMP error about its answer.
	gotICMPError bool
	// switched is set once it left a switch.
	switched bool
	// endpoint is the last destination, other than the dialled one, with which the request left a switch.
	endpoint netip.AddrPort
	// reply is what a server answers in place of an echo.
	reply string
	// heldBy is the agent that holds the packet, and awaited is set while the client waits for that.
	heldBy  *proc
	awaited bool
}

func newTraffic(w *World) *traffic {
	return &traffic{w: w, lastPortBySource: map[string]uint16{}, chosenPorts: map[uint16]bool{}, caches: map[string]dns.Cache{}}
}

// server returns what a process does that serves a port: it answers, and notes what it saw.
func (t *traffic) server(name string, proto uint8, port uint16) host.Handler {
	return func(in *packet.Packet) *packet.Packet {
		if f := t.cur; f != nil && in.Trace == f.id && !f.reached {
			if proto == packet.ProtoUDP && f.size > 0 && in.Size == 0 {
				return nil // it is the empty datagram of sendAgain, and the data has not arrived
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

// onDelivery hears of a packet that comes to sockets.
func (t *traffic) onDelivery(p *packet.Packet) {
	t.checkResolverLeak(p)
	f := t.cur
	if f != nil && p.Trace == f.id {
		f.noteError(p)
		f.noteStray(p)
		f.journey.End = nil
	}
	// What a tunnel carries is not there yet when the packet around it is.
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

// noteStray notes a reply to the client's port that is not from the address and port that were dialled.
func (f *flight) noteStray(p *packet.Packet) {
	from := netip.AddrPortFrom(p.Src, p.SrcPort)
	isReply := p.Inner == nil && p.DstPort == f.sport && (f.delivered || isRefusal(p))
	if isReply && !f.stray.IsValid() && from != netip.AddrPortFrom(f.dialled, f.port) {
		f.stray = from
	}
}

// isRefusal reports whether a packet says that another one was refused.
func isRefusal(p *packet.Packet) bool {
	return p.IsICMPError() || (p.Proto == packet.ProtoTCP && p.TCPFlags&packet.RST != 0)
}

// onTransmit hears of a frame of the current flight that a machine sends on the fabric.
func (t *traffic) onTransmit(from string, p *packet.Packet) {
	f := t.cur
	if f == nil || p.Trace != f.id {
		return
	}
	f.journey.End = nil
	// What a router only passes on left the node before it.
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

// leftSwitch hears of a packet that leaves a switch by a port.
func (t *traffic) leftSwitch(node string, p *packet.Packet) {
	if f := t.cur; f != nil && p.Trace == f.id {
		f.switched = true
		if p.IsIP() {
			f.noteDestination(node, p)
			f.journey.End = nil
		}
		if !f.delivered && !isRefusal(p) && p.Inner == nil && p.Dst != f.dialled && p.Src != f.dialled {
			f.endpoint = netip.AddrPortFrom(p.Dst, p.DstPort)
		}
	}
}

// sport returns a source port for a new flow.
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

// recordKernelReply fills in who answered where no process of ours did: echo requests are answered by the kernel.
func (t *traffic) recordKernelReply(r *Result, f *flight) {
	r.Arrived = true
	r.Source = f.seenSrc
	r.To = f.seenDst
	r.Backend = t.owner(f.seenDst)
}

// owner names the machine or Pod that has an address.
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
	for _, s := range kubeletOf(t.w).Sandboxes() {
		if s.Net.HasAddress(a) {
			return s.Pod
		}
	}
	return ""
}

// nodeOf returns the node on which who answered runs, or the external's name.
func (t *traffic) nodeOf(backend string) string {
	if len(backend) > 5 && backend[:5] == "node/" {
		return backend[5:]
	}
	if node, known, _ := kubeletOf(t.w).NodeOf(backend); known {
		return node
	}
	return backend
}

// endpointHost is the machine that answers for the endpoints of Services without selector.
const endpointHost = "endpoints"

// endpointAddress returns the i-th address of such endpoints, in a part of the nodes' subnet that
// nothing else uses: 172.18.128.0 and fd00:18::1:0 up.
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

// maxEndpoints is how many addresses there are for endpoints.
const maxEndpoints = 32000

// addEndpoints gives a Service without selector endpoints that answer, spread over nodes in turn.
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
