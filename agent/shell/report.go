package shell

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strconv"
	"text/tabwriter"
	"time"

	"towtank/agent"
	"towtank/agent/boundary"
	"towtank/agent/cnicall"
	"towtank/agent/inspect"
)

// DefaultStatusSocket is the default path of the unix socket on which the agent serves Inspector.Handler.
const DefaultStatusSocket = "/run/towtank/agent.sock"

// Report is the status of an agent or a controller, as returned by GET /status.
type Report struct {
	Node string `json:"node,omitempty"`
	agent.Status
	// Settled is set if the loop is idle, and no CNI call or API request is open. The agent has then processed all the
	// objects that Kinds describes.
	Settled bool `json:"settled"`
	// Kinds summarises the API objects that the loop has received, by kind.
	Kinds map[string]Known `json:"kinds"`
	// Calls and Requests count the CNI calls and the API requests that have no reply yet.
	Calls    int `json:"calls"`
	Requests int `json:"requests"`
	// Operations counts the calls to the node that have no result yet and are not part of InFlight, such as an
	// announcement, the release of an address, or the first probe of a router.
	Operations int `json:"operations,omitempty"`
	// Events counts the Kubernetes Events that are recorded but not written yet.
	Events int `json:"events,omitempty"`
	// Due has the deadlines of the active work timers, such as retries and rate limits, earliest first.
	Due []time.Time `json:"due,omitempty"`
	// Writes counts the writes of this process by destination; see Journal.Writes. LastWrite is the number of the
	// latest write, for use in GET /writes?after=NUMBER.
	Writes    map[string]uint64 `json:"writes"`
	LastWrite uint64            `json:"lastWrite"`
	// Refused counts the packets that the agent has rejected with a TCP RST or an ICMP error.
	Refused uint64 `json:"refused"`
	// Denied counts the packets that policies have dropped, or would have dropped in audit mode.
	Denied uint64 `json:"denied"`
	// Offload describes the state of hardware offload. It is empty if offload is not enabled.
	Offload string `json:"offload,omitempty"`
	// Outdated is set while the API server is down. The agent then works with the objects that it had when the outage
	// began.
	Outdated *Outage `json:"outdated,omitempty"`
}

// WriteList is the response of GET /writes.
type WriteList struct {
	// Complete is false if some of the requested writes were already discarded.
	Complete bool    `json:"complete"`
	Writes   []Write `json:"writes"`
}

// Subject is the state machine whose status an Inspector serves: an agent's loop, or the controller.
type Subject interface {
	Status() agent.Status
	// Ready is the result of the readiness probe. Unready returns the reason why Ready is false, or "".
	Ready() bool
	Unready() string
}

// Inspector serves the status, probes and metrics of an agent or the controller over HTTP. It reads their state on the
// queue's goroutine, between two events.
type Inspector struct {
	Node    string // empty for the controller
	Queue   *Queue
	Subject Subject
	Cluster *Cluster
	Clock   *Clock
	Journal *Journal
	// Refused, if set, returns the value of Report.Refused.
	Refused func() uint64
	// Operations, if set, returns the value of Report.Operations.
	Operations func() int
	// Offloaded, if set, returns the value of Report.Offload.
	Offloaded func() string
	// Drops, if set, provides GET /drops and the metrics about denied packets.
	Drops *Drops
	// Connections, if set, provides GET /connections and the metrics about connections.
	Connections *Connections
	// NATUsage, if set, provides the metrics that are read from conntrack.
	NATUsage *NATUsage
	// Snapshot, if set, handles GET /node.
	Snapshot http.Handler
}

// queryTimeout bounds how long runOnLoop waits for the loop. A loop that takes longer fails the liveness probe.
const queryTimeout = 5 * time.Second

// errBusy is returned if the loop does not run a query within queryTimeout.
var errBusy = fmt.Errorf("the event loop did not respond within %s", queryTimeout)

// runOnLoop runs f on the loop's goroutine, and waits until f has returned. It returns errBusy if ctx ends or
// queryTimeout passes first. f may then still run, so use queryLoop to get a result.
func (i *Inspector) runOnLoop(ctx context.Context, f func()) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	if !i.Queue.Do(ctx, f) {
		return errBusy
	}
	return nil
}

// queryLoop runs query as runOnLoop does, and returns its result. A result that comes too late is discarded.
func queryLoop[T any](ctx context.Context, i *Inspector, query func() T) (T, error) {
	result := make(chan T, 1)
	if err := i.runOnLoop(ctx, func() { result <- query() }); err != nil {
		var zero T
		return zero, err
	}
	return <-result, nil
}

