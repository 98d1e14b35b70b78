package apiserver

import (
	"fmt"
	"maps"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/shell"
	"towtank/sim/kube"
)

// view records which objects of one kind a client lists or watches, and how much the server has delivered to it.
type view struct {
	selection kube.Selection
	watched   bool
	delivered uint64 // everything up to this version was sent
	mustList  bool   // the server was restored since the client's last list
	// wanted caches the result of summarize. It is current while wantedValid is set and the history's version is still
	// wantedAt.
	wanted      shell.Known
	wantedAt    uint64
	wantedValid bool
}

// view returns the client's view of kind k, and creates it if needed. An agent has two views of Pods: the Pods of its
// node, which have a field selector, and all Pods, stored under KindPeerPod. The caller must hold Server.mu.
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

// viewName returns the kind under which a view is reported to callers. If the client has no view of node-local Pods,
// its view of all Pods is reported as Pod instead of PeerPod.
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

// summarize returns the number and the highest resourceVersion of the objects in h that the view selects. The result is
// cached, because callers poll often and writes are rare.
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

// Wanted returns, for each kind that a client watches, the number and the highest resourceVersion of the objects that
// its selectors match. A client that is up to date reports the same values.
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

// Delivered returns, for each kind that a client has listed or watched, the resourceVersion up to which the server has
// sent it all changes.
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

// Behind describes the kinds for which a client has not yet applied all writes, in one sorted line per kind. It returns
// nil if the client is up to date. applied is the client's own report (for an agent, shell.Report.Kinds).
//
// Behind ignores writes that the client cannot receive: it skips kinds whose watches are held or closed, and returns
// nil while the client is unreachable.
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
			continue // the agent has stopped watching all Pods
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

// mustList reports whether a client still has to list kind k again after a Restore. k is a name returned by
// client.viewName.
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

// gateOf returns a copy of a client's gate for kind k.
func (s *Server) gateOf(client string, k kube.Kind) gate {
	s.mu.Lock()
	defer s.mu.Unlock()
	return *s.client(client).gate(k)
}
