package addresses

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/reads"
	"towtank/agent/serviceip"
	"towtank/agent/status"
)

// statusUpdater decides what this node writes into the statuses of Egresses, and when.
type statusUpdater struct {
	*view
	env    *concern.Env
	writer *status.Writer[*v1beta1.Egress]
	// epoch increases with each event that may change the holder of an address, such as a change of the members, of
	// assignedNode or of the node's addresses. A node overwrites another node's status only once per epoch, and again
	// after a backoff (see scheduleRewrite). Otherwise two partitioned nodes would write in a tight loop.
	epoch     int
	epochEnds *reads.Watch[int]
	histories map[string]*statusHistory
	// moveReasons has the reason for each pool address that this node has taken over from another node.
	moveReasons map[netip.Addr]string
}

// statusHistory records this node's status writes, Events and timers for one Egress.
type statusHistory struct {
	lastWrite        statusWrite // the last successful write
	lastAttemptEpoch int         // the epoch of the last write, whether or not it succeeded
	lastEventKey     [numTopics]string
	// unassignedTimer runs while an address is on no node. overdue is set once it has expired.
	unassignedTimer boundary.Timer
	overdue         bool
	// rewriteScheduled is set while the timer of scheduleRewrite runs. rewriteBackoff is that timer's last duration.
	rewriteScheduled bool
	rewriteBackoff   time.Duration
}

// statusWrite records one write of an Egress status by this node: the assignment state that it reported, and the value
// of statusUpdater.epoch at the time.
type statusWrite struct {
	epoch int
	state assignmentState
	// changes lists this node's changes to the conditions in that epoch, if the Egress is or was split.
	changes []conditionsChange
}

// conditionsChange identifies a change to the conditions of an Egress. Its fields are the results of conditionsKey
// before and after the change.
type conditionsChange struct{ from, to string }

func newStatusUpdater(env *concern.Env, v *view) *statusUpdater {
	s := env.State
	w := &statusUpdater{
		view: v, env: env, epoch: 1, epochEnds: reads.NewWatch[int](s.Graph), histories: map[string]*statusHistory{},
		moveReasons: map[netip.Addr]string{},
	}
	startEpochOnChange(w, v.Egresses)
	startEpochOnChange(w, v.Pools)
	startEpochOnChange(w, v.Nodes)
	startEpochOnChange(w, v.NodeTraits)
	startEpochOnChange(w, v.assignedNode.Table)
	v.Egresses.OnKey(func(name string) {
		w.historyOf(name).stopUnassignedTimer()
		delete(w.histories, name)
	})
	w.writer = status.NewWriter(env,
		status.Statuses[*v1beta1.Egress]{Kind: boundary.KindEgress, Objects: s.Egresses.Table, Want: w.desiredStatus})
	return w
}

func startEpochOnChange[K comparable, V any](w *statusUpdater, t *reads.Table[K, V]) {
	t.Follow(func(K, V, V, bool, bool) { w.newEpoch() })
}

func (w *statusUpdater) historyOf(name string) *statusHistory {
	if w.histories[name] == nil {
		w.histories[name] = &statusHistory{}
	}
	return w.histories[name]
}

func (w *statusUpdater) newEpoch() {
	w.epochEnds.Changed(w.epoch)
	w.epoch++
}

// wroteThisEpoch reports whether this node has written the status of the named Egress in the current epoch. A new epoch
// starts with each event that may move an address, such as a change of the gossip members. The timer of scheduleRewrite
// also resets the result.
func (w *statusUpdater) wroteThisEpoch(name string) bool {
	said := w.historyOf(name).lastWrite
	w.epochEnds.Read(said.epoch)
	return said.epoch == w.epoch
}

// setProblem records why an Egress IP cannot be configured on this node. It ignores errors for an address that this
// node is not responsible for.
func (w *statusUpdater) setProblem(ip netip.Addr, err error) {
	if w.isOurs(ip) {
		w.refusals.problems.Set(ip, err.Error())
	}
}

