package shell

import (
	"sync/atomic"
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// slowSink blocks each request until release is closed.
type slowSink struct {
	release  chan struct{}
	requests atomic.Int64
}

func (s *slowSink) Create(e *corev1.Event) (*corev1.Event, error) {
	s.requests.Add(1)
	<-s.release
	return e, nil
}

func (s *slowSink) Update(e *corev1.Event) (*corev1.Event, error) { return s.Create(e) }

func (s *slowSink) Patch(e *corev1.Event, _ []byte) (*corev1.Event, error) { return s.Create(e) }

func TestPendingCountsEventsUntilTheyAreWrittenOrDropped(t *testing.T) {
	g := NewWithT(t)
	sink := &slowSink{release: make(chan struct{})}
	r := newEventQueue(sink, runtime.NewScheme(), corev1.EventSource{Component: "test"})
	defer r.Close()
	node := &corev1.ObjectReference{Kind: "Node", Name: "n1"}

	r.Event(node, corev1.EventTypeWarning, "First", "100% of the text stays")
	g.Eventually(sink.requests.Load, "1m").Should(BeEquivalentTo(1))
	g.Expect(r.Pending()).To(Equal(1), "the request is in flight")

	r.Event(node, "Fatal", "Invalid", "client-go drops an Event of this type")
	r.Event(&corev1.Node{}, corev1.EventTypeNormal, "Invalid", "the scheme lacks this kind")
	g.Expect(r.Pending()).To(Equal(1))

	for i := range 2 * maxQueuedEvents {
		r.Eventf(node, corev1.EventTypeNormal, "Spam", "number %d", i)
	}
	g.Expect(r.Pending()).To(Equal(1 + maxQueuedEvents))

	close(sink.release)
	g.Eventually(r.Pending, "1m").Should(BeZero())
	g.Expect(sink.requests.Load()).To(BeNumerically("<", maxQueuedEvents), "client-go discards most of them as spam")
}
