package ownership

import (
	"testing"

	"towtank/agent/boundary"
)

// TestDecide has an example of each rule. Grades that a row leaves out are GradeReady.
func TestDecide(t *testing.T) {
	const cordoned, barred, vacant = boundary.GradeCordoned, boundary.GradeBarred, boundary.GradeVacant
	const unsure, impaired = boundary.GradeUnsure, boundary.GradeImpaired
	self := Named{Node: "self", Contact: Self}
	peer := Named{Node: "a", Contact: Heard}
	silent := Named{Node: "b", Contact: Silent}
	gone := Named{Node: "c", Contact: Gone}
	lagging := Named{Node: "d", Contact: Lagging}
	peerLosingTie := Named{Node: "a", Contact: Heard, LosesTie: true}
	silentLosingTie := Named{Node: "b", Contact: Silent, LosesTie: true}
	barredPeer := Named{Node: "a", Contact: Heard, Grade: barred}
	noRouter := Named{Node: "a", Contact: Heard, Path: Failing, LosesTie: true}
	cordonedNoRouter := Named{Node: "a", Contact: Heard, Path: Failing, Grade: cordoned}
	noCard := Named{Node: "a", Contact: Heard, Path: Missing}
	barredLagging := Named{Node: "d", Contact: Lagging, Grade: barred}

	tests := []struct {
		name      string
		situation Situation
		want      Action
	}{
		{
			"a holder whose agent is down is left alone",
			Situation{Claimant: Named{Node: "b", Contact: Silent, Grade: barred, CannotDrop: true}}, None,
		},
		{"a holder seen to leave is replaced", Situation{Claimant: barredPeer, ClaimantWasEligible: true}, Take},
		{"a holder keeps the address", Situation{Holds: true, Claimant: self}, None},
		{"a holder that cannot forward drops it", Situation{Holds: true, Claimant: self, Unable: true}, Drop},
		{"a holder yields to a higher claim", Situation{Holds: true, Claimant: peer}, Drop},
		{"a holder outbids a worse rival", Situation{Holds: true, Claimant: peer, Claimed: cordoned}, Claim},
		{"a lone holder never outbids", Situation{Holds: true, Claimant: silent, Claimed: barred, Alone: true}, Drop},
		{"a holder outbids a dead node", Situation{Holds: true, Claimant: gone}, Claim},
		{"a holder publishes a new grade", Situation{Holds: true, Claimant: self, Grade: cordoned}, Claim},
		{"a barred holder waits", Situation{Holds: true, Claimant: self, Grade: barred, Claimed: barred}, DropLater},
		{"an isolated holder does nothing", Situation{Holds: true, Claimant: gone, Isolated: true}, None},
		{
			"a holder yields to a silent node that overwrites the status",
			Situation{Holds: true, Claimant: self, Status: silent, Overwritten: true}, Drop,
		},
		{
			"a holder waits for the claim of any other node that overwrites the status",
			Situation{Holds: true, Claimant: self, Status: peer, Overwritten: true}, None,
		},
		{"a node vacates a claim that wrongly names it", Situation{Claimant: self}, Vacate},

		{"an unclaimed address is free", Situation{}, Take},
		{"a vacant address is free", Situation{Claimant: peer, Claimed: vacant}, Take},
		{"a dead node's address is free", Situation{Claimant: gone}, Take},
		{"a barred node takes nothing", Situation{Grade: barred}, None},
		{"a node that cannot forward takes nothing", Situation{Unable: true}, None},
		{"an isolated node takes nothing", Situation{Isolated: true}, None},
		{"a stale node takes a dead node's address", Situation{API: Failing, Claimant: gone}, Take},
		{"a stale node leaves an unclaimed address", Situation{API: Failing, Status: peer}, None},
		{"the status stands in for a silent node's claim", Situation{Claimant: gone, Status: silent}, None},
		{"the status stands in for a claim lost in a restart", Situation{Status: lagging}, None},
		{"a vacant claim overrides the status", Situation{Claimant: silent, Claimed: vacant, Status: silent}, Take},
		{
			"a lone node believes the status, because it may have missed a claim",
			Situation{Alone: true, Claimant: silent, Claimed: vacant, Status: silent}, None,
		},
		{"a lone, stale node takes nothing", Situation{Alone: true, API: Failing, Claimant: gone}, None},

		{"an equal node leaves the address", Situation{Claimant: peer}, None},
		{"a better node takes it", Situation{Claimant: peer, Claimed: cordoned}, Take},
		{"a restarting node is not better", Situation{Claimant: peer, Claimed: cordoned, Restarting: true}, None},
		{"the winner of a tie takes it", Situation{Claimant: peerLosingTie}, Take},
		{"a silent holder loses no tie", Situation{Claimant: silentLosingTie}, None},
		{"a ready holder grades itself", Situation{Claimant: barredPeer}, None},
		{"candidates grade a lagging holder", Situation{Claimant: barredLagging}, Take},
		{"a stale candidate grades no holder", Situation{Claimant: barredLagging, API: Failing}, None},

		{"a holder publishes a lasting fault", Situation{Holds: true, Claimant: self, API: Failed}, Claim},
		{"a holder does not publish a new fault", Situation{Holds: true, Claimant: self, Path: Failing}, None},
		{"a holder without the API server is replaced", Situation{Claimant: lagging, Claimed: unsure}, Take},
		{"a recovered node waits for it", Situation{Claimant: lagging, Claimed: unsure, API: OnProbation}, None},
		{"a recovered node drains a node", Situation{Claimant: peer, Claimed: cordoned, API: OnProbation}, Take},
		{"an impaired node drains no node", Situation{Claimant: peer, Claimed: cordoned, Path: Failing}, None},
		{"an impaired node takes a free address", Situation{Path: Failing}, Take},
		{"a stale node replaces an impaired one", Situation{Claimant: noRouter, Claimed: impaired, API: Failing}, Take},
		{"impaired nodes are equal", Situation{Claimant: noRouter, Claimed: impaired, Path: Failing}, None},
		{
			"a cordon decides between impaired nodes",
			Situation{Claimant: cordonedNoRouter, Claimed: impaired, Path: Failing}, Take,
		},
		{"a node on probation waits", Situation{Claimant: noRouter, Claimed: impaired, Path: OnProbation}, None},
		{"unless the holder has no card", Situation{Claimant: noCard, Claimed: impaired, Path: OnProbation}, Take},
		{"a node without its router still waits", Situation{Claimant: noCard, Claimed: impaired, Path: Failed}, None},
		{"so does one without the card", Situation{Claimant: cordonedNoRouter, Claimed: impaired, Path: Missing}, None},

		{"a holder offers what it cannot forward", Situation{Holds: true, Claimant: self, Switch: Failed}, Claim},
		{"but keeps it meanwhile", Situation{Holds: true, Claimant: self, Claimed: barred, Switch: Failed}, None},
		{"any node that forwards takes it", Situation{Claimant: lagging, Claimed: barred, Path: Failed}, Take},
		{"a node without its switch does not", Situation{Claimant: lagging, Claimed: barred, Switch: Failing}, None},

		{"a holder yields to the status at last", Situation{Holds: true, Status: lagging}, Drop},
		{"but waits for claims first", Situation{Holds: true, Status: lagging, AwaitsClaims: true}, Await},
		{"it claims once that node has not", Situation{Holds: true, Status: peer, AwaitsClaims: true}, Claim},
		{"the node in the status waits too", Situation{Status: self, AwaitsClaims: true}, None},
	}
	names := [...]string{
		None: "None", Take: "Take", Claim: "Claim", Drop: "Drop", DropLater: "DropLater", Vacate: "Vacate",
		Await: "Await",
	}
	for _, tt := range tests {
		if got := Decide(tt.situation).Action; got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, names[got], names[tt.want])
		}
	}
}
