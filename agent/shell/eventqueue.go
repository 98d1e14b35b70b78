package shell

import (
	"fmt"
	"sync/atomic"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/record"
	"k8s.io/client-go/tools/reference"
	"k8s.io/klog/v2"
)

// This file records Kubernetes Events with client-go, and counts those that are not written yet. client-go writes
// Events in the background, and does not report when it has finished.

// maxQueuedEvents is the length of client-go's queue. The Recorder drops further Events itself, because it would never
// learn that client-go has dropped one.
const maxQueuedEvents = 1000

// eventQueue is a record.EventRecorder that knows its backlog.
type eventQueue struct {
	scheme      *runtime.Scheme
	broadcaster record.EventBroadcaster
	recorder    record.EventRecorder
	// queued counts the Events in client-go's queue, and writing counts the requests to the API server.
	queued, writing atomic.Int64
}

// newEventQueue returns a queue that writes to sink. The caller must call Close.
func newEventQueue(sink record.EventSink, scheme *runtime.Scheme, source corev1.EventSource) *eventQueue {
	r := &eventQueue{scheme: scheme}
	// client-go computes this key once for each Event that it takes from the queue, also if it then discards the Event
	// as spam.
	dequeue := func(e *corev1.Event) (aggregateKey, localKey string) {
		defer r.queued.Add(-1)
		return record.EventAggregatorByReasonFunc(e)
	}
	r.broadcaster = record.NewBroadcaster(record.WithCorrelatorOptions(record.CorrelatorOptions{KeyFunc: dequeue}))
	r.broadcaster.StartRecordingToSink(countingSink{sink, &r.writing})
	r.recorder = r.broadcaster.NewRecorder(scheme, source)
	return r
}

// Pending returns the number of Events that are queued or are being written. It leaves out an Event whose request has
// failed, while client-go waits to retry it.
func (r *eventQueue) Pending() int { return int(r.queued.Load() + r.writing.Load()) }

// Close stops writing Events.
func (r *eventQueue) Close() { r.broadcaster.Shutdown() }

// Event implements record.EventRecorder.
func (r *eventQueue) Event(object runtime.Object, eventType, reason, message string) {
	r.AnnotatedEventf(object, nil, eventType, reason, "%s", message)
}

// Eventf implements record.EventRecorder.
func (r *eventQueue) Eventf(object runtime.Object, eventType, reason, format string, args ...any) {
	r.AnnotatedEventf(object, nil, eventType, reason, format, args...)
}

// AnnotatedEventf implements record.EventRecorder.
func (r *eventQueue) AnnotatedEventf(object runtime.Object, annotations map[string]string, eventType, reason,
	format string, args ...any) {
	ref, err := reference.GetReference(r.scheme, object)
	if err == nil {
		err = r.reserve(eventType)
	}
	if err != nil {
		klog.V(2).ErrorS(err, "Dropping an Event", "reason", reason, "message", fmt.Sprintf(format, args...))
		return
	}
	r.recorder.AnnotatedEventf(ref, annotations, eventType, reason, format, args...)
}

// reserve counts an Event of the given type as queued. It returns an error if client-go would not queue the Event.
func (r *eventQueue) reserve(eventType string) error {
	if eventType != corev1.EventTypeNormal && eventType != corev1.EventTypeWarning {
		return fmt.Errorf("type: found %q, allowed: Normal, Warning", eventType)
	}
	if r.queued.Add(1) > maxQueuedEvents {
		r.queued.Add(-1)
		return fmt.Errorf("%d Events are waiting for the API server", maxQueuedEvents)
	}
	return nil
}

// countingSink counts the requests of a record.EventSink that are in flight.
type countingSink struct {
	sink     record.EventSink
	inFlight *atomic.Int64
}

func (s countingSink) Create(e *corev1.Event) (*corev1.Event, error) {
	s.inFlight.Add(1)
	defer s.inFlight.Add(-1)
	return s.sink.Create(e)
}

func (s countingSink) Update(e *corev1.Event) (*corev1.Event, error) {
	s.inFlight.Add(1)
	defer s.inFlight.Add(-1)
	return s.sink.Update(e)
}

func (s countingSink) Patch(old *corev1.Event, patch []byte) (*corev1.Event, error) {
	s.inFlight.Add(1)
	defer s.inFlight.Add(-1)
	return s.sink.Patch(old, patch)
}
