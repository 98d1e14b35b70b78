package shell

import (
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
)

// TestPingsAreNotAllLost has a node pinged as often as memberlist hears nothing of a member in a thousand hours of five
// agents, or in TOWTANK_HOURS: 2,000 times an hour, as in TestNobodyIsTakenForDead. One packet in ten is lost on each
// way. Pauses of agents don't matter: kernels answer. A node is taken for dead if not one of its pings is answered.
func TestPingsAreNotAllLost(t *testing.T) {
	pings := 0
	if pingUntilReply(func() bool { pings++; return false }) {
		t.Error("a node that is off answers")
	}
	last := pings
	if !pingUntilReply(func() bool { last--; return last == 0 }) {
		t.Error("an answer to the last ping is not heard")
	}
	hours := 1000
	if h, err := strconv.Atoi(os.Getenv("TOWTANK_HOURS")); err == nil {
		hours = h
	}
	random := rand.New(rand.NewPCG(1, 2))
	const silences, lossPercent = 2000, 10
	moves := 0
	most := 0
	for range hours * silences {
		tries := 0
		if !pingUntilReply(func() bool {
			tries++
			r := random.Uint64()
			return uint32(r)%100 >= lossPercent && uint32(r>>32)%100 >= lossPercent
		}) {
			moves++
		}
		most = max(most, tries)
	}
	t.Logf("%d hours, %d silences: at most %d pings until an answer, of %d", hours, hours*silences, most, pings)
	if moves > 0 {
		t.Errorf("in %d hours a node that runs was taken for dead %d times", hours, moves)
	}
}
