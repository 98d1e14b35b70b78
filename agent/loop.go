package agent

import (
	"fmt"
	"maps"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/klog/v2"

	"towtank/agent/announce"
	"towtank/agent/boundary"
	"towtank/agent/boundary/routerprobe"
	"towtank/agent/concern"
	"towtank/agent/config"
	"towtank/agent/observe"
	"towtank/agent/pipeline/flowcache"
	"towtank/agent/policies/domains"
	"towtank/agent/serviceip"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/ctscan"
	"towtank/datapath/kubeproxy"
	"towtank/datapath/openflow"
)

// Seams holds the interfaces and callbacks through which the agent reaches the outside world.
type Seams struct {
	Switch  datapath.Switch
	Host    datapath.Host
	Cluster boundary.Cluster
	IPAM    boundary.IPAM
	Members boundary.Members
	Clock   boundary.Clock
	// Post queues f to run on the loop, after the work that is already queued.
	Post func(f func())
	Log  klog.Logger
	// Decision, if set, is called with a stable name for each decision that the agent takes. Tests use it for coverage.
	Decision func(name string)
	// WatchPeers starts or stops the watch for boundary.KindPeerPod. Each start must deliver all Pods and then a
	// SyncedEvent, and no event may follow a stop. It is required if Config.HasPolicies is true.
	WatchPeers func(on bool)
	// WatchPeersIn, if set, is used instead of WatchPeers. It stops and starts watches, so that there is one for the
	// Pods of each given Namespace. The single name "" means all Namespaces. A new watch must deliver the current Pods,
	// the deletions of those that an earlier watch delivered and that are gone, and then a boundary.PeersSyncedEvent
	// (for "", a SyncedEvent). The agent forgets the Pods that no watch covers.
	WatchPeersIn func(namespaces []string)
	// AntreaProtections lists the cluster's policies and settings that Antrea enforces and this agent does not, and
	// calls done on the loop. It is used only when taking over a node from Antrea. If it is nil, the agent assumes that
	// there are none.
	AntreaProtections func(done func(found []string, err error))
	// PacketOut makes the switch apply actions to frame, as if the frame had arrived on port. Random returns a number
	// that no Pod can guess. Unless both are set, the agent cannot confirm DNS replies over TCP, so those replies allow
	// no traffic.
	PacketOut func(port uint32, actions []openflow.Action, frame []byte)
	Random    func() uint32
	// SetReadiness announces this node's readiness to all members, including this one. A member starts as
	// boundary.Recovering. If SetReadiness is nil, the membership must report all members as ready.
	SetReadiness func(boundary.Readiness)
	// SendHandover sends a message to a member, which may be this node. The message may be lost. Connections survive
	// the move of an Egress IP only if SendHandover, Connections, PacketOut and Random are all set.
	SendHandover func(node string, m boundary.Handover)
	Connections  datapath.KernelConnections
	// Rejoin, if set, makes the membership try to join its missing peers now instead of at its next interval.
	Rejoin func()
	// Claim sends claims and releases to all members, including this one.
	Claim func([]boundary.Claim)
	// Flows, if set, is shared by the agents of a simulated cluster, to save memory.
	Flows *flowcache.Cache

	// WatchRouter, if set, probes the routers of pool addresses.
	WatchRouter routerprobe.Watcher
	// KubeProxy, if set, finds and removes the leftovers of kube-proxy for the setting removeKubeProxyRules.
	KubeProxy kubeproxy.Host
	// ScanConntrack, if set, is used instead of the methods DumpConntrack of Switch and Host. Only with it does the
	// agent learn by which device a flow leaves the node.
	ScanConntrack ctscan.Scanner
}

