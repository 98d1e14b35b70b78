package view

import (
	_ "embed"
	"net/http"
)

//go:embed seen.html
var seenPage []byte

// Seen returns the handler for towtank observe --view. It serves a page that shows a map of the observed connections,
// without a simulator. The page polls /seen.json, which responds with the JSON that the graph function returns.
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
