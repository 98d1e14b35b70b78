package agent

import (
	"fmt"
	"maps"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/internal/concern"
	"towtank/agent/internal/domains"
	"towtank/agent/internal/notice"
	"towtank/agent/internal/observe"
	"towtank/agent/internal/state"
	"towtank/agent/serviceip"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/internal/plugin/flowcache"
	"towtank/internal/plugin/unit"
)

// Seams is everything that the agent has effects on.
type Seams struct {
	Switch  datapath.Switch
	Host    datapath.Host
	Cluster boundary.Cluster
	IPAM    boundary.IPAM
	Members boundary.Members
	Clock   boundary.Clock
	// Post runs f later on the loop, after what is queued already.
	Post func(f func())
	Log  klog.Logger
	// Decision, if set, is told of the decisions the agent takes, by a stable name.
	Decision func(name string)
	// WatchPeers begins or ends the events of boundary.KindPeerPod. Each beginning brings all Pods and a SyncedEvent;
	// after the end nothing comes. It is needed if the configuration HasPolicies.
	WatchPeers func(on bool)
	// AntreaProtections names the policies and settings of the cluster that Antrea enforces and this agent does not. It
	// calls done on the loop, and is used only on a node that Antrea left. nil: the cluster has none.
	AntreaProtections func(done func(found []string, err error))
	// PacketOut passes a frame through actions of the switch, as if it came from a port. Random returns a number that
	// no Pod can guess. Without both, the agent cannot confirm answers of DNS over TCP, and they allow nothing.
	PacketOut func(port uint32, actions []openflow.Action, frame []byte)
	Random    func() uint32
	// SetReadiness tells all members, including this one, about the node. A member begins as boundary.Recovering. If
	// this is nil, the membership must report all members as ready.
	SetReadiness func(boundary.Readiness)
	// SendHandover sends a message to a member, which may be this node. The message may be lost. Connections survive
	// the move of an Egress IP only with this seam, Connections, PacketOut and Random.
	SendHandover func(node string, m boundary.Handover)
	Connections  datapath.KernelConnections
	// Rejoin, if set, has the membership try its missing peers now, and not only at its next interval.
	Rejoin func()
	// Claim, if set, sends claims and releases to all members, including this one. Without it, agents know the holder
	// of an address only from its status.
	Claim func([]boundary.Claim)
	// Flows, if set, is shared by the agents of a simulated cluster, to save memory.
	Flows *flowcache.Cache
}

// Loop is the agent's one state machine.
type Loop struct {
	env         *tables.Env
	seams       Seams
	state       *state.State
	concerns    []*concern.Concern
	queues      []*queue // of all concerns, by name
	queueByKind map[string]*queue
	guards      guards
	notices     *notice.Sender
	observer    *observe.Observer
	domains     *domains.Domains

	dirty       map[string]bool
	markedKinds map[string]bool // kinds of units that the event being handled has marked, for coverage

	turns   *boundary.Turns
	dumped  bool  // switch and host were read once: what is on the node is known
	readErr error // why they were not read the last time
	dumping bool
	// hasAntreaFlows is set while flows of Antrea's agent forward. They do until everything that is to take their place is
	// rendered: then the ones go and the others come in one Change.
	hasAntreaFlows   bool
	takeoverAllowed  bool // replacing Antrea's flows was found to drop no protection
	takeoverAttempts int  // how often the takeover was held for the current reason
	orphansReleased  bool // the orphans of the last dump were released
	dumpStale        bool // Open vSwitch connected anew during the dump, which has to be made again
	connected        bool // to Open vSwitch
	// restoringSince is since when Open vSwitch is back after a restart; zero: what it lost is there again. hostLater is set
	// until its flows are: then the host is read, too.
	restoringSince   time.Time
	hostDumpDeferred bool
	firstSync        firstSync
	readiness        readiness

	wiring         map[string]bool             // sandbox units with a link op in flight
	change         *change                     // the Change in flight on the datapath lane
	eventsByUnit   map[string][]boundary.Event // the Events of each unit, as last rendered
	eventRefCounts map[boundary.Event]int      // how many units have an Event: it is written when the first one does
	quarantined    map[string]*quarantine
	deleteBackoff  map[datapath.Key]time.Duration // back-off of objects that nobody wants and whose deletion was refused
	pacing         pacing
	auditTimer     boundary.Timer
	auditing       *datapath.Reading // the periodic audit that is under way
	auditDue       bool              // the node is to be read as soon as no Change is in flight
	auditPosted    bool              // an extra audit is about to begin, see auditSoon
	extraAudits    int               // since the last regular audit
	stats          Stats
	dirtySince     map[string]time.Time // when units that are not realised became dirty
}

