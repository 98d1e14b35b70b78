// Package unixctl is a client for the control sockets of ovs-vswitchd and ovsdb-server, like ovs-appctl. It provides
// features that OpenFlow and the database lack: conntrack dumps, tunnel neighbours, and the clock and ports of the
// dummy datapath.
package unixctl

import (
	"encoding/json"
	"fmt"
	"net"
	"strings"
	"time"

	"towtank/datapath/jsonrpc"
)

// callTimeout is how long a command may take. The slowest commands, conntrack dumps, take seconds.
const callTimeout = time.Minute

// Client is a connection to a control socket.
type Client struct{ conn *jsonrpc.Conn }

// Dial connects to the control socket at the given path, usually RUNDIR/ovs-vswitchd.PID.ctl.
func Dial(path string) (*Client, error) {
	c, err := net.Dial("unix", path)
	if err != nil {
		return nil, fmt.Errorf("unixctl: %w", err)
	}
	return &Client{jsonrpc.New(c, nil)}, nil
}

// Call runs a command, such as "dpctl/dump-conntrack", and returns its output. If there is no reply within a minute, it
// closes the connection.
func (c *Client) Call(command string, args ...string) (string, error) {
	if args == nil {
		args = []string{}
	}
	r, err := c.conn.CallWithin(callTimeout, command, args)
	if err != nil {
		return "", fmt.Errorf("unixctl %s %s: %w", command, strings.Join(args, " "), err)
	}
	var s string
	if err := json.Unmarshal(r, &s); err != nil {
		return "", fmt.Errorf("unixctl %s: reply %s is not a string", command, r)
	}
	return s, nil
}

// Close ends the connection.
func (c *Client) Close() { c.conn.Close() }

// Done returns a channel that is closed when the connection has ended.
func (c *Client) Done() <-chan struct{} { return c.conn.Done() }
