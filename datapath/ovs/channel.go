package ovs

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"towtank/datapath/openflow"
	"towtank/datapath/stream"
)

// Limits of the OpenFlow connection.
const (
	handshakeTimeout    = 10 * time.Second
	echoEvery           = 5 * time.Second
	echoTimeout         = 3 * echoEvery // the connection is closed after this much silence
	readBuffer          = 256 << 10
	maxPacketOutBacklog = 1 << 20 // queued bytes above which packet-outs are dropped
)

// channel is one OpenFlow connection. One goroutine reads continuously and another one writes. Open vSwitch stops
// reading while about a hundred of its replies are unread, so the reading goroutine must never wait for a write.
type channel struct {
	c          net.Conn
	out        *stream.Writer
	onAsync    func(openflow.Message) // receives packet-ins and port status on the reading goroutine
	callbackMu sync.Mutex             // held while a waiter runs, so that waiters never overlap
	done       chan struct{}
	flowCount  atomic.Uint64 // estimate: the flows of the last dump plus the ops since

	// onDumped, if not nil, may change each batch of a dump's replies before it is used. An error ends the dump.
	onDumped func([]openflow.Message) error

	mu      sync.Mutex // never held while anything is read or written
	xid     uint32
	waiters map[uint32]func(openflow.Message, error) // by xid; a reply may have several parts
	// collectors holds, by xid, the callbacks that receive the parts of a multipart reply undecoded.
	collectors map[uint32]func(raw []byte)
	// batches is keyed by the first xid of each batch. There are only a few batches, however many messages they have.
	batches       map[uint32]batch
	err           error
	waitersFailed bool // failWaiters has run, so no waiter may be added
	lastReceived  time.Time
	// groups has the ids of the groups that were dumped or written, and not deleted. It is nil before the first dump.
	groups map[uint32]bool
	// cookies holds the flow cookies of the last audit and of the bundles since. The counter writes grows with each
	// bundle.
	cookies map[uint64]cookieStats
	writes  uint64
}

// batch is a sequence of OpenFlow messages with consecutive transaction ids (xids). The switch replies to such a
// message only if it refuses the message.
type batch struct {
	size    uint32
	refused func(i int, e *openflow.Error)
}

// errLost is the error for all requests that had no reply when the connection ended.
var errLost = errors.New("the OpenFlow connection was lost")

// dialOpenFlow connects to a bridge's management socket and performs the OpenFlow handshake.
func dialOpenFlow(ctx context.Context, network, address string, unsolicited func(openflow.Message)) (*channel, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	var dialer net.Dialer
	c, err := dialer.DialContext(ctx, network, address)
	if err != nil {
		return nil, fmt.Errorf("openflow: %w", err)
	}
	stop := context.AfterFunc(ctx, func() { c.Close() })
	ch := &channel{c: c, onAsync: unsolicited, waiters: map[uint32]func(openflow.Message, error){},
		collectors: map[uint32]func([]byte){}, batches: map[uint32]batch{}, done: make(chan struct{}),
		cookies: map[uint64]cookieStats{}, lastReceived: time.Now()}
	r := bufio.NewReaderSize(c, readBuffer)
	err = ch.handshake(r)
	if !stop() {
		err = errors.Join(ctx.Err(), err)
	}
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("openflow: %s: %w", address, err)
	}
	ch.out = stream.NewWriter(c, echoTimeout, ch.progress, ch.close)
	go ch.read(r)
	go ch.keepAlive()
	return ch, nil
}

