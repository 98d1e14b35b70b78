package schedule

import (
	"hash/fnv"
	"math/rand/v2"
)

// Chance holds the two random number streams of a simulation. The streams are separate, so that deciding whether a
// frame is lost does not use up the numbers that order the events.
type Chance struct {
	// Order decides which of several events comes first, and how long each takes.
	Order *rand.Rand
	// Network decides which frames are lost.
	Network *rand.Rand

	seed           uint64
	order, network *rand.PCG
	stepCounts     map[string]uint64 // how often BeginStep was called with each text
}

// These offsets give the two streams different seeds.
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

// BeginStep reseeds both streams from the world's seed, the text of a scenario step, and the number of earlier steps
// with that text. A step therefore does not depend on how many random numbers earlier steps used. If one step is
// removed from a scenario, the steps with a different text still get the same random numbers.
func (c *Chance) BeginStep(text string) {
	c.stepCounts[text]++
	h := fnv.New64a()
	_, _ = h.Write([]byte(text)) // a hash does not fail
	step := h.Sum64() + c.stepCounts[text]<<8
	c.order.Seed(c.seed, step+orderStream)
	c.network.Seed(c.seed, step+networkStream)
}
