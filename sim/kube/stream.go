package kube

import (
	"fmt"
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/runtime"
)

// EventType says what happened to an object.
type EventType string

// The types of events.
const (
	Added    EventType = "Added"
	Modified EventType = "Modified"
	Deleted  EventType = "Deleted"
	// Synced has no object. It comes when every object of the kind that existed at the start was delivered.
	Synced EventType = "Synced"
	// Listed has no object. It ends each list of a kind for which ReportLists was called.
	Listed EventType = "Listed"
)

// Event is one change that a watch delivers.
type Event struct {
	Type EventType
	Kind Kind
	Key  string // namespace/name, or name
	// Object is the object after the change, or before its deletion. It is shared: nobody may change it.
	Object runtime.Object
	// Tombstone is set for a deletion that the client has missed, and that a new list shows. Object is then the last
	// version that the client has seen.
	Tombstone bool
	// Version is the resource version of the list that a Listed event ends.
	Version uint64
}

// Stream has the watches of one client, such as the agent of a node: a queue for each kind. Within a kind, events come
// in the order of the writes; which kind comes next is for the caller to choose, as in a real cluster it is chance.
type Stream struct {
	c       *Cluster
	client  string
	kinds   []Kind
	queues  map[Kind]*queue
	stopped bool
	// suspended: the API server cannot be reached, see Suspend.
	suspended bool
	// reportsRestores is set by ReportRestores.
	reportsRestores bool
}

// queue has the events of one kind that were not delivered yet.
type queue struct {
	events []Event
	head   int
	// seen are the objects as the client knows them: a new list is compared with them.
	seen map[string]object
	// synced is set once the Synced event was delivered.
	synced bool
	// reportsLists is set if each list ends with a Listed event.
	reportsLists bool
	// selects, if set, says of which objects changes are queued.
	selects func(runtime.Object) bool
}

// watchFault says what a fault does to a client's watch of a kind. It outlives the stream: an agent that restarts has the
// same trouble with its new watch.
type watchFault struct {
	held, closed bool
	allowance    int // events that may pass a held gate
	// staleObjects are the objects when the watch was closed, if lists are answered with those.
	staleObjects map[string]object
	staleVersion uint64
}

// Watch opens a stream. For each kind it begins with all objects, sorted, and a Synced event; then come the changes.
// Only kinds with an effect can be watched.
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

// Kinds returns what the stream watches, in the order given to Watch.
func (s *Stream) Kinds() []Kind { return slices.Clone(s.kinds) }

// Select is a field selector for a kind that is watched: events of other objects are dropped, but for those of a later
// list. An object that it selects has to stay selected.
func (s *Stream) Select(k Kind, selects func(runtime.Object) bool) {
	q := s.queues[k]
	q.selects = selects
	q.events = slices.Clone(slices.DeleteFunc(q.events[q.head:],
		func(e Event) bool { return e.Object != nil && !selects(e.Object) }))
	q.head = 0
}

// ReportLists has every list of a kind end with a Listed event. Call it before the first event is taken.
func (s *Stream) ReportLists(k Kind) {
	s.queues[k].reportsLists = true
	if len(s.queues[k].events) > 0 {
		s.list(k)
	}
}

// Stop ends the stream: nothing is delivered any more.
func (s *Stream) Stop() {
	s.stopped = true
	for _, k := range s.kinds {
		s.c.watchers[k] = slices.DeleteFunc(s.c.watchers[k], func(o *Stream) bool { return o == s })
	}
}

// push queues a change, unless the watch is closed.
func (s *Stream) push(e Event) {
	q := s.queues[e.Kind]
	if (q.selects != nil && !q.selects(e.Object)) || s.c.watchFault(s.client, e.Kind).closed {
		return
	}
	q.events = append(q.events, e)
	s.c.needsWake = true
}