func (ch *channel) handshake(r *bufio.Reader) error {
	deadline := time.Now().Add(handshakeTimeout)
	if err := ch.c.SetDeadline(deadline); err != nil {
		return err
	}
	b := openflow.AppendHello(nil, 1)
	if _, err := ch.c.Write(b); err != nil {
		return err
	}
	raw, err := readMessage(r)
	if err != nil {
		return err
	}
	h, m, err := openflow.Decode(raw)
	if err != nil {
		return err
	}
	if e, ok := m.(*openflow.Error); ok {
		return fmt.Errorf("the switch refuses OpenFlow 1.5 (set protocols=OpenFlow15): %w", e)
	}
	if _, ok := m.(openflow.Hello); !ok || h.Version < openflow.Version {
		return fmt.Errorf("the switch offers version byte %d, want %d: OpenFlow 1.5 (set protocols=OpenFlow15)",
			h.Version, openflow.Version)
	}
	ch.xid = 10
	b = openflow.AppendSetConfig(b[:0], 2, 0xffff) // else OVS sends no packet-ins
	b = openflow.AppendSetPacketInFormat(b, 3)
	if _, err := ch.c.Write(b); err != nil {
		return err
	}
	return ch.c.SetDeadline(time.Time{})
}

func readMessage(r *bufio.Reader) ([]byte, error) {
	head, err := r.Peek(8)
	if err != nil {
		return nil, err
	}
	if skipped, err := skipOverlong(r, head); err != nil {
		return nil, err
	} else if skipped {
		return readMessage(r)
	}
	head, _ = r.Peek(8) // the reader may have moved its bytes
	h, err := openflow.DecodeHeader(head)
	if err != nil {
		return nil, err
	}
	b := make([]byte, h.Length)
	_, err = io.ReadFull(r, b)
	return b, err
}

func (ch *channel) read(r *bufio.Reader) {
	defer ch.failWaiters()
	for {
		raw, err := readMessage(r)
		if err != nil {
			ch.close(err)
			return
		}
		if take := ch.collector(raw); take != nil {
			take(raw)
			continue
		}
		h, m, err := openflow.Decode(raw)
		if err != nil {
			ch.close(err) // later messages cannot be trusted
			return
		}
		ch.mu.Lock()
		ch.lastReceived = time.Now()
		f := ch.waiter(h.XID, m)
		ch.mu.Unlock()
		switch m := m.(type) {
		case openflow.EchoRequest:
			_ = ch.send(func(b []byte) ([]byte, error) { return openflow.AppendEchoReply(b, h.XID, m.Data), nil })
		case *openflow.PacketIn, openflow.PortStatus:
			if ch.onAsync != nil {
				ch.onAsync(m)
			}
		default:
			if f != nil && m != nil {
				ch.callbackMu.Lock()
				f(m, nil)
				ch.callbackMu.Unlock()
			}
		}
	}
}

// collect registers the callback f for the multipart reply with the transaction id xid. The callback receives each part
// undecoded, on the reading goroutine. These parts are not passed to a callback that was registered with wait.
func (ch *channel) collect(xid uint32, f func(raw []byte)) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	ch.collectors[xid] = f
}

// collector returns the callback that collect registered for the transaction id of an undecoded message. It returns nil
// if there is none, or if the message is not a multipart reply.
func (ch *channel) collector(raw []byte) func([]byte) {
	h, err := openflow.DecodeHeader(raw)
	if err != nil || h.Type != openflow.TypeMultipartReply {
		return nil
	}
	ch.mu.Lock()
	defer ch.mu.Unlock()
	ch.lastReceived = time.Now()
	return ch.collectors[h.XID]
}

// waiter returns the callback for the reply m with the given transaction id, or nil if there is none. The caller must
// hold ch.mu.
func (ch *channel) waiter(xid uint32, m openflow.Message) func(openflow.Message, error) {
	if e, ok := m.(*openflow.Error); ok {
		for first, b := range ch.batches {
			if i := xid - first; i < b.size {
				return func(openflow.Message, error) { b.refused(int(i), e) }
			}
		}
	}
	return ch.waiters[xid]
}

// failWaiters passes the connection's error to all callbacks that still wait for a reply, in the order of their
// requests. It then closes ch.done.
func (ch *channel) failWaiters() {
	ch.mu.Lock()
	waiting := ch.waiters
	err := ch.err
	ch.waiters = map[uint32]func(openflow.Message, error){}
	ch.waitersFailed = true
	ch.mu.Unlock()
	for _, xid := range slices.Sorted(maps.Keys(waiting)) {
		ch.callbackMu.Lock()
		waiting[xid](nil, err)
		ch.callbackMu.Unlock()
	}
	close(ch.done)
}

