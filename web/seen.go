package web

import (
	_ "embed"
	"net/http"
)

//go:embed seen.html
var seenPage []byte

// Seen serves the page of towtank observe --view: the map without a simulator. The page keeps asking for the graph.
func Seen(graph func() []byte) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /", http.FileServerFS(Page()))
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		_, _ = w.Write(seenPage) // a client that went away needs no answer
	})
	mux.HandleFunc("GET /seen.json", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(graph())
	})
	return requireLocalOrigin(mux)
}
