// Package httplimit serves HTTP on ports that Pods can reach: no client can hold so many connections, or hold them for so
// long, that the process lacks memory or files for its work.
package httplimit

import (
	"net"
	"net/http"
	"sync"
	"time"
)

// What a client may have. Answers are short, and those who ask (kubelet, load balancers, Prometheus) need one or two
// connections.
const (
	PerClient = 50 // connections at a time from one address
	patience  = 10 * time.Second
)

// Server returns a server for h. What an address opens beyond PerClient is closed at once.
func Server(h http.Handler) *http.Server {
	var mu sync.Mutex
	open := map[string]int{}
	return &http.Server{
		Handler: h, ReadTimeout: patience, WriteTimeout: patience, IdleTimeout: patience,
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
					_ = c.Close() // the server notices, and says so as for any other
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
