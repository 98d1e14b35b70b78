//go:build linux

package pressure

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// A test starts at once if few others are running. Otherwise the processors must have had time to spare, both just now
// and during the last few windows, because a test needs them in bursts.
const (
	ungatedPerProcessor = 2
	gateWindow          = 400 * time.Millisecond
	gateWindows         = 4
	maxBusy             = 0.88
	// maxWaiting limits the threads that want each processor. Niced programs do not give way if they are in another
	// scheduling group, and then only this shows the load.
	maxWaiting = 4
)

// Gate lets tests start one at a time. The zero value is ready.
type Gate struct {
	admitMu sync.Mutex
	running atomic.Int64
	// recent are the readings at the start of the last windows.
	recent []ticks
}

// Admit waits until another test may start. Call done when it has ended.
func (g *Gate) Admit() (done func()) {
	g.admitMu.Lock()
	defer g.admitMu.Unlock()
	for g.running.Load() >= int64(ungatedPerProcessor*runtime.GOMAXPROCS(0)) {
		before := readTicks()
		time.Sleep(gateWindow) // to measure over this time
		g.recent = append(g.recent[max(0, len(g.recent)+1-gateWindows):], before)
		now := readTicks()
		if max(now.busySince(before), now.busySince(g.recent[0])) < maxBusy && runnable() <= maxWaiting*processors() {
			break
		}
	}
	g.running.Add(1)
	return func() { g.running.Add(-1) }
}
