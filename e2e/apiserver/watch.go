package apiserver

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"towtank/sim/kube"
)

// defaultWatchTimeout is the duration of a watch without timeoutSeconds, as in kube-apiserver (--min-request-timeout).
const defaultWatchTimeout = 30 * time.Minute

// query holds the parsed URL parameters of a list or watch request.
type query struct {
	selection kube.Selection
	version   uint64 // 0: any
	exact     bool
	initial   bool // sendInitialEvents
	bookmarks bool
	timeout   time.Duration
}

func (r *request) query() (query, error) {
	v := r.http.URL.Query()
	q := query{selection: kube.Selection{Namespace: r.namespace}, timeout: defaultWatchTimeout}
	var errs []error
	var err error
	q.selection.Labels, err = labels.Parse(v.Get("labelSelector"))
	errs = append(errs, err)
	q.selection.Fields, err = fields.ParseSelector(v.Get("fieldSelector"))
	errs = append(errs, err)
	if err == nil {
		errs = append(errs, q.selection.Check(r.kind))
	}
	if s := v.Get("resourceVersion"); s != "" {
		q.version, err = strconv.ParseUint(s, 10, 64)
		errs = append(errs, err)
	}
	if s := v.Get("timeoutSeconds"); s != "" {
		n, err := strconv.ParseUint(s, 10, 31)
		errs = append(errs, err)
		if n > 0 {
			q.timeout = time.Duration(n) * time.Second
		}
	}
	q.exact = v.Get("resourceVersionMatch") == string(metav1.ResourceVersionMatchExact)
	q.bookmarks = v.Get("allowWatchBookmarks") == "true" || v.Get("allowWatchBookmarks") == "1"
	errs = append(errs, q.setInitial(v))
	if err := errors.Join(errs...); err != nil {
		return q, apierrors.NewBadRequest(fmt.Sprintf("%s: %v", r.resource, err))
	}
	return q, nil
}

// setInitial parses the sendInitialEvents parameter, and checks that the parameters it requires are set (KEP-3157).
func (q *query) setInitial(v url.Values) error {
	q.initial = v.Get("sendInitialEvents") == "true"
	if q.initial && (v.Get("resourceVersionMatch") != string(metav1.ResourceVersionMatchNotOlderThan) || !q.bookmarks) {
		return errors.New("sendInitialEvents: allowed only with resourceVersionMatch=NotOlderThan and " +
			"allowWatchBookmarks=true")
	}
	return nil
}

// list serves a list request. It obeys the watch faults that are injected for the client and kind (see Server.Watch).
// Under "hold" or "close", the request waits, because its response would reveal the withheld writes. Under "lag", the
// response has the objects as they were when the fault began. The request also waits while the client is unreachable.
func (s *Server) list(r *request) {
	q, err := r.query()
	if err != nil {
		writeError(r.w, err)
		return
	}
	if r.kind == "" {
		s.listEvents(r)
		return
	}
	var items []*cachedObject
	var version uint64
	ok := s.await(r, func() bool {
		h, visibleVersion := s.visibleHistory(r)
		// An agent reads the server's version with such a list. It discards the objects, so they count neither as
		// delivered nor as events of a held watch.
		if r.http.URL.Query().Get("limit") == "1" {
			items = h.selected(q.selection)
			version = visibleVersion
			err = q.checkVersion(version)
			return !r.client.unreachable
		}
		// As in the simulator, each object counts as one event, and the end of the list as one more.
		n, g := len(h.objectsByKey)+1, r.client.gate(r.kind)
		if r.client.unreachable || g.allowed(n) < n {
			return false
		}
		g.consume(n)
		items = h.selected(q.selection)
		version = visibleVersion
		if err = q.checkVersion(version); err == nil {
			r.client.view(r.kind, q.selection).recordList(q.selection, version)
		}
		return true
	})
	switch {
	case !ok:
		return
	case err != nil:
		writeError(r.w, err)
		return
	}
	out := struct {
		metav1.TypeMeta `json:",inline"`
		Metadata        metav1.ListMeta   `json:"metadata"`
		Items           []json.RawMessage `json:"items"`
	}{
		TypeMeta: metav1.TypeMeta{Kind: string(r.kind) + "List", APIVersion: r.version.String()},
		Metadata: metav1.ListMeta{ResourceVersion: strconv.FormatUint(version, 10)}, Items: []json.RawMessage{},
	}
	for _, o := range items {
		data, err := o.encoded[encodingJSON]()
		if err != nil {
			writeError(r.w, err)
			return
		}
		out.Items = append(out.Items, r.withRequestedVersion(data))
	}
	writeJSON(r.w, http.StatusOK, jsonOf(out))
}

