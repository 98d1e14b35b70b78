package sim

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/ovsdb"
	"towtank/sim/effects"
	"towtank/sim/host"
	"towtank/sim/kube"
	"towtank/sim/ovs"
	"towtank/sim/packet"
	"towtank/sim/underlay"
)

// Names of the bridge and the network cards of a simulated node.
const (
	Bridge = "br-int"
	Uplink = "eth0"
	// Spare is the second network card, if nodes have one. It is down until a scenario connects it to a network.
	Spare = "eth1"
)

// Node is one simulated machine of the cluster, with its kernel, its Open vSwitch, and the agent that runs on it.
type Node struct {
	mappings []portMapping // installed by the portmap plugin

	world *World
	name  string
	index int // from 1

	// v4 and v6 are the addresses with which the node boots. If otherV4 or otherV6 is valid, it replaces that address
	// as the transport address; see chooseTransport.
	v4, v6, otherV4, otherV6 netip.Addr

	podCIDRs   []netip.Prefix
	mac        packet.MAC     // of the uplink
	nodeConfig *learnedConfig // read by the latest agent; nil before the first
	ns         *host.Netns
	sw         Switch
	internal   []string // devices of internal ports, sorted
	tunnels    *tunnels
	ipam       *hostLocal
	ipamFree   time.Time // when the lock of the address files is free
	// networks holds the allocations of host-local as a delegated IPAM plugin, by CNI network name.
	networks map[string]*hostLocal
	agent    *proc
	// controllers has the state machines of World.Controller, for tests that inspect them.
	controllers []any
	process     *Process // see World.SetProgram

	// lostObjects are the flows, groups and meters that the switch had when it was killed.
	lostObjects []datapath.Object

	up, ovsUp     bool
	skew          int64 // nanoseconds that the agent's clock is ahead
	faults        effects.Faults
	withholdPorts bool // ports that are added now get no number

	effects        int
	journal        []effects.Entry
	marked         int                 // length of the journal at the last mark
	objectsByUnit  map[string][]string // the Kubernetes objects of each unit at its last effect
	packetIns      int                 // since the last mark
	downTimer      interface{ Stop() }
	deleteTimer    interface{ Stop() } // see RemoveNode
	removed        bool                // the machine was removed
	foreignVersion int                 // see HandVersion
	commands       int                 // see Commands
	typedFlows     map[string]bool     // the texts of the flows that such commands have added
	// unitByCookie caches unit names for Owner, which rebuilds it on a miss.
	unitByCookie map[uint64]string
	// pendingTimeouts counts the effects whose reply a fault has dropped, and that have not timed out yet.
	pendingTimeouts   int
	agentStarts       int // see Life
	pauses            int
	awaitsAPI         bool            // the agent is starting, and waits for its configuration
	unconfigured      bool            // it waits because the Node or the links are not usable yet
	pausedBeforeStart bool            // it was paused while it waited
	antrea            bool            // see TakenOver
	antreaPorts       map[string]bool // ports that Antrea's agent left
	ptpLinks          map[string]bool // links that the plugin ptp made
	encryption        encryption
	managementIPs     []netip.Addr    // see InternalIPs
	settingsOff       map[string]bool // see SwitchSetting

}

// Name returns the node's name.
func (n *Node) Name() string { return n.name }

// Netns returns the node's network namespace.
func (n *Node) Netns() *host.Netns { return n.ns }

// Switch returns the node's switch.
func (n *Node) Switch() Switch { return n.sw }

// Up reports whether the node is powered on.
func (n *Node) Up() bool { return n.up }

// transport returns the node's IPv6 address on its uplink if v6 is set, and otherwise its IPv4 address. The result is
// invalid if the node has no such address.
func (n *Node) transport(v6 bool) netip.Addr {
	if v6 {
		return cmp.Or(n.otherV6, n.v6)
	}
	return cmp.Or(n.otherV4, n.v4)
}

