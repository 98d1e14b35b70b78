package sim

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"towtank/agent/config"
	"towtank/agent/config/settings"
	"towtank/agent/pipeline/flowcache"
	"towtank/datapath/modes"
	"towtank/sim/dns"
	"towtank/sim/fabric"
	"towtank/sim/gossip"
	"towtank/sim/host"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
	"towtank/sim/ovs"
	"towtank/sim/packet"
	"towtank/sim/schedule"
	"towtank/sim/underlay"
)

// Options configures a World. Start from DefaultOptions.
type Options struct {
	// Settings are the initial settings of all agents. Three of them also shape the network:
	//   - With TransportInterface, which must be Uplink, the nodes have their InternalIPs on a separate management
	//     network, which partitions and loss do not affect.
	//   - With NoSNAT, external hosts have routes to the Pod CIDRs.
	//   - ServiceCIDRs, one of each family, also configure the API server.
	config.Settings

	Seed         uint64
	V4, V6       bool           // the IP families
	Datapath     string         // modes.KernelDatapath or modes.UserspaceDatapath
	KeepsPorts   bool           // see datapath.Features
	PlainUplinks bool           // uplinks are in no OVS bridge, so tunnels do not work with the userspace datapath
	OnLink       []netip.Prefix // networks on the nodes' link, besides their subnets
	PodCIDRSize  int            // IPv4; IPv6 is always /64
	SecondNIC    bool
	Functions    int       // virtual functions of a card, see Function
	NodePorts    [2]uint16 // the first and last port of the NodePort range
	Thresholds   config.Thresholds
	// Dirty makes every node boot with state that other software has left, see Dirt.
	Dirty bool
	// LogTo, if set, gets every line of the event log.
	LogTo io.Writer
	// AgentLog, if set, gets the log lines of the agents and the controller.
	AgentLog func(LogEntry)
	// NewSwitch, if set, creates each node's switch instead of the model. Peek is then unavailable, see CanPeek.
	NewSwitch func(node string, c ovs.Config) (Switch, error)
	// RestartAfterDeath, if positive, is how long after a fault has killed an agent it is started again.
	RestartAfterDeath time.Duration
	// Slowdown, if above 1, makes the world play a machine that is this many times slower; see slow.go.
	Slowdown int
}

// DefaultOptions returns the options of an IPv4 cluster on the kernel datapath, whose agents have the settings of a
// scenario without options.
func DefaultOptions(seed uint64) Options {
	return Options{
		Settings: settings.TankDefaults(), Seed: seed, V4: true, Datapath: modes.KernelDatapath, PodCIDRSize: 24,
	}
}

// epoch is the virtual time at which every world starts.
var epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

var errConflict = apierrors.NewConflict(schema.GroupResource{Group: "crd.antrea.io", Resource: "egresses"}, "",
	errors.New("the object has been modified (a fault of the scenario)"))

