package web

import (
	_ "embed"
	"net/http"
)

//go:embed seen.html
var seenPage []byte

// Seen returns the handler for towtank observe --view: a page that shows the map of observed connections, without a
// simulator. The page polls /seen.json, which returns the result of graph.
func Seen(graph func() []byte) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /", http.FileServerFS(Page()))
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		_, _ = w.Write(seenPage) // fails only if the client has disconnected
	})
	mux.HandleFunc("GET /seen.json", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(graph())
	})
	return requireLocalOrigin(mux)
}
