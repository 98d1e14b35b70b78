package cli

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"towtank/internal/remote"
	"towtank/internal/serve/addons"
	"towtank/internal/serve/join"
	"towtank/internal/try/inputs"
	"towtank/internal/try/plan"
	"towtank/internal/view"
	"towtank/scenarios/gallery"
	"towtank/scenarios/lang"
)

const (
	maxFaultBytes = 64 << 10
	// callersPollInterval is how often the web page's long poll lists routes and webhooks again. They are not watched,
	// so a change takes up to this long to appear.
	callersPollInterval = 3 * time.Second
)

// withSteps returns a scenario's text with the given lines added after its last command, before any embedded files.
func withSteps(scenario string, lines []string) string {
	if len(lines) == 0 {
		return scenario
	}
	commands, files, found := strings.Cut(scenario, "\n-- ")
	if found {
		files = "-- " + files
	}
	return commands + "\n" + strings.Join(lines, "\n") + "\n" + files
}

// servedPage returns the HTTP handler of towtank serve. The web page, towtank try and towtank trace download the
// cluster's objects from this handler, and build their own simulations. Only scenario steps that are posted to
// faultPath change the served cluster. The argument options has the values of --option.
//
// Every request, except for the page's static files, must carry the given access key. The key keeps out other users of
// the machine.
func servedPage(nodes *join.Nodes, cluster *remote.Cluster, options []string, key string) (http.Handler, error) {
	var given lang.Option
	for _, text := range options {
		if err := inputs.AddOption(&given, text); err != nil {
			return nil, err
		}
	}
	var served plan.Real
	served.SetServed(given)
	manifests := func(r *http.Request) (list []byte, changed <-chan struct{}, err error) {
		callers, err := inputs.Callers(r.Context(), cluster, addons.AsWritten)
		if err != nil {
			return nil, nil, err
		}
		return nodes.Manifests(callers...)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+inputs.ServedPath, func(w http.ResponseWriter, r *http.Request) {
		list, _, err := manifests(r)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		w.Header()[inputs.OptionHeader] = options
		_, _ = w.Write(list) // a client that went away needs no answer
	})
	mux.HandleFunc("POST "+faultPath, func(w http.ResponseWriter, r *http.Request) {
		steps, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxFaultBytes))
		var output string
		if err == nil {
			output, err = nodes.Do(string(steps))
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		_, _ = io.WriteString(w, output) // a client that went away needs no answer
	})
	serveConnections(mux, nodes)
	// This is a long poll: it responds once the cluster's tag differs from the query parameter "after".
	mux.HandleFunc("GET /cluster.json", func(w http.ResponseWriter, r *http.Request) {
		for {
			list, changed, err := manifests(r)
			faults := nodes.Faults()
			tag := fmt.Sprintf("%x", sha256.Sum256(fmt.Append(list, faults)))
			if err == nil && tag == r.FormValue("after") {
				select {
				case <-changed:
					continue
				case <-time.After(callersPollInterval):
					continue
				case <-r.Context().Done():
					return
				}
			}
			answer := struct {
				gallery.Example
				Tag string `json:"tag"`
				// Faults are at the end of the scenario. The table does not include their effects.
				Faults []string `json:"faults,omitempty"`
			}{gallery.Example{Name: "the cluster"}, tag, faults}
			var p *plan.Plan
			if err == nil {
				p, err = plan.NewForReal(served, "", lang.Manifest{Name: "cluster.json", Data: list})
			}
			if err == nil {
				answer.Source, answer.Table, err = scenarioAndTable(p)
			}
			if err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
				return
			}
			answer.Source = withSteps(answer.Source, faults)
			_ = json.NewEncoder(w).Encode(answer) // a client that went away needs no answer
			return
		}
	})
	page, err := view.Following(mux)
	if err != nil {
		return nil, err
	}
	return view.RequireKey(key, page), nil
}