func (n *Node) setTransport(ip netip.Addr) {
	if ip.Is6() {
		n.v6 = ip
		n.otherV6 = netip.Addr{}
	} else {
		n.v4 = ip
		n.otherV4 = netip.Addr{}
	}
}

// Transport returns the node's IPv6 address on its uplink if v6 is set, and otherwise its IPv4 address. The result is
// invalid if the node has no such address.
func (n *Node) Transport(v6 bool) netip.Addr { return n.transport(v6) }

// Gateway returns the gateway address of the node's IPv6 Pod CIDR if v6 is set, and otherwise of its IPv4 Pod CIDR. The
// result is invalid if the node has no such CIDR.
func (n *Node) Gateway(v6 bool) netip.Addr {
	for _, c := range n.podCIDRs {
		if c.Addr().Is6() == v6 {
			return config.GatewayOf(c)
		}
	}
	return netip.Addr{}
}

// UplinkMTU returns the MTU of the node's uplink, in bytes.
func (n *Node) UplinkMTU() int { return n.ns.Link(Uplink).MTU() }

// PodCIDRs returns the node's Pod networks.
func (n *Node) PodCIDRs() []netip.Prefix { return n.podCIDRs }

// maxLowAddressNodes is the number of nodes whose default addresses fit below those of the external hosts.
const maxLowAddressNodes = 89

// AddNode boots a new machine, creates its Node object, and starts its agent. If the Node object already exists, the
// machine uses the addresses and Pod CIDRs in that object.
func (w *World) AddNode(name string) (*Node, error) {
	given := w.nodeObject(name)
	return w.addNode(name, internalIP(given, false), internalIP(given, true))
}

func (w *World) addNode(name string, v4, v6 netip.Addr) (*Node, error) {
	w.awaitStart()
	given := w.nodeObject(name)
	n, err := w.addMachine(name, [2]netip.Addr{v4, v6}, podCIDRsOf(given))
	if err != nil {
		return nil, err
	}
	if err := n.register(given); err != nil {
		return nil, err
	}
	w.startAgent(n)
	return n, nil
}

// addMachine creates and boots a machine, without a Node object or an agent. ips are its addresses, and cidrs its Pod
// CIDRs, each with IPv4 at index 0 and IPv6 at index 1. An invalid entry gets the next default value.
func (w *World) addMachine(name string, ips [2]netip.Addr, cidrs [2]netip.Prefix) (*Node, error) {
	n, err := w.newOrReusedNode(name)
	if err != nil {
		return nil, err
	}
	w.machinesCreated++
	n.index = w.machinesCreated
	n.up = true
	n.ovsUp = true
	n.objectsByUnit = map[string][]string{}
	n.ptpLinks = map[string]bool{}
	for i, wanted := range []bool{w.opts.V4, w.opts.V6} {
		if !wanted {
			continue
		}
		cidr, err := PodCIDR(n.index, w.opts.PodCIDRSize, i == 1)
		if err != nil {
			return nil, err
		}
		n.setTransport(cmp.Or(ips[i], nodeAddress(n.index, i == 1)))
		n.podCIDRs = append(n.podCIDRs, cmp.Or(cidrs[i], cidr))
	}
	n.ipam = newHostLocal(n.podCIDRs)
	n.networks = map[string]*hostLocal{}
	n.tunnels = newTunnels(n)
	n.encryption.next = w.opts.Encryption
	if len(w.nodeOrder) > 0 { // the setting may have changed since the cluster began
		n.encryption.next = w.nodeOrder[0].encryption.next
	}
	n.applyEncryptionSetting(true)
	n.build()
	if err := errors.Join(n.plugManagement(), n.powerCard()); err != nil {
		return nil, err
	}
	if err := n.addForeignState(); err != nil {
		return nil, err
	}
	w.nodes[name] = n
	w.packets.Hosts = len(w.nodes)
	w.nodeOrder = append(w.nodeOrder, n)
	for _, f := range w.onNode[name] {
		f(n)
	}
	if slices.ContainsFunc(n.addresses(), w.isInNewSubnet) {
		w.updateSubnetRoutes()
	}
	w.routePods()
	return n, nil
}

