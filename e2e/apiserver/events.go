package apiserver

import (
	"encoding/json"
	"fmt"
	"net/http"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"towtank/agent/boundary"
)

// eventResource is the resource of core/v1 Events, which client-go's event recorders write. It is handled separately
// because kube.Cluster stores Events in a format of its own.
var eventResource = schema.GroupResource{Resource: "events"}

// maxEvents is the number of Events that an eventStore keeps. Older Events can no longer be read or patched.
const maxEvents = 10_000

// eventStore keeps the most recently created Events by namespace/name, so that event recorders can patch an Event to
// increase its count.
type eventStore struct {
	byKey map[string]*corev1.Event
	order []string
}

func newEventStore() eventStore { return eventStore{byKey: map[string]*corev1.Event{}} }

func (e *eventStore) put(key string, ev *corev1.Event) {
	if e.byKey[key] == nil {
		e.order = append(e.order, key)
	}
	e.byKey[key] = ev
	if len(e.order) > maxEvents {
		delete(e.byKey, e.order[0])
		e.order = e.order[1:]
	}
}

// handleEvent creates, patches or gets an Event. The caller must hold s.mu.
func (s *Server) handleEvent(r *request, body []byte) (runtime.Object, error) {
	switch r.verb {
	case "create":
		o, _, err := decoder.Decode(body, new(corev1.SchemeGroupVersion.WithKind("Event")), nil)
		if err != nil {
			return nil, apierrors.NewBadRequest(fmt.Sprintf("events: %v", err))
		}
		ev, ok := o.(*corev1.Event)
		if !ok {
			return nil, apierrors.NewBadRequest(fmt.Sprintf("events: found %T, allowed: Event", o))
		}
		if ev.Namespace != r.namespace {
			const format = "the namespace of the object (%s) is not the one of the request (%s)"
			return nil, apierrors.NewBadRequest(fmt.Sprintf(format, ev.Namespace, r.namespace))
		}
		key := ev.Namespace + "/" + ev.Name
		if s.events.byKey[key] != nil {
			return nil, apierrors.NewAlreadyExists(eventResource, ev.Name)
		}
		s.recordEvent(r, key, ev)
		return ev, nil
	case "patch":
		key := r.namespace + "/" + r.name
		old := s.events.byKey[key]
		if old == nil {
			return nil, apierrors.NewNotFound(eventResource, r.name)
		}
		// Recorders send strategic merge patches. An Event has no lists, so a plain merge gives the same result.
		ev := old.DeepCopy()
		if err := json.Unmarshal(body, ev); err != nil {
			return nil, apierrors.NewBadRequest(fmt.Sprintf("patch of event %s: %v", r.name, err))
		}
		s.recordEvent(r, key, ev)
		return ev, nil
	case "get":
		if ev := s.events.byKey[r.namespace+"/"+r.name]; ev != nil {
			return ev, nil
		}
		return nil, apierrors.NewNotFound(eventResource, r.name)
	}
	return nil, r.notAllowed(r.verb)
}

func (s *Server) recordEvent(r *request, key string, ev *corev1.Event) {
	s.events.put(key, ev)
	o := ev.InvolvedObject
	ref := boundary.Ref{Kind: o.Kind, Namespace: o.Namespace, Name: o.Name}
	s.cluster.RecordEvent(r.client.name, ref, ev.Type, ev.Reason, ev.Message)
}

// listEvents responds with all Events of the request's namespace, or of all namespaces. It ignores selectors, because
// tests have few Events.
func (s *Server) listEvents(r *request) {
	list := corev1.EventList{TypeMeta: metav1.TypeMeta{Kind: "EventList", APIVersion: "v1"}}
	s.mu.Lock()
	for _, key := range s.events.order {
		if ev := s.events.byKey[key]; r.namespace == "" || ev.Namespace == r.namespace {
			list.Items = append(list.Items, *ev)
		}
	}
	s.mu.Unlock()
	writeJSON(r.w, http.StatusOK, jsonOf(list))
}
