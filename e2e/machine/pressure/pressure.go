//go:build linux

// Package pressure measures how busy this machine is, for tests on real nodes.
//
// These tests spend most of their time waiting, so many can run at once. But they need free processors: on a saturated
// machine, gossip and probes time out and are retried, which adds to the load. A Gate starts tests only while threads
// need not wait long for a processor, and a monitor (control.go) records when the machine stalls anyway.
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

// ticks is the busy and spare CPU time of all processors since boot, in units of 10 ms.
type ticks struct{ busy, spare int64 }

// readTicks returns the current CPU time counters, or zeros if /proc/stat cannot be read.
func readTicks() ticks {
	text, _ := os.ReadFile("/proc/stat")
	priority, _ := syscall.Getpriority(syscall.PRIO_PROCESS, 0)
	return parseTicks(string(text), priority < normalPriority)
}

// normalPriority is what the system call getpriority returns for a nice value of 0.
const normalPriority = 20

// parseTicks parses the CPU time counters in the first line of /proc/stat (proc_stat(5)). The time of niced programs
// counts as spare, because they yield to the tests. If isNiced is true, the tests are niced too, and that time counts
// as busy. The kernel's pressure stall information is not used, because it does not make this distinction.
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

// busySince returns the CPU utilization, from 0 to 1, between an earlier reading of the counters and the reading t. It
// returns 1 if the counters did not advance.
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

// processors returns the number of CPUs of the whole machine. This process may be restricted to fewer CPUs, but the
// kernel's load figures cover all of them.
var processors = sync.OnceValue(func() int {
	text, _ := os.ReadFile("/proc/stat")
	return max(strings.Count(string(text), "\ncpu"), runtime.NumCPU())
})

// Contended reports whether runnable threads outnumber the machine's CPUs in any of ten samples, taken 10 ms apart.
func Contended() bool {
	for range 10 {
		if ContendedNow() {
			return true
		}
		time.Sleep(10 * time.Millisecond) // to sample another moment
	}
	return false
}

// ContendedNow is like Contended, but takes a single sample.
func ContendedNow() bool { return runnable() > processors() }
