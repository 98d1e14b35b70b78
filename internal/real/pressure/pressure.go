//go:build linux

// Package pressure measures how busy this machine is, for tests on real nodes.
//
// Such tests wait for most of their time, so many can run at once. But they need free processors: on a saturated
// machine, gossip and probes time out and are repeated, which adds to the load. A Gate starts tests while the
// processors have time to spare, and a Control notices when the machine stalls nevertheless.
package pressure

import (
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// ticks are the times that all processors have spent since the machine booted, in units of 10 ms.
type ticks struct{ busy, spare int64 }

// readTicks returns zeros if /proc/stat cannot be read.
func readTicks() ticks {
	text, _ := os.ReadFile("/proc/stat")
	priority, _ := syscall.Getpriority(syscall.PRIO_PROCESS, 0)
	return parseTicks(string(text), priority < normalPriority)
}

// normalPriority is what the system call getpriority returns for a nice value of 0.
const normalPriority = 20

// parseTicks reads the first line of /proc/stat (proc_stat(5)). Niced programs give way to the tests, so their time is
// spare, unless the tests are niced too. The kernel's pressure figures do not make that distinction.
func parseTicks(text string, isNiced bool) ticks {
	var user, nice, system, idle, iowait, irq, softirq, steal int64
	_, err := fmt.Sscan(text, new(string), &user, &nice, &system, &idle, &iowait, &irq, &softirq, &steal)
	if err != nil {
		return ticks{}
	}
	t := ticks{busy: user + system + irq + softirq + steal, spare: idle + iowait}
	if isNiced {
		t.busy += nice
	} else {
		t.spare += nice
	}
	return t
}

// busySince returns the share of the time in which the processors were busy, or 1 if that is not known.
func (t ticks) busySince(before ticks) float64 {
	busy := t.busy - before.busy
	spare := t.spare - before.spare
	if busy+spare <= 0 {
		return 1
	}
	return float64(busy) / float64(busy+spare)
}

// runnable returns how many threads run or wait for a processor, or 0 if that is not known (proc_loadavg(5)).
func runnable() int {
	text, _ := os.ReadFile("/proc/loadavg")
	fields := strings.Fields(string(text))
	if len(fields) < 4 {
		return 0
	}
	running, _, _ := strings.Cut(fields[3], "/")
	n, _ := strconv.Atoi(running)
	return n
}

// processors returns how many the whole machine has. This process may be limited to fewer, but the kernel's figures are
// not.
var processors = sync.OnceValue(func() int {
	text, _ := os.ReadFile("/proc/stat")
	return max(strings.Count(string(text), "\ncpu"), runtime.NumCPU())
})

// Contended reports whether more threads want a processor than the machine has, in at least one of a few samples.
func Contended() bool {
	for range 10 {
		if runnable() > processors() {
			return true
		}
		time.Sleep(10 * time.Millisecond) // to sample another moment
	}
	return false
}