// list queues the difference between the objects as the client knows them and as they are. At the start these are all
// objects; after the watch was closed there is one event for each object that has changed, come or gone meanwhile.
func (s *Stream) list(k Kind) {
	q := s.queues[k]
	t := s.c.tables[k]
	objects, keys, version := t.objects, t.keys(), s.c.version
	if g := s.c.watchFault(s.client, k); g.staleObjects != nil {
		objects, keys, version = g.staleObjects, slices.SortedFunc(maps.Keys(g.staleObjects), compareKeys), g.staleVersion
	}
	q.events = nil
	q.head = 0
	// Deletions first: an object of the same name with another UID is a deletion and an addition.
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

// canDeliver reports whether an event of a kind may be delivered now.
func (s *Stream) canDeliver(k Kind) bool {
	g := s.c.watchFault(s.client, k)
	return !s.stopped && !s.suspended && (!g.closed || g.staleObjects != nil) && (!g.held || g.allowance > 0)
}

// Pending returns the kinds that have an event that Next would deliver, in the order given to Watch.
func (s *Stream) Pending() []Kind {
	var out []Kind
	for _, k := range s.kinds {
		if q := s.queues[k]; q.head < len(q.events) && s.canDeliver(k) {
			out = append(out, k)
		}
	}
	return out
}

// Queued returns how many events of a kind wait, held ones included.
func (s *Stream) Queued(k Kind) int {
	q := s.queues[k]
	if q == nil {
		return 0
	}
	return len(q.events) - q.head
}

// Next delivers the next event of a kind; false if there is none, or its watch is held or closed.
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
		q.events, q.head = nil, 0 // the first list was long: free its memory, what follows is short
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

// Hold delays the events of the kinds given, or of all kinds, until Release. They are then delivered in order.
func (s *Stream) Hold(kinds ...Kind) { s.c.HoldWatch(s.client, s.kindsOrAll(kinds)...) }

// Close breaks the watches of the kinds given, or of all kinds. Events that were not delivered yet are lost; Release
// lists anew.
func (s *Stream) Close(kinds ...Kind) { s.c.CloseWatch(s.client, s.kindsOrAll(kinds)...) }

// Release ends Hold and Close for the kinds given, or for all kinds. After Close the client gets the difference to what
// it knows: deletions as tombstones, and several changes of an object as one. If count is positive, only so many events
// of each kind are delivered, and the rest stays held.
func (s *Stream) Release(count int, kinds ...Kind) {
	s.c.ReleaseWatch(s.client, count, s.kindsOrAll(kinds)...)
}

func (s *Stream) kindsOrAll(kinds []Kind) []Kind {
	if len(kinds) == 0 {
		return s.kinds
	}
	return kinds
}

// HoldWatch is Stream.Hold for a client by its name, including streams that it opens later.
func (c *Cluster) HoldWatch(client string, kinds ...Kind) {
	for _, k := range kinds {
		g := c.watchFault(client, k)
		g.held = true
		g.allowance = 0
	}
}

// CloseWatch is Stream.Close for a client by its name. Streams that it opens later get their first list with the
// release.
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

// LagWatch is CloseWatch, but a stream that the client opens later gets its first list at once: as the objects are now.
// So answers an API server that does not hear the others.
func (c *Cluster) LagWatch(client string, kinds ...Kind) {
	c.CloseWatch(client, kinds...)
	for _, k := range kinds {
		g := c.watchFault(client, k)
		g.staleObjects = maps.Clone(c.tables[k].objects)
		g.staleVersion = c.version
	}
}

// ReleaseWatch is Stream.Release for a client by its name.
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

// Faulted reports whether a watch of the client is held or closed.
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

// Suspend stops all deliveries of the stream, because its client cannot reach the API server. Watches that a fault
// holds stay held.
func (s *Stream) Suspend() { s.suspended = true }

// Resume ends Suspend. The stream delivers what was queued meanwhile, or, if relist is set, lists anew as after Close.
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

// Synced reports whether the client was told of every object of a kind that existed when its watch began.
func (s *Stream) Synced(k Kind) bool { return s.queues[k] != nil && s.queues[k].synced }