// World is a simulated cluster with its network and external hosts. It is not safe for concurrent use.
type World struct {
	opts  Options
	queue *schedule.Queue
	log   *schedule.Log
	Kube  *kube.Cluster

	chance   *schedule.Chance
	flows    flowcache.Cache
	packets  *packet.Queue
	fabric   *fabric.Fabric
	members  *gossip.Members
	kubelet  any // see opaque.go
	batching sliceBatching
	// kubeletWoken is set while an event is queued in which the kubelet syncs changedPods.
	kubeletWoken bool

	nodes          map[string]*Node
	nodeOrder      []*Node // without those that were removed
	externals      map[string]*External
	extOrder       []*External
	nets           map[string]*network
	separateNets   underlay.Networks      // the networks in nets that are not VLANs
	namespaces     map[string]*host.Netns // the namespaces of containers, by container ID
	controllerNode *Node                  // see Controller

	machinesCreated int // including removed ones

	program *Program // see SetProgram

	// busyUntil is when a slow machine will have finished the work that it has begun.
	busyUntil time.Duration

	gossipSettlesAt   time.Time
	lastNetworkChange time.Time // when connectivity between machines last changed
	partition         *partition
	tracer            *tracer
	capture           *capture
	traffic           *traffic
	streams           []*Stream
	changes           uint64 // counts effects, steps and closed ports, which can all change a verdict
	inBeat            bool   // set while streams send, so that they do not trigger themselves
	// OwnPodsOnly, if set before nodes are added, filters the Pods of other nodes out of the agents' watches. The
	// agents ignore those Pods anyway. The run is faster, but its events have a different order.
	OwnPodsOnly bool
	// AfterEffect, if set, is called after every effect that an agent has performed and every reply to a CNI ADD, to
	// check invariants that must always hold.
	AfterEffect func()
	// management is the network with the InternalIPs. It has no ports without Options.TransportInterface.
	management *fabric.Fabric

	// OnFrame, if set, sees every frame that a machine sends on the fabric. It must neither keep nor
	// change it.
	OnFrame func(from string, p *packet.Packet)
	// OnUnauthenticated, if set, sees every packet that is marked as Unauthenticated as it leaves the switch.
	OnUnauthenticated func(n *Node, p *packet.Packet)
	// OnDecision, if set, is called with the stable name of each decision that an agent takes.
	OnDecision func(name string)
	// OnArrival, if set, is called for each new connection whose first packet reaches a Pod or a machine, whether or
	// not it is answered. It gets the source and destination as seen there. Connections whose Flow.SPort may have been
	// used before are skipped.
	OnArrival func(f Flow, source netip.Addr, at netip.AddrPort)
	// OnAnswer, if set, is called for each DNS reply that reaches its client outside Peek, see Ask.
	OnAnswer func(f Flow, x dns.Exchange, r Result)
	// Zone holds the records with which all servers answer an agent's DNS queries over UDP. OnQuery, if set, is called
	// for each such query.
	Zone    dns.Zone
	OnQuery func(n *Node, client, resolver netip.Addr, x dns.Exchange)
	// BeforeEffect, if set, is called before a write of an agent takes effect.
	BeforeEffect func(n *Node)
	// OnProgramWrite, if set, gets each write of a Program to a node, and has to call it.
	OnProgramWrite func(n *Node, write func() error) error
	// BeforeTold, if set, is called before the agent of a node receives a CNI request, an object from an API Get, or an
	// event that updates its Told. It is not called for the ports, links and addresses that a starting agent finds.
	BeforeTold      func(n *Node, ev any)
	problems        []string                 // see Problems
	changedPods     []string                 // Pods for the kubelet to sync, in order of change
	isChanged       map[string]bool          // the same Pods
	onNode          map[string][]func(*Node) // callbacks of OnNode, by node name
	peek            *peekState               // of the Peek in progress
	lastBranchEvent uint64                   // the event before which Branches last ran the hosts' timers
	peekPort        int                      // the last source port in a Peek, minus peekPortFirst
	tampered        []string                 // see Tampered
	lostLinksByNode map[string]lostLinks     // see checkLinks
	unusedFaults    []string                 // see UnusedFaults; these have already been removed
	// resolving is the tunnel neighbour that a node is resolving, or last tried to send to. See tunnelPeer.
	resolving netip.Addr
}

// New returns a world without nodes.
func New(opts Options) (*World, error) {
	if opts.Encrypts() {
		if err := opts.checkEncryption(opts.Encryption); err != nil {
			return nil, err
		}
	}
	w := &World{
		opts: opts, nodes: map[string]*Node{}, externals: map[string]*External{}, nets: map[string]*network{},
		namespaces: map[string]*host.Netns{}, onNode: map[string][]func(*Node){}, isChanged: map[string]bool{},
		chance: schedule.NewChance(opts.Seed),
	}
	w.queue = schedule.NewQueue(epoch, w.chance.Order)
	w.queue.Limit = w.maxEvents
	w.log = schedule.NewLog(epoch, opts.LogTo)
	w.queue.OnEvent = func(lane, label string) { w.log.Add(w.queue.Now(), "event", lane, label) }
	w.packets = &packet.Queue{OnLoop: func(err error) { w.reportProblem(err.Error()) }}
	w.traffic = newTraffic(w)
	w.packets.OnStop = w.traffic.recordLoss
	w.fabric = fabric.New(fabric.Config{
		Rand: w.chance.Network, Queue: w.packets, OnFrame: w.onFrame, Owner: w.tunnelPeer,
		OnUnicast: w.traffic.recordHop, SwitchDown: w.uplinkDown,
	})
	w.management = fabric.New(fabric.Config{Queue: w.packets, OnFrame: w.onFrame, OnUnicast: w.traffic.recordHop})
	w.members = newMembers(w)
	w.kubelet = kubelet.New[*host.Netns](containerRuntime{w})
	var err error
	w.Kube, err = kube.New(kube.Config{
		Now: w.queue.Now, IPv4: opts.V4, IPv6: opts.V6, ServiceCIDRs: opts.ServiceCIDRs, Wake: w.pump,
		NodePorts: opts.NodePorts, PostponeSlices: w.postponeSlices,
	})
	if err != nil {
		return nil, err
	}
	w.Kube.AddObserver(w.observe)
	w.startController()
	return w, nil
}

