package ping

import (
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
)

// TestPingsAreNotAllLost checks that packet loss alone never makes a node look dead. It simulates the pings of five
// agents over 1,000 hours (or TOWTANK_HOURS), with 2,000 silences an hour, as in TestGossipTakesNobodyForDead. One
// packet in ten is lost in each direction. Pauses of agents do not matter, because kernels answer pings. A node is
// declared dead if none of its pings is answered.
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
