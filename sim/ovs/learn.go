package ovs

import (
	"towtank/datapath/openflow"
)

// pendingFlow is a flow that a learn action has built, and that will be installed when the packet's current pass
// through the tables ends. The fields learner and table hold the rule and the table of that action, for the packet
// trace.
type pendingFlow struct {
	flow    *openflow.Flow
	learner *rule
	table   uint8
}

// learn builds the flow that a learn action describes, and queues it for endPass to install. The delay matches OVS,
// which uses one version of the tables for a packet's whole pass through them. During the current pass, the packet
// therefore still sees the tables without the new flow.
func (r *packetRun) learn(a openflow.Learn, rl *rule, t uint8) {
	s := r.s
	if s.isFrozen() {
		return
	}
	b := openflow.NewFlow(a.Table, a.Priority, a.Cookie).Timeouts(a.IdleTimeout, a.HardTimeout)
	for _, spec := range a.Specs {
		v := spec.Value
		if spec.Src.Field != openflow.FieldNone {
			v = r.k.get(spec.Src)
		}
		switch spec.Kind {
		case openflow.LearnKindMatch:
			if spec.Dst.Field == openflow.VLANTCI && spec.Dst == spec.Dst.Field.All() && v.Lo&0x1000 == 0 {
				b.Match(openflow.NoVLAN())
				continue
			}
			b.Match(spec.Dst.Field.IsMasked(v.Shl(uint(spec.Dst.Lo)), spec.Dst.Mask()))
		case openflow.LearnKindLoad:
			b.Actions(spec.Dst.SetValue(v))
		case openflow.LearnKindOutput:
			b.Actions(openflow.Output(portNumber(uint16(v.Lo))))
		}
	}
	f, err := b.Build()
	if err != nil {
		r.drop(s.tableName(t), cookieOf(rl), "learn: %v", err)
		return
	}
	if s.tracer != nil {
		s.traceText(s.tableName(t), "learn: "+f.String(), cookieOf(rl), false)
	}
	r.pendingFlows = append(r.pendingFlows, pendingFlow{f, rl, t})
}

// endPass ends the packet's current pass through the tables. It installs the flows that learn actions have built during
// the pass. If an identical learned flow already exists, endPass restarts that flow's hard timeout instead.
func (r *packetRun) endPass() {
	s := r.s
	for _, l := range r.pendingFlows {
		existing := s.findRule(l.flow)
		if existing != nil && existing.learned && existing.flow.String() == l.flow.String() {
			if s.peek != nil {
				s.peek.renewed = append(s.peek.renewed, renewedRule{existing, existing.created})
			}
			existing.created = s.now()
			continue
		}
		if err := s.putFlow(l.flow, true); err != nil {
			r.drop(s.tableName(l.table), cookieOf(l.learner), "learn: %v", err)
			continue
		}
		if s.tracer != nil {
			s.findRule(l.flow).learnedIn = s.traceStart.generation
		}
		if s.peek != nil {
			s.peek.learned = append(s.peek.learned, learnedRule{s.findRule(l.flow), existing})
		}
	}
	r.pendingFlows = nil
}
