package fuzz_test

import (
	"fmt"
	"runtime/debug"
	"slices"
	"syscall"
	"testing"
	"time"

	"towtank/scenarios/fuzz"
)

// cpuTime returns the CPU time that the process has used so far.
func cpuTime(tb testing.TB) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		tb.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// BenchmarkSeed runs seeds of 300 steps on 3 nodes, and reports the median CPU time per seed.
func BenchmarkSeed(b *testing.B) {
	for _, coverage := range []bool{false, true} {
		b.Run(fmt.Sprintf("coverage=%t", coverage), func(b *testing.B) {
			defer debug.SetGCPercent(debug.SetGCPercent(400)) // as towtank does
			var costs []time.Duration
			var virtual int64
			began := cpuTime(b)
			for seed := uint64(1); b.Loop(); seed++ {
				before := cpuTime(b)
				r, _ := fuzz.Try(seed, fuzz.DefaultConfig(), coverage, nil)
				costs = append(costs, cpuTime(b)-before)
				virtual += r.Virtual
			}
			all := cpuTime(b) - began
			slices.Sort(costs)
			b.ReportMetric(float64(costs[len(costs)/2].Milliseconds()), "median-cpu-ms")
			b.ReportMetric(float64(costs[len(costs)*9/10].Milliseconds()), "p90-cpu-ms")
			b.ReportMetric(float64(len(costs))*3600/all.Seconds(), "seeds/h/core")
			b.ReportMetric(time.Duration(virtual).Seconds()/all.Seconds(), "virtual-s/s")
		})
	}
}
