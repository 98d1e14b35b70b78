// Package stream writes to connections whose other side may stop reading.
package stream

import (
	"fmt"
	"net"
	"slices"
	"sync"
	"time"
)

// chunkSize is the size of one write, in bytes: what a deadline is for.
const chunkSize = 64 << 10

// scratchPool are buffers in which senders make their messages.
var scratchPool = sync.Pool{New: func() any { return new([]byte) }}

// Writer is a queue in front of a connection. A goroutine writes what was queued, so that nobody who sends, or
// reads from the same connection, waits for the other side to read.
type Writer struct {
	c        net.Conn
	timeout  time.Duration
	progress func()
	failed   func(error)
	wake     chan struct{}

	mu      sync.Mutex // never held while a message is made or written
	queue   [][]byte   // in pieces, so that a long queue is not copied when it grows
	queued  int        // bytes that are not written yet
	stopped bool
}

// NewWriter starts the goroutine; it ends with Stop or after failed was called, once, because the other side did
// not read for longer than timeout or the connection broke. progress, if not nil, is called when the other side
// has taken 64 KiB of something longer.
func NewWriter(c net.Conn, timeout time.Duration, progress func(), failed func(error)) *Writer {
	w := &Writer{c: c, timeout: timeout, progress: progress, failed: failed, wake: make(chan struct{}, 1)}
	go w.run()
	return w
}

// Send queues what f appends to its argument. An error of f queues nothing and is returned; after Stop nothing is
// queued.
func (w *Writer) Send(f func([]byte) ([]byte, error)) error {
	scratch := scratchPool.Get().(*[]byte)
	defer scratchPool.Put(scratch)
	b, err := f((*scratch)[:0])
	if err != nil {
		return err
	}
	*scratch = b
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped {
		return net.ErrClosed
	}
	if last := len(w.queue) - 1; last >= 0 && len(w.queue[last])+len(b) <= chunkSize {
		w.queue[last] = append(w.queue[last], b...)
	} else {
		w.queue = append(w.queue, slices.Clone(b))
	}
	w.queued += len(b)
	w.signal()
	return nil
}

// Queued returns how many bytes the other side has not taken yet.
func (w *Writer) Queued() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.queued
}

// Stop drops what is queued and ends the goroutine. A write under way ends when the connection is closed.
func (w *Writer) Stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stopped = true
	w.queue = nil
	w.signal()
}

func (w *Writer) signal() {
	select {
	case w.wake <- struct{}{}:
	default: // it will look anyway
	}
}

func (w *Writer) run() {
	for range w.wake {
		w.mu.Lock()
		pieces := w.queue
		stopped := w.stopped
		w.queue = nil
		w.mu.Unlock()
		if stopped {
			return
		}
		if err := w.write(pieces); err != nil {
			w.failed(err)
			return
		}
	}
}

func (w *Writer) write(pieces [][]byte) error {
	written := 0
	for _, piece := range pieces {
		for b := range slices.Chunk(piece, chunkSize) {
			if err := w.c.SetWriteDeadline(time.Now().Add(w.timeout)); err != nil {
				return err
			}
			if _, err := w.c.Write(b); err != nil {
				return fmt.Errorf("write: %w", err)
			}
			w.mu.Lock()
			w.queued -= len(b)
			w.mu.Unlock()
			written += len(b)
			if written >= chunkSize && w.progress != nil {
				w.progress()
			}
		}
	}
	return nil
}