// Loop is the agent's state machine. It turns events into writes to the node and to the API server. It is not safe for
// concurrent use.
type Loop struct {
	env         *concern.Env
	seams       Seams
	concerns    []*concern.Concern
	queues      []*queue // one for each kind of unit, sorted by name
	queueByKind map[string]*queue
	guards      guards
	notices     *announce.Sender
	observer    *observe.Observer
	domains     *domains.Domains

	dirty       map[string]bool
	markedKinds map[string]bool // kinds of units that the current event marked dirty, for traceEvent

	turns   *boundary.Turns
	dumped  bool  // the first dump of the switch and the host has been loaded
	readErr error // why the last dump failed or was not accepted
	dumping bool
	// hasAntreaFlows is set while flows left by Antrea's agent are forwarding traffic. They stay until all units are
	// rendered, and one Change then replaces them.
	hasAntreaFlows   bool
	takeoverAllowed  bool // replacing Antrea's flows has been found to remove no protection
	takeoverAttempts int  // how many checks have blocked the takeover for the current reason
	dumpStale        bool // Open vSwitch reconnected during the dump, so it must be repeated
	connected        bool // the agent is connected to Open vSwitch
	// restoringSince is when Open vSwitch came back from a restart, or zero once its state is restored.
	// hostDumpDeferred is set until its flows are restored; the host is dumped after that.
	restoringSince   time.Time
	hostDumpDeferred bool
	firstSync        firstSync
	readiness        readiness
	conntrackAudit   conntrackAudit
	kubeProxy        kubeProxyCleaner
	// orphanSearches lets the Loop skip a search for orphans that could find nothing new. It has one element for each
	// search since the Store last got new orphans: the kinds of units that were not rendered at that time.
	orphanSearches []unit.KindSet

	wiring         map[string]bool             // sandbox units with a link op in flight
	change         *change                     // the Change in flight on the datapath lane
	eventsByUnit   map[string][]boundary.Event // the Kubernetes Events from each unit's last rendering
	eventRefCounts map[boundary.Event]int      // the number of units that currently render each Event
	quarantined    map[string]*quarantine
	deleteBackoff  map[datapath.Key]time.Duration // the backoff of orphans whose deletion was rejected
	pacing         pacing
	// skippedReleases counts the consecutive Changes that were cut short before they could remove an Egress IP.
	skippedReleases int
	auditTimer      boundary.Timer
	auditing        *datapath.Reading // the running periodic audit, or nil
	auditDue        bool              // a read-back must start as soon as no Change is in flight
	auditPosted     bool              // an extra audit is scheduled; see auditSoon
	extraAudits     int               // the number since the last periodic audit
	stats           Stats
	dirtySince      map[string]time.Time // when each unrealised unit became dirty
}

