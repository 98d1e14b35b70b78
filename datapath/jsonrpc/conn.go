// Package jsonrpc implements JSON-RPC 1.0 over a stream, as used by Open vSwitch's database (RFC 7047) and its control
// sockets. Start reading at Conn.
package jsonrpc

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"towtank/datapath/stream"
)

// writeTimeout is how long a write may block before the connection is closed.
const writeTimeout = 15 * time.Second

// Conn is a JSON-RPC connection. One goroutine reads from it, and runs the callbacks for replies (see Conn.Go) and
// notifications (see New). Another goroutine writes to it.
type Conn struct {
	c      net.Conn
	out    *stream.Writer
	notify func(method string, params json.RawMessage)

	mu           sync.Mutex // never held while anything is read or written
	lastID       uint64
	pending      map[uint64]func(json.RawMessage, error)
	lastReceived time.Time
	err          error // why the connection ended
	done         chan struct{}
}

type message struct {
	Method string          `json:"method,omitempty"`
	Params json.RawMessage `json:"params,omitempty"`
	Result json.RawMessage `json:"result,omitempty"`
	Error  json.RawMessage `json:"error,omitempty"`
	ID     json.RawMessage `json:"id"`
}

// New starts JSON-RPC on the open connection c. The returned Conn replies to echo requests automatically. It calls the
// function notify, if not nil, for each notification from the peer.
func New(c net.Conn, notify func(method string, params json.RawMessage)) *Conn {
	conn := &Conn{c: c, notify: notify, pending: map[uint64]func(json.RawMessage, error){}, done: make(chan struct{}),
		lastReceived: time.Now()}
	conn.out = stream.NewWriter(c, writeTimeout, nil, conn.closeWithError)
	go conn.read()
	return conn
}

// Go queues a request without waiting for the reply. The callback done is called exactly once:
//
//   - with the reply, on the reading goroutine;
//   - with an error if the connection ends first, on the goroutine that closes it;
//   - with an error before Go returns, if the connection is already closed or params cannot be encoded.
func (c *Conn) Go(method string, params any, done func(json.RawMessage, error)) {
	p, err := json.Marshal(params)
	if err != nil {
		done(nil, fmt.Errorf("%s: %w", method, err))
		return
	}
	c.mu.Lock()
	if c.err != nil {
		err := c.err
		c.mu.Unlock()
		done(nil, err)
		return
	}
	c.lastID++
	id := c.lastID
	c.pending[id] = done
	c.mu.Unlock()
	c.write(message{Method: method, Params: p, ID: json.RawMessage(fmt.Sprint(id))})
}

// Call sends a request and waits for the result.
func (c *Conn) Call(method string, params any) (json.RawMessage, error) {
	type reply struct {
		result json.RawMessage
		err    error
	}
	ch := make(chan reply, 1)
	c.Go(method, params, func(r json.RawMessage, err error) { ch <- reply{r, err} })
	r := <-ch
	return r.result, r.err
}

// CallWithin is like Call, but with a time limit. If no reply arrives in time, CallWithin closes the connection and
// returns an error. The outcome of the request is then unknown.
func (c *Conn) CallWithin(limit time.Duration, method string, params any) (json.RawMessage, error) {
	t := time.AfterFunc(limit, func() { c.closeWithError(fmt.Errorf("%s: no answer within %s", method, limit)) })
	defer t.Stop()
	return c.Call(method, params)
}

// KeepAlive starts a goroutine that checks, once per interval, how long the peer has been silent. After one interval of
// silence, the goroutine sends an echo request. After more than three intervals of silence, it closes the connection.
// Use KeepAlive only with a peer that replies to echo requests.
func (c *Conn) KeepAlive(interval time.Duration) {
	go func() {
		t := time.NewTicker(interval)
		defer t.Stop()
		for {
			select {
			case <-c.done:
				return
			case <-t.C:
			}
			c.mu.Lock()
			idle := time.Since(c.lastReceived)
			c.mu.Unlock()
			if idle > 3*interval {
				c.closeWithError(fmt.Errorf("no answer for %s", idle.Round(time.Millisecond)))
				return
			}
			if idle >= interval {
				c.Go("echo", []any{}, func(json.RawMessage, error) {})
			}
		}
	}()
}

// Close closes the connection. Pending requests fail with an error.
func (c *Conn) Close() { c.closeWithError(net.ErrClosed) }

// Done returns a channel that is closed when the connection has ended.
func (c *Conn) Done() <-chan struct{} { return c.done }

// Err returns why the connection ended, nil if it has not.
func (c *Conn) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// write queues one message.
func (c *Conn) write(m message) {
	b, err := json.Marshal(m)
	if err != nil {
		c.closeWithError(err)
		return
	}
	// Send fails only if the connection is closed, and closeWithError has then failed the pending requests.
	_ = c.out.Send(func(q []byte) ([]byte, error) { return append(q, b...), nil })
}

func (c *Conn) read() {
	d := json.NewDecoder(bufio.NewReader(c.c))
	for {
		var m message
		if err := d.Decode(&m); err != nil {
			if errors.Is(err, io.EOF) {
				err = errors.New("the peer closed the connection")
			}
			c.closeWithError(err)
			return
		}
		c.mu.Lock()
		c.lastReceived = time.Now()
		c.mu.Unlock()
		c.handle(m)
	}
}

func (c *Conn) handle(m message) {
	switch {
	case m.Method == "echo":
		c.write(message{Result: m.Params, Error: json.RawMessage("null"), ID: m.ID})
	case m.Method != "":
		if c.notify != nil {
			c.notify(m.Method, m.Params)
		}
	default:
		var id uint64
		if json.Unmarshal(m.ID, &id) != nil {
			return
		}
		c.mu.Lock()
		done := c.pending[id]
		delete(c.pending, id)
		c.mu.Unlock()
		if done == nil {
			return
		}
		if len(m.Error) > 0 && string(m.Error) != "null" {
			done(nil, &Error{m.Error})
			return
		}
		done(m.Result, nil)
	}
}

func (c *Conn) closeWithError(err error) {
	c.mu.Lock()
	if c.err != nil {
		c.mu.Unlock()
		return
	}
	c.err = fmt.Errorf("%s: %w", c.c.RemoteAddr(), err)
	pending := c.pending
	c.pending = map[uint64]func(json.RawMessage, error){}
	c.mu.Unlock()
	c.c.Close()
	c.out.Stop()
	for _, id := range slices.Sorted(maps.Keys(pending)) { // in the order of the requests
		pending[id](nil, c.err)
	}
	close(c.done)
}

// Error is an error reply from the peer.
type Error struct{ Value json.RawMessage }

// Error returns the error's JSON value, without quotes if it is a string.
func (e *Error) Error() string {
	var s string
	if json.Unmarshal(e.Value, &s) == nil {
		return s
	}
	return string(e.Value)
}