// decisionHook returns the function to which agents report their decisions, or nil if OnDecision is not set.
func (w *World) decisionHook() func(string) {
	if w.OnDecision == nil {
		return nil
	}
	return func(name string) { w.OnDecision(name) }
}

// reportProblem records an error inside the simulator's models, which fails the run.
func (w *World) reportProblem(text string) {
	w.problems = append(w.problems, text)
	w.log.Add(w.queue.Now(), "problem", "world", text)
}

// Problems returns the errors inside the simulator's models since the last call. Each of them should fail the run.
func (w *World) Problems() []string {
	p := w.problems
	w.problems = nil
	return p
}

// usesKernelDatapath reports whether the nodes use the kernel datapath of Open vSwitch instead of the userspace one.
func (w *World) usesKernelDatapath() bool { return w.opts.Datapath == modes.KernelDatapath }

// Options returns the world's options, with the defaults filled in.
func (w *World) Options() Options { return w.opts }

// Now returns the virtual time since the world began.
func (w *World) Now() time.Duration { return w.queue.Now().Sub(epoch) }

// LogHash returns the hash of the event log so far. Two runs with the same calls and the same seed have the same hash.
func (w *World) LogHash() string { return w.log.Hash() }

// Note adds a line of text to the event log, such as a scenario step and its verdict. originator names the source of
// the line.
func (w *World) Note(originator, text string) { w.log.AddStep(w.queue.Now(), originator, text) }

// Events returns the number of events that ran so far.
func (w *World) Events() uint64 { return w.queue.Ran() }

// BeginStep reseeds the random streams for the scenario step with the given text; see schedule.Chance.BeginStep.
func (w *World) BeginStep(text string) {
	w.changes++
	w.chance.BeginStep(text)
}

// Step runs up to n events that are due now, and returns the number that ran.
func (w *World) Step(n int) int {
	for i := range n {
		if !w.queue.Step() {
			return i
		}
	}
	return n
}

// Settle runs events until the agents have no work left, for at most the given virtual time. It extends that limit by
// 5 s if work remains at the end. A limit of at least 5 s is also extended while Pods start or terminate.
//
// It returns an error that lists any unfinished work. The error omits agents that are stopped, or that an injected
// failure may be hindering.
func (w *World) Settle(within time.Duration) error {
	w.checkRouters()
	for _, n := range w.nodeOrder {
		if n.agent != nil {
			loopOf(n.agent).CountDirty()
		}
	}
	// As on real nodes, the limit does not apply to the work that is in progress on a slow machine.
	if err := errors.Join(w.AwaitWork(), w.settleQueue(within), w.AwaitWork()); err != nil {
		return fmt.Errorf("%w; most often dirty: %s", err, w.mostDirtyUnits())
	}
	if w.unsettled() == nil {
		return nil
	}
	// A background event just before the deadline, such as a member timeout, may have caused work that had no time to
	// finish.
	if err := w.queue.Settle(settleGrace); err != nil {
		return fmt.Errorf("%w; most often dirty: %s", err, w.mostDirtyUnits())
	}
	return w.unsettled()
}