// New returns a Loop for the given configuration. It fills in the defaults of cfg, and returns an error if cfg is
// invalid, or if policies are on and seams.WatchPeers is nil. Call Start before passing any event to the Loop.
func New(cfg *config.Config, seams Seams) (*Loop, error) {
	cfg.Defaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.HasPolicies() && seams.WatchPeers == nil {
		return nil, fmt.Errorf("networkPolicy %s needs the seam WatchPeers", cfg.NetworkPolicy)
	}
	if seams.ScanConntrack == nil {
		seams.ScanConntrack = ctscan.FromDumps(seams.Switch, seams.Host)
	}
	l := &Loop{
		seams:          seams,
		connected:      true,
		queueByKind:    map[string]*queue{},
		guards:         guards{heldUnits: map[string]bool{}},
		dirty:          map[string]bool{},
		markedKinds:    map[string]bool{},
		wiring:         map[string]bool{},
		eventsByUnit:   map[string][]boundary.Event{},
		eventRefCounts: map[boundary.Event]int{},
		dirtySince:     map[string]time.Time{},
		quarantined:    map[string]*quarantine{},
		deleteBackoff:  map[datapath.Key]time.Duration{},
	}
	l.turns = boundary.NewTurns(seams.Post, l.turn)
	l.stats.Refusals = map[string]uint64{}
	l.stats.UnitTime = map[string]*Histogram{}
	l.stats.ServiceChanges = map[corev1.IPFamily]uint64{corev1.IPv4Protocol: 0, corev1.IPv6Protocol: 0}
	l.stats.EndpointChanges = maps.Clone(l.stats.ServiceChanges)
	l.stats.ServiceTime = map[corev1.IPFamily]*Histogram{corev1.IPv4Protocol: {}, corev1.IPv6Protocol: {}}
	l.env = &concern.Env{
		State: state.New(cfg), Store: datapath.NewStore(),
		Clock: seams.Clock, Cluster: serviceip.Cluster{Cluster: liveReadCluster{seams.Cluster, l}, By: serviceip.Agent},
		IPAM: seams.IPAM, Members: seams.Members,
		Switch: seams.Switch, Host: seams.Host, Log: seams.Log, Decision: seams.Decision,
		Dirty: l.markDirty, Wake: l.turns.Wake,
		IsClean:  func(u string) bool { return !l.dirty[u] },
		Retry:    func(u string) { l.release(u); l.turns.Wake() },
		Restored: func() bool { return l.dumped },
	}
	l.pacing.tokens = pacingBurst
	l.notices = announce.NewSender(l.env)
	l.env.Flows = seams.Flows
	l.env.Claim = seams.Claim
	l.env.PacketOut = seams.PacketOut
	l.env.WatchRouter = seams.WatchRouter
	l.connectPeerWatches()
	if seams.SendHandover != nil && seams.Connections != nil && seams.PacketOut != nil && seams.Random != nil {
		l.env.Handover = &state.HandoverSeams{KernelConnections: seams.Connections, Send: seams.SendHandover,
			PacketOut: seams.PacketOut, Random: seams.Random}
	}
	l.observer = observe.New(l.env)
	concerns := newConcerns(l.env)
	l.domains = domains.New(l.env, domains.Caller{PacketOut: seams.PacketOut, Random: seams.Random})
	for _, c := range append(concerns, l.observer.Concern, l.domains.Concern) {
		l.concerns = append(l.concerns, c)
		for _, k := range c.Kinds() {
			l.queueByKind[k] = &queue{Kind: unit.KindOf(k), concern: c}
		}
	}
	for _, k := range l.Kinds() {
		l.queues = append(l.queues, l.queueByKind[k])
		if l.queueByKind[k].Guard {
			l.guards.queues = append(l.guards.queues, l.queueByKind[k])
		}
	}
	return l, nil
}

// Start begins the first dump of the switch and the host, and schedules the periodic audit. The agent writes nothing to
// the node until that dump is loaded.
func (l *Loop) Start() {
	l.env.Graph.Wake = l.turns.Wake
	l.env.SetFeatures(l.seams.Switch.Features())
	l.readiness.reported = boundary.Recovering
	l.setForwarding(forwardingInterrupted)
	l.conntrackAudit.requestAll() // the previous agent may have died before its audit
	l.readBack()
	l.scheduleAudit()
	l.startKubeProxyCleaner()
}

// Stop stops the loop, which then renders and applies nothing more. The node's configuration stays in place.
func (l *Loop) Stop() {
	l.turns.Stop()
	if l.auditTimer != nil {
		l.auditTimer.Stop()
	}
}

// ShouldLeave reports whether an agent that is stopped now should leave the gossip, and give up its addresses from
// pools. That is so with the setting leaveOnStop. It is also so if Open vSwitch is down, because the node is then
// probably shutting down, and cannot forward until an agent runs again.
func (l *Loop) ShouldLeave() bool {
	return l.env.Cfg.LeaveOnStop || !l.connected
}

// Leaving returns a MembersEvent that lists the live nodes without this node. Passing the event to Handle makes this
// node give up the addresses that other nodes can take over, such as Egress IPs. Use Left to check for completion.
func (l *Loop) Leaving() boundary.MembersEvent {
	e := l.env.Membership
	e.Alive = slices.DeleteFunc(slices.Clone(e.Alive), func(n string) bool { return n == l.env.Cfg.NodeName })
	return e
}

