package ovs

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// learnKey identifies the learned flows that have a certain table and cookie. The delete_learned option works on such
// sets: a set is deleted when no learn action with delete_learned refers to its table and cookie any more.
type learnKey struct {
	table  uint8
	cookie uint64
}

// errTooLong is the error for an oversized OpenFlow message. OVS answers such a message by closing the connection, not
// with an error reply.
var errTooLong = fmt.Errorf("message over %d bytes: the OpenFlow connection is lost", openflow.MaxMessage)

// ApplyBundle applies group and flow operations atomically, and returns one result for each. It adds groups first, then
// adds flows, deletes flows, and deletes groups. If an op is rejected, its result is Refused and all other results are
// Skipped. If a group is too long for an OpenFlow message, the connection is closed, nothing is applied, and all
// results are Unknown.
//
// If an op changes a flow and either op.Old or op.New has a learn action, the flow is deleted and added again. With
// delete_learned, the flows that the old version has learned may then be deleted too.
func (s *Switch) ApplyBundle(ops []datapath.Op) []datapath.OpResult {
	if s.stopped {
		return datapath.AllResults(len(ops), datapath.Unknown, errNotConnected)
	}
	s.Tick()
	order := datapath.Arrange(len(ops), func(i int) int { return ops[i].BundlePhase() })
	s.inBundle = true
	for i := range ops {
		if order != nil {
			i = order[i]
		}
		err := s.applyOp(ops[i])
		if err == nil {
			continue
		}
		s.inBundle = false
		for k := len(s.undo) - 1; k >= 0; k-- {
			s.undo[k]()
		}
		s.undo = nil
		if errors.Is(err, errTooLong) {
			err = fmt.Errorf("%s: %w", ops[i].Key(), err)
			if s.cfg.Disconnected != nil {
				s.cfg.Disconnected(err.Error())
			}
			return datapath.AllResults(len(ops), datapath.Unknown, err)
		}
		res := datapath.AllResults(len(ops), datapath.Skipped, nil)
		res[i] = datapath.OpResult{Outcome: datapath.Refused, Err: fmt.Errorf("%s: %w", ops[i].Key(), err)}
		return res
	}
	s.undo = nil
	s.inBundle = false
	s.thaw()
	return make([]datapath.OpResult, len(ops))
}

func (s *Switch) applyOp(op datapath.Op) error {
	switch {
	case op.Kind() == datapath.KindRound && op.Delete():
		if r, ok := op.Old.(openflow.Round); ok {
			s.deleteRound(r)
			return nil
		}
	case op.Kind() == datapath.KindGroup && op.Delete():
		if g, ok := op.Old.(*openflow.Group); ok {
			s.deleteGroup(g.ID())
			return nil
		}
	case op.Kind() == datapath.KindGroup:
		if g, ok := op.New.(*openflow.Group); ok {
			return s.putGroup(g)
		}
	case op.Kind() == datapath.KindFlow && op.Delete():
		f, ok := op.Old.(*openflow.Flow)
		if !ok {
			break
		}
		if r := s.findRule(f); r != nil {
			s.removeRule(r)
		}
		return nil
	case op.Kind() == datapath.KindFlow:
		f, ok := op.New.(*openflow.Flow)
		if !ok {
			break
		}
		if err := s.checkFlow(f); err != nil {
			return err
		}
		if old, _ := op.Old.(*openflow.Flow); old != nil && (old.Learns() || f.Learns()) {
			if r := s.findRule(f); r != nil && r.flow.String() != f.String() {
				s.removeRule(r)
			}
		}
		return s.putFlow(f, false)
	}
	return fmt.Errorf("not a flow or group but %T %T", op.Old, op.New)
}

// deleteRound deletes all flows that one run of Antrea's agent has installed. Antrea calls such a run a round, and
// stores the round's number in the cookies of its flows.
func (s *Switch) deleteRound(round openflow.Round) {
	var list []*rule
	for r := range s.rules() {
		if round.Has(r.flow.Cookie()) {
			list = append(list, r)
		}
	}
	for _, r := range sortedRules(list) {
		s.removeRule(r)
	}
}

