package ovs

import (
	"slices"

	"towtank/datapath/openflow"
)

// isClause reports whether a flow is part of conjunctive matches. Such a flow has no other actions.
func isClause(f *openflow.Flow) bool {
	actions := f.Actions()
	if len(actions) == 0 {
		return false
	}
	_, ok := actions[0].(openflow.Conjunction)
	return ok
}

// lookupConjunctive is lookup in a table with clauses, as the classifier of OVS does it. An ordinary flow is a hard
// match, a clause a soft one. The soft matches above the best hard one are tried, one priority at a time. If they
// complete a conjunction, the best hard match with that conj_id is the result, whatever its priority, and also if it
// ignores conj_id: lower conjunctions are tried only if there is none at all.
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

// matches returns the best hard match, and appends the soft ones that may be above it. Of flows with one match only
// the highest is seen, so a clause hides a hard match under it.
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

// lookupCompleted returns the flow of the first conjunction that soft matches of one priority complete, nil if there is none.
func (t *table) lookupCompleted(k *key, soft []*rule) *rule {
	if len(soft) < 2 {
		return nil
	}
	defer clear(t.matchedClauses)
	for _, r := range soft {
		for _, a := range r.flow.Actions() {
			c := a.(openflow.Conjunction)
			if int(c.Clauses) > len(soft) { // OVS takes each flow for one clause at most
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

// outranks reports whether the rule has a higher priority than another one, which may be nil.
func (r *rule) outranks(other *rule) bool {
	return other == nil || r.flow.Priority() > other.flow.Priority()
}

// nextWithSameMatch returns the rule with the same match and the next lower priority, nil if there is none.
func (r *rule) nextWithSameMatch() *rule {
	next := r.next
	for next != nil && !slices.Equal(next.values, r.values) {
		next = next.next
	}
	return next
}
