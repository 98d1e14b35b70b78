//go:build linux

package pressure

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// These constants control when a Gate lets a test start. A test starts at once if few tests are running: fewer than
// ungatedPerProcessor for each processor. Otherwise it waits until the CPU utilization is below maxBusy.
//
// One measurement of the utilization lasts for the duration gateWindow. Tests use the CPU in bursts, so both the latest
// measurement and the recent average must be below the limit. The number of measurements in that average is
// gateWindows.
const (
	ungatedPerProcessor = 2
	gateWindow          = 400 * time.Millisecond
	gateWindows         = 4
	maxBusy             = 0.88
	// maxWaiting limits the runnable threads per processor. Niced programs in another scheduling group do not yield to
	// the tests, and only this count reveals their load.
	maxWaiting = 4
)

// Gate delays the start of tests while the CPUs are busy. It admits one test at a time. The zero value is ready to use.
type Gate struct {
	admitMu sync.Mutex
	running atomic.Int64
	// recent has the CPU counters at the start of each of the last gateWindows windows.
	recent []ticks
}

// Admit blocks until the load allows another test to start. The caller must call done when the test has finished.
func (g *Gate) Admit() (done func()) {
	g.admitMu.Lock()
	defer g.admitMu.Unlock()
	for g.running.Load() >= int64(ungatedPerProcessor*runtime.GOMAXPROCS(0)) {
		before := readTicks()
		time.Sleep(gateWindow) // the measurement window
		g.recent = append(g.recent[max(0, len(g.recent)+1-gateWindows):], before)
		now := readTicks()
		if max(now.busySince(before), now.busySince(g.recent[0])) < maxBusy && runnable() <= maxWaiting*processors() {
			break
		}
	}
	g.running.Add(1)
	return func() { g.running.Add(-1) }
}