// OnNode calls f when the named node is created, before its agent starts. If the node already exists, or name is
// ControllerName, it calls f at once.
func (w *World) OnNode(name string, f func(*Node)) {
	switch n := w.nodes[name]; {
	case name == ControllerName:
		f(w.Controller())
	case n != nil:
		f(n)
	default:
		w.onNode[name] = append(w.onNode[name], f)
	}
}

// registration returns the configuration with which the kubelet registers the Node.
func (n *Node) registration() kube.NodeConfig {
	return kube.NodeConfig{Name: n.name, IPs: n.InternalIPs(), PodCIDRs: n.podCIDRs}
}

func (n *Node) addresses() []netip.Addr {
	var out []netip.Addr
	for _, a := range []netip.Addr{n.v4, n.v6} {
		if a.IsValid() {
			out = append(out, a)
		}
	}
	return out
}

// build creates the node's network namespace, uplink and switch, and starts its listeners.
func (n *Node) build() {
	w := n.world
	n.ns = host.New(host.Config{
		Name: n.name, Now: w.queue.Now, Queue: w.packets, Events: n.hostEvent, Delivered: w.traffic.onDelivery,
		Seen: w.captureHook(n.name), KernelSwitch: w.usesKernelDatapath(), SwitchConnections: n.switchConnections,
		Netns: func(name string) (*host.Netns, bool) { ns := w.namespaces[name]; return ns, ns != nil },
	})
	w.traffic.recordDropsOf(n.ns, n.name, false)
	w.attach(n.name, n.ns, n.mac, 0, n.addresses())
	if w.opts.SecondNIC {
		n.plugSpare()
	}
	for i := range w.opts.Functions {
		_, device, representor := Function(i)
		if err := n.ns.AddFunction(device, representor); err != nil {
			w.reportProblem(n.name + ": " + err.Error())
		}
	}
	w.addRoutes(n.ns)
	n.sw = w.newSwitch(n, ovs.Config{
		Name: Bridge, Now: w.queue.Now, Datapath: w.opts.Datapath, Output: n.output, Tunnel: n.tunnels.send,
		PacketIn: n.packetIn, Lost: n.lostInSwitch, Charged: n.charged, ConntrackFull: n.ns.ConntrackFull,
		PortChanged: n.portChanged, Device: func(name string) bool { return n.ns.Link(name) != nil },
		Late: func(string) bool { return n.withholdPorts }, HashSeed: w.opts.Seed<<8 | uint64(n.index),
		TableName: pipeline.TableName, Numbers: requestedPortNumbers(w.nodeObject(n.name)),
		Disconnected: func(reason string) { w.reportProblem(n.name + ": the OpenFlow connection died: " + reason) },
	})
	n.ns.SetTracer(w.activeTracer(), n.name)
	n.sw.SetTracer(w.activeTracer(), n.name)
	n.listen()
}

// Function returns the PCI address of the i-th SR-IOV virtual function of a node's network card, counted from 0. It
// also returns the names of the function's device and representor.
func Function(i int) (address, device, representor string) {
	return fmt.Sprintf("0000:03:00.%d", i+1), fmt.Sprintf("vf%d", i), fmt.Sprintf("rep%d", i)
}

// device returns the node's SR-IOV virtual function with the given PCI address, as netconf.FindDevice does on a real
// node.
func (n *Node) device(address string) (*boundary.Device, error) {
	for i := range n.world.opts.Functions {
		a, device, representor := Function(i)
		if a != address {
			continue
		}
		d := &boundary.Device{Representor: representor}
		if l := n.ns.Link(device); l != nil {
			d.Name, d.MAC = device, l.MAC().String()
		}
		return d, nil
	}
	return nil, fmt.Errorf("device %s: not on this node", address)
}

