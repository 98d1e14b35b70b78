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
	"towtank/internal/plugin/flowcache"
	"towtank/sim/dns"
	"towtank/sim/fabric"
	"towtank/sim/gossip"
	"towtank/sim/host"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
	"towtank/sim/ovs"
	"towtank/sim/packet"
	"towtank/sim/schedule"
)

// Options is what a world is made with. A field that is zero gets its default.
type Options struct {
	Seed                 uint64
	V4, V6               bool   // families; neither: IPv4
	Traffic              string // encap, noEncap, hybrid
	Tunnel               string // geneve, vxlan
	Datapath             string // netdev (default), in userspace; or system, the kernel's
	KeepsPorts           bool   // see datapath.Features
	PlainUplinks         bool   // uplinks are in no bridge of Open vSwitch: with netdev nothing leaves by tunnels
	NoProxyAll           bool
	NoProxyLoadBalancers bool
	MaxEgressIPsPerNode  int // default 255; -1 for none
	NoFailback           bool
	StrictEgress         bool
	HostRulesFirst       bool
	FastPath             bool
	UntrackedGossip      bool
	NoLeaveOnStop        bool
	NoTuneConntrack      bool
	SkipServices         []string
	LoadBalancerMode     string
	NodePortAddresses    []netip.Prefix
	ExceptCIDRs          []netip.Prefix
	OnLink               []netip.Prefix // networks on the nodes' link, besides their subnets
	PodCIDRSize          int            // IPv4; IPv6 is always /64
	SecondNIC            bool
	Functions            int // virtual functions of a card, see Function
	ServiceCIDRs         []netip.Prefix
	NodePorts            [2]uint16 // the first and the last that a Service may ask for
	Membership           string
	NetworkPolicy        string         // default enforce
	FlowLog              string         // with all, the nodes always record allowed connections
	Encryption           string         // the setting with which nodes begin; it needs the datapath system
	ClusterCIDRs         []netip.Prefix // see ClusterCIDRsWith
	Resolvers            []string
	MinDomainTTL         time.Duration
	ResolveNames         bool
	MemberTimeout        time.Duration
	MemberRejoin         time.Duration
	AuditEvery           time.Duration
	Thresholds           config.Thresholds
	// Dirty has every node boot with what other software has left on it, see Dirt.
	Dirty bool
	// LogTo, if set, gets every line of the event log.
	LogTo io.Writer
	// AgentLog, if set, gets what the agents and the controller log.
	AgentLog func(LogEntry)
	// NewSwitch makes the switch of a node; nil: the model. Only the model can take packets back: see CanPeek.
	NewSwitch func(node string, c ovs.Config) (Switch, error)
	// RestartAfterDeath, if positive, is how long after a fault has killed an agent it is started again.
	RestartAfterDeath time.Duration
}

func (o *Options) defaults() {
	if !o.V4 && !o.V6 {
		o.V4 = true
	}
	set(&o.Traffic, "encap")
	set(&o.Tunnel, "geneve")
	set(&o.Datapath, "netdev")
	set(&o.LoadBalancerMode, "nat")
	set(&o.Membership, "local")
	set(&o.NetworkPolicy, "enforce")
	set(&o.MaxEgressIPsPerNode, 255)
	set(&o.PodCIDRSize, 24)
	set(&o.MemberTimeout, 15*time.Second)
	set(&o.MemberRejoin, 60*time.Second)
	set(&o.AuditEvery, 60*time.Second)
	if len(o.ServiceCIDRs) == 0 {
		o.ServiceCIDRs = []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16"), netip.MustParsePrefix("fd00:96::/112")}
	}
}

func set[T comparable](p *T, v T) {
	var zero T
	if *p == zero {
		*p = v
	}
}

// epoch is when every world begins.
var epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

var errConflict = apierrors.NewConflict(schema.GroupResource{Group: "crd.antrea.io", Resource: "egresses"}, "",
	errors.New("the object has been modified (a fault of the scenario)"))

