package cli

import (
	"fmt"
	"io"
	"sync"
	"time"

	"towtank/scenarios/report"
	"towtank/scenarios/runner"
)

// progress shows how far a long towtank run has got, in one line on a terminal. The line is overwritten in place, and
// cleared before anything else is printed.
type progress struct {
	mu sync.Mutex
	w  io.Writer // nil if standard error is not a terminal
	// If set, fileResults gets a line for each finished file. It is for backends on which a run takes minutes.
	fileResults io.Writer
	files       int
	done        int
	began       time.Time
	lastPrinted time.Time
	shown       bool
}

// The progress line first appears after progressDelay, and is updated at most once per progressInterval. Tests change
// these values.
var (
	progressDelay    = time.Second
	progressInterval = 200 * time.Millisecond
)

func newProgress(t *terminal, files int) *progress {
	p := &progress{files: files, began: time.Now()}
	if t.interactive {
		p.w = t.err
	}
	return p
}

// step updates the progress line after scenario step s, if enough time has passed since the last update.
func (p *progress) step(s runner.Step) {
	if p.w == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if now.Sub(p.began) < progressDelay || now.Sub(p.lastPrinted) < progressInterval {
		return
	}
	p.lastPrinted = now
	p.shown = true
	// The line has no file name, because a line that wraps cannot be overwritten.
	if p.files > 1 {
		fmt.Fprintf(p.w, "\r\x1b[K%d of %d files done (%s)", p.done, p.files, now.Sub(p.began).Round(time.Second))
		return
	}
	fmt.Fprintf(p.w, "\r\x1b[Kline %d, step %d, virtual time %s", s.Line, s.Index+1, report.Short(s.Time))
}

// finished counts a finished file, and prints its result if fileResults is set.
func (p *progress) finished(e runner.End) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.done++
	if p.fileResults != nil {
		p.clearLocked()
		fmt.Fprintf(p.fileResults, "[%d/%d] %s %s (%s)\n", p.done, p.files, e.Outcome, e.File, report.Short(e.Wall))
	}
}

func (p *progress) clear() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.clearLocked()
}

// clearLocked erases the progress line. The caller holds p.mu.
func (p *progress) clearLocked() {
	if p.shown {
		fmt.Fprint(p.w, "\r\x1b[K")
		p.shown = false
	}
}

// clearBefore returns a writer that erases the progress line before each write to w. The line cannot come back until
// the write has ended, so all output must go through such a writer while files are running.
func (p *progress) clearBefore(w io.Writer) io.Writer { return &clearingWriter{w, p} }

type clearingWriter struct {
	w io.Writer
	p *progress
}

func (c *clearingWriter) Write(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	c.p.mu.Lock()
	defer c.p.mu.Unlock()
	c.p.clearLocked()
	return c.w.Write(b)
}

// progressObserver forwards results to another observer, and updates the progress line.
type progressObserver struct {
	runner.Observer
	p      *progress
	replay string // if set, replaces the replay command in the result
	ended  bool   // End has been called
}

func (w *progressObserver) Step(s runner.Step) {
	w.Observer.Step(s)
	w.p.step(s)
}

func (w *progressObserver) Stopped(s runner.Step) {
	w.Observer.Stopped(s)
}

func (w *progressObserver) End(e runner.End) {
	if w.replay != "" {
		e.Replay = w.replay
	}
	w.ended = true
	w.Observer.End(e)
	w.p.finished(e)
}
