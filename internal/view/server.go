package view

import (
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"strings"
	"sync"

	"towtank/internal/view/session"
	"towtank/scenarios/gallery"
)

// maxRequestBytes limits the body of POST /tank. It leaves room for a scenario with the manifests of a large cluster.
const maxRequestBytes = 64 << 20

// Handler returns an HTTP handler that serves the web page, and runs the page's scenarios in this process. The page
// opens with the given scenario. If that argument is nil, the page opens with the first built-in example.
func Handler(start *gallery.Example) (http.Handler, error) { return handler(start, nil) }

// Following is like Handler, but the page shows a live cluster and follows its changes. The given handler provides that
// cluster. It must serve these requests:
//
//   - GET /cluster.json?after=TAG, which the page polls. The response is a gallery.Example with a tag that identifies
//     the cluster's state.
//   - GET /manifests.json and GET /connections/.
//   - POST /fault, which carries the scenario steps that the page's buttons send.
func Following(cluster http.Handler) (http.Handler, error) { return handler(nil, cluster) }

func handler(start *gallery.Example, cluster http.Handler) (http.Handler, error) {
	examples, err := Examples()
	if err != nil {
		return nil, err
	}
	page, err := fs.ReadFile(Page(), "index.html")
	if err != nil {
		return nil, err
	}
	head := `<meta name="tank" content="http">`
	if start != nil {
		data, err := json.Marshal(start)
		if err != nil {
			return nil, err
		}
		head += "<script>towtankFile = " + string(data) + "</script>"
	}
	mux := http.NewServeMux()
	if cluster != nil {
		head += "<script>towtankFollows = true</script>"
		mux.Handle("GET /cluster.json", cluster)
		mux.Handle("GET /manifests.json", cluster)
		mux.Handle("GET /connections/", cluster)
		mux.Handle("POST /fault", cluster)
	}
	index := strings.Replace(string(page), "<title>", head+"\n<title>", 1)
	mux.Handle("GET /", http.FileServerFS(Page()))
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		_, _ = io.WriteString(w, index) // fails only if the client has disconnected
	})
	mux.HandleFunc("GET /examples.json", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(examples)
	})
	mux.HandleFunc("GET /commands.json", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(Commands())
	})
	// The "end" and "reach" requests (a run's final checks and its connectivity table) use a separate session, so that
	// the user's clicks do not wait for them.
	var interactive, background struct {
		sync.Mutex
		session.Session
	}
	mux.HandleFunc("POST /tank", func(w http.ResponseWriter, r *http.Request) {
		var data []byte
		var err error
		if r.ContentLength <= maxRequestBytes {
			data, err = io.ReadAll(io.LimitReader(r.Body, maxRequestBytes+1))
		}
		if r.ContentLength > maxRequestBytes || len(data) > maxRequestBytes {
			// Drain the body, because a browser does not read the response until it has sent the whole request.
			_, _ = io.CopyN(io.Discard, r.Body, 16*maxRequestBytes)
			http.Error(w, fmt.Sprintf("found a request of more than %d MiB, allowed: %[1]d MiB; towtank try and "+
				"towtank run read larger files", maxRequestBytes>>20), http.StatusRequestEntityTooLarge)
			return
		} else if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		s := &interactive
		var q session.Request
		if json.Unmarshal(data, &q) == nil && (q.Do == "end" || q.Do == "reach") {
			s = &background
		}
		s.Lock()
		answer := s.JSON(r.Context(), data)
		s.Unlock()
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(answer)
	})
	return requireLocalOrigin(mux), nil
}

// requireLocalOrigin rejects a request if its Host is not localhost or a loopback address, or if its Origin is another
// site. This guards against DNS rebinding and cross-site requests.
func requireLocalOrigin(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host, _, err := net.SplitHostPort(r.Host)
		ip := net.ParseIP(host)
		isLocal := host == "localhost" || (ip != nil && ip.IsLoopback())
		if err != nil || !isLocal {
			http.Error(w, fmt.Sprintf("found host %q, allowed: localhost", r.Host), http.StatusForbidden)
			return
		}
		if o := r.Header.Get("Origin"); o != "" && o != "http://"+r.Host {
			http.Error(w, fmt.Sprintf("found a request of %q, allowed: of this page", o), http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}
