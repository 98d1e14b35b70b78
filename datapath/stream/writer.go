// Package stream has the queues between the goroutines of a driver and a reader that may be slow: a peer on a
// connection, or the event loop.
package stream

import (
	"fmt"
	"net"
	"slices"
	"sync"
	"time"
)

// chunkSize is the maximum size of one write, in bytes. Each write has its own deadline.
const chunkSize = 64 << 10

// scratchPool holds the buffers in which Send builds messages.
var scratchPool = sync.Pool{New: func() any { return new([]byte) }}

// Writer is a send queue for a connection. A goroutine writes the queued bytes, so that neither senders nor the
// connection's reader block when the peer is slow to read.
type Writer struct {
	c        net.Conn
	timeout  time.Duration
	progress func()
	failed   func(error)
	wake     chan struct{}

	mu      sync.Mutex // never held while a message is built or written
	queue   [][]byte   // in pieces, so that a long queue is not copied when it grows
	queued  int        // bytes that are not written yet
	stopped bool
}

// NewWriter starts a Writer for the connection c. If a write fails or blocks for longer than the timeout, the Writer
// calls onError once, and stops writing.
//
// The callback onProgress may be nil. It shows that the peer is still reading during a long burst of writes. Once a
// burst has reached 64 KiB, the Writer calls onProgress after each write.
func NewWriter(c net.Conn, timeout time.Duration, onProgress func(), onError func(error)) *Writer {
	w := &Writer{c: c, timeout: timeout, progress: onProgress, failed: onError, wake: make(chan struct{}, 1)}
	go w.run()
	return w
}

// Send calls the function f with an empty buffer, and queues the bytes that f appends. If f fails, Send queues nothing
// and returns the error. If the Writer has been stopped, Send returns net.ErrClosed.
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

// Queued returns the number of bytes that are not yet written to the connection.
func (w *Writer) Queued() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.queued
}

// Stop discards the queue and ends the goroutine. A write in progress ends when the caller closes the connection.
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
	default: // a wake-up is already pending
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
