package kube

import (
	"fmt"
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/runtime"
)

// EventType is the type of a watch event.
type EventType string

// These are the types of watch events.
const (
	Added    EventType = "Added"
	Modified EventType = "Modified"
	Deleted  EventType = "Deleted"
	// Synced marks the end of the initial list of a kind. It carries no object.
	Synced EventType = "Synced"
	// Listed marks the end of a list; see ReportLists and ReportRestores for when it is sent. It carries no object.
	Listed EventType = "Listed"
)

// Event is one change that a watch delivers.
type Event struct {
	Type EventType
	Kind Kind
	Key  string // namespace/name, or name
	// Object is the object after the change, or before its deletion. It is shared and must not be modified.
	Object runtime.Object
	// Tombstone is set for a deletion that the client missed and that a relist has revealed. Object is then the last
	// version that the client has seen.
	Tombstone bool
	// Version is the resource version of the list that a Listed event ends.
	Version uint64
}

// Stream holds the watches of one client, such as the agent of a node, with one event queue per kind. Events of one
// kind arrive in the order of the writes. The caller chooses which kind to read next, because a real cluster guarantees
// no order between kinds.
type Stream struct {
	c       *Cluster
	client  string
	kinds   []Kind
	queues  map[Kind]*queue
	stopped bool
	// suspended is set while the client cannot reach the API server; see Suspend.
	suspended bool
	// reportsRestores is set by ReportRestores.
	reportsRestores bool
}

// queue holds the undelivered events of one kind for one Stream.
type queue struct {
	events []Event
	head   int
	// seen holds, by key, the objects as last delivered to the client. A relist is compared with them.
	seen map[string]object
	// synced is set once the Synced event was delivered.
	synced bool
	// reportsLists is set if each list ends with a Listed event.
	reportsLists bool
	// selects, if set, reports whether changes to an object should be queued.
	selects func(runtime.Object) bool
}

// watchFault is the state of the faults injected into one client's watch of one kind. It outlives the client's Stream,
// so the faults also affect the new watch of an agent that restarts.
type watchFault struct {
	held, closed bool
	allowance    int // number of events that may still be delivered while held
	// staleObjects, if not nil, is the snapshot taken by LagWatch at staleVersion. Lists return it instead of the
	// current objects.
	staleObjects map[string]object
	staleVersion uint64
}

// Watch opens a stream of watch events for the named client. For each kind, the stream delivers all existing objects in
// sorted order, then a Synced event, and then the changes. Kinds that have no effect in the simulation, such as
// ConfigMap, cannot be watched.
func (c *Cluster) Watch(client string, kinds []Kind) (*Stream, error) {
	s := &Stream{c: c, client: client, queues: make(map[Kind]*queue)}
	for _, k := range kinds {
		if info := kindByName[k]; info == nil || !info.hasEffect {
			return nil, fmt.Errorf("watch of %s: kind %q cannot be watched", client, k)
		}
		if s.queues[k] != nil {
			return nil, fmt.Errorf("watch of %s: kind %s is given twice", client, k)
		}
		s.kinds = append(s.kinds, k)
		s.queues[k] = &queue{seen: make(map[string]object)}
	}
	for _, k := range s.kinds {
		c.watchers[k] = append(c.watchers[k], s)
		if g := c.watchFault(client, k); !g.closed || g.staleObjects != nil {
			s.list(k)
		}
	}
	c.finishWrite()
	return s, nil
}

func (c *Cluster) watchFault(client string, k Kind) *watchFault {
	if c.watchFaults[client] == nil {
		c.watchFaults[client] = make(map[Kind]*watchFault)
	}
	g := c.watchFaults[client][k]
	if g == nil {
		g = &watchFault{}
		c.watchFaults[client][k] = g
	}
	return g
}

// Select filters the watch of kind k, like a field selector. If the filter returns false for an object, the queued and
// future events about that object are dropped. Later relists are not filtered. The caller must ensure that a filter
// which has accepted an object also accepts all later versions of that object.
func (s *Stream) Select(k Kind, filter func(runtime.Object) bool) {
	q := s.queues[k]
	q.selects = filter
	q.events = slices.Clone(slices.DeleteFunc(q.events[q.head:],
		func(e Event) bool { return e.Object != nil && !filter(e.Object) }))
	q.head = 0
}

// ReportLists makes every list of kind k end with a Listed event. Call it before reading the first event.
func (s *Stream) ReportLists(k Kind) {
	s.queues[k].reportsLists = true
	if len(s.queues[k].events) > 0 {
		s.list(k)
	}
}

