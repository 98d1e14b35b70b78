package ovs

import (
	"slices"

	"towtank/datapath/openflow"
)

// isClause reports whether f is a clause of a conjunctive match, that is, whether its actions are conjunction actions.
// Such a flow has no other actions.
func isClause(f *openflow.Flow) bool {
	actions := f.Actions()
	if len(actions) == 0 {
		return false
	}
	_, ok := actions[0].(openflow.Conjunction)
	return ok
}

// lookupConjunctive returns the rule that the packet fields k match in a table with conjunction clauses, or nil. A
// clause is a flow with conjunction actions, and any other flow is an ordinary flow. The lookup follows the OVS
// classifier:
//
//   - It finds the best matching ordinary flow (in OVS, the "hard" match), and the matching clauses with a higher
//     priority (the "soft" matches).
//   - It tries these clauses one priority at a time, from the highest. If the clauses of one priority complete a
//     conjunction, it repeats the lookup with that conj_id.
//   - The first repeated lookup that finds an ordinary flow gives the result, even if that flow has a low priority or
//     ignores conj_id.
//   - If no repeated lookup finds a flow, the result is the hard match.
func (t *table) lookupConjunctive(k *key) *rule {
	var softBuf [16]*rule
	hard, soft := t.matches(k, softBuf[:0])
	for {
		soft = slices.DeleteFunc(soft, func(r *rule) bool { return r == nil || !r.outranks(hard) })
		if len(soft) == 0 {
			return hard
		}
		slices.SortStableFunc(soft, func(a, b *rule) int { return int(b.flow.Priority()) - int(a.flow.Priority()) })
		n := 1
		for n < len(soft) && !soft[0].outranks(soft[n]) {
			n++
		}
		if r := t.lookupCompleted(k, soft[:n]); r != nil {
			return r
		}
		for i, r := range soft[:n] {
			soft[i] = r.nextWithSameMatch()
			if r := soft[i]; r != nil && !r.clause && r.outranks(hard) {
				hard = r
			}
		}
	}
}

// matches returns the best ordinary flow that matches the packet fields k, or nil. An ordinary flow is a flow without
// conjunction actions. A flow with conjunction actions is called a clause.
//
// It also appends matching clauses to the slice clauses, and returns the extended slice. Clauses whose priority does
// not exceed that of the returned flow may be left out.
//
// Of several flows with an identical match, only the flow with the highest priority is considered, whether it is a
// clause or an ordinary flow.
func (t *table) matches(k *key, clauses []*rule) (*rule, []*rule) {
	var hard *rule
	for _, s := range t.subtables {
		if hard != nil && hard.flow.Priority() >= s.maxPriority {
			break
		}
		switch r := s.lookup(k); {
		case r == nil || !r.outranks(hard):
		case r.clause:
			clauses = append(clauses, r)
		default:
			hard = r
		}
	}
	return hard, clauses
}

// lookupCompleted finds the conjunctions that the given clause flows complete, and looks up the packet fields k again
// with the conj_id of each. It returns the first flow without conjunction actions that such a lookup finds, or nil. The
// caller must pass clause flows that match the packet and have the same priority.
func (t *table) lookupCompleted(k *key, clauses []*rule) *rule {
	if len(clauses) < 2 {
		return nil
	}
	defer clear(t.matchedClauses)
	for _, r := range clauses {
		for _, a := range r.flow.Actions() {
			c := a.(openflow.Conjunction)
			if int(c.Clauses) > len(clauses) { // OVS counts each flow as at most one clause
				continue
			}
			seen := t.matchedClauses[c.ID] | 1<<(c.Clause-1)
			t.matchedClauses[c.ID] = seen
			if all := uint64(1)<<c.Clauses - 1; seen&all != all {
				continue
			}
			var ignored [16]*rule
			k.setNum(openflow.ConjID, uint64(c.ID))
			found, _ := t.matches(k, ignored[:0])
			k.setNum(openflow.ConjID, 0)
			if found != nil {
				return found
			}
		}
	}
	return nil
}

// outranks reports whether rule r has a higher priority than the other rule. It returns true if the other rule is nil.
func (r *rule) outranks(other *rule) bool {
	return other == nil || r.flow.Priority() > other.flow.Priority()
}

// nextWithSameMatch returns the rule with the same match as r and the next lower priority, or nil.
func (r *rule) nextWithSameMatch() *rule {
	next := r.next
	for next != nil && !slices.Equal(next.values, r.values) {
		next = next.next
	}
	return next
}
