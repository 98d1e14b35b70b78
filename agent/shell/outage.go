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

// Outage describes an ongoing failure of requests to the API server: when it began, and the first error.
type Outage struct {
	Since time.Time `json:"since"`
	Error string    `json:"error"`
}

// outageTracker records the kinds whose lists or watches currently fail, because the API server is down or refuses this
// client. The reflectors call it concurrently.
type outageTracker struct {
	log klog.Logger
	// changed, if set, is called when the first outage begins and when the last one ends. It must not block.
	changed func(isDown bool)
	// isLockedOut, if set, reports whether the server also refuses a request that this client is always permitted.
	isLockedOut func(context.Context) bool

	mu        sync.Mutex
	byKind    map[string]Outage
	recovered chan struct{} // closed when the outage of a kind ends
}

// oldest returns the ongoing outage that began first, or nil if there is none.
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

// markDown records that listing or watching the given kind of API object fails with err, unless an outage of that kind
// is already recorded. It returns a channel that is closed when the outage of any kind ends.
func (o *outageTracker) markDown(kind string, err error) (recovered <-chan struct{}) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.recovered == nil {
		o.recovered = make(chan struct{})
	}
	if _, known := o.byKind[kind]; known {
		return o.recovered
	}
	if hidden, ok := errors.AsType[unansweredWatch](err); ok {
		err = hidden.cause
	}
	if len(o.byKind) == 0 {
		o.log.Error(err, "The API server does not answer; continuing with cached cluster state")
		o.report(true)
	}
	if o.byKind == nil {
		o.byKind = map[string]Outage{}
	}
	o.byKind[kind] = Outage{time.Now(), err.Error()}
	return o.recovered
}

// markUp records that requests for the given kind of API object are no longer failing. If that ends an outage, it wakes
// the requests of all kinds that are waiting to retry.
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
		o.report(false)
	}
}

// noteAnswer records that the API server has answered a list or watch of the given kind with err, which may be nil.
//
// A client whose token has expired, or whose requests are throttled, gets no news, just as if the server were down. A
// kind that is not installed, or that no agent may read, is no outage: all agents lack it alike. Any other error
// neither begins nor ends an outage, because the reflector follows it with another request.
func (o *outageTracker) noteAnswer(ctx context.Context, kind string, err error) {
	isForbidden := apierrors.IsForbidden(err)
	isRefused := apierrors.IsUnauthorized(err) || apierrors.IsTooManyRequests(err)
	switch {
	case isRefused, isForbidden && o.isLockedOut != nil && o.isLockedOut(ctx):
		o.markDown(kind, err)
	case err == nil, isForbidden, apierrors.IsNotFound(err):
		o.markUp(kind)
	}
}

func (o *outageTracker) report(isDown bool) {
	if o.changed != nil {
		o.changed(isDown)
	}
}

// unreachableBackoff paces the retries of a list or watch while the API server is unreachable. It replaces the
// reflector's own backoff, which grows to a minute, so that the agent notices sooner that the server is back.
var unreachableBackoff = wait.Backoff{
	Duration: 200 * time.Millisecond, Factor: 2, Jitter: 0.5, Steps: 5, Cap: 3 * time.Second,
}

// serverErrorBackoff paces the retries of a list or watch while the API server returns server errors. Its delays grow
// longer than those of unreachableBackoff, because each request adds load to the server. The long delays do not slow
// recovery: once a retry for one kind of object succeeds, all other kinds are retried at once.
var serverErrorBackoff = wait.Backoff{
	Duration: 200 * time.Millisecond, Factor: 2, Jitter: 1, Steps: 10, Cap: 30 * time.Second,
}

// retryUntilAnswered repeats the function call, which makes one API request, with a backoff. It returns when the
// request succeeds, when a working API server rejects it (see isDefinitiveError), or when ctx ends. While it retries,
// and after some rejections (see noteAnswer), the tracker o records an outage for the given kind of object.
func retryUntilAnswered[T any](ctx context.Context, o *outageTracker, kind string, call func() (T, error)) (T, error) {
	unanswered := unreachableBackoff
	failing := serverErrorBackoff
	for {
		v, err := call()
		if err == nil || isDefinitiveError(err) {
			o.noteAnswer(ctx, kind, err)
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

// isDefinitiveError reports whether err comes from a working API server, and so must be returned to the reflector
// instead of retried. Network errors, timeouts and server errors are not definitive.
//
// "Resource version too large" is definitive although its reason is Timeout: the server was restored from a backup, and
// the reflector must list again. "Too many requests" is definitive too, so that client-go backs off from an overloaded
// server.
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
