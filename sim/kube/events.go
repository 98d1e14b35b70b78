package kube

import (
	"slices"
	"time"

	"towtank/agent/boundary"
)

// RecordedEvent is a Kubernetes Event that a component has reported about an object. Repeated reports share one
// RecordedEvent.
type RecordedEvent struct {
	// Kind, Namespace and Name identify the involved object.
	Kind            Kind
	Namespace, Name string
	// Type is Normal or Warning.
	Type, Reason, Message string
	// Source is the reporting component, such as the agent of a node or the controller.
	Source string
	// Count is the number of reports. First and Last are the times of the first and the last report.
	Count       int
	First, Last time.Time
}

type recordedKey struct {
	ref                          boundary.Ref
	typ, reason, message, source string
}

// maxEvents limits the number of stored Events. At the limit, the older half is dropped, much as a real cluster expires
// Events after an hour.
const maxEvents = 100_000

// RecordEvent records a Kubernetes Event about the object ref. source names the reporting component. Repeating an
// identical Event only updates the Event's count and time.
func (c *Cluster) RecordEvent(source string, ref boundary.Ref, eventType, reason, message string) {
	c.record(RecordedEvent{
		Kind: Kind(ref.Kind), Namespace: ref.Namespace, Name: ref.Name,
		Type: eventType, Reason: reason, Message: message, Source: source,
	})
}

func (c *Cluster) record(e RecordedEvent) {
	key := recordedKey{boundary.Ref{Kind: string(e.Kind), Namespace: e.Namespace, Name: e.Name}, e.Type, e.Reason,
		e.Message,
		e.Source}
	now := c.cfg.Now()
	if i, ok := c.eventIndex[key]; ok {
		c.events[i].Count++
		c.events[i].Last = now
		return
	}
	if len(c.events) >= maxEvents {
		c.events = append(c.events[:0], c.events[maxEvents/2:]...)
		for k, i := range c.eventIndex {
			c.eventIndex[k] = i - maxEvents/2
			if i < maxEvents/2 {
				delete(c.eventIndex, k)
			}
		}
	}
	e.Count = 1
	e.First = now
	e.Last = now
	c.eventIndex[key] = len(c.events)
	c.events = append(c.events, e)
}

// Events returns the Events of an object, in the order in which they were first reported.
func (c *Cluster) Events(kind Kind, namespace, name string) []RecordedEvent {
	var out []RecordedEvent
	for i := range c.events {
		if e := &c.events[i]; e.Kind == kind && e.Namespace == namespace && e.Name == name {
			out = append(out, *e)
		}
	}
	return out
}

// AllEvents returns the Events of all objects, in the order in which they were first reported.
func (c *Cluster) AllEvents() []RecordedEvent { return slices.Clone(c.events) }
