package schedule

import (
	"hash/fnv"
	"math/rand/v2"
)

// Chance has the random streams of a world. They are apart, so that one more packet does not reorder events.
type Chance struct {
	// Order decides which of several events comes first, and how long each takes.
	Order *rand.Rand
	// Network decides which frames are lost.
	Network *rand.Rand

	seed           uint64
	order, network *rand.PCG
	stepCounts     map[string]uint64 // how often a step of that text began
}

// What sets the seeds of the two streams apart.
const (
	orderStream   = 1
	networkStream = 3
)

// NewChance returns the random streams of a seed.
func NewChance(seed uint64) *Chance {
	order := rand.NewPCG(seed, orderStream)
	network := rand.NewPCG(seed, networkStream)
	return &Chance{
		Order: rand.New(order), Network: rand.New(network),
		seed: seed, order: order, network: network, stepCounts: map[string]uint64{},
	}
}

// BeginStep begins the streams anew, from the seed and the text of a step. So a step does the same however much chance
// those before it used up: when one step is left out of a scenario, the others still meet the same order of events,
// the same latencies and the same losses.
func (c *Chance) BeginStep(text string) {
	c.stepCounts[text]++
	h := fnv.New64a()
	_, _ = h.Write([]byte(text)) // a hash does not fail
	step := h.Sum64() + c.stepCounts[text]<<8
	c.order.Seed(c.seed, step+orderStream)
	c.network.Seed(c.seed, step+networkStream)
}
