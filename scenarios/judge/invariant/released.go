package invariant

// Programs can reach these methods through runner.Options.Judge, and releases have them, so they must stay. The
// rules use Judge.Record instead.

// Decide records that the rule r has passed if f is nil, and that it has failed otherwise.
func (j *Judge) Decide(r *Rule, f *Failure) { j.Record(r, Decide(f)) }

// Pass counts an observation that satisfies the rule r.
func (j *Judge) Pass(r *Rule) { j.Record(r, Decide(nil)) }

// Skip counts an observation to which the rule r could not be applied, for the reason why.
func (j *Judge) Skip(r *Rule, why Reason) { j.Record(r, NotJudged(why)) }