// Left reports whether this node has removed all addresses that other nodes should take over, such as Egress IPs. Poll
// it after passing the event from Leaving to Handle. It also returns true if the agent has not yet received the initial
// state of the cluster and the node.
func (l *Loop) Left() bool {
	return !l.hasSynced() || !slices.ContainsFunc(l.concerns, (*concern.Concern).Holds)
}

// Handle processes one event, such as a boundary.ObjectEvent, a *boundary.CNIRequest or a datapath.LinkEvent. For most
// events, it updates the agent's tables, and passes the event to the parts of the agent that handle Pods, Services and
// so on. The resulting writes to the node follow later. After Stop, Handle does nothing.
func (l *Loop) Handle(ev any) {
	if l.turns.Stopped() {
		return
	}
	if l.handlePacket(ev) {
		return
	}
	if req, ok := ev.(*boundary.CNIRequest); ok {
		l.handleCNI(l.withLoggedReply(req))
		return
	}
	if d, ok := ev.(datapath.DisconnectEvent); ok {
		l.handleSwitchConnection(d)
	}
	if l.isExternalRemoval(ev) {
		l.auditSoon()
	}
	if e, ok := ev.(datapath.LinkEvent); ok {
		l.linkChanged(e)
	}
	l.auditMovedFlows(ev)
	l.logMembers(ev)
	l.reportIsolation(ev)
	l.reportOlderPeers(ev)
	l.apply(ev)
	if o, ok := ev.(boundary.ObjectEvent); ok && o.Kind == boundary.KindService {
		svc, _ := o.Object.(*corev1.Service)
		if eg := serviceip.Egress(svc, serviceip.Agent); eg != nil {
			l.apply(boundary.ObjectEvent{Kind: boundary.KindEgress, Key: o.Key, Object: eg})
		} else if l.env.Egresses.Has(o.Key) {
			l.apply(boundary.ObjectEvent{Kind: boundary.KindEgress, Key: o.Key})
		}
	}
	l.turns.Wake()
}

// handleCNI passes a CNI request to the agent's concerns, the parts that handle Pods, Services and so on. If the
// request is STATUS and the node can serve Pods, handleCNI replies with success itself.
func (l *Loop) handleCNI(req *boundary.CNIRequest) {
	status := req.Verb == boundary.CNIStatus
	if status && l.NotServing() == "" {
		// An ADD may still have to wait for a write, but one failed STATUS makes the Node NotReady.
		req.Reply(boundary.CNIReply{})
		return
	}
	for _, c := range l.concerns {
		c.Handle(req, nil)
	}
	if !status { // STATUS changes nothing
		l.turns.Wake()
	}
}

// apply records an event in the agent's tables. It then passes the event to each concern, the part of the agent that
// handles one feature.
func (l *Loop) apply(ev any) {
	clear(l.markedKinds)
	old := l.env.Apply(ev)
	l.countChange(ev, old)
	for _, c := range l.concerns {
		c.Handle(ev, old)
	}
	l.traceEvent(ev, old)
}

// turn runs one iteration of the loop. It recomputes the desired flows, routes and rules whose inputs have changed, and
// sends the pending writes to the node. In between, it tells the agent's features, such as Pods and Services, which of
// their units of work are now fully installed.
func (l *Loop) turn() {
	l.stats.Turns++
	defer l.reportReadiness()
	l.env.Graph.Settle()
	if !l.dumped {
		// Marks, group IDs and the list of sandboxes are restored from the node, so render nothing before the first
		// dump.
		l.readBack()
		return
	}
	l.advanceFirstSync() // before units are rendered again
	if more := l.render(); more && l.change != nil {
		return // Open vSwitch is busy, so render the next batch first
	}
	l.notifyRealised()
	l.env.Graph.Settle() // the resulting updates may want objects that look like orphans now
	l.releaseOrphans()
	l.checkRestored()
	l.advanceFirstSync()
	l.finishFirstSync()
	l.dispatch()
	l.auditConntrack()
	for _, c := range l.concerns {
		c.Advance()
	}
}

// Env returns the loop's tables and Store, for queries. The caller must not modify them.
func (l *Loop) Env() *concern.Env { return l.env }