// Report returns the current status of the inspected agent or controller. It returns an error if the loop does not
// respond in time.
func (i *Inspector) Report(ctx context.Context) (r Report, err error) {
	r, err = queryLoop(ctx, i, func() Report {
		r := Report{
			Node: i.Node, Status: i.Subject.Status(), Kinds: i.Cluster.knownByWatch(), Calls: i.Journal.openCalls,
			Requests: i.Journal.openRequests,
			Due:      i.Clock.Due(), Writes: i.Journal.Writes(), LastWrite: i.Journal.lastNumber,
		}
		if i.Refused != nil {
			r.Refused = i.Refused()
		}
		if i.Operations != nil {
			r.Operations = i.Operations()
		}
		if events, isCounted := i.Cluster.recorder.(*eventQueue); isCounted {
			r.Events = events.Pending()
		}
		if i.Drops != nil {
			r.Denied = i.Drops.total
		}
		r.Outdated = i.Cluster.outage.oldest()
		r.Settled = r.Idle && r.Calls == 0 && r.Requests == 0
		return r
	})
	if err == nil && i.Offloaded != nil {
		r.Offload = i.Offloaded()
	}
	return r, err
}

// Unready returns the reason why the inspected agent or controller is not ready, or "" if it is ready. It returns an
// error if the loop does not respond in time.
func (i *Inspector) Unready(ctx context.Context) (why string, err error) {
	return queryLoop(ctx, i, func() string { return i.Subject.Unready() })
}

// Handler returns the HTTP handler of the status socket. It serves GET /status and /writes?after=NUMBER as JSON, and
// /heap, /healthz and /readyz. For an agent it also serves GET /store, /service?of=…, /drops, /connections and /node,
// and POST /audit, which makes the agent read and repair the node now.
func (i *Inspector) Handler() http.Handler {
	mux := http.NewServeMux()
	i.Probes(mux)
	mux.HandleFunc("GET /status", func(w http.ResponseWriter, r *http.Request) {
		v, err := i.Report(r.Context())
		writeJSON(w, v, err)
	})
	mux.HandleFunc("GET /writes", func(w http.ResponseWriter, r *http.Request) {
		after, err := strconv.ParseUint(r.FormValue("after"), 10, 64)
		if err != nil {
			http.Error(w, "after: want the number of a write, 0 for all: "+err.Error(), http.StatusBadRequest)
			return
		}
		list, err := queryLoop(r.Context(), i, func() WriteList {
			writes, complete := i.Journal.After(after)
			return WriteList{Writes: writes, Complete: complete}
		})
		writeJSON(w, list, err)
	})
	mux.HandleFunc("GET /heap", serveHeap)
	if i.Snapshot != nil {
		mux.Handle("GET /node", i.Snapshot)
	}
	if i.Connections != nil {
		mux.HandleFunc("GET /connections", i.serveConnections)
	}
	if loop, ok := i.Subject.(*agent.Loop); ok {
		i.addAgentRoutes(mux, loop)
	}
	return mux
}

// addAgentRoutes registers with mux the HTTP routes that the agent has but the controller does not.
func (i *Inspector) addAgentRoutes(mux *http.ServeMux, loop *agent.Loop) {
	mux.HandleFunc("GET /store", func(w http.ResponseWriter, r *http.Request) {
		v, err := queryLoop(r.Context(), i, func() []inspect.Unit { return inspect.Units(loop) })
		writeJSON(w, v, err)
	})
	mux.HandleFunc("GET /service", func(w http.ResponseWriter, r *http.Request) {
		question, err := inspect.ParseQuestion(r.FormValue("of"))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		var client netip.Addr
		if from := r.FormValue("from"); from != "" {
			if client, err = boundary.ParseAddr(from); err != nil {
				http.Error(w, "from: "+err.Error(), http.StatusBadRequest)
				return
			}
		}
		v, err := queryLoop(r.Context(), i, func() inspect.Service { return question.Ask(loop, client) })
		writeJSON(w, v, err)
	})
	mux.HandleFunc("GET /drops", func(w http.ResponseWriter, r *http.Request) {
		v, err := queryLoop(r.Context(), i, func() []Drop { return cmp.Or(i.Drops, &Drops{}).list() })
		writeJSON(w, v, err)
	})
	mux.HandleFunc("POST /audit", func(w http.ResponseWriter, r *http.Request) {
		if err := i.runOnLoop(r.Context(), loop.Audit); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
}

// Probes adds two routes to mux. GET /healthz succeeds if the loop of the inspected agent or controller responds. GET
// /readyz succeeds if that agent or controller is also ready, as Subject.Unready reports.
func (i *Inspector) Probes(mux *http.ServeMux) {
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, r *http.Request) {
		_, err := i.Unready(r.Context())
		writeProbeResult(w, err)
	})
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, r *http.Request) {
		why, err := i.Unready(r.Context())
		if err == nil && why != "" {
			err = errors.New(why)
		}
		writeProbeResult(w, err)
	})
}