// World is one simulated cluster and what is around it. It is for one goroutine.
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
	kubelet  any // see hidden.go
	batching sliceBatching
	// kubeletWoken is set while the kubelet is about to look at changedPods.
	kubeletWoken bool

	nodes      map[string]*Node
	nodeOrder  []*Node // without those that were removed
	externals  map[string]*External
	extOrder   []*External
	nets       map[string]*network
	namespaces map[string]*host.Netns // by name: those of containers
	control    *Node                  // the machine of the pool allocation

	machinesMade int // counts the nodes that there have been

	program *Program // see SetProgram

	gossipSettlesAt time.Time
	lastNetwork     time.Time // when a partition, or its end, last changed who reaches whom
	partition       *partition
	tracer          *tracer
	capture         *capture
	traffic         *traffic
	streams         []*Stream
	changes         uint64 // counts effects, steps and closed ports: what may change the fate of a packet
	inBeat          bool   // the streams are sending: what they cause must not make them send again
	// OwnPodsOnly, if set before there are nodes, spares agents' watches the events of other nodes' Pods, which they
	// ignore. A run is faster then, and takes its events in another order.
	OwnPodsOnly bool
	// AfterEffect, if set, is called after every effect of any agent and every answer to an ADD, to check what must
	// hold at every moment.
	AfterEffect func()
	// OnFrame, if set, sees every frame that a machine sends on the fabric. It must neither keep nor
	// change it.
	OnFrame func(from string, p *packet.Packet)
	// OnUnauthenticated, if set, sees every packet that is marked as Unauthenticated as it leaves the switch.
	OnUnauthenticated func(n *Node, p *packet.Packet)
	// OnDecision, if set, is told of the decisions that agents take, by stable names.
	OnDecision func(name string)
	// OnArrival, if set, is told of each new connection whose first packet came to a Pod or a machine, whether it is
	// answered or not: of its source and destination there. One with a port of the client's choice may not be new.
	OnArrival func(f Flow, source netip.Addr, at netip.AddrPort)
	// OnAnswer, if set, is told of each reply of DNS that has reached its client, see Ask.
	OnAnswer func(f Flow, x dns.Exchange, r Result)
	// Zone is what all servers answer if an agent looks up a name. OnQuery, if set, is told of each such query.
	Zone    dns.Zone
	OnQuery func(n *Node, client, resolver netip.Addr, x dns.Exchange)
	// BeforeEffect, if set, is called before a write of an agent takes effect.
	BeforeEffect func(n *Node)
	// OnProgramWrite, if set, gets each write of a Program to a node, and has to call it.
	OnProgramWrite func(n *Node, write func() error) error
	// BeforeTold, if set, is called before the agent of a node hears of an event, a CNI request, or an object that it
	// has asked for.
	BeforeTold  func(n *Node, ev any)
	problems    []string                 // what went wrong inside the model itself
	changedPods []string                 // Pods that the kubelet is to look at, in the order in which they changed
	isChanged   map[string]bool          // the same Pods
	onNode      map[string][]func(*Node) // by node: what to do once it exists
	peek        *peeking                 // of the Peek in progress
	branched    uint64                   // the event before which Branches last had the machines tick
	peekPort    int                      // the last source port of a probe within a Peek, counted from peekPortFirst
	tampered    []string                 // see Tampered
	unused      []string                 // faults that EndFaults ended before they had hit
	// resolving is the tunnel neighbour that a switch is asking for.
	resolving netip.Addr
}

