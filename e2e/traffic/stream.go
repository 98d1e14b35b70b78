// Package traffic implements scenario streams for the backends with real nodes. A Stream sends a request at a fixed
// interval of real time, and collects the results.
package traffic

import (
	"sync"
	"time"

	"towtank/sim"
)

// Stream sends a request at a fixed interval of real time, and collects the results. It implements runner.Stream.
type Stream struct {
	end   func()
	quit  chan struct{}
	ended chan struct{}
	once  sync.Once

	began time.Time

	mu      sync.Mutex
	results []sim.Result
	// sent is signalled when a result is added.
	sent sync.Cond
}

// NewStream starts a stream that calls the function send at the given interval, until Stop is called. The first call is
// made before NewStream returns. Calls may overlap unless inOrder is set, which is needed when all requests share one
// connection. Stop calls onStop after the last call of send has returned.
func NewStream(every time.Duration, inOrder bool, send func() sim.Result, onStop func()) *Stream {
	s := &Stream{end: onStop, quit: make(chan struct{}), ended: make(chan struct{}), began: time.Now()}
	s.sent.L = &s.mu
	s.sendOnce(send)
	go s.run(every, inOrder, send)
	return s
}

func (s *Stream) run(every time.Duration, inOrder bool, send func() sim.Result) {
	defer close(s.ended)
	t := time.NewTicker(every)
	defer t.Stop()
	var sends sync.WaitGroup
	defer sends.Wait()
	for {
		select {
		case <-s.quit:
			return
		case <-t.C:
			if inOrder {
				s.sendOnce(send)
			} else {
				sends.Go(func() { s.sendOnce(send) })
			}
		}
	}
}

// sendOnce calls send and records its result. Results are stored in the order in which the calls began.
func (s *Stream) sendOnce(send func() sim.Result) {
	s.mu.Lock()
	at := len(s.results)
	s.results = append(s.results, sim.Result{Verdict: sim.Drop, Note: "not answered yet"})
	sent := time.Since(s.began)
	s.sent.Broadcast()
	s.mu.Unlock()
	r := send()
	r.At = sent
	s.mu.Lock()
	defer s.mu.Unlock()
	s.results[at] = r
}

// AwaitSend returns when the stream has begun to send another request. Do not call it after Stop.
func (s *Stream) AwaitSend() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for before := len(s.results); len(s.results) == before; {
		s.sent.Wait()
	}
}

// Stop stops the stream, waits for outstanding requests, and returns the result of each request. It may be called more
// than once.
func (s *Stream) Stop() []sim.Result {
	s.once.Do(func() {
		close(s.quit)
		<-s.ended
		s.end()
	})
	return s.results
}
