//go:build linux

// Package space makes network namespaces and runs programs in them. Each ends with the process that made it.
package space

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"

	"towtank/e2e/cleanup"
	"towtank/e2e/peer"
	"towtank/internal/real/link"
	"towtank/internal/real/namespace"
	"towtank/internal/real/pressure"
)

// Space is a network namespace, with a thread inside it: what that starts is inside too, and ends with it
// (PR_SET_PDEATHSIG), so that a killed run leaves no process behind.
type Space struct {
	Name string
	// Peer is the process inside that serves and dials, once StartPeer has started it as Proc.
	Peer *peer.Client
	Proc *Process

	work chan func()
	quit chan struct{} // closed to have the thread end
	done chan struct{} // closed when it has
	once sync.Once
}

// New creates a network namespace with that name below /run/netns. Its sysctls do not depend on those of the host.
func New(name string) (*Space, error) {
	if err := cleanup.Ending(); err != nil {
		return nil, err
	}
	s := &Space{Name: name, work: make(chan func()), quit: make(chan struct{}), done: make(chan struct{})}
	created := make(chan error)
	go func() {
		defer close(s.done)
		runtime.LockOSThread() // for good: the thread ends with the goroutine
		err := namespace.AddAndEnter(name)
		created <- err
		if err != nil {
			return
		}
		for {
			select {
			case f := <-s.work:
				f()
			case <-s.quit:
				return
			}
		}
	}()
	if err := <-created; err != nil {
		return nil, fmt.Errorf("network namespace %s: %w", name, err)
	}
	// Ports that the kernel chooses are none that scenarios use.
	err := s.Do(func() error {
		return errors.Join(disableDADAndRA(), Sysctl("net/ipv4/ip_local_port_range", "20000 29999"), link.SetUp("lo"))
	})
	if err != nil {
		s.Close()
		return nil, fmt.Errorf("network namespace %s: %w", name, err)
	}
	return s, nil
}

// disableDADAndRA has IPv6 addresses of devices that are made later of use at once, and no routers asked for.
func disableDADAndRA() error {
	var errs []error
	for _, where := range []string{"all", "default"} {
		errs = append(errs, Sysctl("net/ipv6/conf/"+where+"/accept_dad", "0"),
			Sysctl("net/ipv6/conf/"+where+"/accept_ra", "0"),
			Sysctl("net/ipv6/conf/"+where+"/router_solicitations", "0"))
	}
	return errors.Join(errs...)
}

// Done is closed when the namespace is gone.
func (s *Space) Done() <-chan struct{} { return s.done }

// Do runs f on the thread inside.
func (s *Space) Do(f func() error) error {
	result := make(chan error, 1)
	select {
	case s.work <- func() { result <- f() }:
		return <-result
	case <-s.done:
		return fmt.Errorf("network namespace %s is gone", s.Name)
	}
}

// Run runs a program inside and returns what it prints.
func (s *Space) Run(args ...string) (string, error) { return s.Filter("", args...) }

// Filter is Run with a standard input.
func (s *Space) Filter(input string, args ...string) (string, error) {
	var out string
	err := s.Do(func() (err error) {
		out, err = output(input, args...)
		return err
	})
	if err != nil {
		err = fmt.Errorf("in %s: %w", s.Name, err)
	}
	return out, err
}

// Feed runs a program inside with a standard input.
func (s *Space) Feed(input string, args ...string) error {
	return s.Do(func() error { return Command(input, args...) })
}

// Command runs a program where the thread is.
func Command(input string, args ...string) error {
	_, err := output(input, args...)
	return err
}

func output(input string, args ...string) (string, error) {
	c := exec.Command(args[0], args[1:]...)
	c.Stdin = strings.NewReader(input)
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	var out, stderr bytes.Buffer
	c.Stdout = &out
	c.Stderr = &stderr
	if err := c.Run(); err != nil {
		return out.String(), fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err,
			strings.TrimSpace(stderr.String()))
	}
	return out.String(), nil
}

// Sysctl sets a value below /proc/sys.
func Sysctl(name, value string) error {
	return os.WriteFile(filepath.Join("/proc/sys", name), []byte(value), 0)
}

// Process is a program that runs until it is told to end.
type Process struct {
	cmd   *exec.Cmd
	Ended chan struct{}
	Err   error // after Ended is closed
	Log   *Tail
}

// Start starts a program inside. Its standard error is kept for people.
func (s *Space) Start(env []string, in io.Reader, out io.Writer, args ...string) (*Process, error) {
	return s.start((*exec.Cmd).Start, env, in, out, args...)
}

func (s *Space) start(launch func(*exec.Cmd) error, env []string, in io.Reader, out io.Writer, args ...string) (
	*Process, error,
) {
	p := &Process{Ended: make(chan struct{}), Log: &Tail{}}
	c := exec.Command(args[0], args[1:]...)
	c.Env = append(os.Environ(), env...)
	c.Stdin = in
	c.Stdout = out
	c.Stderr = p.Log
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true} // a Ctrl-C is for us alone
	p.cmd = c
	if err := s.Do(func() error { return launch(c) }); err != nil {
		return nil, fmt.Errorf("in %s: %s: %w", s.Name, args[0], err)
	}
	go func() {
		p.Err = c.Wait()
		close(p.Ended)
	}()
	return p, nil
}

// PID is the id of the process.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Signal sends a signal; a process that has ended takes none.
func (p *Process) Signal(sig syscall.Signal) {
	select {
	case <-p.Ended:
	default:
		_ = p.cmd.Process.Signal(sig)
	}
}

// Kill ends the process at once and waits for that.
func (p *Process) Kill() {
	p.Signal(syscall.SIGKILL)
	<-p.Ended
}

// Running reports whether the process has not ended.
func (p *Process) Running() bool {
	select {
	case <-p.Ended:
		return false
	default:
		return true
	}
}

// Tail keeps the end of what is written to it.
type Tail struct {
	mu   sync.Mutex
	text []byte
}

// maxTail is how much of a program's output is kept, in bytes.
const maxTail = 64 << 10

func (t *Tail) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, b...)
	if n := len(t.text) - maxTail; n > 0 {
		t.text = append([]byte(nil), t.text[n:]...)
	}
	return len(b), nil
}

// String returns what is kept.
func (t *Tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(t.text)
}

// StartPeer starts the process that serves and dials.
func (s *Space) StartPeer(program string) error {
	inR, inW, err := os.Pipe()
	if err != nil {
		return err
	}
	outR, outW, err := os.Pipe()
	if err != nil {
		return errors.Join(err, inR.Close(), inW.Close())
	}
	urgently := func(c *exec.Cmd) error { return pressure.Urgently(c.Start) }
	s.Proc, err = s.start(urgently, nil, inR, outW, program)
	_, _ = inR.Close(), outW.Close()
	if err != nil {
		return errors.Join(err, inW.Close(), outR.Close())
	}
	s.Peer = peer.NewClient(inW, outR)
	go func() {
		<-s.Proc.Ended
		_, _ = inW.Close(), outR.Close()
	}()
	return nil
}

// Close ends what was started inside and removes the namespace.
func (s *Space) Close() {
	s.once.Do(func() {
		if s.Proc != nil {
			s.Proc.Kill()
		}
		close(s.quit)
		<-s.done
		_ = namespace.Delete(s.Name)
	})
}
