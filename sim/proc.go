package sim

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/state"
	"towtank/datapath"
	"towtank/sim/effects"
	"towtank/sim/kube"
)

// proc is one simulated process of an agent or of the controller. A restart creates a new proc.
type proc struct {
	// auditAwaited is the number of the first audit that can find a manual change, see checkSilentChange.
	auditAwaited uint64
	// addressChangedAt is when World.ChangeNode last replaced the node's address while this process ran, or nil.
	addressChangedAt *time.Duration
	// restored has the conntrack entries that the process has last copied from another node, at the time restoredAt.
	restored   []datapath.OpenConnection
	restoredAt time.Duration

	node *Node
	// loop and inbox are nil for the controller. See opaque.go.
	loop, inbox any
	handle      func(ev any)
	stop        func()
	kinds       []kube.Kind
	stream      *kube.Stream
	peers       []*peerWatch
	lane        string
	dead        bool
	paused      bool
	isStale     bool // the last boundary.WatchesEvent had Stale set
	// hasOpenWatches is set once the events of stream may be delivered.
	hasOpenWatches bool
	// sawSwitch is set once the agent has dumped the switch. Before that, it changes nothing on the host either.
	sawSwitch      bool
	deliveryQueued map[kube.Kind]bool // kinds whose next watch event is already queued
	calls          map[*boundary.CNIRequest]bool
	ports          map[string]datapath.PortEvent // the last event of each port that has a number
	received       *Told                         // all other input that it has received
	// filters keeps stale Pods and Namespaces out of received.
	filters       versionFilters
	pendingEvents int // events from the switch and the kernel that wait in its lane
	// lateDNSReplies counts the pending events that are copies of DNS replies. These must stay in order.
	lateDNSReplies int
	routerWatches  []*routerWatch
	// proxyHealthAddrs are the addresses on which the agent serves kube-proxy's health port.
	proxyHealthAddrs []netip.Addr
}

// agentKinds returns the kinds that an agent watches.
func (w *World) agentKinds() []kube.Kind {
	kinds := kindsOf(boundary.AgentKinds(w.usesEgressGroups()))
	if w.opts.NetworkPolicy != config.PolicyOff {
		kinds = append(kinds, kube.KindClusterNetworkPolicy)
	}
	return kinds
}

func kindsOf(names []string) []kube.Kind {
	kinds := make([]kube.Kind, len(names))
	for i, n := range names {
		kinds[i] = kube.Kind(n)
	}
	return kinds
}

// usesEgressGroups reports whether agents read from EgressGroups which Pods an Egress applies to.
func (w *World) usesEgressGroups() bool { return w.opts.Membership == config.MembershipGroups }

// startAgent starts the node's agent and the world's Program, unless they are running or the node is off. It starts no
// agent if the Program replaces the agents.
//
// Like a real agent, the new agent waits until it reaches the API server, and until its Node object lists addresses
// that the machine has. While it has to wait, startAgent returns without starting it. The simulator calls startAgent
// again when the network, the Node or the addresses change.
func (w *World) startAgent(n *Node) {
	w.startProgram(n)
	if w.programReplacesAgent() {
		w.addPlainRoutes()
		return
	}
	if (n.agent != nil && !n.agent.dead) || !n.up {
		return
	}
	n.awaitsAPI = n.pausedBeforeStart || !w.apiReachable(n.name)
	if n.awaitsAPI {
		return
	}
	if err := n.readNodeConfig(); err != nil {
		n.logger().Error(err, "Cannot configure the node's network yet")
		n.awaitsAPI = true
		n.unconfigured = true
		return
	}
	n.applyEncryptionSetting(false)
	n.tuneConntrack()
	p := newProc(n, w.agentKinds())
	cfg := n.config()
	seams := agent.Seams{
		Switch: switchSeam{p}, Host: hostSeam{p}, Cluster: clusterSeam{p}, IPAM: ipamSeam{p}, Members: membersSeam{p},
		Clock: clockSeam{p}, WatchPeers: p.watchPeers, PacketOut: p.packetOut, Random: p.sequenceNumber,
		Post: func(f func()) { p.post("turn", f) }, Log: n.logger(), Decision: w.decisionHook(),
		SetReadiness: membersSeam{p}.setReadiness, SendHandover: p.sendHandover, Connections: connectionsSeam{p},
		Rejoin: membersSeam{p}.rejoin, Claim: membersSeam{p}.claim, Flows: &w.flows,
		WatchPeersIn: p.namespaceWatchSeam(),
	}
	seams.KubeProxy = kubeProxySeam{p}
	seams.WatchRouter = p.watchRouter
	seams.ScanConntrack = p.scanConntrack
	loop, err := agent.New(cfg, seams)
	if err != nil {
		w.reportProblem(fmt.Sprintf("agent of %s: %v", n.name, err))
		return
	}
	p.loop = loop
	p.inbox = newInbox(n, loop)
	p.handle = loop.Handle
	p.stop = loop.Stop
	p.restartWhenOutdated(cfg)
	n.agent = p
	n.agentStarts++
	n.countLosses()
	p.serveProxyHealth()
	p.resumeLanes()
	w.unsettleGossip()
	p.post("start", func() {
		loop.Start()
		n.sendFacts(func(ev any) {
			if e, ok := ev.(datapath.PortEvent); ok {
				p.updatePortState(e)
			}
			p.received.apply(ev)
			loop.Handle(ev)
		})
		p.watch()
	})
	w.members.Start(n.name, boundary.Recovering)
}