// New returns a world without nodes.
func New(opts Options) (*World, error) {
	opts.defaults()
	if opts.Encryption != "" {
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
	w.queue.Limit = w.mostEvents
	w.log = schedule.NewLog(epoch, opts.LogTo)
	w.queue.OnEvent = func(lane, label string) { w.log.Add(w.queue.Now(), "event", lane, label) }
	w.packets = &packet.Queue{OnLoop: func(err error) { w.problem(err.Error()) }}
	w.traffic = newTraffic(w)
	w.packets.OnStop = w.traffic.lost
	w.fabric = fabric.New(fabric.Config{
		Rand: w.chance.Network, Queue: w.packets, OnFrame: w.onFrame, Owner: w.tunnelPeer,
		OnUnicast: w.traffic.crossed, SwitchDown: w.uplinkDown,
	})
	w.members = newMembers(w)
	w.kubelet = kubelet.New[*host.Netns](containers{w})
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

// decision is what agents tell their decisions to: nil if nobody listens.
func (w *World) decision() func(string) {
	if w.OnDecision == nil {
		return nil
	}
	return func(name string) { w.OnDecision(name) }
}

// problem notes something that went wrong inside the model: it fails the run.
func (w *World) problem(text string) {
	w.problems = append(w.problems, text)
	w.log.Add(w.queue.Now(), "problem", "world", text)
}

// Problems returns what went wrong inside the model itself, and forgets it.
func (w *World) Problems() []string {
	p := w.problems
	w.problems = nil
	return p
}

// kernel reports whether nodes have the kernel's datapath.
func (w *World) kernel() bool { return w.opts.Datapath == "system" }

// Options returns the options with defaults.
func (w *World) Options() Options { return w.opts }

// Now returns the virtual time since the world began.
func (w *World) Now() time.Duration { return w.queue.Now().Sub(epoch) }

// LogHash returns the hash of everything that happened so far.
func (w *World) LogHash() string { return w.log.Hash() }

// Note writes a line of the caller to the log: a step and its verdict.
func (w *World) Note(who, what string) { w.log.Add(w.queue.Now(), "step", who, what) }

// Events returns the number of events that ran so far.
func (w *World) Events() uint64 { return w.queue.Ran() }

// BeginStep begins the random streams anew for a step of a scenario; see schedule.Chance.
func (w *World) BeginStep(text string) {
	w.changes++
	w.chance.BeginStep(text)
}

// Step runs n events; it returns how many there were to run.
func (w *World) Step(n int) int {
	for i := range n {
		if !w.queue.Step() {
			return i
		}
	}
	return n
}

// Settle runs what is due and the work that follows, for at most within. The error names what is not settled by then,
// unless a fault of the scenario explains it.
func (w *World) Settle(within time.Duration) error {
	for _, n := range w.nodeOrder {
		if n.agent != nil {
			loopOf(n.agent).CountDirty()
		}
	}
	if err := w.settleQueue(within); err != nil {
		return fmt.Errorf("%w; most often dirty: %s", err, w.busiest())
	}
	if w.unsettled() == nil {
		return nil
	}
	// A background event just before the end, such as a member that is missed, may have given work that had no time.
	if err := w.queue.Settle(settleGrace); err != nil {
		return fmt.Errorf("%w; most often dirty: %s", err, w.busiest())
	}
	return w.unsettled()
}

// How many events there may be in a settle before that is called a livelock: for each Pod, and for each Pod, Service
// and node on every node, which hears of all their changes.
const (
	eventsOfPod  = 2000
	eventsOnNode = 100
)

func (w *World) mostEvents() int {
	pods, nodes := kubeletOf(w).Len(), len(w.nodeOrder)
	return eventsOfPod*pods + eventsOnNode*nodes*(pods+len(w.Kube.List(kube.KindService))+nodes)
}

// settleGrace is how much longer a world that did not settle in time may take.
const settleGrace = 5 * time.Second

// unsettled names what is not settled, unless a fault of the scenario explains it.
func (w *World) unsettled() error {
	var errs []error
	for _, n := range w.nodeOrder {
		if why := n.unsettled(); why != nil {
			errs = append(errs, why)
		}
	}
	return errors.Join(errs...)
}

// busiest names the units that were dirty most often since the last Settle began.
func (w *World) busiest() string {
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

// Advance lets virtual time pass.
func (w *World) Advance(d time.Duration) error {
	err := w.queue.Advance(d)
	for _, n := range w.nodeOrder {
		n.ns.Tick()
		n.sw.Tick()
	}
	return err
}

// pump delivers the events that wait on the watches of all agents and the controller.
func (w *World) pump() {
	for _, n := range w.nodeOrder {
		if n.agent != nil && !n.agent.dead {
			n.agent.pump()
		}
		n.process.pump()
	}
	if w.control != nil && w.control.agent != nil {
		w.control.agent.pump()
	}
}

// observe sees every write to the API.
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

// podChanged notes a Pod for the kubelet to look at.
func (w *World) podChanged(key string) {
	if !w.isChanged[key] {
		w.isChanged[key] = true
		w.changedPods = append(w.changedPods, key)
	}
}

// Nodes returns the nodes in the order in which they were made.
func (w *World) Nodes() []*Node { return w.nodeOrder }

// Node returns a node by name, nil if there has never been one. A node that was removed is off.
func (w *World) Node(name string) *Node { return w.nodes[name] }

// Externals returns the external hosts in the order in which they were made.
func (w *World) Externals() []*External { return w.extOrder }

// External returns an external host by name, nil if there is none.
func (w *World) External(name string) *External { return w.externals[name] }

func mustAddr(s string) netip.Addr { return netip.MustParseAddr(s) }
