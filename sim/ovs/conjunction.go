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

// lookupConjunctive implements lookup for a table with conjunction clauses, following the OVS classifier. A matching
// ordinary flow is a "hard" match, and a matching clause is a "soft" match.
//
// The soft matches that outrank the best hard match are tried one priority at a time. If they complete a conjunction,
// the lookup is repeated with that conj_id. Its best hard match is the result, whatever its priority, even if that flow
// ignores conj_id. Lower priorities are tried only if the repeated lookup finds no hard match.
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

// matches returns the best ordinary flow that matches k, and appends to soft the matching clauses that may outrank it.
// Among flows with an identical match, only the highest priority is considered, so a clause hides an ordinary flow
// below it.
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

// lookupCompleted finds the conjunctions that the clauses in soft complete, and repeats the lookup with each conj_id.
// It returns the first ordinary flow found, or nil. All rules in soft must have the same priority.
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

// outranks reports whether r has a higher priority than other. Every rule outranks nil.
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