// onUndo registers f to be called if the current bundle is rolled back. Outside a bundle, it does nothing.
func (s *Switch) onUndo(f func()) {
	if s.inBundle {
		s.undo = append(s.undo, f)
	}
}

func (s *Switch) putGroup(g *openflow.Group) error {
	if n := g.WireLen(); n > openflow.MaxMessage {
		return errTooLong
	}
	for i := range g.Buckets() {
		if err := s.checkActions(g.Buckets()[i].Actions, true); err != nil {
			return fmt.Errorf("bucket %d: %w", g.Buckets()[i].ID, err)
		}
	}
	for _, f := range g.HashFields() {
		if fieldLocations[f].word == unmodelled {
			return fmt.Errorf("field %s is not modelled", f)
		}
	}
	old := s.groups[g.ID()]
	s.groups[g.ID()] = newGroup(g)
	s.onUndo(func() {
		if old == nil {
			delete(s.groups, g.ID())
		} else {
			s.groups[g.ID()] = old
		}
	})
	return nil
}

func (s *Switch) deleteGroup(id uint32) {
	old := s.groups[id]
	if old == nil {
		return
	}
	for _, r := range sortedRules(slices.Clone(s.groupUsers[id])) {
		s.removeRule(r)
	}
	delete(s.groups, id)
	s.onUndo(func() { s.groups[id] = old })
}

// checkFlow returns an error if flow f refers to a missing group or meter, as OVS does. It also returns an error if the
// flow uses a field or action that the simulation does not model.
func (s *Switch) checkFlow(f *openflow.Flow) error {
	var ids [4]uint32
	for _, id := range f.Groups(ids[:0]) {
		if s.groups[id] == nil {
			return fmt.Errorf("group %d does not exist (OFPBAC_BAD_OUT_GROUP)", id)
		}
	}
	for _, a := range f.Actions() {
		if m, ok := a.(openflow.MeterAction); ok && s.meters[m.ID] == nil {
			return fmt.Errorf("meter %d does not exist (OFPMMFC_INVALID_METER)", m.ID)
		}
	}
	for _, m := range f.Match().Fields() {
		if fieldLocations[m.Field].word == unmodelled {
			return fmt.Errorf("match %s is not modelled", m)
		}
	}
	if isClause(f) {
		return nil
	}
	return s.checkActions(f.Actions(), false)
}

// checkActions returns an error for the first action that is not modelled. If inBucket is set, it also rejects
// goto_table.
func (s *Switch) checkActions(actions []openflow.Action, inBucket bool) error {
	var fieldBuf [4]openflow.Field
	for _, a := range actions {
		fields := fieldBuf[:0]
		switch a := a.(type) {
		case openflow.OutputAction:
			if a.Port == openflow.PortTable {
				return fmt.Errorf("action %s is not modelled", openflow.ActionText(a))
			}
		case openflow.GroupAction, openflow.ResubmitAction, openflow.MeterAction, openflow.DecTTLAction,
			openflow.PushVLANAction, openflow.PopVLANAction, openflow.CTClearAction:
		case openflow.GotoAction:
			if inBucket {
				return fmt.Errorf("action %s is not allowed in a bucket", openflow.ActionText(a))
			}
		case openflow.OutputRegAction:
			fields = append(fields, a.Src.Field)
		case openflow.Controller:
			if a.ID != 0 {
				return fmt.Errorf("action %s: a controller id is not modelled", openflow.ActionText(a))
			}
		case openflow.SetFieldAction:
			fields = append(fields, a.Field)
		case openflow.MoveAction:
			fields = append(fields, a.Src.Field, a.Dst.Field)
		case openflow.CT:
			if a.ZoneFrom.Field != openflow.FieldNone {
				fields = append(fields, a.ZoneFrom.Field)
			}
			if err := s.checkActions(a.Exec, inBucket); err != nil {
				return err
			}
		case openflow.Learn:
			if a.FinIdleTimeout != 0 || a.FinHardTimeout != 0 {
				return fmt.Errorf("action %s: fin timeouts are not modelled", openflow.ActionText(a))
			}
			for _, spec := range a.Specs {
				for _, r := range []openflow.Range{spec.Src, spec.Dst} {
					if r.Field != openflow.FieldNone {
						fields = append(fields, r.Field)
					}
				}
			}
		default:
			return fmt.Errorf("action %s is not modelled", openflow.ActionText(a))
		}
		for _, f := range fields {
			if fieldLocations[f].word == unmodelled {
				return fmt.Errorf("action %s: field %s is not modelled", openflow.ActionText(a), f)
			}
		}
	}
	return nil
}

