//go:build linux

package pressure

import (
	"runtime"
	"syscall"
)

// niceDecrement is how much lower the nice value of an urgent program is. ovs-ctl starts Open vSwitch with -10 too.
const niceDecrement = 10

// Urgently calls start on a thread with a higher priority, which the programs that it starts inherit. It is for the
// programs that carry packets, so that those do not wait while other tests boot. Without root it only calls start.
func Urgently(start func() error) error {
	runtime.LockOSThread() // in Linux, each thread has its own nice value
	defer runtime.UnlockOSThread()
	priority, err := syscall.Getpriority(syscall.PRIO_PROCESS, 0)
	nice := normalPriority - priority
	if err == nil && syscall.Setpriority(syscall.PRIO_PROCESS, 0, nice-niceDecrement) == nil {
		defer func() { _ = syscall.Setpriority(syscall.PRIO_PROCESS, 0, nice) }() // lowering it cannot fail
	}
	return start()
}
