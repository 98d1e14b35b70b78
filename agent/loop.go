// Package agent is the node agent, as a state machine. An event marks units dirty: a unit is what is rendered and
// applied together, such as a Service port or the interface of a container. A turn renders the dirty units to objects,
// and sends off the difference between wanted and known objects as a Change, in stages.
//
// The agent has no goroutine, clock or I/O of its own: the shell around it (the simulator, or the production process)
// calls Handle with events and runs what it posts, one at a time. docs/architecture.md has the picture.
package agent

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/internal/holding"
	"towtank/agent/pipeline"
	"towtank/agent/serviceip"
	"towtank/agent/tables"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/openflow"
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
}

// Loop is the agent's one state machine.
type Loop struct {
	env      *tables.Env
	seams    Seams
	concerns []tables.Concern
	byKind   map[string]tables.Concern // by the kind of unit that they render
	kinds    []string                  // the kinds of units of all concerns, in their order

	dirty  map[string]bool
	marked map[string]bool     // kinds of units that the event being handled has marked, for coverage
	queues map[string][]string // dirty units by kind
	whole  map[string]bool     // kinds whose first units are all rendered: from then on, all go in one Change

	turns   *boundary.Turns
	dumped  bool  // switch and host were read once: what is on the node is known
	unread  error // why they were not read the last time
	dumping bool
	// inherited is set while flows of Antrea's agent forward. They do until everything that is to take their place is
	// rendered: then the ones go and the others come in one Change.
	inherited bool
	reread    bool // Open vSwitch connected anew during the dump, which has to be made again
	connected bool // to Open vSwitch
	// restoring is since when Open vSwitch is back after a restart; zero: what it lost is there again. hostLater is set
	// until its flows are: then the host is read, too.
	restoring time.Time
	hostLater bool

	wiring      map[string]bool             // sandbox units with a link op in flight
	change      *change                     // the Change in flight on the datapath lane
	says        map[string][]boundary.Event // the Events of each unit, as last rendered
	said        map[boundary.Event]int      // how many units have an Event: it is written when the first one does
	quarantined map[string]*quarantine
	stuck       map[datapath.Key]time.Duration // back-off of objects that nobody wants and whose deletion was refused
	pacing      pacing
	audit       boundary.Timer
	auditDue    bool // the node is to be read as soon as no Change is in flight
	auditPosted bool // an extra audit is about to begin, see auditSoon
	extraAudits int  // since the last regular audit
	stats       Stats
	since       map[string]time.Time // when units that are not realised became dirty
}

// Stats counts what the loop did, for metrics and benchmarks. The maps are the loop's own: callers only read them.
type Stats struct {
	Turns, Renders, Changes, Ops uint64
	DirtyTimes                   map[string]int    // since the last call of CountDirty; nil before the first
	Refusals                     map[string]uint64 // of units, by kind
	Audits                       uint64            // how often the node was read
	Repairs                      uint64            // objects that somebody else had changed or removed, found by audits
	Orphans                      uint64            // objects that were deleted because nobody wants them
	// ChangeTime is from when a Change is sent off until its last stage is answered; UnitTime by kind from when
	// a unit is marked dirty until everything that it wants is there.
	ChangeTime Histogram
	UnitTime   map[string]*Histogram
	// ServiceChanges and EndpointChanges are what the API told of Services and EndpointSlices, ServiceTime is the
	// UnitTime of Service ports; each by IP family.
	ServiceChanges, EndpointChanges map[corev1.IPFamily]uint64
	ServiceTime                     map[corev1.IPFamily]*Histogram
}

// quarantine keeps a refused unit out of Changes until its back-off ends.
type quarantine struct {
	err      error
	delay    time.Duration
	until    time.Time
	timer    boundary.Timer
	released bool
	refused  map[datapath.Key]bool
	logged   map[string]bool // reasons
}

// Back-off of a refused unit (seed behaviour EG-01).
const (
	backoffMin = 5 * time.Second
	backoffMax = 300 * time.Second
)

// wiringLimit is the number of links that are made or removed at once.
const wiringLimit = 8

