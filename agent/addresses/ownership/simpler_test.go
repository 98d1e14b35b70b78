package ownership

import (
	"testing"

	"towtank/agent/boundary"
	"towtank/lib/slow"
)

// TestSimplerRulesFail shows that the search can fail, and why Decide has each of its rules. Every row replaces one
// rule with a simpler one, and names a property that this violates. Run it with -v to see the counterexamples.
func TestSimplerRulesFail(t *testing.T) {
	slow.Test(t)
	tests := []struct {
		name     string
		model    model
		violates property
	}{{
		name: "a node does not vacate a claim that names it",
		model: model{
			decide:    replacing(Vacate, None),
			maxFaults: 1, maxEvents: 1, faultKinds: []fault{poweredOff},
		},
		violates: endsWithHolder,
	}, {
		name: "a barred holder waits for a successor for ever",
		model: model{
			decide:    replacing(DropLater, None),
			maxFaults: 1, maxEvents: 1, faultKinds: []fault{noRoom},
		},
		violates: barredNodeLeaves,
	}, {
		name:     "a barred holder does not wait for a successor",
		model:    model{decide: replacing(DropLater, Drop), maxEvents: 1},
		violates: plannedMoveNoGap,
	}, {
		name:     "a holder never drops the address",
		model:    model{decide: replacing(Drop, None), maxEvents: 1},
		violates: oneHolder,
	}, {
		name: "a holder does not claim again",
		model: model{
			decide:    replacing(Claim, None),
			maxFaults: 2, faultKinds: []fault{poweredOff, switchDown},
		},
		violates: claimNamesHolder,
	}, {
		name: "any candidate takes the address from a cordoned holder",
		model: model{
			decide: assuming(func(s *Situation) {
				if !s.Holds && s.Claimed == boundary.GradeCordoned {
					s.Claimed = boundary.GradeBarred
				}
			}),
			maxFaults: 0, maxEvents: 2,
		},
		violates: settles,
	}, {
		name: "a holder that has lost the API server ranks last",
		model: model{
			decide: assuming(func(s *Situation) {
				if s.Claimant.Contact == Lagging {
					s.Claimed = max(s.Claimed, boundary.GradeUnsure)
				}
			}),
			maxFaults: 1,
		},
		violates: workingHolderKept,
	}, {
		name: "candidates always judge the holder",
		model: model{
			decide: assuming(func(s *Situation) {
				if s.Claimant.Contact == Heard {
					s.Claimant.Contact = Lagging
				}
			}),
			failback:  true,
			maxFaults: 1, maxEvents: 1, faultKinds: []fault{watchesHang},
		},
		violates: settles,
	}, {
		name: "a stale node takes an unclaimed address",
		model: model{
			decide: assuming(func(s *Situation) {
				if s.Claimant.Contact == Nobody {
					s.API = Working
				}
			}),
			maxFaults: 1, maxEvents: 1, faultKinds: []fault{apiLost},
		},
		violates: deletedStaysGone,
	}, {
		name: "a node that hears no agent ignores the status",
		model: model{
			decide: assuming(func(s *Situation) {
				if s.Alone {
					s.Status = Named{}
				}
			}),
			maxFaults: 2, faultKinds: []fault{gossipBlocked, switchDown, agentDown},
		},
		violates: loneNodeWaits,
	}, {
		name: "a silent node counts as gone",
		model: model{
			decide: assuming(func(s *Situation) {
				if s.Claimant.Contact == Silent {
					s.Claimant.Contact = Gone
					s.Alone = false
				}
			}),
			maxFaults: 1,
		},
		violates: standbyMovesNone,
	}, {
		name: "a silent holder keeps the address although its switch is down",
		model: model{
			decide: assuming(func(s *Situation) {
				if s.Claimant.Contact == Gone {
					s.Claimant.Contact = Silent
				}
			}),
			maxFaults: 1, faultKinds: []fault{agentAndSwitchDown},
		},
		violates: noNeedlessTimeout,
	}, {
		name: "a holder drops the address just as its gossip returns",
		model: model{
			decide:    assuming(func(s *Situation) { s.Unable = s.Unable || s.Alone }),
			maxFaults: 1, maxEvents: 2, faultKinds: []fault{gossipBlocked},
		},
		violates: plannedMoveNoGap,
	}, {
		name: "a holder without its router keeps its grade",
		model: model{
			decide:    assuming(func(s *Situation) { s.Path = min(s.Path, Failing) }),
			maxFaults: 1, faultKinds: []fault{routerLost},
		},
		violates: bestGradeHolds,
	}, {
		name: "a candidate without its router keeps its grade as long as a holder does",
		model: model{
			decide:       assuming(func(s *Situation) { ignore(&s.Path, Failing) }),
			sharedFaults: true,
			maxFaults:    1, faultKinds: []fault{routerLost},
		},
		violates: sharedMovesNone,
	}, {
		name: "a candidate regains its grade together with the API server",
		model: model{
			decide:       assuming(func(s *Situation) { ignore(&s.API, OnProbation) }),
			sharedFaults: true,
			maxFaults:    1, faultKinds: []fault{apiLost},
		},
		violates: sharedMovesNone,
	}, {
		name: "a candidate regains its grade together with its router",
		model: model{
			decide:    assuming(func(s *Situation) { ignore(&s.Path, OnProbation) }),
			failback:  true,
			maxFaults: 1, maxEvents: 1, faultKinds: []fault{routerLost},
		},
		violates: flapMovesOnce,
	}}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			s := newSearch(tt.model)
			s.stopAt = tt.violates
			s.run()
			trace := s.violations[tt.violates]
			if trace == "" {
				t.Fatalf("none of %d states violates: %s", len(s.origins), tt.violates)
			}
			t.Logf("violated after %d states: %s\n%s", len(s.origins), tt.violates, trace)
		})
	}
}

// replacing returns a variant of Decide that chooses the action instead where Decide chooses the given one.
func replacing(action, instead Action) func(Situation) Decision {
	return func(s Situation) Decision {
		d := Decide(s)
		if d.Action == action {
			d.Action = instead
		}
		return d
	}
}

// assuming returns a variant of Decide that first alters the situation.
func assuming(alter func(*Situation)) func(Situation) Decision {
	return func(s Situation) Decision {
		alter(&s)
		return Decide(s)
	}
}

// ignore makes a dependency that is in the given stage count as working.
func ignore(s *Stage, stage Stage) {
	if *s == stage {
		*s = Working
	}
}
