package membership

import (
	"strings"
	"testing"
	"time"

	"towtank/agent/boundary"
)

// n1 starts in a cluster of three Nodes. Each case says when it has joined, and what it knows then.
func TestInitialJoin(t *testing.T) {
	type event = boundary.MembersEvent
	names := strings.Fields
	all := names("n1 n2 n3")
	recovering := map[string]boundary.Readiness{"n2": boundary.Recovering, "n3": boundary.Recovering}
	for _, c := range []struct {
		name      string
		setUp     func(a *testAgent)
		wantAfter time.Duration
		want      event
	}{
		{"all agents run", func(a *testAgent) {
			a.joinable = map[string]Metadata{"n2": ready, "n3": ready}
		}, 0, event{Alive: all}},
		{"a ready agent does not know the third", func(a *testAgent) {
			a.joinable["n2"] = ready
		}, 0, event{Alive: names("n1 n2")}},
		{"no agent runs", func(*testAgent) {
		}, initialJoinTimeout, event{Alive: all, Silent: names("n2 n3"), Readiness: recovering}},
		{"an agent has another key", func(a *testAgent) {
			a.joinable["n2"] = ready
			a.identities["n3"] = Result{OK: true, Metadata: ready}
		}, 0, event{Alive: all, Silent: names("n3")}},
	} {
		t.Run(c.name, func(t *testing.T) {
			a := startingAgent(t)
			c.setUp(a)
			a.setNodes(all...)
			if c.wantAfter > 0 {
				a.wait(c.wantAfter - time.Millisecond)
				expect(t, "has joined early", a.lastEvent().Joined, false)
				a.wait(time.Millisecond)
			}
			c.want.Joined = true
			expect(t, "event", a.lastEvent(), c.want)
		})
	}
}

// A join that does not end delays the next join only briefly.
func TestSlowJoinsOverlap(t *testing.T) {
	a := startingAgent(t)
	a.isSlow = map[string]bool{"n2": true, "n3": true}
	a.setNodes("n1", "n2", "n3")
	expect(t, "joins at first", len(a.requested(Join)), 1)
	a.wait(minJoinStagger)
	expect(t, "joins later", sorted(a.requested(Join)), []string{"n2", "n3"})
}

// A join of a dead node takes seconds to fail. An agent that has found a ready agent waits only for its check of that
// node.
func TestSlowJoinDoesNotDelayAnInformedAgent(t *testing.T) {
	a := startingAgent(t)
	a.joinable["n2"] = ready
	a.isSlow["n3"] = true
	a.setNodes("n1", "n2", "n3")
	a.isSlow["n3"] = false
	a.wait(2 * minJoinStagger)
	expect(t, "has joined", a.lastEvent().Joined, true)
}

// The first join introduces all members, so the agent contacts only a few more of them.
func TestFewPeersAreJoined(t *testing.T) {
	names := firstNames(40)
	a := startingAgent(t)
	a.SetPeers(a.clock, nodesNamed(names...))
	for _, name := range names {
		a.joinable[name] = ready
		a.MemberAlive(a.clock, name, addressOf(name), ready)
	}
	a.settle()
	expect(t, "joins", len(a.requested(Join)), minJoinedPeers)
	expect(t, "has joined", a.lastEvent().Joined, true)
}

// n2 has left, so the failure detector does not look for it. Each case makes the agent join it again.
func TestMissingNodeIsJoined(t *testing.T) {
	for name, run := range map[string]func(a *testAgent){
		"periodically":      func(a *testAgent) { a.wait(a.cfg.Rejoin) },
		"on request":        func(a *testAgent) { a.Rejoin(a.clock) },
		"with the next key": func(a *testAgent) { a.KeyChanged(a.clock) },
		"as a new Node": func(a *testAgent) {
			a.setNodes("n1")
			a.setNodes("n1", "n2")
		},
	} {
		t.Run(name, func(t *testing.T) {
			a := joinedAgent(t, 2)
			a.leave("n2")
			a.joinable["n2"] = ready
			run(a)
			a.settle()
			expect(t, "joins", a.requested(Join), []string{"n2"})
			expect(t, "alive", a.lastEvent().Alive, []string{"n1", "n2"})
		})
	}
}

// A starting agent learns about silent nodes from an exchange. An agent that has joined trusts only its own pings.
func TestOnlyAStartingAgentAdoptsSilentNodes(t *testing.T) {
	informant := joinedAgent(t, 4)
	informant.lose("n4")
	informant.wait(testTimeout + time.Second)
	informant.MemberGone(informant.clock, "n3", MetadataOf(boundary.Unable))
	state := informant.LocalState(informant.clock)

	for _, hasJoined := range []bool{false, true} {
		a := startingAgent(t)
		a.joinable["n2"] = ready
		a.isSlow["n3"] = !hasJoined // keeps the initial join from ending before the exchange
		a.setNodes(firstNames(4)...)
		a.isSlow["n3"] = false
		want := boundary.MembersEvent{
			Joined:     true,
			Alive:      firstNames(3),
			Silent:     []string{"n3"},
			Unattended: []string{"n4"},
			Readiness:  map[string]boundary.Readiness{"n3": boundary.Unable},
		}
		if hasJoined {
			a.wait(initialJoinTimeout)
			want = boundary.MembersEvent{Joined: true, Alive: firstNames(2)}
		}
		a.MergeState(a.clock, state)
		a.settle()
		a.wait(initialJoinTimeout)
		expect(t, "event", a.describe(), want)
	}
}

// Until memberlist's suspicion times out, a node is neither in the list that a join brings nor among the silent nodes.
func TestStartingAgentCountsASuspectedNodeAsAlive(t *testing.T) {
	type event = boundary.MembersEvent
	for _, c := range []struct {
		name      string
		metadata  Metadata
		hasJoined bool
		want      event
	}{
		{"starting", ready, false, event{Joined: true, Alive: firstNames(3), Silent: []string{"n3"}}},
		{"the node was leaving", Leaving, false, event{Joined: true, Alive: firstNames(2)}},
		{"after the initial join", ready, true, event{Joined: true, Alive: firstNames(2)}},
	} {
		t.Run(c.name, func(t *testing.T) {
			a := startingAgent(t)
			a.joinable["n2"] = ready
			a.isSlow["n3"] = !c.hasJoined // keeps the initial join from ending before the report
			a.setNodes(firstNames(3)...)
			a.isSlow["n3"] = false
			expect(t, "has joined", a.HasJoined(), c.hasJoined)
			a.PeerSuspects(a.clock, "n3", c.metadata)
			a.settle()
			a.wait(initialJoinTimeout)
			expect(t, "event", a.describe(), c.want)
		})
	}
}

// Gossip packets can introduce all other agents before the Nodes arrive. They carry no earlier claims, so the agent
// must still join one of them. It would otherwise take addresses from their healthy holders.
func TestAgentThatHasHeardAllOthersStillJoins(t *testing.T) {
	a := startingAgent(t)
	a.join("n2", ready)
	a.setNodes("n1", "n2")
	expect(t, "joins", a.requested(Join), []string{"n2"})
	expect(t, "has joined after a failure", a.lastEvent().Joined, false)

	a.joinable["n2"] = ready
	a.wait(minJoinRetryDelay)
	expect(t, "joins", a.requested(Join), []string{"n2", "n2"})
	expect(t, "has joined", a.lastEvent().Joined, true)

	a.wait(a.cfg.Rejoin)
	expect(t, "joins after the exchange", a.requested(Join), []string{"n2", "n2"})
}
