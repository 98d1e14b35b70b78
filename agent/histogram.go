package agent

import "time"

// bucketBounds are the upper bounds of a Histogram's buckets, in seconds. They double from 1 ms, to cover everything
// from one bundle on an idle node to a long quarantine. The first 15 equal kube-proxy's, so that the metrics can be
// compared.
var bucketBounds = func() (b [20]float64) {
	for i := range b {
		b[i] = 0.001 * float64(int(1)<<i)
	}
	return b
}()

// Histogram counts durations in exponential buckets. The zero value is ready to use.
type Histogram struct {
	counts []uint64 // indexed like bucketBounds, plus one overflow bucket
	n      uint64
	sum    float64
}

// Observe adds the duration d to the histogram.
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

// Snapshot returns the number of observations, their sum in seconds, and the cumulative count for each upper bound in
// seconds, as Prometheus expects them.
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
