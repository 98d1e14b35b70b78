package shell

import (
	"context"
	"errors"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/klog/v2"
)

// Outage is since when the API server does not answer.
type Outage struct {
	Since time.Time `json:"since"`
	Error string    `json:"error"`
}

// outage knows for which kinds the API server does not answer. Informers use it on goroutines of their own.
type outage struct {
	log klog.Logger

	mu   sync.Mutex
	away map[string]Outage
	back chan struct{} // closed when the outage of a kind ends
}

// now returns the oldest outage of any kind, nil if there is none.
func (o *outage) now() *Outage {
	o.mu.Lock()
	defer o.mu.Unlock()
	var first *Outage
	for _, x := range o.away {
		if first == nil || x.Since.Before(first.Since) {
			first = &x
		}
	}
	return first
}

// begins returns what is closed when any kind is answered again.
func (o *outage) begins(kind string, err error) (back <-chan struct{}) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.back == nil {
		o.back = make(chan struct{})
	}
	if _, known := o.away[kind]; known {
		return o.back
	}
	if len(o.away) == 0 {
		o.log.Error(err, "The API server does not answer: working with what is known of the cluster")
	}
	if o.away == nil {
		o.away = map[string]Outage{}
	}
	o.away[kind] = Outage{time.Now(), err.Error()}
	return o.back
}

func (o *outage) ends(kind string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	was, known := o.away[kind]
	if known && o.back != nil {
		close(o.back)
		o.back = nil
	}
	delete(o.away, kind)
	if known && len(o.away) == 0 {
		o.log.Info("The API server answers again", "after", time.Since(was.Since).Round(time.Second))
	}
}

// untilAnswered is how often a list or watch is tried that gets no answer. A reflector's own back-off goes up to a
// minute: so long an agent would not know that the server is back.
var untilAnswered = wait.Backoff{Duration: 200 * time.Millisecond, Factor: 2, Jitter: 0.5, Steps: 5,
	Cap: 3 * time.Second}

// untilWell is how often it is tried while the server says that it fails: each request adds to its trouble. The first
// kind that is answered again wakes the others, so an agent is back long before the longest wait is over.
var untilWell = wait.Backoff{Duration: 200 * time.Millisecond, Factor: 2, Jitter: 1, Steps: 10, Cap: 30 * time.Second}

// answered repeats a call until the API server answers it, with an error or without.
func answered[T any](ctx context.Context, o *outage, kind string, call func() (T, error)) (T, error) {
	unanswered := untilAnswered
	unwell := untilWell
	for {
		v, err := call()
		if err == nil || isAnswer(err) {
			o.ends(kind)
			return v, err
		}
		if ctx.Err() != nil {
			return v, err
		}
		next := &unanswered
		if status := apierrors.APIStatus(nil); errors.As(err, &status) {
			next = &unwell
		}
		select {
		case <-o.begins(kind, err):
		case <-ctx.Done():
			return v, err
		case <-time.After(next.Step()):
		}
	}
}

// isAnswer reports whether an error is what an API server says that works. Client-go has to see that a resource version
// is too large, whose reason is Timeout: the server's data was restored from a backup, and only a new list finds what
// is there now. It also has to see that there are too many requests: it waits longer each time, and does not press a
// server that is overloaded.
func isAnswer(err error) bool {
	if apierrors.HasStatusCause(err, metav1.CauseTypeResourceVersionTooLarge) {
		return true
	}
	switch apierrors.ReasonForError(err) {
	case metav1.StatusReasonUnknown, metav1.StatusReasonTimeout, metav1.StatusReasonServerTimeout,
		metav1.StatusReasonServiceUnavailable,
		metav1.StatusReasonInternalError:
		return false
	}
	return true
}
