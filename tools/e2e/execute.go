//go:build linux

package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// execution is the run of a program.
type execution struct {
	output string
	err    error
	cpu    time.Duration // including that of the programs that it has waited for
}

// stopTimeout is how long a program may take to remove its namespaces after a signal.
const stopTimeout = 30 * time.Second

// Dozens of idle agents and switches would spend a fifth of the processors on waking threads. With one thread for Go
// code, and timers that may be a little late, they wake less often.
const (
	singleThreadEnv = "GOMAXPROCS=1"
	timerSlack      = 2 * time.Millisecond
)

// executeShared is execute for a test that runs beside many others.
func executeShared(ctx context.Context, dir string, env []string, args ...string) execution {
	runtime.LockOSThread() // a program inherits the slack of the thread that starts it
	defer runtime.UnlockOSThread()
	if unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(timerSlack.Nanoseconds()), 0, 0, 0) == nil {
		defer func() { _ = unix.Prctl(unix.PR_SET_TIMERSLACK, 0, 0, 0, 0) }() // 0 restores the default
	}
	return execute(ctx, dir, append(env, singleThreadEnv), args...)
}

// execute runs a program in its own process group, which gets a signal when ctx ends.
func execute(ctx context.Context, dir string, env []string, args ...string) execution {
	c := exec.CommandContext(ctx, args[0], args[1:]...)
	c.Dir, c.Env = dir, append(os.Environ(), env...)
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGTERM) }
	c.WaitDelay = stopTimeout
	out, err := c.CombinedOutput()
	e := execution{output: string(out), err: err}
	if c.ProcessState != nil {
		e.cpu = c.ProcessState.UserTime() + c.ProcessState.SystemTime()
	}
	return e
}

// failure is the outcome of a test that did not report a pass.
func (e execution) failure() outcome {
	reason := e.output
	switch {
	case e.err == nil:
		reason += "The test reported no result.\n"
	case reason == "" || !isExitStatus(e.err):
		reason += fmt.Sprintln(e.err)
	}
	return outcome{verdict: failed, reason: reason, cpu: e.cpu}
}

// isExitStatus reports whether a program exited by itself, so that its output has the reason.
func isExitStatus(err error) bool {
	exit, is := err.(*exec.ExitError)
	return is && exit.Exited()
}
