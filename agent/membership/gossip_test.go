package membership

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"towtank/agent/boundary"
)

// Each case starts with three ready members, and describes the last event.
func TestWhoIsAlive(t *testing.T) {
	type event = boundary.MembersEvent
	names := strings.Fields
	all := names("n1 n2 n3")
	recovering := map[string]boundary.Readiness{"n2": boundary.Recovering}
	// becomeIncompatible lets n2 answer only Identify requests, until the first of them is done.
	becomeIncompatible := func(a *testAgent, metadata Metadata) {
		a.identities["n2"] = Result{OK: true, Metadata: metadata}
		a.lose("n2")
		a.wait(checkDelay)
	}
	checkDeafness := func(a *testAgent, results ...bool) {
		for _, hasReceived := range results {
			a.wait(DeafnessInterval)
			a.CheckDeafness(a.clock, hasReceived)
			a.settle()
		}
	}
	for _, c := range []struct {
		name string
		run  func(a *testAgent)
		want event
	}{
		{"an agent leaves", func(a *testAgent) {
			a.leave("n2")
		}, event{Alive: names("n1 n3"), Left: names("n2")}},
		{"a node dies", func(a *testAgent) {
			a.kill("n2")
		}, event{Alive: names("n1 n3")}},
		{"an agent restarts", func(a *testAgent) {
			a.lose("n2")
			a.wait(testTimeout - time.Second)
		}, event{Alive: all, Silent: names("n2")}},
		{"an agent stays down", func(a *testAgent) {
			a.lose("n2")
			a.wait(testTimeout + time.Second)
		}, event{Alive: names("n1 n3"), Unattended: names("n2")}},
		{"another agent warns of a dead node", func(a *testAgent) {
			a.lose("n2")
			a.isOff["n2"] = true
			a.ReceiveWarning(a.clock, "n2")
			a.settle()
		}, event{Alive: names("n1 n3")}},
		{"a member's Node is deleted", func(a *testAgent) {
			a.setNodes("n1", "n3")
		}, event{Alive: all}},
		{"no packet arrives once", func(a *testAgent) {
			checkDeafness(a, false, true, false)
		}, event{Alive: all}},
		{"no packet arrives twice", func(a *testAgent) {
			checkDeafness(a, false, false)
		}, event{Alive: all, Silent: names("n2 n3")}},
		{"packets arrive again", func(a *testAgent) {
			checkDeafness(a, false, false, true)
		}, event{Alive: all}},
		{"an agent has another key", func(a *testAgent) {
			becomeIncompatible(a, ready)
			a.wait(time.Minute)
		}, event{Alive: all, Silent: names("n2")}},
		{"an agent with another key dies", func(a *testAgent) {
			becomeIncompatible(a, ready)
			delete(a.identities, "n2")
			a.isOff["n2"] = true
			a.wait(minGreetInterval)
		}, event{Alive: names("n1 n3")}},
		{"a greeting lacks metadata for a moment", func(a *testAgent) {
			becomeIncompatible(a, "")
			a.wait(olderAfter - time.Millisecond)
		}, event{Alive: all, Silent: names("n2")}},
		{"a greeting lacks metadata for long", func(a *testAgent) {
			becomeIncompatible(a, "")
			a.wait(olderAfter)
		}, event{Alive: all, Silent: names("n2"), Older: names("n2"), Readiness: recovering}},
		{"a greeting lacks metadata for two separate moments", func(a *testAgent) {
			becomeIncompatible(a, "")
			a.join("n2", ready)
			a.wait(time.Second)
			becomeIncompatible(a, "")
			a.wait(olderAfter - time.Millisecond)
		}, event{Alive: all, Silent: names("n2")}},
	} {
		t.Run(c.name, func(t *testing.T) {
			a := joinedAgent(t, 3)
			c.run(a)
			c.want.Joined = true
			expect(t, "event", a.lastEvent(), c.want)
		})
	}
}

