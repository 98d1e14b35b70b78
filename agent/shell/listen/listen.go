// Package listen opens a TCP port that this process may have closed a moment ago.
package listen

import (
	"errors"
	"net"
	"syscall"
	"time"
)

const (
	retryInterval = 20 * time.Millisecond
	maxRetries    = 100
)

// TCP is like net.Listen, but waits up to two seconds for an address that is in use. A closed socket stays open in a
// child process that was forked earlier, until that child has started its program.
func TCP(address string) (net.Listener, error) {
	for retries := 0; ; retries++ {
		listener, err := net.Listen("tcp", address)
		if !errors.Is(err, syscall.EADDRINUSE) || retries == maxRetries {
			return listener, err
		}
		time.Sleep(retryInterval) // nothing reports when a port becomes free
	}
}
