package apiserver

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"towtank/sim/effects"
)

// errFault is the error for a request that fails on purpose, because a test scenario has injected a fault of mode
// "refuse".
var errFault = errors.New("refused by a fault of the scenario")

// withFaults executes the request r under the faults that are injected for its client, and returns the error for the
// response. The function perform does the request's work. withFaults calls perform with s.mu held, unless a fault
// rejects the request first.
//
// If faults can affect this kind of request (see request.effectClass), withFaults also logs the request for
// Server.Journal. If the client is unreachable or a fault kills the client, withFaults aborts the HTTP handler with a
// panic.
func (s *Server) withFaults(r *request, perform func() error) error {
	s.mu.Lock()
	if r.client.unreachable {
		s.mu.Unlock()
		panic(http.ErrAbortHandler) // closes the connection without a response
	}
	class := r.effectClass()
	var mode effects.Mode
	if class != "" {
		mode = r.client.faults.Hit(class)
	}
	var err error
	switch mode {
	case "", effects.Late, effects.LostReply, effects.DieAfter:
		err = perform()
	}
	if class != "" {
		r.client.journal = append(r.client.journal, effects.Entry{
			At: s.cfg.Now(), Class: class, Units: []string{r.unitName()}, Text: r.journalText(), Fault: mode,
		})
	}
	s.mu.Unlock()
	switch mode {
	case effects.Refuse:
		return apierrors.NewInternalError(errFault)
	case effects.Conflict:
		return apierrors.NewConflict(r.kind.Resource(), r.name,
			errors.New("the object has been modified (a fault of the scenario)"))
	case effects.Timeout, effects.LostReply:
		return s.hang(r)
	case effects.Die, effects.DieAfter:
		s.kill(r.client, r.http)
		panic(http.ErrAbortHandler)
	}
	return err
}

// kill stops the process of the client c, which has sent the request r, by calling Config.Kill. It does nothing if
// Config.Kill is nil, or if the request's connection is closed: the process has then ended, and another may run.
func (s *Server) kill(c *client, r *http.Request) {
	if s.cfg.Kill != nil && r.Context().Err() == nil {
		s.cfg.Kill(c.name)
	}
}

// hang simulates an unanswered request. It blocks for the duration Config.Unanswered, and then returns a timeout error.
// It returns that error earlier if the request is cancelled or the server closes.
func (s *Server) hang(r *request) error {
	count := func(n int) {
		s.mu.Lock()
		defer s.mu.Unlock()
		r.client.hungRequests += n
	}
	count(1)
	defer count(-1)
	t := time.NewTimer(s.cfg.Unanswered)
	defer t.Stop()
	select {
	case <-t.C:
	case <-r.http.Context().Done():
	case <-s.done:
	}
	return apierrors.NewTimeoutError("the request did not complete in time (a fault of the scenario)", 0)
}

// serveEffects serves the fault injection endpoints. Before each effect (a write to the node), an agent that uses
// package faults asks here whether that effect should fail. serveEffects returns false, and writes nothing, if the path
// is not below /towtank/.
//
//	POST /towtank/effects/CLASS   returns {"mode": "refuse"}; the mode is "" if no fault applies
//	GET  /towtank/late            returns {"late": true} while the agent should hold back port events
//	POST /towtank/die             kills the agent's process
func (s *Server) serveEffects(c *client, w http.ResponseWriter, hr *http.Request) bool {
	path, ok := strings.CutPrefix(hr.URL.Path, "/towtank/")
	if !ok {
		return false
	}
	class, isEffect := strings.CutPrefix(path, "effects/")
	s.mu.Lock()
	cut, late := c.unreachable, c.faults.Late()
	var mode effects.Mode
	if isEffect && !cut && hr.Method == http.MethodPost {
		mode = c.faults.Hit(class)
	}
	if mode == effects.Timeout || mode == effects.LostReply {
		c.droppedEffects = append(c.droppedEffects, time.Now())
	}
	s.mu.Unlock()
	switch {
	case cut:
		panic(http.ErrAbortHandler)
	case path == "die" && hr.Method == http.MethodPost:
		s.kill(c, hr)
		writeJSON(w, http.StatusOK, []byte("{}"))
	case isEffect && hr.Method == http.MethodPost:
		if mode == effects.Die {
			s.kill(c, hr)
		}
		writeJSON(w, http.StatusOK, jsonOf(map[string]effects.Mode{"mode": mode}))
	case path == "late" && hr.Method == http.MethodGet:
		writeJSON(w, http.StatusOK, jsonOf(map[string]bool{"late": late}))
	default:
		writeError(w, noSuchPath(hr))
	}
	return true
}