// Stop ends the stream, which then delivers no more events.
func (s *Stream) Stop() {
	s.stopped = true
	for _, k := range s.kinds {
		s.c.watchers[k] = slices.DeleteFunc(s.c.watchers[k], func(o *Stream) bool { return o == s })
	}
}

// push queues the event e for delivery. It drops the event if the filter from Select rejects the object, or if the
// watch is closed.
func (s *Stream) push(e Event) {
	q := s.queues[e.Kind]
	if (q.selects != nil && !q.selects(e.Object)) || s.c.watchFault(s.client, e.Kind).closed {
		return
	}
	q.events = append(q.events, e)
	s.c.needsWake = true
}

// list performs the initial list, or a relist, of kind k. It replaces the queued events with events for the objects
// that differ from the versions last delivered to the client. The initial list therefore reports all objects as added.
func (s *Stream) list(k Kind) {
	q := s.queues[k]
	t := s.c.tables[k]
	objects := t.objects
	keys := t.keys()
	version := s.c.version
	if g := s.c.watchFault(s.client, k); g.staleObjects != nil {
		objects = g.staleObjects
		keys = slices.SortedFunc(maps.Keys(g.staleObjects), compareKeys)
		version = g.staleVersion
	}
	q.events = nil
	q.head = 0
	// Queue deletions first, so that an object that was recreated with a new UID is deleted and then added.
	for _, key := range slices.SortedFunc(maps.Keys(q.seen), compareKeys) {
		if now, ok := objects[key]; ok && now.GetUID() == q.seen[key].GetUID() {
			continue
		}
		q.events = append(q.events, Event{Type: Deleted, Kind: k, Key: key, Object: q.seen[key], Tombstone: true})
	}
	for _, key := range keys {
		o := objects[key]
		typ := Added
		if was, ok := q.seen[key]; ok && was.GetUID() == o.GetUID() {
			if was.GetResourceVersion() == o.GetResourceVersion() {
				continue
			}
			typ = Modified
		}
		q.events = append(q.events, Event{Type: typ, Kind: k, Key: key, Object: o})
	}
	if q.reportsLists {
		q.events = append(q.events, Event{Type: Listed, Kind: k, Version: version})
	}
	if !q.synced {
		q.events = append(q.events, Event{Type: Synced, Kind: k})
	}
	s.c.needsWake = s.c.needsWake || len(q.events) > 0
}

// canDeliver reports whether an event of kind k may be delivered now. It is false while the stream is stopped or
// suspended, or while an injected fault such as HoldWatch or CloseWatch blocks the watch.
func (s *Stream) canDeliver(k Kind) bool {
	g := s.c.watchFault(s.client, k)
	connected := !g.closed || g.staleObjects != nil
	released := !g.held || g.allowance > 0
	return !s.stopped && !s.suspended && connected && released
}

// Pending returns the kinds for which Next would return an event now, in the order given to Watch.
func (s *Stream) Pending() []Kind {
	var out []Kind
	for _, k := range s.kinds {
		if q := s.queues[k]; q.head < len(q.events) && s.canDeliver(k) {
			out = append(out, k)
		}
	}
	return out
}

// Queued returns the number of undelivered events of kind k, including events that are delayed by a call of Hold.
func (s *Stream) Queued(k Kind) int {
	q := s.queues[k]
	if q == nil {
		return 0
	}
	return len(q.events) - q.head
}

// Next removes and returns the next event of kind k. It returns false if there is no event, if a call of Hold or Close
// has blocked the watch, or if the stream is stopped or suspended.
func (s *Stream) Next(k Kind) (Event, bool) {
	q := s.queues[k]
	if q == nil || q.head == len(q.events) || !s.canDeliver(k) {
		return Event{}, false
	}
	e := q.events[q.head]
	q.events[q.head] = Event{} // so that the object can be freed
	q.head++
	switch {
	case q.head == len(q.events) && q.head > 1024:
		q.events, q.head = nil, 0 // free the large buffer of the initial list
	case q.head == len(q.events):
		q.events = q.events[:0]
		q.head = 0
	case q.head > 1024 && q.head > len(q.events)/2:
		q.events = append(q.events[:0], q.events[q.head:]...)
		q.head = 0
	}
	if g := s.c.watchFault(s.client, k); g.held && e.Type != Listed {
		g.allowance--
	}
	switch e.Type {
	case Synced:
		q.synced = true
	case Listed:
	case Deleted:
		delete(q.seen, e.Key)
	default:
		q.seen[e.Key] = e.Object.(object)
	}
	return e, true
}

