// Package httplimit provides an HTTP server for ports that Pods can reach. It limits the number and duration of each
// client's connections, so that one client cannot exhaust the process's memory or file descriptors.
package httplimit

import (
	"net"
	"net/http"
	"sync"
	"time"
)

// Limits for each client. They can be low, because responses are short, and the legitimate clients (kubelet, load
// balancers, Prometheus) need only one or two connections.
const (
	PerClient = 50 // concurrent connections from one IP address
	timeout   = 10 * time.Second
)

// Server returns an HTTP server for h with read, write and idle timeouts. It immediately closes a new connection if the
// client's IP address already has PerClient open connections.
func Server(h http.Handler) *http.Server {
	var mu sync.Mutex
	open := map[string]int{}
	return &http.Server{
		Handler: h, ReadTimeout: timeout, WriteTimeout: timeout, IdleTimeout: timeout,
		ConnState: func(c net.Conn, s http.ConnState) {
			client := c.RemoteAddr().String()
			if host, _, err := net.SplitHostPort(client); err == nil {
				client = host
			}
			mu.Lock()
			defer mu.Unlock()
			switch s {
			case http.StateNew:
				open[client]++
				if open[client] > PerClient {
					_ = c.Close() // the server notices, and reports StateClosed as usual
				}
			case http.StateClosed, http.StateHijacked:
				open[client]--
				if open[client] == 0 {
					delete(open, client)
				}
			}
		},
	}
}
