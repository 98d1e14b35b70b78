package agent

import "time"

// bucketBounds are the upper bounds of a Histogram's buckets, in seconds: each twice the one before, from a bundle on a quiet
// node to a unit that was quarantined for long. The first 15 are those of kube-proxy, so that both can be compared.
var bucketBounds = func() (b [20]float64) {
	for i := range b {
		b[i] = 0.001 * float64(int(1)<<i)
	}
	return b
}()

// Histogram counts durations.
type Histogram struct {
	counts []uint64 // by bounds; the last one has what is longer than all
	n      uint64
	sum    float64
}

// Observe counts a duration.
func (h *Histogram) Observe(d time.Duration) {
	if h.counts == nil {
		h.counts = make([]uint64, len(bucketBounds)+1)
	}
	i := 0
	s := d.Seconds()
	for i < len(bucketBounds) && s > bucketBounds[i] {
		i++
	}
	h.counts[i]++
	h.n++
	h.sum += s
}

// Snapshot returns how many durations were counted, their sum in seconds, and for each upper bound in seconds
// how many were not longer.
func (h *Histogram) Snapshot() (n uint64, sum float64, cumulative map[float64]uint64) {
	cumulative = make(map[float64]uint64, len(bucketBounds))
	var c uint64
	for i, b := range bucketBounds {
		if h.counts != nil {
			c += h.counts[i]
		}
		cumulative[b] = c
	}
	return h.n, h.sum, cumulative
}
