//go:build linux

package peer

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"
)

// resolveTimeout limits a DNS lookup, including the queries for the search domains.
const resolveTimeout = 3 * time.Second

// peer is the state of the process that sends and answers test traffic: its servers and its open client connections.
type peer struct {
	mu         sync.Mutex
	out        *json.Encoder
	served     map[Port]*server // by protocol and port, without a name
	conns      map[uint64]*conn
	lastConnID uint64
}

// Run is the main loop of a peer, the process that sends and answers test traffic. It reads JSON requests from the
// reader until EOF, executes them concurrently, and writes the JSON replies to the writer.
func Run(in io.Reader, out io.Writer) error {
	p := &peer{out: json.NewEncoder(out), served: map[Port]*server{}, conns: map[uint64]*conn{}}
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, maxLine)
	for lines.Scan() {
		var r request
		if err := json.Unmarshal(lines.Bytes(), &r); err != nil {
			return fmt.Errorf("request %q: %w", lines.Text(), err)
		}
		go p.handle(r)
	}
	return lines.Err()
}

func (p *peer) handle(r request) {
	var out reply
	err := p.execute(r, &out)
	out.ID = r.ID
	if err != nil {
		out.Err = err.Error()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	_ = p.out.Encode(out) // if this fails, the Client is gone and the input ends too
}

func (p *peer) execute(r request, out *reply) (err error) {
	switch r.Op {
	case opServe:
		return p.serve(*r.Port)
	case opStop:
		return p.stop(*r.Port)
	case opDial:
		c, res, err := dial(r.Flow)
		if c != nil {
			if r.Flow.Finish && r.Flow.Proto == "tcp" && res.Verdict == OK {
				if lost := c.finish(); lost != "" {
					res.Verdict = Unclosed
					res.Note = lost
				}
			}
			c.close()
		}
		out.Result = res
		return err
	case opOpen:
		c, res, err := dial(r.Flow)
		out.Result = res
		if c != nil {
			out.Conn = p.addConn(c)
		}
		return err
	case opSend:
		c := p.conn(r.Conn)
		if c == nil {
			return fmt.Errorf("there is no connection %d", r.Conn)
		}
		out.Result = c.send(r.Flow)
		return nil
	case opClose:
		if c := p.conn(r.Conn); c != nil {
			c.close()
		}
		return nil
	case opTransmit:
		return transmit(r.Link, r.Frame)
	case opTransfer:
		out.Sum, out.Result.Note, err = transfer(r.Flow, r.Bytes)
		return err
	case opResolve:
		ctx, cancel := context.WithTimeout(context.Background(), resolveTimeout)
		defer cancel()
		out.Addrs, err = net.DefaultResolver.LookupNetIP(ctx, "ip", r.Name)
		return err
	case opAddresses:
		out.Addrs, err = localAddresses()
		return err
	}
	return fmt.Errorf("operation %q is not known", r.Op)
}

// localAddresses returns the IP addresses of all interfaces.
func localAddresses() ([]netip.Addr, error) {
	list, err := net.InterfaceAddrs()
	var out []netip.Addr
	for _, a := range list {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			out = append(out, p.Addr())
		}
	}
	return out, err
}

func (p *peer) addConn(c *conn) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastConnID++
	p.conns[p.lastConnID] = c
	return p.lastConnID
}

func (p *peer) conn(id uint64) *conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.conns[id]
}
