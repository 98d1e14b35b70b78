package egress

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/internal/status"
	"towtank/agent/serviceip"
	"towtank/agent/tables"
)

// statuses decides when this node speaks in the status of an Egress.
type statuses struct {
	*view
	env      *tables.Env
	writer   *status.Writer[*v1beta1.Egress]
	problems reads.Mutable[netip.Addr, string] // why an address of this node is not realised
	refusals reads.Mutable[netip.Addr, int]    // how often in a row it was refused here
	// epoch counts what may change who holds an address: members, placements, addresses. A node contradicts another
	// one once per epoch, and again after a while, see speakAgain: two that cannot hear each other would write without
	// a pause.
	epoch     int
	epochEnds *reads.Watch[int]
	memories  map[string]*memory
}

// memory is what this node remembers of one Egress.
type memory struct {
	said statement // what it wrote last
	sent int       // the epoch of its last write, whatever came of that
	told [topics]string
	// unassigned runs while a static address is on no node; overdue is set when it has run out.
	unassigned boundary.Timer
	overdue    bool
	// silenced is set while a timer of speakAgain runs, and silence is how long that runs, or ran.
	silenced bool
	silence  time.Duration
}

// statement is what this node wrote into a status, and when.
type statement struct {
	epoch int
	where situation
	// changes are all that it made in this epoch, if the Egress is or was split.
	changes []change
}

// change is a write of conditions, as gistOf has them.
type change struct{ from, to string }

func newStatuses(env *tables.Env, v *view) *statuses {
	s := state.Of(env)
	w := &statuses{
		view: v, env: env, problems: reads.NewTable[netip.Addr, string](s.Graph),
		refusals: reads.NewTable[netip.Addr, int](s.Graph), epoch: 1, epochEnds: reads.NewWatch[int](s.Graph),
		memories: map[string]*memory{},
	}
	v.Egresses.OnKey(func(name string) {
		w.memoryOf(name).nowAssigned()
		delete(w.memories, name)
	})
	w.writer = status.NewWriter(env,
		status.Statuses[*v1beta1.Egress]{Kind: boundary.KindEgress, Objects: s.Egresses.Table, Want: w.want})
	reads.Each(v.SandboxesOf, strings.Compare, w.tellCutOff)
	return w
}

func (w *statuses) memoryOf(name string) *memory {
	if w.memories[name] == nil {
		w.memories[name] = &memory{}
	}
	return w.memories[name]
}

func (w *statuses) newEpoch() {
	w.epochEnds.Changed(w.epoch)
	w.epoch++
}

// spoken reports whether this node has written what it sees of an Egress, and nothing has changed for it since.
func (w *statuses) spoken(name string) bool {
	said := w.memoryOf(name).said
	w.epochEnds.Read(said.epoch)
	return said.epoch == w.epoch
}

// problem notes why an address cannot be realised here. What is left of one that is not to be here is nobody's problem.
func (w *statuses) problem(ip netip.Addr, err error) {
	if w.isOurs(ip) {
		w.problems.Set(ip, err.Error())
	}
}

// want returns base with the status that this node says, nil if it has nothing to say or it is there.
func (w *statuses) want(base *v1beta1.Egress) (next *v1beta1.Egress, written func()) {
	if !w.Synced(w.placeAfter...) || (w.rivalry.Get().isolated && len(poolIPs(w.View, base)) > 0) {
		return nil, nil
	}
	eg := w.Egresses.Get(base.Name)
	m := w.memoryOf(base.Name)
	now := statement{epoch: w.epoch}
	next = base.DeepCopy()
	split := isSplit(w.View, eg)
	if split {
		next.Status = w.splitAssignment(eg, base)
	} else {
		next.Status, now.where = w.assignment(eg, base)
	}
	next.Status.Conditions = slices.DeleteFunc(w.ownCondition(eg, next.Status.Conditions),
		func(c v1beta1.EgressCondition) bool { return w.outdated(eg, &next.Status, c) })
	if sameStatus(&next.Status, &base.Status) && sameStandings(next, base) {
		return nil, nil
	}
	if m.said.epoch == w.epoch {
		now.changes = slices.Clip(m.said.changes)
	}
	// Nodes whose views differ must not undo each other's writes without a pause, so none makes a change twice.
	// Only a holder may always name itself where nobody is named, which gives it the last word.
	if split || slices.ContainsFunc(base.Status.Conditions, isOfAddress) {
		c := change{gistOf(base.Status.Conditions), gistOf(next.Status.Conditions)}
		if w.spoken(eg.Name) && slices.Contains(now.changes, c) && !addsHolders(&next.Status, &base.Status) {
			w.speakAgain(eg.Name)
			return nil, nil
		}
		now.changes = append(now.changes, c)
	}
	if m.sent != w.epoch {
		m.sent = w.epoch
		m.silence = 0
	}
	return next, func() { m.said = now }
}

// lagsBehind reports whether the newest status names another live holder than the one that the watch has delivered. If
// addresses stay with their holders, this node is then about to give way, and must not take the address back.
func (w *statuses) lagsBehind(newest, watched string) bool {
	return sticky(w.View) && newest != watched && newest != w.Cfg.NodeName && w.IsAlive(newest)
}

// mayStillForward reports whether a status goes on naming a holder whose agent is down, because no node can take over.
// With strictEgress, the other nodes keep sending to it, and WireGuard needs its name for that.
func (w *statuses) mayStillForward(eg *v1beta1.Egress, holder string) bool {
	return w.Cfg.StrictEgress && !serviceip.IsService(eg) && w.NodeTraits.Has(holder) && !w.IsAlive(holder)
}

// unassignedAfter is how long a static Egress IP may be on no node before that is reported: a node that has it needs
// time to say so.
const unassignedAfter = 5 * time.Second

// unassignedLongEnough starts the wait for a node that has a static address, and reports whether it is over.
func (w *statuses) unassignedLongEnough(name string) bool {
	m := w.memoryOf(name)
	if m.unassigned == nil {
		m.unassigned = w.env.Clock.AfterFunc(unassignedAfter, boundary.Work, func() {
			m.overdue = true
			w.writer.Again(name)
		})
	}
	return m.overdue
}

func (m *memory) nowAssigned() {
	if m.unassigned != nil {
		m.unassigned.Stop()
	}
	m.unassigned = nil
	m.overdue = false
}

// A node that has written what it sees leaves alone what another one writes over it, for a minute, and twice as long
// each time. The other may be gone by then: who took it for dead before hears nothing new.
const (
	silenceLeast = time.Minute
	silenceMost  = time.Hour
)

// speakAgain has a status looked at once more when this node may speak again.
func (w *statuses) speakAgain(name string) {
	m := w.memoryOf(name)
	if m.silenced {
		return
	}
	m.silenced = true
	m.silence = min(max(2*m.silence, silenceLeast), silenceMost)
	w.env.Clock.AfterFunc(m.silence, boundary.Background, func() {
		m.silenced = false
		m.said = statement{}
		w.writer.Again(name)
	})
}
