// Package traffic is what backends on real nodes share of the connections that scenarios make.
package traffic

import (
	"sync"
	"time"

	"towtank/sim"
)

// Stream is scenarios.Stream in real time.
type Stream struct {
	end   func()
	quit  chan struct{}
	ended chan struct{}
	once  sync.Once

	began time.Time

	mu      sync.Mutex
	results []sim.Result
}

// NewStream calls send at once, and then again each time that every has passed. A call does not wait for the ones before
// it, unless inOrder is set: one connection has one question at a time. end is called after the last one.
func NewStream(every time.Duration, inOrder bool, send func() sim.Result, end func()) *Stream {
	s := &Stream{end: end, quit: make(chan struct{}), ended: make(chan struct{}), began: time.Now()}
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

// sendOnce sends once and notes what became of it, in the order of the questions.
func (s *Stream) sendOnce(send func() sim.Result) {
	s.mu.Lock()
	at := len(s.results)
	s.results = append(s.results, sim.Result{Verdict: sim.Drop, Note: "not answered yet"})
	s.mu.Unlock()
	sent := time.Since(s.began)
	r := send()
	r.At = sent
	s.mu.Lock()
	defer s.mu.Unlock()
	s.results[at] = r
}

// Stop ends the stream and returns what became of each question. It may be called again.
func (s *Stream) Stop() []sim.Result {
	s.once.Do(func() {
		close(s.quit)
		<-s.ended
		s.end()
	})
	return s.results
}