// keepAlive sends echo requests while the switch is silent, and closes the connection after echoTimeout of silence.
func (ch *channel) keepAlive() {
	t := time.NewTicker(echoEvery)
	defer t.Stop()
	for {
		select {
		case <-ch.done:
			return
		case <-t.C:
		}
		ch.mu.Lock()
		idle := time.Since(ch.lastReceived)
		ch.mu.Unlock()
		if idle > echoTimeout {
			ch.close(fmt.Errorf("no answer for %s", idle.Round(time.Second)))
			return
		}
		if idle > echoEvery {
			_ = ch.send(func(b []byte) ([]byte, error) { return openflow.AppendEchoRequest(b, 0), nil })
		}
	}
}

// newXIDs reserves n consecutive transaction ids, and returns the first.
func (ch *channel) newXIDs(n int) uint32 {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	first := ch.xid
	ch.xid += uint32(n)
	return first
}

// wait registers the callback f for the replies with the transaction id xid. The callback receives every such reply,
// and an error when the connection ends. Call wait before sending the request, and call unregister when no more replies
// are expected.
//
// The callback never runs on the caller's goroutine. Callbacks that are registered after the connection has ended
// receive their errors in unspecified order.
func (ch *channel) wait(xid uint32, f func(openflow.Message, error)) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if !ch.waitersFailed {
		ch.waiters[xid] = f
		return
	}
	err := ch.err
	go func() {
		ch.callbackMu.Lock()
		f(nil, err)
		ch.callbackMu.Unlock()
	}()
}

// newBatch reserves consecutive transaction ids for n messages, and returns the first id. For each of these messages
// that the switch refuses, onRefused is called with the message's index and the error. Pass the first id to unregister
// to stop these calls.
func (ch *channel) newBatch(n int, onRefused func(i int, e *openflow.Error)) uint32 {
	first := ch.newXIDs(max(n, 1))
	ch.mu.Lock()
	defer ch.mu.Unlock()
	ch.batches[first] = batch{uint32(n), onRefused}
	return first
}

func (ch *channel) unregister(xid uint32) {
	ch.mu.Lock()
	delete(ch.batches, xid)
	delete(ch.waiters, xid)
	delete(ch.collectors, xid)
	ch.mu.Unlock()
}

// send queues the bytes that the function f appends to a buffer, and returns at once. If f fails or the connection has
// already ended, send queues nothing and returns an error. A later failure of the connection is reported only to the
// callbacks that wait for replies.
func (ch *channel) send(f func([]byte) ([]byte, error)) error {
	ch.mu.Lock()
	err := ch.err
	ch.mu.Unlock()
	if err != nil {
		return err
	}
	return ch.out.Send(f)
}

// progress resets the connection's idle timer. It is called when the switch has read part of a long write. That proves
// that the switch is alive, even though an echo request may still be queued behind the write.
func (ch *channel) progress() {
	ch.mu.Lock()
	ch.lastReceived = time.Now()
	ch.mu.Unlock()
}

// close closes the connection, and records err as the reason. The reading goroutine then passes the error to all
// callbacks that wait for replies. Only the first call has an effect.
func (ch *channel) close(err error) {
	ch.mu.Lock()
	first := ch.err == nil
	if first {
		ch.err = fmt.Errorf("%w: %w", errLost, err)
	}
	ch.mu.Unlock()
	if first {
		ch.c.Close()
		ch.out.Stop()
	}
}

// barrier sends a barrier request, and calls done when the switch has processed all earlier messages.
func (ch *channel) barrier(done func(error)) {
	xid := ch.newXIDs(1)
	ch.wait(xid, func(_ openflow.Message, err error) {
		ch.unregister(xid)
		done(err)
	})
	_ = ch.send(func(b []byte) ([]byte, error) { return openflow.AppendBarrierRequest(b, xid), nil })
}
