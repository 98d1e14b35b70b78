//go:build linux

package netns

import (
	"fmt"
	"syscall"

	"towtank/e2e/machine/space"
)

// This file has what the processes of the agents and of the controller have in common.

// supervise registers a new process under the given name, for the logs, the jitter and takeCrashes.
func (c *cluster) supervise(name string, p *space.Process) {
	c.logs.addProcess(name, p)
	c.jitter.addProcess(name, p.PID())
	c.mu.Lock()
	defer c.mu.Unlock()
	c.supervised = append(c.supervised, namedProcess{name, p})
}

type namedProcess struct {
	name string
	*space.Process
}

// takeCrashes describes each supervised process that has ended since the last call, although the scenario has not ended
// it. The caller must hold c.mu.
func (c *cluster) takeCrashes() (crashes []string) {
	var running []namedProcess
	for _, p := range c.supervised {
		switch {
		case p.Running():
			running = append(running, p)
		case !p.Terminated():
			crashes = append(crashes, fmt.Sprintf("%s has exited by itself (%v):\n%s", p.name, p.Err, p.Log))
		}
	}
	c.supervised = running
	return crashes
}

// isLive reports whether p is a process that runs and has not been told to end. It may be paused.
func isLive(p *space.Process) bool { return p != nil && p.Running() && !p.Terminated() }

// setPaused suspends the named process p with SIGSTOP, or resumes it. It does nothing if p is nil or has ended.
func (c *cluster) setPaused(name string, p *space.Process, paused bool) {
	if !isLive(p) {
		return
	}
	if paused {
		c.jitter.remove(name)
		p.Signal(syscall.SIGSTOP)
		return
	}
	p.Signal(syscall.SIGCONT)
	c.jitter.addProcess(name, p.PID())
}

// end sends SIGTERM or SIGKILL to the named process p, and waits until it has exited. It does nothing if p is nil.
func (c *cluster) end(name string, p *space.Process, sig syscall.Signal) {
	if p == nil || !p.Running() {
		return
	}
	p.Signal(sig)
	p.Signal(syscall.SIGCONT) // a paused process handles SIGTERM only when it is resumed
	<-p.Ended
	c.logs.printf("%s has ended (%s)", name, sig)
}