// checkVersion checks whether data at the given resourceVersion can answer the query. It returns an error if the query
// requires a newer version, or requires an exact version that differs.
func (q query) checkVersion(version uint64) error {
	switch {
	case q.version > version:
		err := apierrors.NewTimeoutError(fmt.Sprintf("Too large resource version: %d, current: %d", q.version, version),
			1)
		err.ErrStatus.Details.Causes = []metav1.StatusCause{
			{Type: metav1.CauseTypeResourceVersionTooLarge, Message: "Too large resource version"},
		}
		return err
	case q.exact && q.version != version:
		return apierrors.NewResourceExpired(fmt.Sprintf("the list of version %d is not kept, only the one of %d is",
			q.version, version))
	}
	return nil
}

// selected returns the current objects that match sel, sorted by namespace and name.
func (h *history) selected(sel kube.Selection) []*cachedObject {
	var out []*cachedObject
	for _, k := range slices.Sorted(maps.Keys(h.objectsByKey)) {
		if selects(sel, h.objectsByKey[k].object) {
			out = append(out, h.objectsByKey[k])
		}
	}
	return out
}

func selects(sel kube.Selection, o runtime.Object) bool {
	m, err := meta.Accessor(o)
	return err == nil && sel.Takes(m)
}

// await blocks until the given condition holds, and then returns true. It returns false if the request is cancelled or
// the server closes first.
//
// The condition is called with s.mu held: once at the start, and again whenever an object, a watch fault or a client's
// reachability changes.
func (s *Server) await(r *request, condition func() bool) bool {
	for {
		s.mu.Lock()
		ok := condition()
		changed := s.changed
		s.mu.Unlock()
		if ok {
			return true
		}
		select {
		case <-changed:
		case <-r.http.Context().Done():
			return false
		case <-s.done:
			return false
		}
	}
}

// watcher is the state of one open watch, mainly its position in the history of its kind.
type watcher struct {
	r         *request
	q         query
	position  uint64 // everything up to this version was delivered
	gateEpoch int    // gate.epoch when the watch started
	// initial holds the objects that existed at the start of the watch and have yet to be sent. initialLoaded is set
	// once initial has been filled.
	initial       []*cachedObject
	initialLoaded bool
	initialDone   bool           // all initial events were sent, or the watch needs none
	emptyObject   runtime.Object // an empty object of the watched kind
	enc           encoding
}

