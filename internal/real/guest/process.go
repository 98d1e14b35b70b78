package guest

import (
	"os/exec"
	"runtime"
	"syscall"

	"towtank/e2e/cleanup"
)

// process is a program that ends with this one, however that ends.
type process struct {
	pid    int
	exited chan struct{}
	err    error // once it has ended
}

func startProcess(c *exec.Cmd) (*process, error) {
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true} // a Ctrl-C is for us alone
	p := &process{exited: make(chan struct{})}
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // Pdeathsig follows the thread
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

// signal sends a signal to the process and to what it has started.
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
