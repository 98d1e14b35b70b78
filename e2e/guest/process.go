package guest

import (
	"os/exec"
	"runtime"
	"syscall"

	"towtank/lib/cleanup"
)

// process is a child process that is killed when this process exits, for whatever reason.
type process struct {
	pid    int
	exited chan struct{}
	err    error // the result of Wait; valid once exited is closed
}

// startProcess starts c in its own process group, and waits for its exit in the background.
func startProcess(c *exec.Cmd) (*process, error) {
	// Setpgid keeps Ctrl-C from reaching the child directly.
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	p := &process{exited: make(chan struct{})}
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // Pdeathsig fires when the starting thread exits
		defer close(p.exited)
		if err := c.Start(); err != nil {
			started <- err
			return
		}
		p.pid = c.Process.Pid
		forget, err := cleanup.OnSignal(p.kill)
		if err != nil {
			p.signal(syscall.SIGKILL)
		} else {
			defer forget()
		}
		started <- err
		p.err = c.Wait()
	}()
	return p, <-started
}

// signal sends s to the child's process group, unless the child has exited.
func (p *process) signal(s syscall.Signal) {
	select {
	case <-p.exited:
	default:
		_ = syscall.Kill(-p.pid, s)
	}
}

func (p *process) kill() {
	p.signal(syscall.SIGKILL)
	<-p.exited
}
