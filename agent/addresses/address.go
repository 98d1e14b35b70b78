package addresses

import (
	"net/netip"
	"time"

	"towtank/agent/boundary"
)

// phase is this node's progress in taking a pool address. Addresses that move together (see group) advance together.
//
//	standby ──▶ preparing ──▶ configuring ──▶ holding
//	   ▲            │              │             │
//	   └────────────┴──────────────┴─────────────┘
//
// The address itself is added only after its iptables rules and flows are acknowledged. A node whose writes fail or
// hang therefore never answers for the address, and the next candidate takes it.
type phase int

const (
	// standby means that the node has nothing for the address.
	standby phase = iota
	// preparing means that the node is installing the rules and flows.
	preparing
	// configuring means that the node is copying the connections, and adding and announcing the address.
	configuring
	// holding means that the node has claimed the address, or had it when the agent started.
	holding
)

// role says whether this node is taking, holding or handing over a pool address. It determines which datapath objects
// the node installs for the address.
type role struct {
	phase phase
	// expectsSuccessor is set while this node holds the address and a better node should be taking it, for at most
	// maxRetention.
	expectsSuccessor bool
	// isUnconfirmed is set while this node has the address, but waits to see whether the node that the status names
	// claims it.
	isUnconfirmed bool
}

func (v *view) phaseOf(ip netip.Addr) phase { return v.roles.Get(ip).phase }

// address is this node's private state for one pool address. Among addresses that move together (see group), only the
// first uses the fields from wasInStatus to refusalMemory.
type address struct {
	// sent is the claim that this node has just published, until the gossip reports it. hasOutbid is set if that claim
	// replaced a rival's. Both are cleared when the timer sentRecently rings.
	sent         boundary.Claim
	hasOutbid    bool
	sentRecently timer
	// wasReclaimed is set if this node, as the holder of the group, has replaced another node's claim for the address.
	wasReclaimed bool

	// wasInStatus is set if the status has named this node since it took the address, and no other node since.
	wasInStatus bool

	// eligibleTerm is the last term of a claim during which the claimant was not barred, according to the API objects.
	eligibleTerm uint64

	// opening is the state of the claim at which this node began to wait for better candidates, or to take the address.
	// steps is the number of times that stepTimer has rung since.
	opening   opening
	steps     int
	stepTimer timer
	// takeTimer runs in the phases preparing and configuring.
	takeTimer timer

	// departure is the reason why this node expects to lose the address. departureTimer runs for maxRetention from the
	// last change of that reason.
	departure      departure
	departureTimer timer

	// startProbation keeps an agent that has just started from taking the address from an unhealthy holder at once. It
	// starts at the agent's first decision about the address, if another node holds the address and has a fault.
	startProbation timer
	// claimWait limits how long an agent that has just started waits for another node's claim to the address. It stops
	// when a claim arrives; see ownership.Situation.AwaitsClaims.
	claimWait timer

	// failuresSeen is the number of consecutive failures at the last decision. The timers start after a failure.
	failuresSeen           int
	backoff, refusalMemory timer
	// failedRemovals counts the failures to remove the address since it was added. From maxRefusals on, each one
	// starts the timer unremovable.
	failedRemovals int
	unremovable    timer

	history
}

// opening identifies one opportunity for this node to take an address, by the gossip claim that it would replace and by
// whether the address is free. The zero value means that there is no opportunity.
type opening struct {
	isOpen, isFree bool
	claimant       string
	term           uint64
}

// departure is the reason why this node expects to lose an address that it holds: another node should take over, or
// this node may no longer hold the address. The zero value means that the node expects to keep the address.
type departure struct {
	successor string
	isBarred  bool
}

func (a *address) stopTimers() {
	timers := []*timer{
		&a.sentRecently, &a.stepTimer, &a.takeTimer, &a.departureTimer, &a.startProbation, &a.claimWait, &a.backoff,
		&a.refusalMemory, &a.unremovable,
	}
	for _, t := range timers {
		t.stop()
	}
}

// timer is a timer whose expiry makes this node decide about an address again. The zero value is stopped.
type timer struct {
	pending boundary.Timer
	hasRung bool
}

func (t *timer) isRunning() bool { return t.pending != nil }

func (t *timer) stop() {
	if t.pending != nil {
		t.pending.Stop()
	}
	*t = timer{}
}

// start starts or restarts the timer t. After the duration d, it sets t.hasRung and makes this node decide about the
// address ip again.
func (o *owners) start(t *timer, ip netip.Addr, d time.Duration, class boundary.TimerClass) {
	t.stop()
	t.pending = o.env.Clock.AfterFunc(d, class, func() {
		*t = timer{hasRung: true}
		o.changed.Changed(ip)
	})
}
