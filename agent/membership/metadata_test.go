package membership

import (
	"testing"
	"time"

	"towtank/agent/boundary"
)

// countOutputs returns how many outputs so far have a flag set.
func countOutputs(a *testAgent, flag func(Output) bool) (count int) {
	for _, output := range a.outputs {
		if flag(output) {
			count++
		}
	}
	return count
}

// memberlist discards some updates of this node's metadata. The agent repeats them, but does not spin.
func TestDiscardedMetadataIsRepeated(t *testing.T) {
	becomeUnable := func(a *testAgent) { a.SetReadiness(a.clock, boundary.Unable) }
	leave := func(a *testAgent) { a.Leave(a.clock) }
	unable := MetadataOf(boundary.Unable)
	for _, c := range []struct {
		name      string
		change    func(a *testAgent)
		discarded int
		wait      time.Duration
		// want is the metadata that memberlist has in the end.
		want                      Metadata
		wantUpdates, wantFailures int
	}{
		{"accepted", becomeUnable, 0, time.Minute, unable, 1, 0},
		{"discarded twice", becomeUnable, 2, 0, unable, 3, 0},
		{"always discarded", becomeUnable, 1000, 0, ready, maxImmediateUpdates, 1},
		{"always discarded for a minute", becomeUnable, 1000, time.Minute, ready, maxImmediateUpdates + 60, 1},
		{"accepted after a pause", becomeUnable, maxImmediateUpdates, time.Minute, unable, maxImmediateUpdates + 1, 1},
		{"leave is discarded twice", leave, 2, 0, Leaving, 3, 0},
		{"leave is always discarded", leave, 1000, time.Minute, ready, maxImmediateUpdates, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			a := joinedAgent(t, 2)
			a.updatesToDiscard = c.discarded
			c.change(a)
			a.settle()
			a.wait(c.wait)
			expect(t, "metadata", a.own.advertised, c.want)
			expect(t, "updates", countOutputs(a, func(o Output) bool { return o.Advertise }), c.wantUpdates)
			expect(t, "failures", countOutputs(a, func(o Output) bool { return o.AdvertiseFailed }), c.wantFailures)
		})
	}
}

func TestOlderMembersAreReported(t *testing.T) {
	type event = boundary.MembersEvent
	n2 := []string{"n2"}
	older := event{Older: n2, Silent: n2, Readiness: map[string]boundary.Readiness{"n2": boundary.Recovering}}
	for metadata, want := range map[Metadata]event{
		"10:": {},
		"5:":  {},
		"5:x": {Readiness: map[string]boundary.Readiness{"n2": "x"}},
		"4:":  older,
		"2":   older,
		"":    older,
	} {
		t.Run(string(metadata), func(t *testing.T) {
			a := joinedAgent(t, 3)
			a.join("n2", metadata)
			want.Alive = firstNames(3)
			want.Joined = true
			expect(t, "event", a.lastEvent(), want)

			a.join("n2", ready)
			expect(t, "event after the upgrade", a.lastEvent(), event{Alive: want.Alive, Joined: true})
		})
	}
}