// plugSpare adds the node's second network card, on the same network as the first.
func (n *Node) plugSpare() {
	port := underlay.CardPort(n.name)
	n.ns.AddLink(Spare, macOf(port), 1500, nil)
	if err := n.world.fabric.Attach(port, 0, n.ns, Spare); err != nil {
		n.world.reportProblem(port + ": " + err.Error())
	}
	n.spareDown()
}

// spareDown sets the second network card down, as it is after a boot.
func (n *Node) spareDown() {
	if _, err := n.ns.Exec("ip link set " + Spare + " down"); err != nil {
		n.world.reportProblem(n.name + ": " + err.Error())
	}
}

// listen starts the node's own TCP and UDP servers on port 8080, and its receiver for tunnel packets. Unless the
// traffic mode is noEncap, it also installs the hooks through which a userspace switch sees the uplink's frames first.
func (n *Node) listen() {
	for _, proto := range []uint8{packet.ProtoTCP, packet.ProtoUDP} {
		n.ns.Listen(proto, 8080, n.world.traffic.server("node/"+n.name, proto, 8080))
	}
	n.ns.Listen(packet.ProtoUDP, n.tunnels.port(), n.tunnels.receive)
	if up := n.ns.Link(Uplink); up != nil && n.world.opts.TrafficMode != config.NoEncap {
		up.Take = n.tunnels.interceptFrame
		up.Unfiltered = n.tunnels.endsInBridge
	}
}

// output is called when frame p leaves the switch by a port other than the tunnel port. It passes the frame to that
// port's device, such as a Pod's veth or the gateway's internal device.
func (n *Node) output(port uint32, p *packet.Packet) {
	st := n.sw.PortByNumber(port)
	if st == nil {
		return
	}
	n.leftSwitch(p)
	if st.Type == "internal" {
		n.ns.Receive(st.Name, p)
		return
	}
	if err := n.ns.Transmit(st.Name, p); err != nil {
		n.world.trace(packet.TraceStep{Node: n.name, Where: "port " + st.Name, Text: err.Error(), Drop: true})
	}
}

// applyPorts writes ports to OVSDB, and then creates or deletes the devices of internal ports.
func (n *Node) applyPorts(ops []datapath.Op) []datapath.OpResult {
	res := n.sw.ApplyPorts(ops)
	n.syncInternalDevices()
	return res
}

// hasChecksum reports whether packet p has a valid checksum when link l sends it to the switch. If not, it adds a drop
// to the packet trace.
//
// With transmit checksum offload on, the kernel leaves the checksum to the device, and a userspace Open vSwitch does
// not add it. Conntrack then treats a Pod's TCP and UDP packets as invalid, and receivers drop the node's UDP over
// IPv6. From Open vSwitch 3.5 on, the devices of internal ports have this offload, too.
func (n *Node) hasChecksum(l *host.Link, p *packet.Packet) bool {
	if n.world.usesKernelDatapath() || l == nil || !l.TxOffload() {
		return true
	}
	isVeth := l.Peer() != nil
	fromPod := isVeth && (p.Proto == packet.ProtoUDP || p.Proto == packet.ProtoTCP)
	fromNode := !isVeth && p.Proto == packet.ProtoUDP && p.EthType == packet.EthIPv6
	if !fromPod && !fromNode {
		return true
	}
	n.world.trace(packet.TraceStep{Node: n.name, Where: "link " + l.Name(),
		Text: "no checksum: transmit checksum offload is on", Drop: true})
	return false
}

// syncInternalDevices creates the host devices of internal ports that have a port number, and deletes the devices of
// ports that are gone.
func (n *Node) syncInternalDevices() {
	want := map[string]bool{}
	for _, st := range n.sw.Ports() {
		if st.Type != "internal" || st.Port == nil || st.OFPort == 0 {
			continue
		}
		want[st.Name] = true
		if n.ns.Link(st.Name) == nil {
			name := st.Name
			mac, err := packet.ParseMAC(st.Port.MAC())
			if err != nil {
				mac = macOf(n.name + " " + name)
			}
			n.ns.AddLink(name, mac, 1500, func(p *packet.Packet) {
				if st := n.sw.PortByName(name); st != nil && st.OFPort != 0 && n.hasChecksum(n.ns.Link(name), p) {
					n.sw.Receive(st.OFPort, p)
				}
			})
			n.ns.Link(name).KeepMark = n.world.usesKernelDatapath()
		}
	}
	for _, name := range n.internal {
		if n.ns.Link(name) != nil && !want[name] {
			if err := n.ns.DelLink(name); err != nil {
				n.world.reportProblem(n.name + ": " + err.Error())
			}
		}
	}
	n.internal = slices.Sorted(maps.Keys(want))
}

