package view

import (
	"crypto/subtle"
	"io/fs"
	"net/http"
	"strings"
)

// RequireKey wraps an HTTP handler to keep out other users of the machine. It rejects a request unless the query
// parameter "key" equals the given key. Only files that are the same for everyone, such as the page's scripts, are
// served without the key.
func RequireKey(key string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		given := r.URL.Query().Get("key")
		if !isPublic(r) && (given == "" || subtle.ConstantTimeCompare([]byte(given), []byte(key)) != 1) {
			http.Error(w, "the URL lacks its key: use the whole URL that towtank printed", http.StatusForbidden)
			return
		}
		w.Header().Set("Referrer-Policy", "no-referrer") // the page's URL contains the key
		next.ServeHTTP(w, r)
	})
}

func isPublic(r *http.Request) bool {
	if r.Method != http.MethodGet {
		return false
	}
	name := strings.TrimPrefix(r.URL.Path, "/")
	if name == "examples.json" || name == "commands.json" {
		return true
	}
	file, err := fs.Stat(Page(), name)
	return err == nil && !file.IsDir() && name != "index.html"
}
