//go:build linux

package pressure

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// These constants control when a Gate lets a test start.
const (
	// ungatedPerProcessor is how many tests may run for each processor, whatever the load is.
	ungatedPerProcessor = 2
	// Tests use the CPU in bursts, so both the latest measurement of the load and the average of the last gateWindows
	// measurements must leave room. A measurement lasts for gateWindow, and counts the runnable threads gateSamples
	// times.
	gateWindow  = 400 * time.Millisecond
	gateWindows = 4
	gateSamples = 20
	// maxBusy is the CPU utilization below which the processors have time to spare.
	maxBusy = 0.88
	// maxWaiting limits the runnable threads per processor. Niced programs in another scheduling group do not yield to
	// the tests, and only this count reveals their load.
	maxWaiting = 4
	// shortQueue is the number of runnable threads per processor up to which a thread that wakes up runs promptly, even
	// if other programs use all the remaining time.
	shortQueue = 2
)

// load is the result of one measurement.
type load struct {
	busy     float64 // the CPU utilization, from 0 to 1
	runnable float64 // the average number of runnable threads per processor
}

func (l load) hasRoom() bool {
	return (l.busy < maxBusy && l.runnable <= maxWaiting) || l.runnable <= shortQueue
}

func measureLoad() load {
	before := readTicks()
	threads := 0
	for range gateSamples {
		time.Sleep(gateWindow / gateSamples)
		threads += max(runnable()-1, 0) // without this thread
	}
	return load{busy: readTicks().busySince(before), runnable: float64(threads) / float64(gateSamples*processors())}
}

func average(loads []load) (mean load) {
	for _, l := range loads {
		mean.busy += l.busy / float64(len(loads))
		mean.runnable += l.runnable / float64(len(loads))
	}
	return mean
}

// Gate delays the start of tests while the CPUs are busy. It admits one test at a time. The zero value is ready to use.
type Gate struct {
	admitMu sync.Mutex
	running atomic.Int64
	// recent has the last gateWindows measurements.
	recent []load
}

// Admit blocks until the load allows another test to start. The caller must call done when the test has finished.
func (g *Gate) Admit() (done func()) {
	g.admitMu.Lock()
	defer g.admitMu.Unlock()
	for g.running.Load() >= int64(ungatedPerProcessor*runtime.GOMAXPROCS(0)) {
		latest := measureLoad()
		g.recent = append(g.recent[max(0, len(g.recent)+1-gateWindows):], latest)
		if latest.hasRoom() && average(g.recent).hasRoom() {
			break
		}
	}
	g.running.Add(1)
	return func() { g.running.Add(-1) }
}
