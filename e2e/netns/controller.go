//go:build linux

package netns

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"syscall"

	"towtank/e2e/machine/space"
	"towtank/sim"
)

// controller manages the towtank-controller process of a test cluster.
type controller struct {
	c     *cluster
	dir   string
	api   net.Listener
	space *space.Space

	mu     sync.Mutex // guards the fields below, because a fault may kill the process at any time
	proc   *space.Process
	paused bool
}

// start creates the controller's directory, network namespace and kubeconfig, and starts its process.
func (o *controller) start(c *cluster) (err error) {
	o.c, o.dir = c, filepath.Join(c.dir, "c")
	if err := c.mkdirAll(o.dir); err != nil {
		return err
	}
	if o.space, err = space.New(c.prefix + sim.ControllerName); err != nil {
		return err
	}
	if o.api, err = c.serveAPI(o.space); err != nil {
		return err
	}
	if err := c.api.WriteKubeconfig(o.kubeconfig(), sim.ControllerName, "https://"+o.api.Addr().String()); err != nil {
		return err
	}
	return o.run()
}

func (o *controller) kubeconfig() string { return filepath.Join(o.dir, "kubeconfig") }

func (o *controller) statusSocket() string { return filepath.Join(o.dir, "status.sock") }

func (o *controller) process() *space.Process {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.proc
}

func (o *controller) status() statusAPI {
	return statusAPI{name: sim.ControllerName, socket: o.statusSocket(), process: o.process()}
}

// runs reports whether the controller runs and is not paused.
func (o *controller) runs() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return isLive(o.proc) && !o.paused
}

// run starts the controller's process, unless it is running already.
func (o *controller) run() error {
	if isLive(o.process()) {
		return nil
	}
	o.kill() // waits for a process that a fault is killing
	args := []string{o.c.programs.controller, "--kubeconfig", o.kubeconfig(), "--status-socket", o.statusSocket(),
		"--leader-elect=false", "--membership", o.c.opts.Membership}
	text, err := o.c.settings(o.c.opts)
	if err != nil {
		return err
	}
	file := filepath.Join(o.dir, "settings.yaml")
	if err := os.WriteFile(file, text, 0o644); err != nil {
		return err
	}
	args = append(args, "--settings", file)
	o.mu.Lock() // a fault that kills the new process must find it
	defer o.mu.Unlock()
	p, err := o.space.Start(nil, nil, nil, append(args, o.c.logs.flags()...)...)
	if err != nil {
		return err
	}
	o.proc = p
	o.paused = false
	o.c.supervise(sim.ControllerName, p)
	return nil
}

func (o *controller) setPaused(paused bool) {
	o.mu.Lock()
	o.paused = paused
	o.mu.Unlock()
	o.c.setPaused(sim.ControllerName, o.process(), paused)
}

// stop sends SIGTERM to the controller, and waits until it has exited.
func (o *controller) stop() { o.c.end(sim.ControllerName, o.process(), syscall.SIGTERM) }

func (o *controller) kill() { o.c.end(sim.ControllerName, o.process(), syscall.SIGKILL) }

func (o *controller) op(op string) error {
	switch op {
	case "start":
		return o.run()
	case "stop":
		o.stop()
	case "kill":
		o.kill()
	case "restart":
		o.stop()
		return o.run()
	case "pause":
		o.setPaused(true)
	case "resume":
		o.setPaused(false)
	default:
		return fmt.Errorf("agent controller %s: want start, stop, kill, restart, pause or resume", op)
	}
	return nil
}

// close kills the process and deletes its namespace.
func (o *controller) close() {
	if o.space != nil {
		o.kill()
		o.space.Close()
	}
}
