package apiserver

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"towtank/agent/boundary"
	"towtank/agent/shell"
	"towtank/sim/kube"
)

// view tracks one client's lists and watches of one kind: the selectors that the client uses, and the resourceVersion
// up to which the server has sent it all changes.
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

// view returns the record of the client's lists and watches of kind k, and creates the record if needed. The caller
// must hold Server.mu.
//
// Pods can have several records, because an agent has several watches of them. A selection with a field selector (the
// node's own Pods) uses the key Pod. Other selections use the key PeerPod, or PeerPod/NAMESPACE for one Namespace.
func (c *client) view(k kube.Kind, sel kube.Selection) *view {
	if k == kube.KindPod && (sel.Fields == nil || sel.Fields.Empty()) {
		k = kube.Kind(path.Join(boundary.KindPeerPod, sel.Namespace))
	}
	v := c.views[k]
	if v == nil {
		v = &view{}
		c.views[k] = v
	}
	return v
}

// viewName converts a key of c.views to the kind name that Server.Wanted and Server.Delivered report. Only the keys
// that start with PeerPod can change. They become Pod if the client has never listed or watched
// Pods with a field selector.
func (c *client) viewName(view kube.Kind) kube.Kind {
	if c.views[kube.KindPod] == nil {
		return kindOfView(view)
	}
	return view
}

func isPeerView(name string) bool { return strings.HasPrefix(name, boundary.KindPeerPod) }

func kindOfView(view kube.Kind) kube.Kind {
	if isPeerView(string(view)) {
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

// summarize counts the current objects in the history h that match the client's selectors, and returns the count with
// their highest resourceVersion. The result is cached, because callers poll often and writes are rare.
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

// Behind checks whether the named client has caught up with the server. It returns one message for each watched kind in
// which the client lags, sorted by kind, or nil if the client is up to date. appliedByKind is the client's own report
// of its object count and highest resourceVersion per kind (for an agent, shell.Report.Kinds).
//
// Behind ignores writes that the client cannot receive. It skips kinds that are under a watch fault (see Watch), and
// returns nil while the client is unreachable. It also skips a watch of peers (PeerPod) if the client no longer
// reports that watch.
func (s *Server) Behind(client string, appliedByKind map[string]shell.Known) []string {
	if !s.Reachable(client) {
		return nil
	}
	wanted := s.Wanted(client)
	delivered := s.Delivered(client)
	var out []string
	for _, k := range slices.Sorted(maps.Keys(wanted)) {
		got, reported := appliedByKind[k]
		if isPeerView(k) && !reported {
			continue // the agent has stopped this watch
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

// mustList reports whether the named client still has to list kind k again after a Restore. The kind must be spelled as
// in the result of Server.Wanted, where PeerPod can stand for the watch of all Pods.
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

// gateOf returns a copy of the state of the injected watch faults for the named client and kind k.
func (s *Server) gateOf(client string, k kube.Kind) gate {
	s.mu.Lock()
	defer s.mu.Unlock()
	return *s.client(client).gate(k)
}
