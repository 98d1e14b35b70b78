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

// execution is the result of running a program.
type execution struct {
	output string
	err    error
	cpu    time.Duration // includes the child processes that the program waited for
}

// stopTimeout is how long a program has to remove its namespaces after SIGTERM, before it is killed.
const stopTimeout = 30 * time.Second

// These settings reduce how often the threads of a test's processes wake up; executeShared applies them. Without them,
// dozens of idle agents and switches would spend a fifth of the CPU time on waking threads.
const (
	singleThreadEnv = "GOMAXPROCS=1"
	timerSlack      = 2 * time.Millisecond
)

// rareCollectionEnv saves most garbage collections of a test's processes, whose heaps are small and short-lived.
const rareCollectionEnv = "GOGC=400"

// executeShared is like execute, but for a test that runs in parallel with many others. It applies the settings above
// to save CPU time.
func executeShared(ctx context.Context, dir string, env []string, args ...string) execution {
	runtime.LockOSThread() // a program inherits the slack of the thread that starts it
	defer runtime.UnlockOSThread()
	if unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(timerSlack.Nanoseconds()), 0, 0, 0) == nil {
		defer func() { _ = unix.Prctl(unix.PR_SET_TIMERSLACK, 0, 0, 0, 0) }() // 0 restores the default
	}
	return execute(ctx, dir, append(env, singleThreadEnv, rareCollectionEnv), args...)
}

// execute runs the command line args in directory dir, with the extra environment variables in env. It waits for the
// program to exit. The program has its own process group, which receives SIGTERM when ctx is cancelled.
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

// failure returns a failed test outcome, with the program's output as the reason. It appends an explanation if the
// program exited successfully, printed nothing, was killed or could not start.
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

// isExitStatus reports whether err means that the program exited with a non-zero status, as opposed to being killed or
// failing to start.
func isExitStatus(err error) bool {
	exit, is := err.(*exec.ExitError)
	return is && exit.Exited()
}