// These constants limit how many events may run in one Settle before it counts as a livelock. The limit is the sum of
// two budgets, but at least schedule.Livelock. The first budget is eventsPerPod for each Pod. The second is
// eventsPerObjectAndNode for each pair of an agent and a Pod, Service or node, because each agent receives the changes
// of all these objects.
const (
	eventsPerPod           = 2000
	eventsPerObjectAndNode = 100
)

func (w *World) maxEvents() int {
	pods := kubeletOf(w).Len()
	nodes := len(w.nodeOrder)
	return eventsPerPod*pods + eventsPerObjectAndNode*nodes*(pods+len(w.Kube.List(kube.KindService))+nodes)
}

// settleGrace is the extra virtual time that Settle allows if the agents still have work.
const settleGrace = 5 * time.Second

// unsettled returns an error that lists the unfinished work of all agents, or nil if there is none. It ignores agents
// that an injected failure hinders.
func (w *World) unsettled() error {
	var errs []error
	for _, n := range w.nodeOrder {
		if why := n.unsettled(); why != nil {
			errs = append(errs, why)
		}
	}
	return errors.Join(errs...)
}

// mostDirtyUnits helps to diagnose a livelock. It lists the five units that agents have marked for recomputation most
// often since the last Settle began. A unit is a set of datapath objects that an agent computes together.
func (w *World) mostDirtyUnits() string {
	type count struct {
		who string
		n   int
	}
	var list []count
	for _, n := range w.nodeOrder {
		if n.agent == nil {
			continue
		}
		times := loopOf(n.agent).Stats().DirtyTimes
		for _, u := range slices.Sorted(maps.Keys(times)) {
			list = append(list, count{n.name + " " + u, times[u]})
		}
	}
	slices.SortStableFunc(list, func(a, b count) int { return b.n - a.n })
	var text string
	for i, c := range list {
		if i == 5 {
			break
		}
		text += fmt.Sprintf("%s (%d) ", c.who, c.n)
	}
	return text
}

// Advance moves the virtual clock forward by d, and runs every event that becomes due on the way.
func (w *World) Advance(d time.Duration) error {
	w.checkRouters()
	err := w.queue.Advance(d)
	for _, n := range w.nodeOrder {
		n.ns.Tick()
		n.sw.Tick()
	}
	return err
}

// pump schedules the delivery of the pending watch events of all agents, all Program processes, and the controller.
func (w *World) pump() {
	for _, n := range w.nodeOrder {
		if n.agent != nil && !n.agent.dead {
			n.agent.pump()
		}
		n.process.pump()
	}
	if w.controllerNode != nil && w.controllerNode.agent != nil {
		w.controllerNode.agent.pump()
	}
}

// observe is called for every write to the API server, and logs the write. If a Pod has changed, it wakes the kubelet.
// If a Node has changed, it retries the start of an agent that is waiting for that Node.
func (w *World) observe(e kube.Event) {
	w.log.Add(w.queue.Now(), "api", string(e.Kind), string(e.Type)+" "+e.Key)
	if e.Kind == kube.KindPod {
		w.podChanged(e.Key)
		w.wakeKubelet()
	}
	if n := w.nodes[e.Key]; n != nil && e.Kind == kube.KindNode {
		n.retryStart()
	}
}

// podChanged marks the Pod with the given namespace/name, so that the kubelet syncs it when it next wakes up.
func (w *World) podChanged(key string) {
	if !w.isChanged[key] {
		w.isChanged[key] = true
		w.changedPods = append(w.changedPods, key)
	}
}

// Nodes returns the nodes in the order in which they were added, without removed nodes.
func (w *World) Nodes() []*Node { return w.nodeOrder }

// Node returns the named node, or nil if it has never existed. It also returns a node that RemoveNode has removed; such
// a node is powered off.
func (w *World) Node(name string) *Node { return w.nodes[name] }

// Externals returns the external hosts in the order in which they were added.
func (w *World) Externals() []*External { return w.extOrder }

// External returns an external host by name, nil if there is none.
func (w *World) External(name string) *External { return w.externals[name] }

func mustAddr(s string) netip.Addr { return netip.MustParseAddr(s) }
