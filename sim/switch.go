package sim

import (
	"net/netip"

	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/sim/ovs"
	"towtank/sim/packet"
)

// Switch is the interface to a node's switch. The model *ovs.Switch implements it, and Options.NewSwitch can supply an
// implementation that runs real Open vSwitch code. Its methods are synchronous.
type Switch interface {
	// ApplyPorts, ApplyMeters and ApplyBundle put and delete objects; see the methods of the model.
	ApplyPorts(ops []datapath.Op) []datapath.OpResult
	ApplyMeters(ops []datapath.Op) []datapath.OpResult
	ApplyBundle(ops []datapath.Op) []datapath.OpResult
	// Dump returns the agent's objects, and DumpAll all objects except learned flows. Foreign describes the objects
	// that are neither the agent's nor learned.
	Dump() []datapath.Object
	DumpAll() []datapath.Object
	// Flows returns all flows, including learned ones, sorted by table, descending priority and key.
	Flows() []*openflow.Flow
	DumpText() string
	Foreign() []string

	FlushConntrack(tuples []datapath.Tuple) int
	DumpConntrack(zones []uint16) []datapath.ConntrackEntry
	ConntrackText() string

	// Receive takes a frame that arrives at an ordinary port, ReceiveTunnel one that was carried in a tunnel.
	Receive(inPort uint32, p *packet.Packet)
	ReceiveTunnel(port uint32, p *packet.Packet, tunSrc, tunDst netip.Addr, tunID uint64)

	// PacketOut passes a packet of the agent through actions, as if it had arrived at inPort.
	PacketOut(inPort uint32, p *packet.Packet, actions ...openflow.Action) error

	Ports() []*ovs.PortState
	PortByName(name string) *ovs.PortState
	PortByNumber(n uint32) *ovs.PortState
	DeviceChanged(name string)
	ReleaseLate()

	Stop()
	Start()
	Restart()
	Tick()

	SetTracer(t packet.Tracer, node string)
	Counters() ovs.Counters
}

// peeker is a switch that supports World.Peek. See the methods of ovs.Switch for what EndPeek undoes.
type peeker interface {
	BeginPeek()
	EndPeek()
}

// newSwitch creates the switch of node n. It uses Options.NewSwitch if that is set, and otherwise the model in package
// ovs. If Options.NewSwitch fails, it reports a problem and falls back to the model.
func (w *World) newSwitch(n *Node, c ovs.Config) Switch {
	c.LostAt = n.lostAtFlow
	if w.opts.NewSwitch == nil {
		return ovs.New(c)
	}
	sw, err := w.opts.NewSwitch(n.name, c)
	if err != nil {
		w.reportProblem(n.name + ": " + err.Error())
		return ovs.New(c)
	}
	return sw
}

// CanPeek reports whether Peek is available. That is the case unless Options.NewSwitch is set, because only the
// built-in model of the switch can roll packets back.
func (w *World) CanPeek() bool { return w.opts.NewSwitch == nil }

// powerOff stops the node's switch because the machine has lost power.
func (n *Node) powerOff() {
	if model, ok := n.sw.(*ovs.Switch); ok {
		model.PowerOff()
		return
	}
	n.sw.Stop()
}

// switchConnections returns how many entries the node's switch has in the kernel's conntrack table.
func (n *Node) switchConnections() int {
	if model, ok := n.sw.(*ovs.Switch); ok {
		return model.KernelConnections()
	}
	return 0
}
