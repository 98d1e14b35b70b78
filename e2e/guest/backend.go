package guest

import (
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// Command is the towtank subcommand that runs inside a guest VM and calls Serve.
const Command = "guest"

// backendName is the name by which scenario files and reports refer to the Backend of this package.
const backendName = "kernel"

// replyTimeout is how long the host waits for the next message from a guest VM. Scenario steps have their own timeouts,
// so this limit only catches a guest kernel that hangs.
const replyTimeout = time.Hour

// Backend runs scenario files in virtual machines (guests). It boots one guest for each file that runs concurrently,
// and reuses idle guests for later files.
type Backend struct {
	// System selects the versions of Linux and Open vSwitch.
	System System
	// Log receives progress messages about downloads.
	Log io.Writer

	prepare sync.Once
	image   *Image
	err     error

	mu   sync.Mutex
	idle []*server
}

// server is the host's connection to a guest that runs Serve.
type server struct {
	*Guest
	requests *gob.Encoder
	results  *gob.Decoder
}

// Prepare builds the boot image on its first call, downloading packages that are not cached. If this machine cannot run
// guest VMs, every call returns an error that explains why.
func (b *Backend) Prepare() error {
	b.prepare.Do(func() {
		var self string
		self, b.err = os.Executable()
		if b.err == nil {
			b.image, b.err = NewImage(b.System, Job{Program: self, Args: []string{Command}}, b.Log)
		}
	})
	return b.err
}

// Close stops all guests and frees the boot image. It must not be called while Run is in progress.
func (b *Backend) Close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, s := range b.idle {
		s.Close()
	}
	b.idle = nil
	if b.image != nil {
		b.image.Close()
	}
}

// acquire resumes an idle guest, or boots a new one if none is idle.
func (b *Backend) acquire() (*server, error) {
	if err := b.Prepare(); err != nil {
		return nil, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if n := len(b.idle) - 1; n >= 0 {
		s := b.idle[n]
		b.idle = b.idle[:n]
		s.qemu.signal(syscall.SIGCONT)
		return s, nil
	}
	g, err := b.image.Boot()
	if err != nil {
		return nil, err
	}
	return &server{g, gob.NewEncoder(g.Port), gob.NewDecoder(g.Port)}, nil
}

// release returns the guest VM s to the pool of idle guests, and pauses its qemu process with SIGSTOP. Without the
// pause, an idle emulated guest would keep fast-forwarding its clock, and use a whole CPU.
func (b *Backend) release(s *server) {
	s.qemu.signal(syscall.SIGSTOP)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.idle = append(b.idle, s)
}

// Run runs the scenario f in a guest. Its parameters and results are the same as for runner.Run.
func (b *Backend) Run(f *lang.File, opts runner.Options, obs runner.Observer) (runner.End, error) {
	if !f.RunsOn(backendName) { // runner.Run reports the file as skipped, which needs no guest
		opts.Backend = backendName
		return runner.Run(f, opts, obs)
	}
	began := time.Now()
	complete := func(e runner.End) runner.End {
		e.Wall, e.Replay = time.Since(began), strings.Replace(e.Replay, "--seed", b.replayFlags()+"--seed", 1)
		return e
	}
	failed := runner.End{File: f.Name, Backend: backendName, Seed: opts.Seed, Outcome: runner.Fail}
	s, err := b.acquire()
	if err != nil {
		return failed, fmt.Errorf("%s: %w: %w", f.Name, runner.ErrTank, err)
	}
	last, err := s.run(newRequest(f, opts), obs, complete)
	if err != nil {
		s.Close()
		if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) {
			err = errors.New("it has ended")
		}
		return failed, fmt.Errorf("%s: %w: the guest: %w\n%s", f.Name, runner.ErrTank, err, s.Console())
	}
	b.release(s)
	return complete(last.end()), last.Err.asError()
}

// replayFlags returns the --linux and --openvswitch flags that select b.System in a replay command. It omits default
// values. Each flag ends with a space.
func (b *Backend) replayFlags() (out string) {
	if b.System.Linux != Default.Linux {
		out += "--linux " + b.System.Linux + " "
	}
	if b.System.OpenVSwitch != Default.OpenVSwitch {
		out += "--openvswitch " + b.System.OpenVSwitch + " "
	}
	return out
}

// run makes the guest VM run the scenario in the request r, and returns the guest's final message, which has the
// result. Meanwhile it forwards the guest's progress messages to the observer obs. The function amendEnd can modify the
// run's summary (a runner.End) before the observer receives it.
func (s *server) run(r request, obs runner.Observer, amendEnd func(runner.End) runner.End) (message, error) {
	_ = s.Port.SetDeadline(time.Now().Add(replyTimeout))
	if err := s.requests.Encode(r); err != nil {
		return message{}, err
	}
	for {
		var x message
		if err := s.results.Decode(&x); err != nil {
			return x, err
		}
		_ = s.Port.SetDeadline(time.Now().Add(replyTimeout))
		switch x.Kind {
		case kindStep:
			obs.Step(x.Step)
		case kindStopped:
			obs.Stopped(x.Step)
		case kindInvariant:
			obs.Invariant(x.Invariant)
		case kindEnd:
			obs.End(amendEnd(x.end()))
		case kindReturn:
			return x, nil
		}
	}
}
