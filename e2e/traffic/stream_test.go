package traffic

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"towtank/sim"
)

// A slow reply delays the next request only if the requests share a connection.
func TestStream(t *testing.T) {
	for _, inOrder := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			ended := 0
			var sent atomic.Int64
			s := NewStream(time.Second, inOrder, func() sim.Result {
				if sent.Add(1) == 2 {
					// Sleep for as long as the second answer takes; by synctest's clock that takes no time.
					time.Sleep(3500 * time.Millisecond)
				}
				return sim.Result{Verdict: sim.OK}
			}, func() { ended++ })
			// Sleep for the length of the stream.
			time.Sleep(5100 * time.Millisecond)
			want := 6
			if inOrder {
				want = 4 // the first, the one that took long, one that was due meanwhile, and the fifth second's
			}
			if got := s.Stop(); len(got) != want || len(s.Stop()) != want || ended != 1 {
				t.Errorf("in order %t: %d answers, ended %d times; want %d, once", inOrder, len(got), ended, want)
			}
		})
	}
}