// New returns a loop that has not started: events may be posted only after Start.
func New(cfg *config.Config, seams Seams) (*Loop, error) {
	cfg.Defaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	l := &Loop{
		seams: seams, connected: true, byKind: map[string]tables.Concern{},
		dirty: map[string]bool{}, marked: map[string]bool{}, queues: map[string][]string{},
		whole: map[string]bool{}, wiring: map[string]bool{},
		says: map[string][]boundary.Event{}, said: map[boundary.Event]int{}, since: map[string]time.Time{},
		quarantined: map[string]*quarantine{}, stuck: map[datapath.Key]time.Duration{},
	}
	l.turns = boundary.NewTurns(seams.Post, l.turn)
	l.stats.Refusals, l.stats.UnitTime = map[string]uint64{}, map[string]*Histogram{}
	l.stats.ServiceChanges = map[corev1.IPFamily]uint64{corev1.IPv4Protocol: 0, corev1.IPv6Protocol: 0}
	l.stats.EndpointChanges = maps.Clone(l.stats.ServiceChanges)
	l.stats.ServiceTime = map[corev1.IPFamily]*Histogram{corev1.IPv4Protocol: {}, corev1.IPv6Protocol: {}}
	l.env = &tables.Env{
		Tables: tables.New(cfg), Store: datapath.NewStore(),
		Clock: seams.Clock, Cluster: serviceip.Cluster{Cluster: seams.Cluster, By: serviceip.Agent}, IPAM: seams.IPAM, Members: seams.Members,
		Switch: seams.Switch, Host: seams.Host, Log: seams.Log, Decision: seams.Decision,
		Dirty: l.markDirty, Tell: l.apply, Wake: l.turns.Wake,
		IsClean:  func(u string) bool { return !l.dirty[u] },
		Retry:    func(u string) { l.release(u); l.turns.Wake() },
		Restored: func() bool { return l.dumped },
	}
	l.pacing.tokens = pacingBurst
	for _, c := range newConcerns(l.env) {
		l.concerns = append(l.concerns, c)
		for _, k := range c.Kinds() {
			l.byKind[k] = c
			l.kinds = append(l.kinds, k)
		}
	}
	return l, nil
}

// Start reads what is on the node; Changes wait for that.
func (l *Loop) Start() {
	l.env.Features = l.seams.Switch.Features()
	l.readBack()
	l.armAudit()
}

// Stop ends the loop: nothing is rendered or applied any more. What is on the node stays.
func (l *Loop) Stop() {
	l.turns.Stop()
	if l.audit != nil {
		l.audit.Stop()
	}
}

// Leaving returns the event that has the node give up what others take over, such as Egress IPs: the members without
// it. Left reports whether nothing of that is on the node any more.
func (l *Loop) Leaving() boundary.MembersEvent {
	return boundary.MembersEvent{Alive: slices.DeleteFunc(slices.Clone(l.env.Alive),
		func(n string) bool { return n == l.env.Cfg.NodeName })}
}

// Left reports whether an agent that leaves may end: others answer for all that they took over.
func (l *Loop) Left() bool {
	return !l.heard() || !slices.ContainsFunc(l.concerns, func(c tables.Concern) bool {
		h, ok := c.(interface{ Holds() bool })
		return ok && h.Holds()
	})
}

