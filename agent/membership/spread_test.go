package membership

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"towtank/agent/boundary"
)

func claimOf(holder string, term uint64) boundary.Claim {
	return boundary.Claim{IP: netip.MustParseAddr("192.0.2.1"), Holder: holder, Term: term}
}

func broadcasts(a *testAgent) []boundary.Claim {
	return collect(a, func(o Output) []boundary.Claim { return o.Broadcast })
}

// A claim of n2 arrives. The agent must not see or spread it while it counts n2 as dead, or it would override the claim
// of a node that is returning from a partition.
func TestWhenAClaimTakesEffect(t *testing.T) {
	claim := claimOf("n2", 2)
	vacant := claim
	vacant.Grade = boundary.GradeVacant
	for _, c := range []struct {
		name string
		run  func(a *testAgent)
		want []boundary.Claim
	}{
		{"the holder is a member", func(a *testAgent) {
			a.receive(claim)
		}, []boundary.Claim{claim}},
		{"the holder's agent restarts", func(a *testAgent) {
			a.lose("n2")
			a.receive(claim)
		}, []boundary.Claim{claim}},
		{"the holder has another key", func(a *testAgent) {
			a.identities["n2"] = Result{OK: true, Metadata: ready}
			a.lose("n2")
			a.wait(checkDelay)
			a.receive(claim)
		}, []boundary.Claim{claim}},
		{"the holder is dead", func(a *testAgent) {
			a.kill("n2")
			a.receive(claim)
			a.wait(maxClaimDelay - time.Millisecond)
		}, nil},
		{"the holder is dead, and the claim is part of an exchange", func(a *testAgent) {
			a.kill("n2")
			a.MergeState(a.clock, State{Claims: []boundary.Claim{claim}})
			a.settle()
		}, nil},
		{"the holder rejoins", func(a *testAgent) {
			a.kill("n2")
			a.receive(claim)
			a.join("n2", ready)
		}, []boundary.Claim{claim}},
		{"the holder stays dead", func(a *testAgent) {
			a.kill("n2")
			a.receive(claim)
			a.wait(maxClaimDelay)
		}, []boundary.Claim{claim}},
		{"the dead holder withdraws", func(a *testAgent) {
			a.kill("n2")
			a.receive(vacant)
		}, []boundary.Claim{vacant}},
		{"the dead holder's Node is deleted", func(a *testAgent) {
			a.kill("n2")
			a.receive(claim)
			a.setNodes("n1", "n3")
			a.wait(time.Minute)
		}, nil},
		{"this node is isolated", func(a *testAgent) {
			a.kill("n2")
			a.isRouterOff = true
			a.kill("n3")
			a.receive(claim)
		}, []boundary.Claim{claim}},
		{"the timeout of an earlier claim passes", func(a *testAgent) {
			a.kill("n2")
			a.receive(claimOf("n2", 1))
			a.join("n2", ready)
			a.wait(time.Second)
			a.kill("n2")
			a.receive(claim)
			a.wait(maxClaimDelay - time.Millisecond)
		}, []boundary.Claim{claimOf("n2", 1)}},
		{"the timeout from before the holder's Node was deleted passes", func(a *testAgent) {
			a.kill("n2")
			a.receive(claimOf("n2", 1))
			a.setNodes("n1", "n3")
			a.wait(time.Second)
			a.receive(claim)
			a.wait(maxClaimDelay - time.Millisecond)
		}, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			a := joinedAgent(t, 3)
			c.run(a)
			expect(t, "claims in the event", a.lastEvent().Claims, c.want)
			expect(t, "broadcast claims", broadcasts(a), c.want)
		})
	}
}

// A starting agent must know all claims before it acts, including those of dead nodes.
func TestStartingAgentHoldsNoClaimBack(t *testing.T) {
	a := startingAgent(t)
	a.receive(claimOf("n2", 1))
	expect(t, "claims", a.lastEvent().Claims, []boundary.Claim{claimOf("n2", 1)})
}

// Claims that fill several gossip messages are repeated reliably, because a member could miss one of the messages.
func TestManyClaimsAreRepeated(t *testing.T) {
	for _, c := range []struct {
		name                   string
		nodes, claims, perCall int
		wantRecipients         int
	}{
		{"one message", 3, 6, 6, 0},
		{"two messages", 3, 7, 7, 2},
		{"many small calls", 3, 20, 1, 2},
		{"the largest cluster that needs it", 9, 7, 7, 8},
		{"a large cluster", 50, 7, 7, 8},
	} {
		t.Run(c.name, func(t *testing.T) {
			a := joinedAgent(t, c.nodes)
			var claims []boundary.Claim
			for ip := netip.MustParseAddr("192.0.2.1"); len(claims) < c.claims; ip = ip.Next() {
				claims = append(claims, boundary.Claim{IP: ip, Holder: "n1", Term: 1})
			}
			for some := range slices.Chunk(claims, c.perCall) {
				a.Claim(a.clock, some)
				a.settle()
			}
			repeats := func() []Repeat { return collect(a, func(o Output) []Repeat { return o.Repeats }) }
			expect(t, "broadcast claims", broadcasts(a), claims)
			expect(t, "immediate repeats", repeats(), nil)

			a.wait(repeatDelay)
			recipients := map[string]bool{}
			for _, repeat := range repeats() {
				recipients[repeat.To.Node] = true
				expect(t, "repeated claims", repeat.Claims, claims)
			}
			expect(t, "recipients", len(recipients), c.wantRecipients)
			expect(t, "n1 is a recipient", recipients["n1"], false)
			a.wait(time.Minute)
			expect(t, "messages", len(repeats()), c.wantRecipients)
		})
	}
}