// findRule returns the installed rule with the same table, priority and match as f, or nil.
func (s *Switch) findRule(f *openflow.Flow) *rule {
	var maskBuf [16]maskWord
	var valBuf [16]uint64
	mask, values, bad := compileMatch(f.Match(), maskBuf[:0], valBuf[:0])
	if bad != openflow.FieldNone {
		return nil
	}
	return s.tables[f.Table()].find(mask, values, f.Priority())
}

// rules iterates over the rules of all tables, in no particular order.
func (s *Switch) rules() iter.Seq[*rule] {
	return func(yield func(*rule) bool) {
		for i := range s.tables {
			for _, sub := range s.tables[i].subtables {
				//determinism:ignore the caller is told that the order is any
				for _, r := range sub.rules {
					for ; r != nil; r = r.next {
						if !yield(r) {
							return
						}
					}
				}
			}
		}
	}
}

// putFlow installs flow f, and replaces any flow with the same table, priority and match. The parameter learned is set
// if a learn action created the flow.
func (s *Switch) putFlow(f *openflow.Flow, learned bool) error {
	var maskBuf [16]maskWord
	var valBuf [16]uint64
	mask, values, bad := compileMatch(f.Match(), maskBuf[:0], valBuf[:0])
	if bad != openflow.FieldNone {
		return fmt.Errorf("match on %s is not modelled", bad)
	}
	now := s.now()
	r := &rule{flow: f, clause: isClause(f), learned: learned, created: now, lastUsed: now}
	r.values = append(r.inlineValues[:0], values...)
	old := s.tables[f.Table()].find(mask, values, f.Priority())
	s.countLearner(r, 1)
	if old != nil {
		s.unlink(old)
	}
	s.link(r, mask)
	s.onUndo(func() {
		s.unlink(r)
		s.countLearner(r, -1)
		if old != nil {
			s.relink(old)
		}
	})
	if old != nil {
		s.releaseLearner(old)
	}
	s.scheduleRuleExpiry(r)
	return nil
}

// removeRule deletes the installed flow r, and implements delete_learned for the learn actions of r; see
// releaseLearner. It does nothing if r was already removed.
func (s *Switch) removeRule(r *rule) {
	if r.removed {
		return
	}
	s.unlink(r)
	s.onUndo(func() { s.relink(r) })
	s.releaseLearner(r)
}

// link inserts rule r into its table, and into the indexes by group, meter and learned cookie. The parameter mask is
// the compiled mask of the rule's match.
func (s *Switch) link(r *rule, mask []maskWord) {
	r.removed = false
	s.tables[r.flow.Table()].insert(r, mask)
	s.updateIndexes(r, true)
}

func (s *Switch) unlink(r *rule) {
	r.removed = true
	s.tables[r.flow.Table()].remove(r)
	s.updateIndexes(r, false)
}

func (s *Switch) relink(r *rule) {
	var maskBuf [16]maskWord
	var valBuf [16]uint64
	mask, _, _ := compileMatch(r.flow.Match(), maskBuf[:0], valBuf[:0])
	s.link(r, mask)
	s.scheduleRuleExpiry(r)
}

// updateIndexes adds rule r to the switch's indexes if the flag add is true, and removes the rule from them if the flag
// is false. The indexes list the rules that use each group, the rules that use each meter, and the learned rules.
func (s *Switch) updateIndexes(r *rule, add bool) {
	var ids [4]uint32
	for _, id := range r.flow.Groups(ids[:0]) {
		s.setGroupUser(id, r, add)
	}
	for _, a := range r.flow.Actions() {
		if m, ok := a.(openflow.MeterAction); ok {
			setMember(s.meterUsers, m.ID, r, add)
		}
	}
	if r.learned {
		setMember(s.learned, learnKey{r.flow.Table(), r.flow.Cookie()}, r, add)
	}
}

