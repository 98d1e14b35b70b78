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
		before, after SwitchResult
		wantAlive     bool
	}{
		{"its switch stops", SwitchForwards, SwitchStopped, false},
		{"its switch forwards", SwitchForwards, SwitchForwards, true},
		{"its switch has never replied", SwitchStopped, SwitchStopped, true},
		{"no ping can be sent any more", SwitchForwards, SwitchUnknown, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			a := joinedAgent(t, 3)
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
