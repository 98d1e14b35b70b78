package membership

import (
	"testing"
	"time"

	"towtank/agent/boundary"
)

// The agent of n2 falls silent, while its node answers pings. Each case says whether n2 still counts as alive three
// seconds later.
func TestSilentHolderWithoutSwitch(t *testing.T) {
	for _, c := range []struct {
		name          string
		isWatched     bool
		before, after SwitchResult
		wantAlive     bool
	}{
		{"its switch stops", true, SwitchForwards, SwitchStopped, false},
		{"its switch forwards", true, SwitchForwards, SwitchForwards, true},
		{"its switch has never replied", true, SwitchStopped, SwitchStopped, true},
		{"no ping can be sent any more", true, SwitchForwards, SwitchUnknown, true},
		{"releaseUnhealthy is off", false, SwitchForwards, SwitchStopped, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			a := joinedAgent(t, 3)
			if c.isWatched {
				a.detector.WatchSwitches()
			}
			a.switchResult = c.before
			a.receive(boundary.Claim{IP: addressOf("n50"), Holder: "n2", Term: 1})
			a.switchResult = c.after
			a.lose("n2")
			a.wait(switchOutageTime - time.Millisecond)
			expect(t, "alive at first", a.lastEvent().Alive, firstNames(3))
			a.wait(switchOutageTime)
			expect(t, "is alive", len(a.lastEvent().Alive) == 3, c.wantAlive)
		})
	}
}