func writeProbeResult(w http.ResponseWriter, err error) {
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	_, _ = io.WriteString(w, "ok\n") // fails only if the client is gone
}

func writeJSON(w http.ResponseWriter, v any, err error) {
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(v) // fails only if the client is gone
}

// ServeLocal serves the HTTP handler h on a unix socket at the given path, until the returned function is called. It
// replaces a socket left by an earlier process. Only the socket's owner, normally root, may connect.
func ServeLocal(path string, h http.Handler) (closeServer func() error, err error) {
	l, err := listenUnix(path)
	if err != nil {
		return nil, err
	}
	server := &http.Server{Handler: h, ReadHeaderTimeout: 5 * time.Second}
	go func() { _ = server.Serve(l) }() // ends with Close
	return server.Close, nil
}

// listenUnix listens on a unix socket that only its owner may use.
func listenUnix(path string) (net.Listener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("socket %s: %w", path, err)
	}
	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("socket %s: %w", path, err)
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(fmt.Errorf("socket %s: %w", path, err), l.Close())
	}
	return l, nil
}

// Ask sends a GET request to the status socket of an agent or controller. The path is a route such as /status, /store
// or /writes?after=NUMBER. The JSON response is decoded into result, which must be a pointer.
func Ask(ctx context.Context, socket, path string, result any) error {
	u, err := url.Parse("http://agent" + path)
	if err != nil {
		return fmt.Errorf("ask %s: %w", path, err)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return fmt.Errorf("ask %s: %w", path, err)
	}
	resp, err := cnicall.Client(socket).Do(req)
	if err != nil {
		return fmt.Errorf("the agent at %s: %w", socket, err)
	}
	defer resp.Body.Close() //nolint:errcheck // nothing can be done about it
	if resp.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(resp.Body, 1000)) // best effort
		return fmt.Errorf("the agent at %s: %s: %s", socket, resp.Status, text)
	}
	if err := json.NewDecoder(resp.Body).Decode(result); err != nil {
		return fmt.Errorf("the agent at %s: %s: %w", socket, path, err)
	}
	return nil
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// Print writes the report to the given writer as a human-readable table.
func (r Report) Print(out io.Writer) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "node\t%s\nready\t%s\nsettled\t%s\nconnected\t%s\nrestoring\t%s\n", r.Node, yesNo(r.Ready),
		yesNo(r.Settled), yesNo(r.Connected), yesNo(r.Restoring))
	if r.Waiting != "" {
		fmt.Fprintf(w, "waits\t%s\n", r.Waiting)
	}
	if o := r.Outdated; o != nil {
		fmt.Fprintf(w, "outdated\tknows the cluster as of %s, for %s: %s\n", o.Since.Format(time.TimeOnly),
			time.Since(o.Since).Round(time.Second), o.Error)
	}
	if r.Offload != "" {
		fmt.Fprintf(w, "offload\t%s\n", r.Offload)
	}
	fmt.Fprintf(w, "wanted\t%d objects of %d units\n", r.Objects, r.Units)
	fmt.Fprintf(w, "in flight\tChange: %s, links: %d, API requests: %d, CNI calls: %d\n", yesNo(r.InFlight.Change),
		r.InFlight.Links, r.Requests, r.Calls)
	fmt.Fprintf(w, "writes\tswitch: %d, host: %d, api: %d\n", r.Writes[SeamSwitch], r.Writes[SeamHost],
		r.Writes[SeamAPI])
	fmt.Fprintf(w, "members\t%v\n", r.Alive)
	printEncryption(w, r.Encryption)
	for _, k := range slices.Sorted(maps.Keys(r.Kinds)) {
		fmt.Fprintf(w, "%s\t%s\n", k, r.Kinds[k])
	}
	for _, k := range r.Unheard {
		fmt.Fprintf(w, "not heard\tthe sources of %s\n", k)
	}
	for _, u := range r.Dirty {
		fmt.Fprintf(w, "dirty\t%s\n", u)
	}
	for _, u := range r.Pending {
		fmt.Fprintf(w, "pending\t%s\n", u)
	}
	for _, q := range r.Quarantined {
		fmt.Fprintf(w, "quarantined\t%s until %s: %s\n", q.Unit, q.Until.Format(time.TimeOnly), q.Error)
	}
	return w.Flush()
}