// resumeLanes unblocks the event queues (lanes) of a new process. They are shared with the node's previous process,
// which may have ended while it was paused.
func (p *proc) resumeLanes() {
	q := p.node.world.queue
	q.Hold(p.lane, false)
	for _, k := range p.watchedKinds() {
		q.Hold(p.watchLane(k), false)
	}
}

// newProc returns a process that has no handler and no watches yet.
func newProc(n *Node, kinds []kube.Kind) *proc {
	return &proc{
		node:           n,
		kinds:          kinds,
		lane:           n.name + "/agent",
		deliveryQueued: map[kube.Kind]bool{},
		calls:          map[*boundary.CNIRequest]bool{},
		ports:          map[string]datapath.PortEvent{},
		received:       newTold(),
	}
}

// watch opens the watches of a process.
func (p *proc) watch() {
	w := p.node.world
	stream, err := w.Kube.Watch(p.node.name, p.kinds)
	if err != nil {
		w.reportProblem(fmt.Sprintf("agent of %s: %v", p.node.name, err))
		return
	}
	p.stream = stream
	stream.ReportRestores()
	if p.loop != nil {
		stream.ReportLists(kube.KindPod)
		stream.ReportLists(kube.KindNamespace)
	}
	const manyNodes = 16 // in a larger cluster, nearly all events would be about other nodes' Pods
	ownPodsOnly := w.OwnPodsOnly || len(w.nodeOrder) > manyNodes
	if ownPodsOnly && p.loop != nil && slices.Contains(p.kinds, kube.KindPod) {
		stream.Select(kube.KindPod, func(o runtime.Object) bool { return p.isLocalPod(kube.Event{Object: o}) })
	}
	if !w.apiReachable(p.node.name) {
		stream.Suspend()
	}
	p.reportWatches()
	w.afterStart(p.lane, "watches", func() {
		p.hasOpenWatches = true
		p.pump()
	})
}

// reportWatches tells an agent if its watches have lost the API server or have found it again. An agent does not notice
// a watch that World.Watch holds.
func (p *proc) reportWatches() {
	isStale := !p.node.world.apiReachable(p.node.name)
	if p.loop != nil && isStale != p.isStale {
		p.isStale = isStale
		p.post("watches", func() { p.handle(boundary.WatchesEvent{Stale: isStale}) })
	}
}

// updatePortState records event e as the latest state of a switch port. It returns false if the event tells the agent
// nothing new. Such an event should not be delivered, because a real agent also receives only changes after it
// reconnects to the switch.
func (p *proc) updatePortState(e datapath.PortEvent) bool {
	before, known := p.ports[e.Name]
	if e == before || (e.OFPort == 0 && !known) {
		return false
	}
	if e.OFPort == 0 {
		delete(p.ports, e.Name)
	} else {
		p.ports[e.Name] = e
	}
	return true
}

// sendFacts calls handle with the events that a starting agent receives for its node's ports, links and addresses.
func (n *Node) sendFacts(handle func(any)) {
	for _, st := range n.sw.Ports() {
		if st.OFPort != 0 && st.Port != nil && n.ovsUp {
			handle(datapath.PortEvent{Name: st.Name, OFPort: st.OFPort, Up: st.Up})
		}
	}
	handle(boundary.SyncedEvent{Kind: state.Ports})
	for _, l := range n.ns.Links() {
		handle(datapath.LinkEvent{Name: l.Name(), Up: n.ns.IsRunning(l), Present: true})
		for _, a := range l.Addresses() {
			handle(datapath.AddressEvent{Addr: a.Addr(), Link: l.Name(), Present: true})
		}
	}
	handle(n.ns.Networks())
	if e := n.ns.WireGuard(); e.PublicKey != "" {
		handle(e)
	}
	handle(boundary.SyncedEvent{Kind: state.Links})
	handle(boundary.SyncedEvent{Kind: state.Addresses})
	if !n.ovsUp {
		handle(datapath.DisconnectEvent{})
	}
}