// desiredStatus returns a copy of the given Egress with the status that this node should write, and a function to call
// once the write has succeeded. It returns nil if this node has nothing to write.
func (w *statusUpdater) desiredStatus(base *v1beta1.Egress) (next *v1beta1.Egress, written func()) {
	if !w.isSynced() || (w.gossip().Isolated && len(poolIPs(w.View, base)) > 0) {
		return nil, nil
	}
	eg := w.Egresses.Get(base.Name)
	m := w.historyOf(base.Name)
	now := statusWrite{epoch: w.epoch}
	next = base.DeepCopy()
	split := w.isSplit(eg)
	if split {
		next.Status = w.splitStatus(eg, base)
	} else {
		next.Status, now.state = w.assignmentStatus(eg, base)
	}
	next.Status.Conditions = slices.DeleteFunc(w.withOwnCondition(eg, next.Status.Conditions),
		func(c v1beta1.EgressCondition) bool { return w.isOutdated(eg, &next.Status, c) })
	if sameStatus(&next.Status, &base.Status) && sameNodeConditions(next, base) {
		return nil, nil
	}
	if m.lastWrite.epoch == w.epoch {
		now.changes = slices.Clip(m.lastWrite.changes)
	}
	// Nodes with different views must not undo each other's writes in a tight loop, so no node makes the same change
	// twice in an epoch. The exception is a holder that names itself where no holder is named, so the holder wins.
	if split || slices.ContainsFunc(base.Status.Conditions, isAddressCondition) {
		c := conditionsChange{conditionsKey(base.Status.Conditions), conditionsKey(next.Status.Conditions)}
		if w.wroteThisEpoch(eg.Name) && slices.Contains(now.changes, c) && !addsHolders(&next.Status, &base.Status) {
			w.scheduleRewrite(eg.Name)
			return nil, nil
		}
		now.changes = append(now.changes, c)
	}
	if m.lastAttemptEpoch != w.epoch {
		m.lastAttemptEpoch = w.epoch
		m.rewriteBackoff = 0
	}
	return next, func() { m.lastWrite = now }
}

// lagsBehind reports whether another live node has just taken over an Egress IP, and this node's watch does not show
// that yet. This node is then about to give way, and must not name itself in the status again. The argument newest is
// the node in the newest known status, and watched is the node in the status from the watch.
func (w *statusUpdater) lagsBehind(newest, watched string) bool {
	return newest != watched && newest != w.Cfg.NodeName && w.IsAlive(newest)
}

// mayStillForward reports whether the given node may still get the traffic of an Egress although the node's agent is
// down. That requires strictEgress, a Node object that still exists, and an Egress that does not represent a Service.
// While no other node can take over, the status should keep naming such a node, because WireGuard needs the name to
// reach it.
func (w *statusUpdater) mayStillForward(eg *v1beta1.Egress, holder string) bool {
	return w.Cfg.StrictEgress && !serviceip.IsService(eg) && w.NodeTraits.Has(holder) && !w.IsAlive(holder)
}

// unassignedAfter is the delay before the status of an Egress reports that no reachable node has its static address. A
// node that has the address needs time to write the status. The delay also applies to a pool address whose nodes cannot
// forward yet.
const unassignedAfter = 5 * time.Second

// unassignedLongEnough reports whether the named Egress has been without a holder for unassignedAfter. The first call
// starts the timer.
func (w *statusUpdater) unassignedLongEnough(name string) bool {
	m := w.historyOf(name)
	if m.unassignedTimer == nil {
		m.unassignedTimer = w.env.Clock.AfterFunc(unassignedAfter, boundary.Work, func() {
			m.overdue = true
			w.writer.Requeue(name)
		})
	}
	return m.overdue
}

func (m *statusHistory) stopUnassignedTimer() {
	if m.unassignedTimer != nil {
		m.unassignedTimer.Stop()
	}
	m.unassignedTimer = nil
	m.overdue = false
}

// These constants bound the exponential backoff before this node rewrites an Egress status that another node has
// overwritten. The rewrite is needed because the other node may be gone by then. If this node already treated the other
// node as dead, it gets no event about that.
const (
	minRewriteBackoff = time.Minute
	maxRewriteBackoff = time.Hour
)

// scheduleRewrite lets this node write the status of the named Egress again after an exponential backoff, even over
// another node's write. It does nothing if the backoff timer is already running.
func (w *statusUpdater) scheduleRewrite(name string) {
	m := w.historyOf(name)
	if m.rewriteScheduled {
		return
	}
	m.rewriteScheduled = true
	m.rewriteBackoff = min(max(2*m.rewriteBackoff, minRewriteBackoff), maxRewriteBackoff)
	w.env.Clock.AfterFunc(m.rewriteBackoff, boundary.Background, func() {
		m.rewriteScheduled = false
		m.lastWrite = statusWrite{}
		w.writer.Requeue(name)
	})
}