// Handle takes one event.
func (l *Loop) Handle(ev any) {
	if l.turns.Stopped() {
		return
	}
	if req, ok := ev.(*boundary.CNIRequest); ok {
		for _, c := range l.concerns {
			if h, ok := c.(interface{ HandleCNI(*boundary.CNIRequest) }); ok {
				h.HandleCNI(req)
			}
		}
		l.turns.Wake()
		return
	}
	if d, ok := ev.(datapath.DisconnectEvent); ok {
		l.connection(d)
	}
	if l.takenAway(ev) {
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

// apply records an event in the tables, and tells the concerns of it.
func (l *Loop) apply(ev any) {
	switch ev.(type) {
	case datapath.AddressEvent, holding.Wanted:
		l.pacing.urgent = true
	}
	old := l.env.Apply(ev)
	l.countChange(ev, old)
	clear(l.marked)
	for _, c := range l.concerns {
		c.Handle(ev, old)
	}
	l.decided(ev, old)
}

// countChange counts, for the metrics, what the API tells of Services and their endpoints.
func (l *Loop) countChange(ev any, old runtime.Object) {
	e, ok := ev.(boundary.ObjectEvent)
	if !ok {
		return
	}
	if e.Object != nil {
		old = e.Object // else it is gone
	}
	switch o := old.(type) {
	case *corev1.Service:
		for _, family := range o.Spec.IPFamilies {
			l.stats.ServiceChanges[family]++
		}
	case *discoveryv1.EndpointSlice:
		if o.AddressType != discoveryv1.AddressTypeFQDN {
			l.stats.EndpointChanges[corev1.IPFamily(o.AddressType)]++
		}
	}
}

// takenAway reports whether an event says that somebody else removed an object of ours, or set its link down: it is
// gone though it is wanted and was there, or is being made. What the agent removes itself is not wanted any more by
// then.
func (l *Loop) takenAway(ev any) bool {
	wanted := l.env.Store.Placed
	switch t := ev.(type) {
	case datapath.GoneEvent:
		return t.Key.Name == "" || wanted(t.Key)
	case datapath.AddressEvent:
		// The event has no prefix length, the key has.
		for bits := 0; !t.Present && bits <= t.Addr.BitLen(); bits++ {
			if wanted(host.Address{Prefix: netip.PrefixFrom(t.Addr, bits), Link: t.Link}.Key()) {
				return true
			}
		}
	case datapath.LinkEvent:
		// Routes go with a link that is set down, if only for a moment: Open vSwitch does that to set an address.
		down := l.connected && !t.Up && l.env.Links[t.Name].Up
		if l.env.AllSynced(tables.FactLinks) && t.Name == l.env.Cfg.Uplink && t.Up && !l.env.Links[t.Name].Up {
			return true // the kernel tells of none of the routes that went, and takes them back only now
		}
		return (!t.Present || down) && wanted(host.Link{Name: t.Name}.Key())
	case datapath.PortEvent:
		return l.connected && t.OFPort == 0 && l.env.Ports[t.Name].OFPort != 0 &&
			wanted(datapath.Key{Kind: datapath.KindPort, Name: t.Name})
	}
	return false
}

// An extra audit follows soon after somebody took something away. Between two regular audits there are at most
// extraAuditsMost, so that somebody who removes a thing again and again does not keep the agent busy.
const (
	auditSoonAfter  = 50 * time.Millisecond
	extraAuditsMost = 20
)

// auditSoon has the whole node read after a moment, not only the object that an event names: other things went with it,
// as a route goes with its address, and what is removed in that moment is found as well.
func (l *Loop) auditSoon() {
	if l.auditPosted || l.extraAudits >= extraAuditsMost {
		return
	}
	l.auditPosted = true
	l.extraAudits++
	l.seams.Clock.AfterFunc(auditSoonAfter, boundary.Work, func() {
		l.auditPosted = false
		if !l.turns.Stopped() {
			l.Audit()
		}
	})
}

// connection handles that Open vSwitch has gone or come back. What it had may be lost: everything on it counts as not
// known until it is read.
func (l *Loop) connection(d datapath.DisconnectEvent) {
	l.connected = d.Connected
	if l.change != nil {
		l.change.broken = true // its later stages were planned for what was on the switch before
	}
	if !d.Connected {
		return
	}
	l.reread = true // a dump under way may show what was on the switch before
	// The host is read, too: its routes went if Open vSwitch made the gateway port anew. That takes longer than to
	// write all flows, and until those are there nothing is forwarded.
	if d.Restarted {
		l.restoring, l.hostLater = l.seams.Clock.Now(), true
	} else {
		l.auditDue = true
	}
	if now := l.seams.Switch.Features(); now != l.env.Features {
		l.env.Features = now // another version came up
		for _, u := range l.env.Store.Units() {
			l.markDirty(u)
		}
	}
	// The fresh dump leads to one bundle with everything that is missing, so that no half pipeline forwards.
	l.env.Store.Forget(datapath.OnSwitch)
	l.env.Store.Forget(datapath.IsEffect)
	for _, u := range slices.Sorted(maps.Keys(l.quarantined)) {
		l.release(u)
	}
	l.turns.Wake()
}

func unitKind(unit string) string {
	k, _, _ := strings.Cut(unit, "/")
	return k
}

func (l *Loop) markDirty(unit string) {
	if l.stats.DirtyTimes != nil {
		l.stats.DirtyTimes[unit]++
	}
	if !l.dirty[unit] {
		l.dirty[unit] = true
		k := unitKind(unit)
		l.queues[k] = append(l.queues[k], unit)
		if _, ok := l.since[unit]; !ok {
			l.since[unit] = l.seams.Clock.Now()
		}
	}
	l.turns.Wake()
}

// turn renders the dirty units, tells the concerns which units are realised, and sends off what differs from the node.
func (l *Loop) turn() {
	l.stats.Turns++
	if !l.dumped {
		// What is on the node decides marks and group ids, and which sandboxes there are: nothing is
		// rendered before it was read.
		l.readBack()
		return
	}
	for _, c := range l.concerns {
		if p, ok := c.(interface{ Prepare() }); ok {
			p.Prepare()
		}
	}
	if more := l.render(); more && l.change != nil {
		return // Open vSwitch is busy: the next units first
	}
	l.tellRealised()
	l.releaseOrphans()
	l.restored()
	l.dispatch()
	for _, c := range l.concerns {
		if a, ok := c.(interface{ Advance() }); ok {
			a.Advance()
		}
	}
	if l.env.Marks.Retry() {
		l.turns.Wake()
	}
}

// restored says, once after each restart of Open vSwitch, that all that the node wants is on it again. What was refused
// is not waited for.
func (l *Loop) restored() {
	if l.restoring.IsZero() || !l.connected || l.reread || l.dumping || l.change != nil || len(l.queues) > 0 ||
		!l.heard() {
		return
	}
	if l.env.Store.PendingCount() > 0 {
		for _, u := range l.env.Store.Units() {
			if !l.env.Store.Realised(u) && l.quarantined[u] == nil {
				return
			}
		}
	}
	if l.hostLater {
		l.hostLater, l.auditDue = false, true
		return
	}
	message := fmt.Sprintf("Open vSwitch was restarted: %d Pods and all else have their flows again, %s after it came back",
		len(l.env.Sandboxes), l.seams.Clock.Now().Sub(l.restoring).Round(time.Millisecond))
	l.restoring = time.Time{}
	l.env.Log.Info(message)
	l.env.Cluster.Record(boundary.Ref{Kind: "Node", Name: l.env.Cfg.NodeName}, "Normal", "FlowsRestored", message)
}

// render renders the dirty units of every kind whose sources were heard. The others wait, untouched:
// what arrives until then costs nothing. It returns whether it left some for the next turn.
func (l *Loop) render() (more bool) {
	if len(l.queues) == 0 {
		return false
	}
	for _, kind := range slices.Sorted(maps.Keys(l.queues)) {
		c := l.byKind[kind]
		if c == nil {
			delete(l.queues, kind)
			continue
		}
		if !c.Ready(kind) || (kind == pacedKind && !l.pacing.admit(l)) {
			continue
		}
		// Sorted, so that the order in which units were marked does not matter.
		queue := l.queues[kind]
		slices.Sort(queue)
		if delete(l.queues, kind); !l.whole[kind] && len(queue) > firstPortion {
			l.queues[kind], queue = queue[firstPortion:], queue[:firstPortion]
			l.pacing.urgent = l.pacing.urgent || kind == pacedKind
			l.turns.Wake()
			more = true
		} else {
			l.whole[kind] = true
		}
		for _, u := range queue {
			l.renderUnit(c, u)
		}
	}
	return more
}

// firstPortion is how many units of a kind a turn renders after the start: Open vSwitch takes what they want while the
// next are rendered. Later all go in one Change, so that what one unit gives up and another takes over is never
// missing.
const firstPortion = 200

func (l *Loop) renderUnit(c tables.Concern, u string) {
	delete(l.dirty, u)
	if p, ok := c.(interface{ Provide(string) }); ok {
		p.Provide(u)
	}
	r := c.Render(u)
	l.stats.Renders++
	if r.Err != nil {
		l.env.Log.Error(r.Err, "A unit cannot be rendered whole", "unit", u)
	}
	l.say(u, r.Events)
	if l.env.Store.Set(u, r.Precedence, r.Objects) {
		// A unit that wants something else now is worth another try at once.
		l.release(u)
	}
	l.outcome(u, len(r.Objects))
}

// say writes those Events of a unit that no other unit has already. When the last unit with an Event has lost it, and
// one has it again later, it is written anew.
func (l *Loop) say(unit string, events []boundary.Event) {
	before := l.says[unit]
	if len(events) == 0 && len(before) == 0 {
		return
	}
	for _, e := range events {
		if l.said[e]++; l.said[e] == 1 {
			l.env.Log.Info(e.Message, "reason", e.Reason, "object", e.Ref)
			l.env.Cluster.Record(e.Ref, e.Type, e.Reason, e.Message)
		}
	}
	for _, e := range before {
		if l.said[e]--; l.said[e] == 0 {
			delete(l.said, e)
		}
	}
	if l.says[unit] = events; len(events) == 0 {
		delete(l.says, unit)
	}
}

// tellRealised tells the concerns which units are realised now. That may make other units dirty or realised in turn.
func (l *Loop) tellRealised() {
	for {
		units := l.env.Store.TakeRealised()
		if len(units) == 0 {
			return
		}
		for _, u := range units {
			l.endQuarantine(u)
			l.timed(u)
			if c := l.byKind[unitKind(u)]; c != nil {
				c.Realised(u)
			}
			l.env.Groups.Settled(u)
		}
	}
}

// timed notes, for the metrics, how long a unit that is realised now has taken since it became dirty.
func (l *Loop) timed(unit string) {
	began, ok := l.since[unit]
	if !ok {
		return
	}
	kind := unitKind(unit)
	h := l.stats.UnitTime[kind]
	if h == nil {
		h = &Histogram{}
		l.stats.UnitTime[kind] = h
	}
	now := l.seams.Clock.Now()
	h.Observe(now.Sub(began))
	if kind == pacedKind {
		family := corev1.IPv4Protocol
		if strings.HasSuffix(unit, "/v6") {
			family = corev1.IPv6Protocol
		}
		l.stats.ServiceTime[family].Observe(now.Sub(began))
	}
	if delete(l.since, unit); l.dirty[unit] {
		l.since[unit] = now // for what it wants next
	}
}

// releaseOrphans lets objects be deleted that no unit wants, once every source was heard and everything was rendered.
// Before that, the unit that wants them may just not have been heard of: deleting them would cut traffic.
func (l *Loop) releaseOrphans() {
	if !l.dumped || len(l.queues) > 0 {
		return
	}
	if !l.heard() {
		return
	}
	l.env.Store.AllRendered()
	l.inherited = false
	if n := l.giveOrphans() + l.env.Store.ReleaseOrphans(nil); n > 0 {
		l.stats.Orphans += uint64(n)
		l.env.Log.V(2).Info("Deleting objects that nobody wants", "count", n)
	}
}

// giveOrphans hands flows and groups of an earlier agent process back to the unit that they were made for, which their
// cookies tell. The unit wants others now. With the unit the old ones are deleted together with the making of the new
// ones: if Open vSwitch refuses those, the old ones stay and go on forwarding.
func (l *Loop) giveOrphans() (given int) {
	st := l.env.Store
	orphans := st.Orphans()
	if len(orphans) == 0 {
		return 0
	}
	units := map[uint64]string{}
	for _, u := range st.Units() {
		if c := pipeline.CookieOf(u); c != 0 {
			units[c] = u
		}
	}
	for _, o := range orphans {
		var cookie uint64
		switch t := o.(type) {
		case *openflow.Flow:
			cookie = t.Cookie()
		case *openflow.Group:
			cookie = l.env.Groups.Kept(t.ID())
		}
		if u, ok := units[cookie]; ok && st.GiveOrphan(o.Key(), u) {
			given++
		}
	}
	return given
}

// Ready reports whether the agent has everything in place that Pods need to start on the node, and can read and write
// all else there.
func (l *Loop) Ready() bool { return l.Unready() == "" }

// Unready says what the agent waits for, or cannot read or write; "" if it is ready.
func (l *Loop) Unready() string {
	if why := l.NotServing(); why != "" {
		return why
	}
	if l.unread != nil {
		return l.unread.Error()
	}
	for _, u := range slices.Sorted(maps.Keys(l.quarantined)) {
		if q := l.quarantined[u]; !q.lacksOnlyPorts() {
			return u + " was refused: " + q.err.Error()
		}
	}
	if len(l.stuck) > 0 {
		return slices.SortedFunc(maps.Keys(l.stuck), datapath.Key.Compare)[0].String() + " could not be deleted"
	}
	return ""
}

// lacksOnlyPorts reports whether all that was refused are health check listeners. A Service names their port, which may
// be taken on every node: its Event says so, and no rollout waits for it.
func (q *quarantine) lacksOnlyPorts() bool {
	keys := slices.SortedFunc(maps.Keys(q.refused), datapath.Key.Compare)
	other := func(k datapath.Key) bool { return k.Kind != datapath.KindHealth }
	return len(keys) > 0 && !slices.ContainsFunc(keys, other)
}

// NotServing is Unready for what all Pods and Services of the node need. One unit that is refused is no reason to send
// the traffic of the others elsewhere.
func (l *Loop) NotServing() string {
	switch q := l.quarantined[tables.HostUnit]; {
	case !l.dumped && l.unread != nil:
		return l.unread.Error()
	case !l.dumped:
		return "what is on the node was not read yet"
	case !l.heard():
		return "not every source was heard yet"
	case !l.connected:
		return "Open vSwitch does not answer"
	case q != nil && !l.env.Store.Realised(tables.HostUnit):
		return "what every Pod needs was refused: " + q.err.Error()
	case l.env.CutOff():
		return "Pods of other nodes cannot be reached: " + l.env.Features.NoTunnels
	}
	return ""
}

// heard reports whether the agent has read what is on the node and heard every source.
func (l *Loop) heard() bool {
	if !l.dumped {
		return false
	}
	for _, k := range l.kinds {
		if !l.byKind[k].Ready(k) {
			return false
		}
	}
	return true
}

// Env returns the loop's tables and Store, for queries: callers only read.
func (l *Loop) Env() *tables.Env { return l.env }

// Stats returns what was counted so far.
func (l *Loop) Stats() Stats { return l.stats }

// CountDirty begins a new count of how often units are dirty.
func (l *Loop) CountDirty() { l.stats.DirtyTimes = map[string]int{} }

// Idle reports whether there is nothing left to do for what was heard: every source has spoken, and
// nothing is dirty, pending or in flight.
func (l *Loop) Idle() bool {
	return l.heard() && !l.turns.Stopped() && !l.turns.Due() && !l.dumping && !l.auditDue && !l.auditPosted &&
		len(l.queues) == 0 && l.change == nil && len(l.wiring) == 0 && l.env.Store.PendingCount() == 0
}

// Unsettled names the units that are dirty, pending or quarantined, with the reason, sorted.
func (l *Loop) Unsettled() []string {
	if l.dumped && l.change == nil && len(l.queues) == 0 && l.env.Store.PendingCount() == 0 {
		return nil
	}
	var out []string
	for _, kind := range slices.Sorted(maps.Keys(l.queues)) {
		for _, u := range l.queues[kind] {
			out = append(out, u+": dirty")
		}
	}
	if !l.dumped {
		out = append(out, "host: the node was not read back")
	}
	for _, u := range l.env.Store.Units() {
		if q := l.quarantined[u]; q != nil && !l.env.Store.Realised(u) {
			out = append(out, u+": "+q.err.Error())
		} else if !l.env.Store.Realised(u) {
			out = append(out, u+": pending")
		}
	}
	for _, op := range l.env.Store.Pending(func(op datapath.Op) bool { return datapath.IsEffect(op.Kind()) }) {
		if q := l.quarantined[effectName(op)]; q != nil {
			out = append(out, effectName(op)+": "+q.err.Error())
		} else {
			out = append(out, effectName(op)+": pending")
		}
	}
	if l.change != nil {
		out = append(out, "a Change is in flight")
	}
	slices.Sort(out)
	return out
}