// post queues fn behind the earlier events of the process. fn is skipped if the process has died by then.
func (p *proc) post(label string, fn func()) {
	p.node.world.queue.Post(p.lane, label, func() {
		if !p.dead {
			fn()
		}
	})
}

// read simulates a read from the node, which takes 1 to 2 ms. After that delay, it calls fetchData, which returns a
// callback that delivers the data. That callback is then posted to the agent. lane and label name the event in the
// simulator's queue.
func (p *proc) read(lane, label string, fetchData func() func()) {
	w := p.node.world
	cost := time.Millisecond + time.Duration(w.chance.Order.Int64N(int64(time.Millisecond)))
	w.queue.After(w.beginWork(cost), boundary.Work, p.node.name+"/"+lane, label, func() {
		if !p.dead {
			p.post(label, fetchData())
		}
	})
}

// readConntrack simulates a conntrack dump in the same way as proc.read. Unlike other reads, a dump can be hit by an
// injected fault. Such a fault may kill the agent, or make readConntrack call onError instead of fetchData.
func (p *proc) readConntrack(lane string, fetchData func() func(), onError func(error)) {
	p.read(lane, "dump conntrack", func() func() {
		n := p.node
		switch mode := n.faults.Hit(effects.DumpConntrack); mode {
		case "", effects.Late:
			return fetchData()
		case effects.Die, effects.DieAfter:
			n.world.killAgent(n, "fault at "+effects.DumpConntrack)
			n.world.scheduleRestart(n)
			return func() {}
		default:
			return func() { onError(errFault) }
		}
	})
}

// pump schedules the delivery of the next pending watch event of each kind to the process. Each delivery calls pump
// again, until no event is pending.
func (p *proc) pump() {
	if !p.hasOpenWatches || p.dead {
		return
	}
	for _, k := range p.stream.Pending() {
		p.pumpKind(k)
	}
	if slices.ContainsFunc(p.peers, (*peerWatch).hasEvents) {
		p.pumpKind(boundary.KindPeerPod)
	}
}

func (p *proc) pumpKind(k kube.Kind) {
	if p.deliveryQueued[k] {
		return
	}
	p.deliveryQueued[k] = true
	p.node.world.queue.Post(p.watchLane(k), "watch", func() {
		p.deliveryQueued[k] = false
		if p.dead {
			return
		}
		p.deliver(k)
		p.pump()
	})
}

func (p *proc) watchLane(k kube.Kind) string { return p.node.name + "/watch/" + string(k) }

// deliver passes the next pending watch event of kind k to the process. For the kind Pod, an agent gets only the Pods
// of its own node. It gets the Pods of all nodes under the separate kind boundary.KindPeerPod.
func (p *proc) deliver(k kube.Kind) {
	if k == boundary.KindPeerPod {
		p.deliverPeer()
	} else if e, ok := p.stream.Next(k); ok {
		p.deliverEvent(k, e)
	}
}

func (p *proc) deliverEvent(k kube.Kind, e kube.Event) {
	if e.Type == kube.Synced {
		p.receive(boundary.SyncedEvent{Kind: string(k)})
		return
	}
	if e.Type == kube.Listed {
		p.recordListEnd(k, e.Version)
		p.handle(boundary.ListedEvent{Kind: string(k), Version: e.Version})
		return
	}
	if k == kube.KindPod && p.loop != nil && !p.isLocalPod(e) {
		// The agent's watch selects by node: a Pod that is bound elsewhere is not in it.
		if !p.filters.pods.InWatch(e.Key) {
			return
		}
		e.Type = kube.Deleted
	}
	ev := boundary.ObjectEvent{Kind: string(k), Key: e.Key, Object: e.Object}
	if o, ok := e.Object.(metav1.Object); ok && !e.Tombstone {
		ev.Version = boundary.VersionOf(o)
	}
	if e.Type == kube.Deleted {
		ev.Object = nil
	}
	p.recordWatchEvent(k, e)
	p.handle(ev)
}

