package stream

import (
	"os"

	"towtank/datapath"
	"towtank/datapath/ctscan"
)

// batchSize limits the memory of a scan to about 1 MB, and the time for which one batch occupies the event loop.
const batchSize = 2048

// ScanSender passes the conntrack entries that a driver's goroutine reads to the event loop. It waits until the loop
// has handled a batch before it collects the next one, so the memory of a scan does not depend on the table's size.
type ScanSender struct {
	// Post runs a function on the event loop, and Visit is the scan's callback.
	Post  func(func())
	Visit func(ctscan.Batch)
	// Closed is closed when the driver shuts down, after which the loop may run nothing.
	Closed <-chan struct{}

	batch ctscan.Batch
}

// Add adds an entry to the current batch as Batch.Add does, and sends the batch if it is full.
func (s *ScanSender) Add(e datapath.ConntrackEntry, exits []string) error {
	s.batch.Add(e, exits)
	if len(s.batch.Entries) < batchSize {
		return nil
	}
	return s.Send()
}

// Send sends the current batch unless it is empty. It returns os.ErrClosed if the driver shuts down meanwhile.
func (s *ScanSender) Send() error {
	if len(s.batch.Entries) == 0 {
		return nil
	}
	handled := make(chan struct{})
	batch := s.batch
	s.Post(func() {
		s.Visit(batch)
		close(handled)
	})
	select {
	case <-s.Closed:
		return os.ErrClosed
	case <-handled:
	}
	s.batch.Entries = s.batch.Entries[:0]
	clear(s.batch.Exits)
	return nil
}