// watch serves a watch request. It streams events until the watch times out, is closed or expires, or the client
// disconnects.
func (s *Server) watch(r *request) {
	q, err := r.query()
	if err == nil && r.kind == "" {
		err = r.notAllowed("watch")
	}
	if err == nil && q.initial && s.cfg.NoStreamedLists {
		err = apierrors.NewInvalid(schema.GroupKind{Group: "meta.k8s.io", Kind: "ListOptions"}, "", field.ErrorList{
			field.Forbidden(field.NewPath("sendInitialEvents"),
				"sendInitialEvents is forbidden for watch unless the WatchList feature gate is enabled"),
		})
	}
	if err != nil {
		writeError(r.w, err)
		return
	}
	example, err := wireScheme.New(r.version.WithKind(string(r.kind)))
	if err != nil {
		writeError(r.w, err)
		return
	}
	wt := &watcher{r: r, q: q, position: q.version, emptyObject: example, enc: encodingOf(r.http, example)}
	if !s.startWatch(wt) {
		return
	}
	r.w.Header().Set("Content-Type", wt.enc.contentType())
	out := http.NewResponseController(r.w)
	if out.Flush() != nil {
		return
	}
	end := time.NewTimer(q.timeout)
	bookmark := time.NewTicker(s.cfg.Bookmark)
	defer end.Stop()
	defer bookmark.Stop()
	for {
		events, changed, over := s.nextEvents(wt)
		for _, l := range events {
			if _, err := r.w.Write(r.withRequestedVersion(l)); err != nil {
				return
			}
		}
		if (len(events) > 0 && out.Flush() != nil) || over {
			return
		}
		if len(events) > 0 {
			continue
		}
		select {
		case <-changed:
		case <-bookmark.C:
			if l, ok := s.bookmark(wt); ok {
				if _, err := r.w.Write(r.withRequestedVersion(l)); err != nil || out.Flush() != nil {
					return
				}
			}
		case <-end.C:
			return
		case <-r.http.Context().Done():
			return
		case <-s.done:
			return
		}
	}
}

// startWatch waits while the client is unreachable or the watch fault "close" is active, and then reports whether the
// watch can start. If the requested resourceVersion is too old or too new, startWatch writes an error response and
// returns false.
func (s *Server) startWatch(wt *watcher) bool {
	r := wt.r
	var err error
	ok := s.await(r, func() bool {
		g := r.client.gate(r.kind)
		if r.client.unreachable || (g.closed && g.snapshot == nil) {
			return false
		}
		wt.gateEpoch = g.epoch
		h := s.histories[r.kind]
		switch {
		case wt.q.initial || wt.q.version == 0:
			if wt.q.version > s.cluster.Version() {
				err = wt.q.checkVersion(s.cluster.Version())
			}
		case wt.q.version > s.cluster.Version():
			err = wt.q.checkVersion(s.cluster.Version())
		case wt.q.version < h.compacted || wt.q.version < g.expiredBefore ||
			r.client.view(r.kind, wt.q.selection).mustList:
			err = expiredError(wt.q.version)
		}
		if err == nil {
			r.client.view(r.kind, wt.q.selection).recordWatch(wt.q.selection)
		}
		return true
	})
	if ok && err != nil {
		writeError(r.w, err)
	}
	return ok && err == nil
}

func expiredError(version uint64) error {
	return apierrors.NewResourceExpired(fmt.Sprintf("too old resource version: %d", version))
}

// maxEventsPerBatch limits how many writes or initial objects a watch processes each time it takes Server.mu.
const maxEventsPerBatch = 500

// nextEvents returns the next encoded events of a watch, a channel that is closed when there may be more, and whether
// the watch has ended.
func (s *Server) nextEvents(wt *watcher) (events [][]byte, changed <-chan struct{}, over bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := wt.r
	g := r.client.gate(r.kind)
	if g.epoch != wt.gateEpoch {
		return nil, nil, true
	}
	if r.client.unreachable {
		return nil, s.changed, false
	}
	events = s.nextInitialEvents(wt, g)
	if len(wt.initial) > 0 && g.allowed(1) > 0 {
		return events, closedChannel, false // more objects remain, even if this batch selected none
	} else if len(events) > 0 || !wt.initialDone {
		return events, s.changed, false
	}
	h, _ := s.visibleHistory(r)
	records, ok := h.after(wt.position)
	if !ok {
		return [][]byte{wt.enc.errorEvent(expiredError(wt.position))}, nil, true
	}
	n := g.allowed(min(len(records), maxEventsPerBatch))
	g.consume(n)
	for _, rec := range records[:n] {
		wt.position = rec.version
		if l, ok := rec.watchEvent(wt.q.selection, wt.enc); ok {
			events = append(events, l)
		}
	}
	v := r.client.view(r.kind, wt.q.selection)
	v.delivered = max(v.delivered, wt.position)
	if n > 0 && len(events) == 0 {
		return nil, closedChannel, false // no write in this batch is selected, but more may follow
	}
	return events, s.changed, false
}

