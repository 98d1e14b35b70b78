package ovs

import (
	"fmt"

	"towtank/sim/cached"
)

// traceStart separates the conntrack entries and learned flows that existed when SetTracer was last called from those
// that the traced packets create.
type traceStart struct {
	generation uint32 // counts the calls of SetTracer
	lastConn   uint64 // the seq of the newest conntrack entry
}

// traceOldConnection adds the conntrack entry c to the trace, if c is older than the trace. The entry may be nil. The
// caller must check that a tracer is set.
func (s *Switch) traceOldConnection(c *conn, zone uint16) {
	if c == nil || c.seq == 0 || c.seq > s.traceStart.lastConn {
		return
	}
	text := fmt.Sprintf("zone %d, %s", zone, c.orig)
	if c.snat || c.dnat {
		text += ", translated to " + c.reply.reversed().String()
	}
	s.traceEvent("conntrack", cached.Connection(text), 0, false)
}

// traceLearnedFlow adds a step to the trace if the rule was learned before the trace began. The caller must check that
// a tracer is set.
func (s *Switch) traceLearnedFlow(rl *rule) {
	if rl.learned && rl.learnedIn != s.traceStart.generation {
		s.traceEvent("learned flow", cached.Flow{Flow: rl.flow}, rl.flow.Cookie(), false)
	}
}
