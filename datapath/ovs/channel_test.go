package ovs

import (
	"context"
	"io"
	"net"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// dialClosingSwitch returns a channel to a fake switch that never replies, and closes the connection after it has read
// n messages.
func dialClosingSwitch(t *testing.T, n int) *channel {
	t.Helper()
	l, err := net.Listen("unix", filepath.Join(t.TempDir(), "mgmt"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer func() { _ = c.Close() }()
		if _, err := c.Write(openflow.AppendHello(nil, 1)); err != nil {
			return
		}
		head := make([]byte, 8)
		for range 3 + n { // hello and two settings come first
			if _, err := io.ReadFull(c, head); err != nil {
				return
			}
			h, err := openflow.DecodeHeader(head)
			if err != nil {
				return
			}
			if _, err := io.CopyN(io.Discard, c, int64(h.Length)-8); err != nil {
				return
			}
		}
	}()
	ch, err := dialOpenFlow(context.Background(), "unix", l.Addr().String(), nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ch.close(io.EOF) })
	return ch
}

func receiveOrTimeout[T any](t *testing.T, c <-chan T) T {
	t.Helper()
	select {
	case v := <-c:
		return v
	case <-time.After(20 * time.Second):
		t.Fatal("no answer within 20 s")
		panic("") // not reached: Fatal ends the test, and the compiler does not know
	}
}

// If the connection ends before the reply to the barrier, or has already ended, the outcome for every meter is Unknown.
// The results are read as soon as they arrive (run with -race).
func TestMetersOfALostConnection(t *testing.T) {
	var ops []datapath.Op
	for i := range uint32(20) {
		m, err := openflow.NewMeter(openflow.Meter{ID: i + 1, Rate: 500})
		if err != nil {
			t.Fatal(err)
		}
		ops = append(ops, datapath.Op{New: m})
	}
	ch := dialClosingSwitch(t, len(ops)+1)
	for _, what := range []string{"a connection that ends", "one that has ended"} {
		results := make(chan []datapath.OpResult, 1)
		ch.applyMeters(ops, func(r []datapath.OpResult) { results <- r })
		for i, r := range receiveOrTimeout(t, results) {
			if r.Outcome != datapath.Unknown || r.Err == nil {
				t.Errorf("%s: meter %d: outcome %d: %v", what, i, r.Outcome, r.Err)
			}
		}
		receiveOrTimeout(t, ch.done)
	}
}

// When the connection ends, waiters fail in the order of their requests.
func TestOrderOfLostAnswers(t *testing.T) {
	const n = 30
	ch := dialClosingSwitch(t, n)
	failed := make(chan int, n)
	for i := range n {
		ch.barrier(func(error) { failed <- i })
	}
	receiveOrTimeout(t, ch.done)
	var order []int
	for range n {
		order = append(order, receiveOrTimeout(t, failed))
	}
	if !slices.IsSorted(order) {
		t.Errorf("told in the order %v", order)
	}
}