// portChanged is called when a port of the switch gets or loses its number, or goes up or down. It connects or
// disconnects the port's device, and posts the event to the agent.
func (n *Node) portChanged(e datapath.PortEvent) {
	st := n.sw.PortByName(e.Name)
	if st != nil && st.Type == "" && e.OFPort != 0 {
		number := e.OFPort
		if err := n.ns.SetUpper(e.Name, func(p *packet.Packet) {
			if l := n.ns.Link(e.Name); l == nil || n.hasChecksum(l.Peer(), p) {
				n.sw.Receive(number, p)
			}
		}); err != nil {
			n.world.reportProblem(n.name + ": port " + e.Name + ": " + err.Error())
		}
	}
	if (st == nil || e.OFPort == 0) && n.ns.Link(e.Name) != nil && !slices.Contains(n.internal, e.Name) {
		if err := n.ns.SetUpper(e.Name, nil); err != nil {
			n.world.reportProblem(n.name + ": port " + e.Name + ": " + err.Error())
		}
	}
	n.postEvent("port", e)
}

// hostEvent is called for each event of the node's kernel, such as a change of a link or an address. It updates the
// parts of the simulator that depend on the change, and posts the event to the agent.
func (n *Node) hostEvent(ev any) {
	if l, ok := ev.(datapath.LinkEvent); ok && n.sw != nil {
		n.sw.DeviceChanged(l.Name)
	}
	if _, ok := ev.(datapath.WireGuardEvent); ok {
		n.tickWireGuard()
	}
	if a, ok := ev.(datapath.AddressEvent); ok {
		if a.Present {
			n.world.foundOnLink(a.Addr)
		}
		n.retryStart()
	}
	n.postEvent("host", ev)
}

// postEvent posts an event from the switch or the kernel to the node's agent, if the agent is alive. It drops a
// PortEvent that repeats what the agent already knows about the port.
func (n *Node) postEvent(label string, ev any) {
	if p := n.agent; p != nil && !p.dead {
		if e, ok := ev.(datapath.PortEvent); ok && !p.updatePortState(e) {
			return
		}
		p.pendingEvents++
		p.post(label, func() {
			p.pendingEvents--
			p.receive(ev)
		})
	}
}

// ports returns the ports of the node's bridge, as OVSDB has them.
func (n *Node) ports() []*ovsdb.Port {
	var out []*ovsdb.Port
	for _, st := range n.sw.Ports() {
		if st.Port != nil {
			out = append(out, st.Port)
		}
	}
	return out
}

// unsettled returns an error that lists the unfinished work of the node's agent, or nil if there is none. It also
// returns nil while the agent is not running, or while an injected failure, such as a stopped switch, may be hindering
// it.
func (n *Node) unsettled() error {
	if n.agent == nil || n.agent.dead || n.agent.paused || !n.up || !n.ovsUp || n.hasActiveFault() ||
		!n.world.apiReachable(n.name) || n.world.Kube.Faulted(n.name) {
		return nil
	}
	if why := loopOf(n.agent).Unsettled(); len(why) > 0 {
		return fmt.Errorf("node %s: %s", n.name, strings.Join(why, ", "))
	}
	return nil
}

// hasActiveFault reports whether an injected fault on the node can still trigger, or an operation that a fault has hit
// is still waiting for its timeout.
func (n *Node) hasActiveFault() bool {
	return n.pendingTimeouts > 0 || n.faults.Unspent()
}