var closedChannel = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

// nextInitialEvents returns the next batch of ADDED events for the objects that existed when the watch started. With
// sendInitialEvents, the last batch ends with a bookmark. It returns nil if the watch resumes from a resourceVersion,
// or has sent all initial events.
func (s *Server) nextInitialEvents(wt *watcher, g *gate) [][]byte {
	if wt.initialDone {
		return nil
	}
	if wt.q.version != 0 && !wt.q.initial {
		wt.initialDone = true
		return nil
	}
	h, visibleVersion := s.visibleHistory(wt.r)
	if !wt.initialLoaded {
		for _, k := range slices.Sorted(maps.Keys(h.objectsByKey)) {
			wt.initial = append(wt.initial, h.objectsByKey[k])
		}
		wt.initialLoaded = true
		wt.position = visibleVersion
	}
	n := g.allowed(min(len(wt.initial), maxEventsPerBatch))
	var events [][]byte
	for _, o := range wt.initial[:n] {
		if selects(wt.q.selection, o.object) {
			events = append(events, wt.enc.objectEvent("ADDED", o))
		}
	}
	g.consume(n)
	wt.initial = wt.initial[n:]
	if len(wt.initial) > 0 || g.allowed(1) == 0 {
		return events
	}
	g.consume(1)
	wt.initialDone = true
	v := wt.r.client.view(wt.r.kind, wt.q.selection)
	v.delivered = max(v.delivered, wt.position)
	v.mustList = false
	if wt.q.initial {
		events = append(events, bookmarkEvent(wt, true))
	}
	return events
}

// watchEvent returns the encoded event that a watch with the selection sel receives for this write, or false if it
// receives none. An object that starts or stops matching sel appears as ADDED or DELETED.
func (r record) watchEvent(sel kube.Selection, enc encoding) ([]byte, bool) {
	was := r.old != nil && selects(sel, r.old.object)
	is := r.event.Type != kube.Deleted && selects(sel, r.event.Object)
	typ := "MODIFIED"
	switch {
	case !was && !is:
		return nil, false
	case !is:
		typ = "DELETED"
	case !was:
		typ = "ADDED"
	}
	return enc.objectEvent(typ, r.new), true
}

// bookmark advances a watch to the cluster's current resourceVersion, and returns an encoded BOOKMARK event. It does
// nothing and returns false if the client did not ask for bookmarks, if an injected fault affects the watch, or if the
// watch has events left to deliver.
func (s *Server) bookmark(wt *watcher) ([]byte, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	records, ok := s.histories[wt.r.kind].after(wt.position)
	g := wt.r.client.gate(wt.r.kind)
	faulted := wt.r.client.unreachable || g.held || g.closed
	caughtUp := wt.initialDone && ok && len(records) == 0
	if !wt.q.bookmarks || faulted || !caughtUp {
		return nil, false
	}
	wt.position = s.cluster.Version()
	return bookmarkEvent(wt, false), true
}

// bookmarkEvent returns a BOOKMARK event for the watch's position. If endOfInitial is set, the event has the annotation
// that marks the end of the initial events.
func bookmarkEvent(wt *watcher, endOfInitial bool) []byte {
	o := wt.emptyObject.DeepCopyObject()
	m := o.(metav1.Object) // every kind implements it
	m.SetResourceVersion(strconv.FormatUint(wt.position, 10))
	if endOfInitial {
		m.SetAnnotations(map[string]string{metav1.InitialEventsAnnotationKey: "true"})
	}
	return wt.enc.objectEvent("BOOKMARK", newCachedObject(o))
}