// unitName returns the name of the requested object as kind/namespace/name. Agents name their units of work in the same
// format.
func (r *request) unitName() string { return fmt.Sprintf("%s/%s/%s", r.kind, r.namespace, r.name) }

// AddFault injects the fault f for the named client. The field f.Effect selects the operations that the fault affects:
//
//   - The API classes, such as api-status and api-get, affect the client's API requests.
//   - The datapath classes affect an agent's operations on its node. The agent must run with --faults (see package
//     faults).
//   - "any" affects API requests and datapath operations, in the order in which they arrive. It does not affect
//     conntrack dumps.
func (s *Server) AddFault(client string, f effects.Fault) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.client(client)
	c.faults = append(c.faults, &f)
}

// ClearFaults removes all faults of a client. It returns descriptions of the faults that triggered fewer times than
// configured.
func (s *Server) ClearFaults(client string) (unused []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.client(client)
	unused = c.faults.Unused()
	c.faults = nil
	return unused
}

// Unspent reports whether the named client still has an active injected fault: one that can trigger again, or that is
// blocking a request now.
func (s *Server) Unspent(client string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.client(client)
	return c.hungRequests > 0 || c.faults.Unspent()
}

// Hanging returns how many of the named client's requests and operations on its node wait for a reply that a fault has
// dropped.
func (s *Server) Hanging(client string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.client(client)
	hasTimedOut := func(dropped time.Time) bool { return time.Since(dropped) >= s.cfg.Unanswered }
	c.droppedEffects = slices.DeleteFunc(c.droppedEffects, hasTimedOut)
	return c.hungRequests + len(c.droppedEffects)
}

// ForgetDroppedEffects tells the server that the named client's process has ended, and so waits for no reply.
func (s *Server) ForgetDroppedEffects(client string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.client(client).droppedEffects = nil
}

// FaultHits returns how often each fault of the named client has triggered, in the order of AddFault.
func (s *Server) FaultHits(client string) []int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.client(client).faults.Hits()
}

// UnusedFaults describes the faults of all clients that have triggered fewer times than configured. Each entry starts
// with the client's name.
func (s *Server) UnusedFaults() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []string
	for _, name := range slices.Sorted(maps.Keys(s.clients)) {
		for _, f := range s.clients[name].faults.Unused() {
			out = append(out, name+" "+f)
		}
	}
	return out
}

// Mark sets a checkpoint at the current end of every client's request journal (see Journal). MarkedJournal returns the
// entries after the checkpoint.
func (s *Server) Mark() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.clients {
		c.journalMark = len(c.journal)
	}
}

// Journal returns a log of the named client's requests so far, in the format of the simulator's journal. The log has
// only these requests:
//
//   - writes of Events
//   - patches of Nodes
//   - gets of Pods and Namespaces
//   - gets, creates, updates and patches of Towtank's custom resources
func (s *Server) Journal(client string) []effects.Entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.client(client).journal)
}

// MarkedJournal returns the entries of Journal that were added since the last call of Mark.
func (s *Server) MarkedJournal(client string) []effects.Entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.client(client)
	return slices.Clone(c.journal[c.journalMark:])
}
