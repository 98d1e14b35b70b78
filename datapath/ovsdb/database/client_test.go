package database

import (
	"net"
	"testing"
	"time"

	"towtank/datapath/jsonrpc"
)

// The connection can end while the reply to Sync is handled. A waiter that is added after failWaiters has run must
// still get an error.
func TestAwaitFailsOnClosedConnection(t *testing.T) {
	near, far := net.Pipe()
	defer func() { _ = far.Close() }()
	c := &Client{conn: jsonrpc.New(near, nil)}
	go c.failWaiters()
	expectError := func(what string, ch <-chan error) {
		t.Helper()
		select {
		case err := <-ch:
			if err == nil {
				t.Errorf("%s: ovs-vswitchd is said to have taken it in", what)
			}
		case <-time.After(10 * time.Second):
			t.Fatalf("%s: waits on", what)
		}
	}
	early := make(chan error, 1)
	late := make(chan error, 1)
	c.await(1, func(err error) { early <- err })
	c.Close()
	expectError("who waited before", early)
	c.await(2, func(err error) { late <- err })
	expectError("who waits after", late)
}
