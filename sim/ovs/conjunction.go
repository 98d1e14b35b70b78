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

// lookupConjunctive returns the rule that the packet fields k match in a table with conjunction clauses, or nil. It
// follows the OVS classifier, which calls a matching ordinary flow a "hard" match, and a matching clause a "soft"
// match.
//
// Soft matches with a higher priority than the best hard match are tried one priority at a time. If the soft matches of
// one priority complete a conjunction, the lookup is repeated with that conj_id. The best hard match of the repeated
// lookup is the result, even if it has a low priority or ignores conj_id. Lower priorities are tried only if the
// repeated lookup finds no hard match.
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

// matches looks up the packet fields k, and returns two results. The first is the best matching ordinary flow, or nil.
// The second is the slice soft, extended by the matching conjunction clauses that may have a higher priority than that
// flow.
//
// Among flows with an identical match, only the flow with the highest priority is considered. A clause therefore hides
// an ordinary flow with the same match and a lower priority.
func (t *table) matches(k *key, soft []*rule) (*rule, []*rule) {
	var hard *rule
	for _, s := range t.subtables {
		if hard != nil && hard.flow.Priority() >= s.maxPriority {
			break
		}
		switch r := s.lookup(k); {
		case r == nil || !r.outranks(hard):
		case r.clause:
			soft = append(soft, r)
		default:
			hard = r
		}
	}
	return hard, soft
}

// lookupCompleted finds the conjunctions whose clauses are all matched, and looks up the packet fields k again with
// each such conj_id. It returns the first ordinary flow found, or nil. The slice soft holds the clause flows that the
// packet matches, which must all have the same priority.
func (t *table) lookupCompleted(k *key, soft []*rule) *rule {
	if len(soft) < 2 {
		return nil
	}
	defer clear(t.matchedClauses)
	for _, r := range soft {
		for _, a := range r.flow.Actions() {
			c := a.(openflow.Conjunction)
			if int(c.Clauses) > len(soft) { // OVS counts each flow as at most one clause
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
