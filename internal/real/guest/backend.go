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

	"towtank/scenarios"
	"towtank/scenarios/lang"
)

// Command is that of towtank which calls Serve.
const Command = "guest"

// backendName is that of the backend.
const backendName = "kernel"

// replyTimeout is how long a guest may say nothing, on this machine's clock. Steps have time-outs of their own, so this
// is for a kernel that hangs.
const replyTimeout = time.Hour

// Backend runs scenarios in guests. It boots as many as there are files at a time, and uses each for file after file.
type Backend struct {
	System System
	Log    io.Writer

	prepare sync.Once
	image   *Image
	err     error

	mu   sync.Mutex
	idle []*server
}

// server is a guest that runs Serve.
type server struct {
	*Guest
	requests *gob.Encoder
	results  *gob.Decoder
}

// Prepare fetches what guests need, and says why there can be none on this machine.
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

// Close ends the guests. No file may be running.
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

// release keeps a guest for the next file. It is stopped meanwhile: one that skips idle time takes a whole processor for
// it.
func (b *Backend) release(s *server) {
	s.qemu.signal(syscall.SIGSTOP)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.idle = append(b.idle, s)
}

// Run runs a file as scenarios.Run does.
func (b *Backend) Run(f *lang.File, opts scenarios.Options, obs scenarios.Observer) (scenarios.End, error) {
	if !f.RunsOn(backendName) { // it is skipped, for which no guest is needed
		opts.Backend = backendName
		return scenarios.Run(f, opts, obs)
	}
	began := time.Now()
	complete := func(e scenarios.End) scenarios.End {
		e.Wall, e.Replay = time.Since(began), strings.Replace(e.Replay, "--seed", b.replayFlags()+"--seed", 1)
		return e
	}
	failed := scenarios.End{File: f.Name, Backend: backendName, Seed: opts.Seed, Outcome: scenarios.Fail}
	s, err := b.acquire()
	if err != nil {
		return failed, fmt.Errorf("%s: %w: %w", f.Name, scenarios.ErrTank, err)
	}
	last, err := s.run(newRequest(f, opts), obs, complete)
	if err != nil {
		s.Close()
		if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) {
			err = errors.New("it has ended")
		}
		return failed, fmt.Errorf("%s: %w: the guest: %w\n%s", f.Name, scenarios.ErrTank, err, s.Console())
	}
	b.release(s)
	return complete(last.end()), last.Err.asError()
}

// replayFlags are those that choose this system.
func (b *Backend) replayFlags() (out string) {
	if b.System.Linux != Default.Linux {
		out += "--linux " + b.System.Linux + " "
	}
	if b.System.OpenVSwitch != Default.OpenVSwitch {
		out += "--openvswitch " + b.System.OpenVSwitch + " "
	}
	return out
}

// run sends a request, passes its results on, and returns the last one.
func (s *server) run(r request, obs scenarios.Observer, complete func(scenarios.End) scenarios.End) (message, error) {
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
			if o, ok := obs.(scenarios.Stopped); ok {
				o.Stopped(x.Step)
			}
		case kindInvariant:
			obs.Invariant(x.Invariant)
		case kindEnd:
			obs.End(complete(x.end()))
		case kindReturn:
			return x, nil
		}
	}
}