// New returns a loop that has not started: events may be posted only after Start.
func New(cfg *config.Config, seams Seams) (*Loop, error) {
	cfg.Defaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.HasPolicies() && seams.WatchPeers == nil {
		return nil, fmt.Errorf("networkPolicy %s needs the seam WatchPeers", cfg.NetworkPolicy)
	}
	l := &Loop{
		seams: seams, connected: true, queueByKind: map[string]*queue{}, guards: guards{heldUnits: map[string]bool{}},
		dirty: map[string]bool{}, markedKinds: map[string]bool{}, wiring: map[string]bool{},
		eventsByUnit: map[string][]boundary.Event{}, eventRefCounts: map[boundary.Event]int{}, dirtySince: map[string]time.Time{},
		quarantined: map[string]*quarantine{}, deleteBackoff: map[datapath.Key]time.Duration{},
	}
	l.turns = boundary.NewTurns(seams.Post, l.turn)
	l.stats.Refusals = map[string]uint64{}
	l.stats.UnitTime = map[string]*Histogram{}
	l.stats.ServiceChanges = map[corev1.IPFamily]uint64{corev1.IPv4Protocol: 0, corev1.IPv6Protocol: 0}
	l.stats.EndpointChanges = maps.Clone(l.stats.ServiceChanges)
	l.stats.ServiceTime = map[corev1.IPFamily]*Histogram{corev1.IPv4Protocol: {}, corev1.IPv6Protocol: {}}
	l.env = &tables.Env{
		Tables: tables.New(cfg), Store: datapath.NewStore(),
		Clock: seams.Clock, Cluster: serviceip.Cluster{Cluster: liveReadCluster{seams.Cluster, l}, By: serviceip.Agent},
		IPAM: seams.IPAM, Members: seams.Members,
		Switch: seams.Switch, Host: seams.Host, Log: seams.Log, Decision: seams.Decision,
		Dirty: l.markDirty, Tell: l.apply, Wake: l.turns.Wake,
		IsClean:  func(u string) bool { return !l.dirty[u] },
		Retry:    func(u string) { l.release(u); l.turns.Wake() },
		Restored: func() bool { return l.dumped },
	}
	l.pacing.tokens = pacingBurst
	l.state, l.notices = state.Of(l.env), notice.NewSender(l.env)
	l.state.Flows = seams.Flows
	l.state.Claim = seams.Claim
	l.state.PeersWanted.Follow(func(_ string, _, _, _, wanted bool) { seams.WatchPeers(wanted) })
	if seams.SendHandover != nil && seams.Connections != nil && seams.PacketOut != nil && seams.Random != nil {
		l.state.Handover = &state.HandoverSeams{KernelConnections: seams.Connections, Send: seams.SendHandover,
			PacketOut: seams.PacketOut, Random: seams.Random}
	}
	l.observer = observe.New(l.env)
	concerns := newConcerns(l.env)
	l.domains = domains.New(l.env, domains.Caller{PacketOut: seams.PacketOut, Random: seams.Random})
	for _, c := range append(concerns, l.observer, l.domains) {
		l.concerns = append(l.concerns, concern.Of(c))
		for _, k := range c.Kinds() {
			l.queueByKind[k] = &queue{Kind: unit.KindOf(k), concern: concern.Of(c)}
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

// Start reads what is on the node; Changes wait for that.
func (l *Loop) Start() {
	l.state.Graph.Wake = l.turns.Wake
	l.state.SetFeatures(l.seams.Switch.Features())
	l.readiness.reported = boundary.Recovering
	l.setForwarding(forwardingInterrupted)
	l.readBack()
	l.scheduleAudit()
}

// Stop ends the loop: nothing is rendered or applied any more. What is on the node stays.
func (l *Loop) Stop() {
	l.turns.Stop()
	if l.auditTimer != nil {
		l.auditTimer.Stop()
	}
}

// Leaving returns the event that has the node give up what others take over, such as Egress IPs: the members without
// it. Left reports whether nothing of that is on the node any more.
func (l *Loop) Leaving() boundary.MembersEvent {
	return boundary.MembersEvent{Alive: slices.DeleteFunc(slices.Clone(l.env.Alive),
		func(n string) bool { return n == l.env.Cfg.NodeName }), HashOnly: l.env.HashOnly, Readiness: l.env.Readiness,
		Claims: l.env.Claims, WithoutClaims: l.env.WithoutClaims}
}

// Left reports whether a leaving agent has finished: other nodes answer for all the addresses that they took over.
func (l *Loop) Left() bool {
	return !l.hasSynced() || !slices.ContainsFunc(l.concerns, concern.Holds)
}

// Handle takes one event.
func (l *Loop) Handle(ev any) {
	if l.turns.Stopped() {
		return
	}
	if l.handlePacket(ev) {
		return
	}
	if req, ok := ev.(*boundary.CNIRequest); ok {
		l.handleCNI(req)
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
	l.apply(ev)
	if o, ok := ev.(boundary.ObjectEvent); ok && o.Kind == boundary.KindService {
		svc, _ := o.Object.(*corev1.Service)
		if eg := serviceip.Egress(svc, serviceip.Agent); eg != nil {
			l.apply(boundary.ObjectEvent{Kind: boundary.KindEgress, Key: o.Key, Object: eg})
		} else if l.env.Egresses[o.Key] != nil {
			l.apply(boundary.ObjectEvent{Kind: boundary.KindEgress, Key: o.Key})
		}
	}
	l.turns.Wake()
}

// handleCNI takes a call of the container runtime.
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

// apply records an event in the tables, and tells the concerns of it.
func (l *Loop) apply(ev any) {
	clear(l.markedKinds)
	old := l.env.Apply(ev)
	l.countChange(ev, old)
	for _, c := range l.concerns {
		c.Handle(ev, old)
	}
	l.traceEvent(ev, old)
}

// turn renders the dirty units, tells the concerns which units are realised, and sends off what differs from the node.
func (l *Loop) turn() {
	l.stats.Turns++
	defer l.reportReadiness()
	l.state.Graph.Settle()
	if !l.dumped {
		// What is on the node decides marks and group ids, and which sandboxes there are: nothing is
		// rendered before it was read.
		l.readBack()
		return
	}
	l.advanceFirstSync() // before units are rendered again
	if more := l.render(); more && l.change != nil {
		return // Open vSwitch is busy: the next units first
	}
	l.notifyRealised()
	l.state.Graph.Settle() // what follows from that may want what looks like an orphan
	l.releaseOrphans()
	l.checkRestored()
	l.advanceFirstSync()
	l.dispatch()
	for _, c := range l.concerns {
		c.Advance()
	}
}

// Env returns the loop's tables and Store, for queries: callers only read.
func (l *Loop) Env() *tables.Env { return l.env }
