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

// outageTracker knows for which kinds the API server does not answer. Informers use it on goroutines of their own.
type outageTracker struct {
	log klog.Logger

	mu        sync.Mutex
	byKind    map[string]Outage
	recovered chan struct{} // closed when the outage of a kind ends
}

// oldest returns the oldest outage of any kind, nil if there is none.
func (o *outageTracker) oldest() *Outage {
	o.mu.Lock()
	defer o.mu.Unlock()
	var first *Outage
	for _, x := range o.byKind {
		if first == nil || x.Since.Before(first.Since) {
			first = &x
		}
	}
	return first
}

// markDown returns what is closed when any kind is answered again.
func (o *outageTracker) markDown(kind string, err error) (recovered <-chan struct{}) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.recovered == nil {
		o.recovered = make(chan struct{})
	}
	if _, known := o.byKind[kind]; known {
		return o.recovered
	}
	if len(o.byKind) == 0 {
		o.log.Error(err, "The API server does not answer: working with what is known of the cluster")
	}
	if o.byKind == nil {
		o.byKind = map[string]Outage{}
	}
	o.byKind[kind] = Outage{time.Now(), err.Error()}
	return o.recovered
}

func (o *outageTracker) markUp(kind string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	was, known := o.byKind[kind]
	if known && o.recovered != nil {
		close(o.recovered)
		o.recovered = nil
	}
	delete(o.byKind, kind)
	if known && len(o.byKind) == 0 {
		o.log.Info("The API server answers again", "after", time.Since(was.Since).Round(time.Second))
	}
}

// unreachableBackoff is how often a list or watch is tried that gets no answer. A reflector's own back-off goes up to a
// minute: so long an agent would not know that the server is back.
var unreachableBackoff = wait.Backoff{Duration: 200 * time.Millisecond, Factor: 2, Jitter: 0.5, Steps: 5,
	Cap: 3 * time.Second}

// serverErrorBackoff is how often it is tried while the server says that it fails: each request adds to its trouble. The first
// kind that is answered again wakes the others, so an agent is back long before the longest wait is over.
var serverErrorBackoff = wait.Backoff{Duration: 200 * time.Millisecond, Factor: 2, Jitter: 1, Steps: 10, Cap: 30 * time.Second}

// retryUntilAnswered repeats a call until the API server answers it, with an error or without.
func retryUntilAnswered[T any](ctx context.Context, o *outageTracker, kind string, call func() (T, error)) (T, error) {
	unanswered := unreachableBackoff
	failing := serverErrorBackoff
	for {
		v, err := call()
		if err == nil || isDefinitiveError(err) {
			o.markUp(kind)
			return v, err
		}
		if ctx.Err() != nil {
			return v, err
		}
		next := &unanswered
		if status := apierrors.APIStatus(nil); errors.As(err, &status) {
			next = &failing
		}
		select {
		case <-o.markDown(kind, err):
		case <-ctx.Done():
			return v, err
		case <-time.After(next.Step()):
		}
	}
}

// isDefinitiveError reports whether an error is what an API server says that works. Client-go has to see that a resource version
// is too large, whose reason is Timeout: the server's data was restored from a backup, and only a new list finds what
// is there now. It also has to see that there are too many requests: it waits longer each time, and does not press a
// server that is overloaded.
func isDefinitiveError(err error) bool {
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