// Hold delays the events of the given kinds until Release is called. The events are then delivered in order. Without
// arguments, Hold applies to all watched kinds.
func (s *Stream) Hold(kinds ...Kind) { s.c.HoldWatch(s.client, s.kindsOrAll(kinds)...) }

// Close breaks the watches of the given kinds, and discards their undelivered events. A later call of Release lists
// these kinds again. Without arguments, Close applies to all watched kinds.
func (s *Stream) Close(kinds ...Kind) { s.c.CloseWatch(s.client, s.kindsOrAll(kinds)...) }

// Release ends the effects of Hold and Close for the given kinds, or for all watched kinds if none are given. A closed
// watch is relisted: missed deletions arrive as tombstones, and several changes of one object arrive as a single event.
// If count is positive, only that many events of each blocked kind are released, and later events stay delayed.
func (s *Stream) Release(count int, kinds ...Kind) {
	s.c.ReleaseWatch(s.client, count, s.kindsOrAll(kinds)...)
}

func (s *Stream) kindsOrAll(kinds []Kind) []Kind {
	if len(kinds) == 0 {
		return s.kinds
	}
	return kinds
}

// HoldWatch delays the named client's events of the given kinds until ReleaseWatch. It also affects streams that the
// client opens later.
func (c *Cluster) HoldWatch(client string, kinds ...Kind) {
	for _, k := range kinds {
		g := c.watchFault(client, k)
		g.held = true
		g.allowance = 0
	}
}

// CloseWatch breaks the named client's watches of the given kinds, and discards their undelivered events. Streams that
// the client opens later get their initial list only after ReleaseWatch.
func (c *Cluster) CloseWatch(client string, kinds ...Kind) {
	for _, k := range kinds {
		g := c.watchFault(client, k)
		g.closed = true
		g.staleObjects = nil
		for _, s := range c.streamsOf(client, k) {
			q := s.queues[k]
			q.events = nil
			q.head = 0
		}
	}
}

// LagWatch simulates an API server that no longer receives updates from the rest of the control plane. Like CloseWatch,
// it breaks the client's watches of the given kinds. However, a stream that the client opens later gets an initial list
// immediately, with the objects as they were when LagWatch was called.
func (c *Cluster) LagWatch(client string, kinds ...Kind) {
	c.CloseWatch(client, kinds...)
	for _, k := range kinds {
		g := c.watchFault(client, k)
		g.staleObjects = maps.Clone(c.tables[k].objects)
		g.staleVersion = c.version
	}
}

// ReleaseWatch ends HoldWatch, CloseWatch and LagWatch for the named client and the given kinds. See Stream.Release for
// the relist and the meaning of count.
func (c *Cluster) ReleaseWatch(client string, count int, kinds ...Kind) {
	for _, k := range kinds {
		g := c.watchFault(client, k)
		faulted := g.held || g.closed
		if g.closed {
			g.closed = false
			g.staleObjects = nil
			for _, s := range c.streamsOf(client, k) {
				s.list(k)
			}
		}
		g.held = faulted && count > 0
		if g.held {
			g.allowance += count
		} else {
			g.allowance = 0
		}
	}
	c.needsWake = true
	c.finishWrite()
}

// Faulted reports whether an injected fault affects any watch of the named client. HoldWatch, CloseWatch and LagWatch
// inject such faults.
func (c *Cluster) Faulted(client string) bool {
	for _, g := range c.watchFaults[client] {
		if g.held || g.closed {
			return true
		}
	}
	return false
}

func (c *Cluster) streamsOf(client string, k Kind) []*Stream {
	var out []*Stream
	for _, s := range c.watchers[k] {
		if s.client == client {
			out = append(out, s)
		}
	}
	return out
}

// Suspend stops all deliveries until Resume, to simulate a client that cannot reach the API server. It is independent
// of Hold and Close.
func (s *Stream) Suspend() { s.suspended = true }

// Resume ends the effect of Suspend. If relist is false, the stream delivers the events that were queued in the
// meantime. If relist is true, the stream instead relists every kind whose watch is not closed.
func (s *Stream) Resume(relist bool) {
	s.suspended = false
	for _, k := range s.kinds {
		if relist && !s.c.watchFault(s.client, k).closed {
			s.list(k)
		}
	}
	s.c.needsWake = true
	s.c.finishWrite()
}

// Synced reports whether the initial list of kind k has been delivered completely, including its Synced event.
func (s *Stream) Synced(k Kind) bool { return s.queues[k] != nil && s.queues[k].synced }
