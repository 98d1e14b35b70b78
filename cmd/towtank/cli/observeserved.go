package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/serve/join"
	"towtank/internal/try/inputs"
)

// connectionsPath is the URL path at which towtank serve lists its nodes. Below it, the path /connections/NODE returns
// one node's connection records, in the same format as a real agent's GET /connections.
const connectionsPath = "/connections/"

// serveConnections registers the handlers below connectionsPath, which towtank observe reads.
func serveConnections(mux *http.ServeMux, nodes *join.Nodes) {
	mux.HandleFunc("GET "+connectionsPath+"{$}", func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(nodes.Names()) // a client that went away needs no answer
	})
	mux.HandleFunc("GET "+connectionsPath+"{node}", func(w http.ResponseWriter, r *http.Request) {
		q, err := flowrecord.ParseQuery(r.URL.RawQuery)
		var page flowrecord.Page
		if err == nil {
			page, err = nodes.Connections(r.PathValue("node"), q)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		_ = json.NewEncoder(w).Encode(page) // a client that went away needs no answer
	})
}

// servedCluster implements observe.Cluster for the simulated cluster of towtank serve, over HTTP.
type servedCluster struct {
	url   *url.URL
	nodes []string
}

// openServed connects to a running towtank serve, and reads its list of nodes. The address is the server's URL, and
// must be on loopback.
func openServed(ctx context.Context, address string) (*servedCluster, error) {
	u, err := url.Parse(address)
	if err != nil || (u.Hostname() != "localhost" && !net.ParseIP(u.Hostname()).IsLoopback()) {
		return nil, invalidf("--url or TOWTANK_URL: found %q, allowed: the URL that towtank serve printed", address)
	}
	s := &servedCluster{url: u}
	if err := s.readNodes(ctx); err != nil {
		return nil, &exitError{exitUnavailable, fmt.Errorf("does towtank serve run? %w", err)}
	}
	return s, nil
}

func (s *servedCluster) get(ctx context.Context, path, query string) ([]byte, error) {
	address := "http://" + s.url.Host + path + "?" + s.url.RawQuery + "&" + query
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, err
	}
	client := &http.Client{Timeout: time.Minute,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	response, err := client.Do(request)
	if err != nil {
		return nil, errors.Unwrap(err) // drop the URL from the error, because it contains the access key
	}
	defer response.Body.Close() //nolint:errcheck // it was read
	data, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = errors.New(strings.TrimSpace(string(data)))
	}
	return data, err
}

func (s *servedCluster) readNodes(ctx context.Context) error {
	data, err := s.get(ctx, connectionsPath, "")
	if err != nil {
		return err
	}
	return json.Unmarshal(data, &s.nodes)
}

func (s *servedCluster) Nodes() []string {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	_ = s.readNodes(ctx) // the old list stays, and the requests to its nodes report the error
	return s.nodes
}

func (s *servedCluster) Objects(ctx context.Context) ([]byte, error) {
	return s.get(ctx, inputs.ServedPath, "")
}

func (s *servedCluster) Pages(ctx context.Context, node string, q flowrecord.Query, length time.Duration,
	each func(*flowrecord.Page)) error {
	const pollInterval = 250 * time.Millisecond
	// The route does not stream, so new records are polled.
	for end := time.Now().Add(length); ; time.Sleep(pollInterval) {
		p := &flowrecord.Page{}
		data, err := s.get(ctx, connectionsPath+node, q.Encode())
		if err == nil {
			err = json.Unmarshal(data, p)
		}
		if err != nil {
			return err
		}
		each(p)
		q = q.Following(p)
		if !time.Now().Before(end) {
			return nil
		}
	}
}
