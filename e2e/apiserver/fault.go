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

// errFault is what a fault of the mode refuse says.
var errFault = errors.New("refused by a fault of the scenario")

// withFaults has a request performed as far as the faults of its client let it, and returns what to answer. A
// request that is cut ends here.
func (s *Server) withFaults(r *request, perform func() error) error {
	s.mu.Lock()
	if r.client.unreachable {
		s.mu.Unlock()
		panic(http.ErrAbortHandler) // the connection ends without an answer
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
		s.kill(r.client)
		panic(http.ErrAbortHandler)
	}
	return err
}

// kill ends the process of a client, if somebody said how.
func (s *Server) kill(c *client) {
	if s.cfg.Kill != nil {
		s.cfg.Kill(c.name)
	}
}

// hang keeps a request waiting, and then says that nothing is known of it.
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

// serveEffects answers what an agent asks before it does something to its node (package faults), and tells it to die:
//
//	POST /towtank/effects/CLASS   {"mode": "refuse"}, "" if nothing happens to it
//	GET  /towtank/late            {"late": true} as long as ports are to be held back
//	POST /towtank/die             the process is ended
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
	s.mu.Unlock()
	switch {
	case cut:
		panic(http.ErrAbortHandler)
	case path == "die" && hr.Method == http.MethodPost:
		s.kill(c)
		writeJSON(w, http.StatusOK, []byte("{}"))
	case isEffect && hr.Method == http.MethodPost:
		if mode == effects.Die {
			s.kill(c)
		}
		writeJSON(w, http.StatusOK, jsonOf(map[string]effects.Mode{"mode": mode}))
	case path == "late" && hr.Method == http.MethodGet:
		writeJSON(w, http.StatusOK, jsonOf(map[string]bool{"late": late}))
	default:
		writeError(w, noSuchPath(hr))
	}
	return true
}

// unitName names what an effect is about: kind and name, as units of agents are named.
func (r *request) unitName() string { return fmt.Sprintf("%s/%s/%s", r.kind, r.namespace, r.name) }

// AddFault sets a fault on a client. Those of the classes api-status and api-get hit its requests; those of the node
// hit what an agent does there, if it asks (package faults: towtank-agent --faults); any hits both, in the order in
// which they come.
func (s *Server) AddFault(client string, f effects.Fault) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.client(client)
	c.faults = append(c.faults, &f)
}

// ClearFaults ends the faults of a client; it returns those that hit less than they were to hit.
func (s *Server) ClearFaults(client string) (unused []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.client(client)
	unused = c.faults.Unused()
	c.faults = nil
	return unused
}

// Unspent reports whether a fault of the client may still hit, or keeps a request waiting.
func (s *Server) Unspent(client string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.client(client)
	return c.hungRequests > 0 || c.faults.Unspent()
}

// UnusedFaults returns the faults of all clients that hit less than they were to hit.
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

// Mark begins a new count of writes for every client.
func (s *Server) Mark() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.clients {
		c.journalMark = len(c.journal)
	}
}

// Journal returns what a client did to the API so far, as the simulator's journal has it: status writes, gets
// and Events. MarkedJournal is that since the last Mark.
func (s *Server) Journal(client string) []effects.Entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.client(client).journal)
}

// MarkedJournal is Journal since the last Mark.
func (s *Server) MarkedJournal(client string) []effects.Entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.client(client)
	return slices.Clone(c.journal[c.journalMark:])
}