// receive adds event ev to the simulator's record of the process's input (see Told), and passes the event to the
// process. Watch events about API objects go through deliver instead.
func (p *proc) receive(ev any) {
	p.record(ev)
	p.handle(ev)
}

// killAgent ends the agent of node n at once, as SIGKILL does. The agent's pending operations are never performed. The
// reason is written to the event log.
func (w *World) killAgent(n *Node, reason string) {
	n.awaitsAPI = false
	n.pausedBeforeStart = false
	p := n.agent
	if p == nil || p.dead {
		return
	}
	w.log.Add(w.queue.Now(), "agent", n.name, "killed: "+reason)
	w.endAgent(p)
	w.members.Stop(n.name, false)
}

// leaveTime is how long a stopping agent may take to hand its addresses over. agent/shell/daemon uses the same value.
const leaveTime = 2 * time.Second

// leave does what the agent of node n does on SIGTERM before it stops. It runs events until a move of addresses away
// from the node has finished. If agent.Loop.ShouldLeave says so, the agent then leaves the gossip membership, and
// events run until it has given up all addresses. Each wait takes at most leaveTime. leave does nothing for the
// controller, or for a dead or paused agent.
func (w *World) leave(n *Node) error {
	p := n.agent
	if n == w.controllerNode || p == nil || p.dead || p.paused {
		return nil
	}
	// The signal arrives after the events of a switch that has already stopped.
	isSignalled := n.ovsUp
	if !isSignalled {
		p.post("signal", func() { isSignalled = true })
	}
	err := w.queue.Until(leaveTime, func() bool { return p.dead || (isSignalled && loopOf(p).Left()) })
	if err != nil || p.dead || !loopOf(p).ShouldLeave() {
		return err
	}
	w.members.Stop(n.name, true)
	delivered := false
	p.post("members", func() { // after any member events that are already queued
		p.receive(loopOf(p).Leaving())
		delivered = true
	})
	return w.queue.Until(leaveTime, func() bool { return p.dead || (delivered && loopOf(p).Left()) })
}

// stopAgent shuts an agent down cleanly. It does not tell the other agents; call World.leave first for that.
func (w *World) stopAgent(n *Node) {
	n.awaitsAPI = false
	n.pausedBeforeStart = false
	p := n.agent
	if p == nil || p.dead {
		return
	}
	w.log.Add(w.queue.Now(), "agent", n.name, "stopped")
	p.stop()
	w.members.Stop(n.name, false)
	w.endAgent(p)
}

func (w *World) endAgent(p *proc) {
	p.node.EnforcesEncryption() // update n.encryption.ready, which needs a live agent
	p.dead = true
	w.unsettleGossip()
	w.queue.Drop(p.lane)
	for _, k := range p.watchedKinds() {
		w.queue.Drop(p.watchLane(k))
	}
	for _, s := range p.streams() {
		s.Stop()
	}
	if p.node.ns != nil {
		p.node.ns.CloseHealth()
		p.setProxyHealthHandler(nil)
		w.sampleSoon(p.node) // the ports may be open again before the next regular health check
	}
	containerRuntime{w}.connectionLost(p)
}

// pauseAgent pauses or resumes an agent, as SIGSTOP and SIGCONT do. A paused agent keeps its memory and sockets.
func (w *World) pauseAgent(n *Node, paused bool) {
	if n.awaitsAPI {
		n.pausedBeforeStart = paused
		w.startAgent(n)
		return
	}
	p := n.agent
	if p == nil || p.dead || p.paused == paused {
		return
	}
	p.paused = paused
	if paused {
		n.pauses++
	}
	if n.ns != nil { // the controller has no namespace
		n.ns.PauseHealth(paused)
	}
	w.queue.Hold(p.lane, paused)
	for _, k := range p.watchedKinds() {
		w.queue.Hold(p.watchLane(k), paused)
	}
	w.unsettleGossip()
	w.members.Changed()
}

// clockSeam implements boundary.Clock for one process. Its time is the world's virtual time plus the node's clock skew.
type clockSeam struct{ p *proc }

func (c clockSeam) Now() time.Time {
	return c.p.node.world.queue.Now().Add(time.Duration(c.p.node.skew))
}

func (c clockSeam) AfterFunc(d time.Duration, class boundary.TimerClass, f func()) boundary.Timer {
	p := c.p
	return p.node.world.queue.After(d, class, p.lane, "timer", func() {
		if !p.dead {
			f()
		}
	})
}