// The agent that finds a silent node dead warns the other members.
func TestDeathIsAnnounced(t *testing.T) {
	a := joinedAgent(t, 4)
	a.lose("n2")
	a.isOff["n2"] = true
	a.wait(fastTick)
	want := []Warning{
		{To: Target{"n3", addressOf("n3")}, SilentNode: "n2"},
		{To: Target{"n4", addressOf("n4")}, SilentNode: "n2"},
	}
	expect(t, "warnings", collect(a, func(o Output) []Warning { return o.Warnings }), want)
}

// No map keeps a node that is gone, whether its Node was deleted before or after its agent stopped.
func TestRemovedNodeIsForgotten(t *testing.T) {
	deleteNode := func(a *testAgent) { a.setNodes("n1", "n3") }
	leave := func(a *testAgent) { a.leave("n2") }
	die := func(a *testAgent) {
		a.kill("n2")
		a.wait(time.Second)
	}
	changeKey := func(a *testAgent) {
		a.identities["n2"] = Result{OK: true, Metadata: ready}
		a.lose("n2")
		a.wait(time.Second)
	}
	for name, steps := range map[string][]func(*testAgent){
		"leaves, then is deleted":          {leave, deleteNode},
		"is deleted, then leaves":          {deleteNode, leave},
		"dies, then is deleted":            {die, deleteNode},
		"is deleted, then dies":            {deleteNode, die},
		"has another key, then is deleted": {changeKey, deleteNode},
	} {
		t.Run(name, func(t *testing.T) {
			a := joinedAgent(t, 3)
			a.receive(claimOf("n2", 1))
			for _, step := range steps {
				step(a)
			}
			key := reflect.ValueOf("n2")
			for _, owner := range []any{a.Gossip, a.detector} {
				for field, v := range reflect.ValueOf(owner).Elem().Fields() {
					if v.Kind() == reflect.Map && v.Type().Key() == key.Type() && v.MapIndex(key).IsValid() {
						t.Errorf("the field %s of %T still has n2", field.Name, owner)
					}
				}
			}
			expect(t, "claims", a.lastEvent().Claims, nil)
			expect(t, "members", a.NumMembers(), 2)
		})
	}
}

// A stopped agent has no timers and sends no requests, but still spreads the releases of its claims.
func TestStoppedAgentOnlySpreadsClaims(t *testing.T) {
	a := joinedAgent(t, 3)
	a.Stop(a.clock)
	a.kill("n2")
	release := claimOf("n1", 1)
	release.Released = true
	a.Claim(a.clock, []boundary.Claim{release})
	a.settle()
	expect(t, "deadline", a.Deadline(), time.Time{})
	expect(t, "requests", collect(a, func(o Output) []Request { return o.Requests }), nil)
	expect(t, "broadcast claims", broadcasts(a), []boundary.Claim{release})
}

// The same inputs and the same random numbers give the same outputs, in the same order.
func TestOutputsAreDeterministic(t *testing.T) {
	run := func() *testAgent {
		names := firstNames(40)
		a := startingAgent(t)
		for _, name := range names[1:30] {
			a.joinable[name] = ready
		}
		for _, name := range names[30:35] {
			a.identities[name] = Result{OK: true, Metadata: ready}
		}
		a.setNodes(names...)
		a.wait(5 * time.Second)
		clear(a.joinable)
		for _, name := range names[1:10] {
			a.lose(name)
			a.isOff[name] = true
		}
		a.wait(time.Second)
		for range deafAfter {
			a.CheckDeafness(a.clock, false)
			a.settle()
		}
		a.setNodes(slices.Concat(names[:1], names[5:], []string{"n50", "n51", "n52"})...)
		a.wait(2 * time.Second)
		return a
	}
	first := run()
	second := run()
	if !reflect.DeepEqual(first.outputs, second.outputs) || !reflect.DeepEqual(first.events, second.events) {
		t.Error("two runs differ")
	}
}
