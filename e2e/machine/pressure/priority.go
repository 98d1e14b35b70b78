//go:build linux

package pressure

import (
	"runtime"
	"syscall"
)

// niceDecrement is the amount subtracted from the nice value to raise the priority. ovs-ctl also uses nice -10.
const niceDecrement = 10

// WithHighPriority calls start on a thread with a raised scheduling priority, which child processes inherit. Use it for
// programs that forward packets, so that they are not starved while other tests start up. Without root, it calls start
// at the current priority.
func WithHighPriority(start func() error) error {
	runtime.LockOSThread() // in Linux, each thread has its own nice value
	defer runtime.UnlockOSThread()
	priority, err := syscall.Getpriority(syscall.PRIO_PROCESS, 0)
	nice := normalPriority - priority
	if err == nil && syscall.Setpriority(syscall.PRIO_PROCESS, 0, nice-niceDecrement) == nil {
		defer func() { _ = syscall.Setpriority(syscall.PRIO_PROCESS, 0, nice) }() // lowering the priority cannot fail
	}
	return start()
}
