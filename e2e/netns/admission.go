//go:build linux

package netns

import (
	"fmt"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// Files wait for most of their time, so many can run at once. But real nodes need free processors: on a saturated
// machine, gossip and probes time out and are repeated, which adds to the load. So a file starts only if few others
// are running, or if the processors have just had time to spare.
const (
	alwaysPerProcessor = 2
	loadWindow         = 500 * time.Millisecond
	maxBusy            = 0.75
)

// admission lets the files of this process start one at a time.
var admission struct {
	turn    sync.Mutex
	running atomic.Int64
}

// admit waits until another file may start. Call done when it has ended.
func admit() (done func()) {
	admission.turn.Lock()
	defer admission.turn.Unlock()
	for admission.running.Load() >= int64(alwaysPerProcessor*runtime.GOMAXPROCS(0)) {
		if busyDuring(loadWindow) < maxBusy {
			break
		}
	}
	admission.running.Add(1)
	return func() { admission.running.Add(-1) }
}

// busyDuring waits, and returns the share of that time in which the processors were busy. If the load is not known, it
// returns 1.
func busyDuring(window time.Duration) float64 {
	busyBefore, freeBefore := processorTicks()
	time.Sleep(window) // to measure over this time
	busy, free := processorTicks()
	busy, free = busy-busyBefore, free-freeBefore
	if busy+free <= 0 {
		return 1
	}
	return float64(busy) / float64(busy+free)
}

// processorTicks reads the first line of /proc/stat (proc_stat(5)). It returns zeros if it cannot.
func processorTicks() (busy, free int64) {
	text, _ := os.ReadFile("/proc/stat")
	var user, nice, system, idle, iowait, irq, softirq, steal int64
	_, err := fmt.Sscan(string(text), new(string), &user, &nice, &system, &idle, &iowait, &irq, &softirq, &steal)
	if err != nil {
		return 0, 0
	}
	return user + nice + system + irq + softirq + steal, idle + iowait
}
