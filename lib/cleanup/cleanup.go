// Package cleanup removes the processes, network namespaces and directories that a process has created, however that
// process ends. Start reading at OnSignal.
//
// On SIGINT, SIGTERM or SIGHUP, the registered cleanup functions run in reverse order, and new registrations are
// refused. A separate guard process waits until this process exits, and then removes any leftovers, even after SIGKILL.
// Child processes end with the thread that started them (PR_SET_PDEATHSIG).
package cleanup

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"sync"
	"syscall"

	"towtank/lib/cleanup/marker"
)

// task is a registered cleanup function.
type task struct{ do func() }

var pending struct {
	running sync.Mutex // held while tasks run
	sync.Mutex
	list   []*task
	ending bool
	begin  sync.Once
	guard  *os.File // write end of the guard's standard input, which closes when this process exits
}

// Prefix returns the name prefix for the network namespaces and temporary directories that the process with the given
// pid creates. If that process has called OnSignal, a separate guard process deletes its leftovers with this prefix
// after it exits. The guard deletes only leftovers that Towtank's own packages have created and marked.
func Prefix(pid int) string { return fmt.Sprintf("tt%d-", pid) }

// ErrEnding means that the process has received a terminating signal, so no new resources may be created.
var ErrEnding = errors.New("a signal is ending this process")

// Ending returns ErrEnding if a terminating signal has been received, and nil otherwise.
func Ending() error {
	pending.Lock()
	defer pending.Unlock()
	if pending.ending {
		return ErrEnding
	}
	return nil
}

// OnSignal registers the cleanup function fn. The function is called when this process receives SIGINT, SIGTERM or
// SIGHUP, or when Run is called. Cleanup functions are called in the reverse order of their registration. Calling the
// returned function cancels the registration.
//
// If such a signal has already been received, OnSignal returns ErrEnding and registers nothing. The caller must then
// clean up by itself and return. It must not wait for the process to exit, because a running cleanup function may be
// waiting for the caller.
func OnSignal(fn func()) (done func(), err error) {
	pending.begin.Do(func() {
		// Signals that were ignored at startup stay ignored: SIGHUP under nohup, and SIGINT in a background job.
		handled := slices.DeleteFunc([]os.Signal{os.Interrupt, syscall.SIGTERM, syscall.SIGHUP}, signal.Ignored)
		if len(handled) > 0 { // Notify without signals would relay all signals
			ch := make(chan os.Signal, 1)
			signal.Notify(ch, handled...)
			go handleSignal(ch)
		}
		pending.guard = startGuard()
	})
	t := &task{fn}
	pending.Lock()
	defer pending.Unlock()
	if pending.ending {
		return nil, ErrEnding
	}
	pending.list = append(pending.list, t)
	return func() {
		pending.Lock()
		defer pending.Unlock()
		pending.list = slices.DeleteFunc(pending.list, func(x *task) bool { return x == t })
	}, nil
}

// guardScript is a shell script that deletes the network namespaces and temporary directories that this process leaves
// behind. It runs in a separate guard process, and waits until its standard input ends, which happens when this process
// exits. $0 is the Prefix of this process, and $1 is os.TempDir().
//
// The script deletes only namespaces and directories that are marked as Towtank's (see lib/cleanup/marker). It checks
// a directory in the same way as marker.IsMarkedDir. It tries three times, because programs that are still exiting may
// write more files.
const guardScript = `cat >/dev/null
tmp=$1
set --
for dir in "$tmp/$0"*; do
  [ ! -L "$dir" ] && [ -O "$dir" ] && [ "$(cat "$dir/` + marker.File + `")" = "${dir##*/}" ] && set -- "$@" "$dir"
done
for round in 1 2 3; do
  for marker in ` + marker.NamespaceDir + `/"$0"*; do
    [ -e "$marker" ] || continue
    ip netns delete "${marker##*/}"
    [ -e "/run/netns/${marker##*/}" ] || rm -f "$marker"
  done
  rm -rf -- "$@"
  sleep 0.2
done`

// startGuard starts the guard process, which deletes leftover namespaces and directories after this process exits. The
// guard runs in its own session, so that it receives no signals from the terminal. startGuard returns the write end of
// the guard's standard input, or nil if the guard could not be started.
func startGuard() *os.File {
	in, out, err := os.Pipe()
	if err != nil {
		return nil // the next run removes any leftovers
	}
	defer func() { _ = in.Close() }()
	c := exec.Command("sh", "-c", guardScript, Prefix(os.Getpid()), os.TempDir())
	c.Stdin = in
	c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := c.Start(); err != nil {
		_ = out.Close()
		return nil
	}
	go func() { _ = c.Wait() }()
	return out
}

// Run calls all cleanup functions that are still registered. Programs call it before they exit. If cleanup is already
// in progress, Run waits for it. After a terminating signal, Run never returns, so that the caller cannot report
// failures that the signal has caused.
func Run() {
	runTasks()
	if Ending() != nil {
		select {}
	}
}

func runTasks() {
	pending.running.Lock()
	defer pending.running.Unlock()
	pending.Lock()
	list := slices.Clone(pending.list)
	pending.list = nil
	pending.Unlock()
	for _, t := range slices.Backward(list) {
		t.do()
	}
}

// handleSignal waits for a signal and runs the cleanup functions. It then raises the signal again with its default
// action, which terminates the process.
func handleSignal(ch chan os.Signal) {
	sig := <-ch
	pending.Lock()
	pending.ending = true
	pending.Unlock()
	runTasks()
	signal.Reset(sig)
	if n, ok := sig.(syscall.Signal); ok {
		_ = syscall.Kill(os.Getpid(), n)
	}
}
