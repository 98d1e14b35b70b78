package datapath

import (
	"math/rand/v2"
	"testing"
)

// A Reading that runs concurrently with writes undoes none of them, and still finds an object that was deleted by hand
// before it began.
func TestReadingConcurrentWithWrites(t *testing.T) {
	for seed := range uint64(2000) {
		rng := rand.New(rand.NewPCG(seed, 2))
		s := NewStore()
		m := &storeModel{rank: map[string]int64{}, want: map[string]map[Key]fakeObject{}, node: map[Key]Object{}}
		write := func() {
			ops := s.Pending(nil)
			s.Sent(ops)
			for _, op := range ops {
				m.apply(op)
			}
			s.Answered(ops, AllResults(len(ops), Done, nil))
		}
		change := func() {
			for range rng.IntN(4) {
				m.setRandom(rng, s)
				write()
			}
		}
		damaged := fakeObject{"flow", "damaged", "v0"}
		s.Load(nil, allKinds)
		s.Set("damaged", Precedence{}, []Object{damaged})
		write()
		change()
		delete(m.node, damaged.Key())

		r := s.BeginReading()
		change()
		for _, o := range m.dump() {
			r.Compare([]Object{o})
			change()
		}
		if changed := r.End(allKinds); changed != 1 {
			t.Fatalf("seed %d: the Reading has changed %d objects, want 1", seed, changed)
		}
		if ops := s.Pending(nil); len(ops) != 1 || !Equal(ops[0].New, damaged) {
			t.Fatalf("seed %d: pending are %v, want only the repair", seed, ops)
		}
	}
}
