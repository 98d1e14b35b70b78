package apiserver

import (
	"fmt"
	"maps"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/shell"
	"towtank/sim/kube"
)

// view is what a client watches of a kind, and how far it was told.
type view struct {
	selection kube.Selection
	watched   bool
	delivered uint64 // everything up to this version was sent
	mustList  bool   // the server was restored since the client's last list
	// wanted is what Wanted returns as long as nothing of the kind is written after version.
	wanted      shell.Known
	wantedAt    uint64
	wantedValid bool
}

// view returns the view of a client of a kind. An agent has two of Pods: those of its node, and all. It needs the lock.
func (c *client) view(k kube.Kind, sel kube.Selection) *view {
	if k == kube.KindPod && (sel.Fields == nil || sel.Fields.Empty()) {
		k = boundary.KindPeerPod
	}
	v := c.views[k]
	if v == nil {
		v = &view{}
		c.views[k] = v
	}
	return v
}

// viewName returns what a view is called. For a client with one view of Pods, that is Pod.
func (c *client) viewName(view kube.Kind) kube.Kind {
	if c.views[kube.KindPod] == nil {
		return kindOfView(view)
	}
	return view
}

func kindOfView(view kube.Kind) kube.Kind {
	if view == boundary.KindPeerPod {
		return kube.KindPod
	}
	return view
}

func (v *view) recordList(sel kube.Selection, version uint64) {
	v.selection = sel
	v.delivered = max(v.delivered, version)
	v.wantedValid = false
	v.mustList = false
}

func (v *view) recordWatch(sel kube.Selection) {
	v.selection = sel
	v.watched = true
	v.wantedValid = false
}

// summarize counts what the selection takes of a kind; callers ask often, and little is written between.
func (v *view) summarize(h *history) shell.Known {
	if v.wantedValid && v.wantedAt == h.version {
		return v.wanted
	}
	v.wanted = shell.Known{}
	for _, s := range h.objectsByKey {
		if selects(v.selection, s.object) {
			v.wanted.Objects++
			v.wanted.Version = max(v.wanted.Version, versionOf(s.object))
		}
	}
	v.wantedAt = h.version
	v.wantedValid = true
	return v.wanted
}

// Wanted returns, for each kind that a client watches, what it knows once it was told everything that its
// selectors take.
func (s *Server) Wanted(client string) map[string]shell.Known {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := map[string]shell.Known{}
	c := s.client(client)
	for k, v := range c.views {
		if v.watched {
			out[string(c.viewName(k))] = v.summarize(s.histories[kindOfView(k)])
		}
	}
	return out
}

// Delivered returns, for each kind that a client watches, the resource version up to which its watch was
// sent everything.
func (s *Server) Delivered(client string) map[kube.Kind]uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := map[kube.Kind]uint64{}
	c := s.client(client)
	for k, v := range c.views {
		out[c.viewName(k)] = v.delivered
	}
	return out
}

// Behind returns what a client has not applied yet of what was written, one line for each kind, sorted: nil
// if it has applied everything. applied is what the
// client says of itself (an agent: shell.Report.Kinds). Kinds
// whose watches are held or closed do not count, and none does while the client is cut off: what it cannot
// hear it need not know.
func (s *Server) Behind(client string, applied map[string]shell.Known) []string {
	if !s.Reachable(client) {
		return nil
	}
	wanted := s.Wanted(client)
	delivered := s.Delivered(client)
	var out []string
	for _, k := range slices.Sorted(maps.Keys(wanted)) {
		got, reported := applied[k]
		if k == boundary.KindPeerPod && !reported {
			continue // it has ended that watch
		}
		switch g := s.gateOf(client, kindOfView(kube.Kind(k))); {
		case g.held || g.closed:
		case s.mustList(client, kube.Kind(k)):
			out = append(out, fmt.Sprintf("%s: it has not listed again since the restore", k))
		case got != wanted[k]:
			out = append(out, fmt.Sprintf("%s: it has applied %s, written are %s", k, got, wanted[k]))
		case delivered[kube.Kind(k)] < g.expiredBefore:
			// An object that was created and deleted meanwhile leaves no trace, but the client may have read it.
			out = append(out, fmt.Sprintf("%s: it has not watched again since its watch was closed", k))
		}
	}
	return out
}

// mustList reports whether a client has yet to list a kind again. The kind is as client.named returns it.
func (s *Server) mustList(client string, k kube.Kind) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.client(client)
	for name, v := range c.views {
		if c.viewName(name) == k && v.mustList {
			return true
		}
	}
	return false
}

// gateOf returns a copy.
func (s *Server) gateOf(client string, k kube.Kind) gate {
	s.mu.Lock()
	defer s.mu.Unlock()
	return *s.client(client).gate(k)
}
