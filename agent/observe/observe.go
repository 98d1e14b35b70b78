// Package observe records each new connection that the switch reports. Start with Observer.Record.
//
//	switch ─▶ pipeline.Report ─▶ record.go: deduplicate, name ─┬─▶ ring: the latest records ─┬─▶ flowrecord.Page
//	                                                           └─▶ counts, by edge ──────────┘
//
// Denied and refused connections are always reported. Allowed connections are reported only with the setting flowLog:
// all, or while a client watches. A report never writes to a table.
package observe

import (
	"time"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/config"
	"towtank/agent/observe/flowrecord"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
)

// Observer is the part of the agent that records and counts the connections on this node.
type Observer struct {
	*concern.Concern
	env      *concern.Env
	state    *state.State
	pipeline func() *pipeline.Node

	started    time.Time
	leased     *reads.Value[bool]
	lease      boundary.Timer
	switchDown bool
	// recordingSince is when the current period of copying allowed connections began, or zero if the switch is not
	// copying them now. firstRecording is the start of the first period, and recorded is the total length of the
	// finished periods.
	recordingSince, firstRecording time.Time
	recorded                       time.Duration

	recent recentConnections
	ring   ring
	// Delivered and denied connections are counted separately, so that a scan of closed ports cannot evict the counts
	// of working connections.
	delivered, denied edgeCounts
	losses            lossCounters
}

var onlyUnit = unit.Observe.Of(unit.Only)

// New returns an Observer that has recorded no connections yet.
func New(env *concern.Env) *Observer {
	s := env.State
	o := &Observer{
		env: env, state: s, pipeline: concern.Pipeline(env), started: env.Clock.Now(),
		leased:    reads.NewValue(s.Graph, new(bool)),
		delivered: edgeCounts{capacity: maxDelivered}, denied: edgeCounts{capacity: maxDenied},
	}
	o.Concern = concern.New(env, concern.Hooks{Event: o.event, Advance: o.updateRecordingTime})
	s.Graph.Rule(func() {
		wanted := env.Cfg.FlowLog == config.FlowLogAll || o.leased.Get()
		s.Observed.Put(unit.Only, true, wanted && s.View.Synced(state.Restored))
	})
	o.Bind(unit.Observe, concern.Units[string]{Keys: concern.In(s.Observed.Keyed), Render: o.render})
	return o
}

func (o *Observer) render(l *pipeline.List, key string) (rank datapath.Precedence) {
	if o.state.Observed.Has(key) {
		n := &pipeline.Node{Cfg: o.env.Cfg, MarkInMAC: !o.state.View.InKernel()}
		n.Observe(l, unit.CookieOf(onlyUnit), o.env.Cfg.NetworkPolicy == config.PolicyAudit)
	}
	return rank
}

// Observed reports whether the agent wants the switch to report allowed connections too, by sending the agent a copy of
// their first packet.
func (o *Observer) Observed() bool { return o.state.Observed.Holds(unit.Only) }

func (o *Observer) event(ev any, _ runtime.Object) {
	if e, ok := ev.(datapath.DisconnectEvent); ok {
		o.switchDown = !e.Connected
		if o.switchDown {
			o.updateRecordingTime()
		}
	}
}

// updateRecordingTime keeps track of the time during which allowed connections are recorded, by starting or ending the
// current period. The node is recording while the switch is connected to the agent and has the flows that report
// allowed connections.
func (o *Observer) updateRecordingTime() {
	recording := o.Observed() && !o.switchDown && o.env.IsClean(onlyUnit) && o.env.Store.Realised(onlyUnit)
	switch was := !o.recordingSince.IsZero(); {
	case recording && !was:
		o.recordingSince = o.env.Clock.Now()
		if o.firstRecording.IsZero() {
			o.firstRecording = o.recordingSince
		}
	case was && !recording:
		o.recorded += max(0, o.env.Clock.Now().Sub(o.recordingSince))
		o.recordingSince = time.Time{}
	}
}

// renewLease turns on the recording of allowed connections for the duration flowrecord.Lease from now, and replaces any
// earlier deadline.
func (o *Observer) renewLease() {
	if o.leased.Get() {
		o.lease.Stop()
	} else {
		o.leased.Set(true)
		o.env.Wake()
	}
	o.lease = o.env.Clock.AfterFunc(flowrecord.Lease, boundary.Background, func() {
		o.leased.Set(false)
		o.env.Wake()
	})
}

// Answer returns the connection records and counts that the query q requests. If q.Watch is set, it also starts or
// extends the recording of allowed connections.
func (o *Observer) Answer(q flowrecord.Query) flowrecord.Page {
	if q.Watch {
		o.renewLease()
	}
	now := o.env.Clock.Now()
	p := flowrecord.Page{
		Node: o.env.Cfg.NodeName, Started: o.started.UTC(), Now: now.UTC(), Next: o.ring.total,
		Since: o.firstRecording.UTC(), Recording: !o.recordingSince.IsZero(), Seconds: o.recorded.Seconds(),
		Lost: o.losses.allowed, LostDenied: o.losses.denied, Forgotten: o.delivered.forgotten,
	}
	if p.Recording {
		p.Seconds += max(0, now.Sub(o.recordingSince)).Seconds()
	}
	if !q.Started.IsZero() && !q.Started.Equal(o.started) {
		q.After = 0
	}
	if q.Last != 0 {
		q.After = max(q.After, p.Next-min(p.Next, uint64(max(q.Last, 0))))
	}
	p.Records, p.Overwritten = o.ring.after(q.After)
	if q.Counts {
		p.Counts = append(o.delivered.all(), o.denied.all()...)
	}
	return p
}