// setGroupUser records that rule r refers to the group with the given ID. If the flag add is false, it removes that
// record instead.
func (s *Switch) setGroupUser(id uint32, r *rule, add bool) {
	users := s.groupUsers[id]
	i := slices.Index(users, r)
	switch {
	case add && i < 0:
		s.groupUsers[id] = append(users, r)
	case !add && i >= 0 && len(users) == 1:
		delete(s.groupUsers, id)
	case !add && i >= 0:
		s.groupUsers[id] = slices.Delete(users, i, i+1)
	}
}

// setMember adds rule r to the set users[k]. If the flag add is false, it removes the rule from that set instead, and
// deletes the set if it becomes empty.
func setMember[K comparable](users map[K]map[*rule]struct{}, k K, r *rule, add bool) {
	set := users[k]
	switch {
	case add && set == nil:
		users[k] = map[*rule]struct{}{r: {}}
	case add:
		set[r] = struct{}{}
	default:
		delete(set, r)
		if len(set) == 0 {
			delete(users, k)
		}
	}
}

// countLearner updates s.learnerCounts, which counts the installed learn actions with delete_learned by their target
// table and cookie. It adds delta for each such action of rule r.
func (s *Switch) countLearner(r *rule, delta int) {
	for _, a := range r.flow.Actions() {
		if l, ok := a.(openflow.Learn); ok && l.DeleteLearned {
			k := learnKey{l.Table, l.Cookie}
			s.learnerCounts[k] += delta
			if s.learnerCounts[k] == 0 {
				delete(s.learnerCounts, k)
			}
		}
	}
}

// releaseLearner implements the learn option delete_learned after rule r was deleted. It subtracts the rule's learn
// actions with that option from s.learnerCounts. If the count for a target table and cookie reaches zero, it deletes
// the flows that were learned with that table and cookie.
func (s *Switch) releaseLearner(r *rule) {
	s.countLearner(r, -1)
	s.onUndo(func() { s.countLearner(r, 1) })
	for _, a := range r.flow.Actions() {
		if l, ok := a.(openflow.Learn); ok && l.DeleteLearned {
			if k := (learnKey{l.Table, l.Cookie}); s.learnerCounts[k] == 0 {
				for _, lr := range sortedRules(ruleList(s.learned[k])) {
					s.removeRule(lr)
				}
			}
		}
	}
}

func ruleList(set map[*rule]struct{}) []*rule {
	list := make([]*rule, 0, len(set))
	//determinism:ignore the caller sorts
	for r := range set {
		list = append(list, r)
	}
	return list
}

// sortedRules sorts the list in place by flow key, and returns it. Callers use it to delete rules in a deterministic
// order.
func sortedRules(list []*rule) []*rule {
	slices.SortFunc(list, func(a, b *rule) int { return strings.Compare(a.flow.Key().Name, b.flow.Key().Name) })
	return list
}

// scheduleRuleExpiry sets a timer that deletes r when it expires. It does nothing if r has no timeout.
func (s *Switch) scheduleRuleExpiry(r *rule) {
	if at := r.deadline(); at != 0 {
		s.timers.add(at, func(now int64) int64 {
			if r.removed {
				return 0
			}
			if at := r.deadline(); at > now {
				return at
			}
			s.removeRule(r)
			return 0
		})
	}
}

// deadline returns the Unix time in nanoseconds at which r expires if no further packet matches it, or 0 if r has no
// timeout. As in OVS, a rule expires one millisecond after its timeout (ofproto-dpif.c, rule_expire).
func (r *rule) deadline() int64 {
	var at int64
	if h := r.flow.HardTimeout(); h != 0 {
		at = r.created + int64(h)*second + millisecond
	}
	if i := r.flow.IdleTimeout(); i != 0 {
		if t := r.lastUsed + int64(i)*second + millisecond; at == 0 || t < at {
			at = t
		}
	}
	return at
}
