//go:build linux

// Package space creates network namespaces and runs programs in them. The programs are killed when the process that
// created the namespace exits. Start reading at New and Space.Do.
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
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"towtank/e2e/machine/link"
	"towtank/e2e/machine/namespace"
	"towtank/e2e/machine/pressure"
	"towtank/internal/peer"
	"towtank/lib/cleanup"
)

// Space is a network namespace with a dedicated OS thread inside it. Programs that this thread starts run in the
// namespace too, and die with the thread (PR_SET_PDEATHSIG), so a killed run leaves no process behind.
type Space struct {
	Name string
	// Peer controls the towtank-peer process, which serves and opens connections in the namespace. Proc is that
	// process. Both are nil until StartPeer is called.
	Peer *peer.Client
	Proc *Process

	work chan func()
	quit chan struct{} // closed to stop the thread
	done chan struct{} // closed when the thread has stopped
	once sync.Once
}

// New creates a network namespace with the given name in /run/netns, and brings up its loopback device. Inside the
// namespace, it turns off IPv6 duplicate address detection and router advertisements, and sets the range of ephemeral
// ports to 20000-29999.
func New(name string) (*Space, error) {
	if err := cleanup.Ending(); err != nil {
		return nil, err
	}
	s := &Space{Name: name, work: make(chan func()), quit: make(chan struct{}), done: make(chan struct{})}
	created := make(chan error)
	go func() {
		defer close(s.done)
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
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
	// Keep the kernel's ephemeral ports apart from the ports that scenarios use.
	err := s.Do(func() error {
		return errors.Join(disableDADAndRA(), Sysctl("net/ipv4/ip_local_port_range", "20000 29999"), link.SetUp("lo"))
	})
	if err != nil {
		s.Close()
		return nil, fmt.Errorf("network namespace %s: %w", name, err)
	}
	return s, nil
}

// disableDADAndRA turns off IPv6 duplicate address detection, so that addresses on new devices are usable at once. It
// also turns off router solicitations and the processing of router advertisements.
func disableDADAndRA() error {
	var errs []error
	for _, where := range []string{"all", "default"} {
		errs = append(errs, Sysctl("net/ipv6/conf/"+where+"/accept_dad", "0"),
			Sysctl("net/ipv6/conf/"+where+"/accept_ra", "0"),
			Sysctl("net/ipv6/conf/"+where+"/router_solicitations", "0"))
	}
	return errors.Join(errs...)
}

// Done returns a channel that is closed when Close has stopped the namespace's thread.
func (s *Space) Done() <-chan struct{} { return s.done }

// Do runs f on the namespace's thread and returns its error. It fails if the Space is closed.
func (s *Space) Do(f func() error) error {
	result := make(chan error, 1)
	select {
	case s.work <- func() { result <- f() }:
		return <-result
	case <-s.done:
		return fmt.Errorf("network namespace %s is gone", s.Name)
	}
}

// Run runs a program in the namespace and returns its standard output.
func (s *Space) Run(args ...string) (string, error) { return s.Filter("", args...) }

// Filter is like Run, but passes input to the program's standard input.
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

// Feed runs a program in the namespace, with the given text as its standard input. The program's output is discarded.
func (s *Space) Feed(input string, args ...string) error {
	return s.Do(func() error { return Command(input, args...) })
}

// Command runs a program in the network namespace of the calling thread, with the given text as its standard input.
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

// Sysctl writes a value to the file /proc/sys/NAME. Network sysctls apply to the namespace of the calling thread.
func Sysctl(name, value string) error {
	return os.WriteFile(filepath.Join("/proc/sys", name), []byte(value), 0)
}

// Process is a long-running program that was started in a namespace.
type Process struct {
	cmd   *exec.Cmd
	Ended chan struct{}
	Err   error // the result of Wait; valid after Ended is closed
	Log   *Tail

	isTerminated atomic.Bool
}

// Start starts a program in the namespace, and does not wait for it. The variables in env are added to the program's
// environment. The last 64 KiB of its standard error are kept in Process.Log.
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
	// In its own process group, the program does not receive the terminal's Ctrl-C.
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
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

// Signal sends sig to the process. It does nothing if the process has exited. After SIGSTOP, it waits until all threads
// have stopped, because on a busy machine some of them may otherwise still answer a request.
func (p *Process) Signal(sig syscall.Signal) {
	if !p.Running() {
		return
	}
	if sig == syscall.SIGKILL || sig == syscall.SIGTERM {
		p.isTerminated.Store(true) // before the signal, whose effects another goroutine may see at once
	}
	if p.cmd.Process.Signal(sig) != nil || sig != syscall.SIGSTOP {
		return
	}
	// WNOWAIT leaves the exit status to the goroutine that waits for the process.
	const options = unix.WSTOPPED | unix.WEXITED | unix.WNOWAIT
	for {
		if err := unix.Waitid(unix.P_PID, p.PID(), &unix.Siginfo{}, options, nil); !errors.Is(err, unix.EINTR) {
			return
		}
	}
}

// Kill sends SIGKILL and waits until the process has exited.
func (p *Process) Kill() {
	p.Signal(syscall.SIGKILL)
	<-p.Ended
}

// Terminated reports whether Signal or Kill has sent SIGTERM or SIGKILL to the process. The process may still be
// running. A process that has ended without being terminated has exited or crashed by itself.
func (p *Process) Terminated() bool { return p.isTerminated.Load() }

// Running reports whether the process has not ended.
func (p *Process) Running() bool {
	select {
	case <-p.Ended:
		return false
	default:
		return true
	}
}

// Tail is an io.Writer that keeps only the last 64 KiB written to it.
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
	t.text = t.text[max(0, len(t.text)-maxTail):] // append frees the dropped bytes when it next grows the slice
	return len(b), nil
}

// String returns the retained output.
func (t *Tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(t.text)
}

// StartPeer starts towtank-peer, which opens and serves test connections, in the namespace. The argument is the path of
// that executable. StartPeer sets s.Peer and s.Proc.
func (s *Space) StartPeer(program string) error {
	inR, inW, err := os.Pipe()
	if err != nil {
		return err
	}
	outR, outW, err := os.Pipe()
	if err != nil {
		return errors.Join(err, inR.Close(), inW.Close())
	}
	urgently := func(c *exec.Cmd) error { return pressure.WithHighPriority(c.Start) }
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

// Close kills the programs that were started in the namespace, and deletes the namespace.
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
