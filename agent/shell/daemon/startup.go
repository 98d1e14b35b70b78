//go:build linux

package daemon

import (
	"fmt"
	"io"
	"net/http"

	"towtank/agent/shell/listen"
	"towtank/lib/httplimit"
)

// serveStartupProbes answers kubelet's probes on a TCP address while the agent waits for its prerequisites: /healthz
// succeeds, and all other requests fail. kubelet does not repeat the startup probe when an agent restarts itself, and
// would kill an agent whose port stays closed.
//
// The returned function frees the address, and may be called more than once. An empty address serves nothing.
func serveStartupProbes(address string) (stop func(), err error) {
	if address == "" {
		return func() {}, nil
	}
	listener, err := listen.TCP(address)
	if err != nil {
		return nil, fmt.Errorf("metrics: %w", err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "ok\n") // fails only if the client is gone
	})
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "the agent is starting; its log says what it waits for", http.StatusServiceUnavailable)
	})
	server := httplimit.Server(mux)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = server.Serve(listener) // ends with Close, and closes the listener
	}()
	return func() {
		_ = server.Close()
		<-ended
	}, nil
}
