package suite

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/onsi/ginkgo/v2"

	"towtank/tank"
)

// Nodes returns node names for a cluster that a [Replay] changes: n1 to n5 in the simulator, and n1 to n3 on the other
// backends.
func Nodes() []string {
	count := 3
	if Simulated() {
		count = 5
	}
	var names []string
	for i := range count {
		names = append(names, fmt.Sprint("n", i+1))
	}
	return names
}

// A Replay applies changes to a cluster in a random order that Ginkgo's seed determines. For random choices inside a
// change, use its Rand or [Pick].
type Replay struct {
	*rand.Rand
	// Rounds is how often Play makes each change. It is 3 in the simulator, and 1 on the other backends.
	Rounds int

	k *tank.Tank
}

// NewReplay returns a Replay for a cluster.
func NewReplay(k *tank.Tank) *Replay {
	r := &Replay{Rand: rand.New(rand.NewPCG(uint64(ginkgo.GinkgoRandomSeed()), 0)), Rounds: 1, k: k}
	if Simulated() {
		r.Rounds = 3
	}
	return r
}

// Play calls each of the functions in changes once per round, in random order, so that no seed omits a change. It runs
// them in batches of up to four, and calls the function check after each batch. Within a batch, Play advances the
// cluster by at most 20 ms after each change, so that the agents' work on the changes overlaps.
//
// Matchers settle the cluster, so do not use them inside the changes.
func (r *Replay) Play(check func(), changes ...func()) {
	ginkgo.GinkgoHelper()
	for range r.Rounds {
		for batch := range slices.Chunk(r.Perm(len(changes)), 2+r.IntN(3)) {
			for _, i := range batch {
				changes[i]()
				if pause := Pick(r, 0, 0, time.Millisecond, 5*time.Millisecond, 20*time.Millisecond); pause > 0 {
					r.k.Advance(pause)
				}
			}
			check()
		}
	}
}

// Pick returns a random element of values, using r's random source.
func Pick[T any](r *Replay, values ...T) T { return values[r.IntN(len(values))] }
