package suite

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/onsi/ginkgo/v2"

	"towtank/tank"
)

// Nodes returns the names of the nodes for a replay: n1 to n5 in the simulator, and n1 to n3 on the other backends.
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

// A Replay makes changes to a cluster in an order that Ginkgo's seed decides. Use its Rand, or [Pick], for the choices
// of a change.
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

// Play makes all changes once per round, so that no seed leaves one out. It makes two to four at a time, with at most a
// few milliseconds between them, so each meets the unfinished work of the others. After each such batch it calls check.
//
// Matchers settle the cluster, so keep them out of the changes.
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

// Pick returns one of some values.
func Pick[T any](r *Replay, values ...T) T { return values[r.IntN(len(values))] }
