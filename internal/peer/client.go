package peer

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"sync"
)

// Client controls a peer, the process that sends and answers test traffic, through the peer's standard input and
// output. Its methods may be called from any goroutine, and requests run concurrently.
type Client struct {
	mu          sync.Mutex
	in          io.Writer
	lastID      uint64
	pendingByID map[uint64]chan reply
	ended       error // set when the peer is gone
}

// ErrGone is returned by the methods of a Client if the peer has exited.
var ErrGone = errors.New("the peer has ended")

// NewClient returns a Client that controls a running peer, the process that sends and answers test traffic. The
// parameters are that process's standard input and output.
func NewClient(stdin io.Writer, stdout io.Reader) *Client {
	c := &Client{in: stdin, pendingByID: map[uint64]chan reply{}}
	go c.read(stdout)
	return c
}

func (c *Client) read(out io.Reader) {
	lines := bufio.NewScanner(out)
	lines.Buffer(nil, maxLine)
	var err error
	for lines.Scan() {
		var r reply
		if err = json.Unmarshal(lines.Bytes(), &r); err != nil {
			break
		}
		c.mu.Lock()
		ch := c.pendingByID[r.ID]
		delete(c.pendingByID, r.ID)
		c.mu.Unlock()
		if ch != nil {
			ch <- r
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = ErrGone
	if err != nil {
		c.ended = fmt.Errorf("%w: %w", ErrGone, err)
	}
	for _, ch := range c.pendingByID {
		close(ch)
	}
	c.pendingByID = nil
}

// maxLine is the maximum length of a request or reply, in bytes. A frame of 64 KiB takes about 90,000 in base64.
const maxLine = 1 << 18

func (c *Client) call(r request) (reply, error) {
	ch := make(chan reply, 1)
	c.mu.Lock()
	if c.ended != nil {
		c.mu.Unlock()
		return reply{}, c.ended
	}
	c.lastID++
	r.ID = c.lastID
	c.pendingByID[r.ID] = ch
	line, err := json.Marshal(r)
	if err == nil {
		_, err = c.in.Write(append(line, '\n'))
	}
	if err != nil {
		delete(c.pendingByID, r.ID)
		c.mu.Unlock()
		return reply{}, fmt.Errorf("%w: %w", ErrGone, err)
	}
	c.mu.Unlock()
	got, ok := <-ch
	if !ok {
		return reply{}, ErrGone
	}
	if got.Err != "" {
		return got, errors.New(got.Err)
	}
	return got, nil
}

// Serve makes the peer listen on a port and answer test traffic there. If the peer already listens on that port, Serve
// only updates the name that the peer reports in its answers.
func (c *Client) Serve(p Port) error {
	_, err := c.call(request{Op: opServe, Port: &p})
	return err
}

// Stop makes the peer stop listening on a port.
func (c *Client) Stop(p Port) error {
	_, err := c.call(request{Op: opStop, Port: &p})
	return err
}

// Dial makes the peer open one connection, or send one datagram or echo request, and returns the outcome.
func (c *Client) Dial(f Flow) (Result, error) {
	r, err := c.call(request{Op: opDial, Flow: &f})
	return r.Result, err
}

// Open is like Dial, but keeps the connection open. It returns the connection's ID for Send and Close, or 0 if there is
// no connection.
func (c *Client) Open(f Flow) (uint64, Result, error) {
	r, err := c.call(request{Op: opOpen, Flow: &f})
	return r.Conn, r.Result, err
}

// Send makes the peer send another test message on a connection from Open, and returns the outcome. conn is the
// connection's ID. Of the flow f, only Size, DF and Token are used.
func (c *Client) Send(conn uint64, f Flow) (Result, error) {
	r, err := c.call(request{Op: opSend, Conn: conn, Flow: &f})
	return r.Result, err
}

// Close closes a connection that Open returned.
func (c *Client) Close(conn uint64) error {
	_, err := c.call(request{Op: opClose, Conn: conn})
	return err
}

// Transmit makes the peer send a raw Ethernet frame on the named interface.
func (c *Client) Transmit(link string, frame []byte) error {
	_, err := c.call(request{Op: opTransmit, Link: link, Frame: frame})
	return err
}

// Resolve makes the peer look up the addresses of name in DNS, using its /etc/resolv.conf.
func (c *Client) Resolve(name string) ([]netip.Addr, error) {
	r, err := c.call(request{Op: opResolve, Name: name})
	return r.Addrs, err
}

// Addresses returns the IP addresses of all interfaces in the peer's network namespace.
func (c *Client) Addresses() ([]netip.Addr, error) {
	r, err := c.call(request{Op: opAddresses})
	return r.Addrs, err
}

// Transfer makes the peer send the given number of random bytes on a new TCP connection to the destination of flow f.
// It returns the SHA-256 checksums of the data as sent and as received by the server.
func (c *Client) Transfer(f Flow, bytes int64) (sent, received string, err error) {
	r, err := c.call(request{Op: opTransfer, Flow: &f, Bytes: bytes})
	return r.Sum, r.Result.Note, err
}
