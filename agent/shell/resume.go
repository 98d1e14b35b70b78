package shell

import (
	"context"
	"fmt"
	"strconv"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/cache"
	"k8s.io/utils/ptr"
)

// watchOpener opens the watches of one reflector, and makes the reflector list again if etcd may have been restored
// from a backup. A restored API server accepts a watch from a resource version of the lost history, and never reports
// what the restore has changed.
//
//   - If a watch cannot be resumed within shortOutage, the reflector always lists again. Comparing resource versions is
//     not enough, because new writes may have raised the server's version by the time that the server is reachable.
//   - If a watch was interrupted and the next request succeeds, a load balancer may have hidden an outage. The watch
//     resumes only if the server has reached the watch's resource version.
//   - A watch that has reached its timeout resumes without a further request.
type watchOpener struct {
	kind   string
	outage *outageTracker
	lacks  *Lacks // may be nil
	// list and watch each make one request. list adds no selector, so the server need not search for a match.
	list  cache.ListWithContextFunc
	watch cache.WatchFuncWithContext

	deadline time.Time // when the server should end the last watch; zero after a list
}

// deadlineTolerance is how close to its deadline a watch must end to count as not interrupted.
const deadlineTolerance = 2 * time.Second

// open starts a watch. It returns a ResourceExpired error if the reflector must list again.
func (o *watchOpener) open(ctx context.Context, options metav1.ListOptions) (w watch.Interface, err error) {
	if ptr.Deref(options.SendInitialEvents, false) { // such a watch starts with a list
		start := func() (watch.Interface, error) { return o.watch(ctx, withCurrentVersion(options)) }
		w, err = retryUntilAnswered(ctx, o.outage, o.kind, start)
		if err == nil { // after an error the reflector sends a list request, which reports the error
			o.lacks.noteList(o.kind, nil)
		}
	} else {
		w, err = o.resumeWithRetries(ctx, options)
		if err == nil || isDefinitiveError(err) {
			o.outage.noteAnswer(ctx, o.kind, err)
		}
	}
	switch {
	case err == nil:
		o.deadline = time.Now().Add(time.Duration(ptr.Deref(options.TimeoutSeconds, 0)) * time.Second)
	case ctx.Err() == nil && !isDefinitiveError(err):
		o.outage.markDown(o.kind, err) // the next list ends the outage
		return nil, apierrors.NewResourceExpired("a watch is not resumed after an outage of the API server")
	}
	return w, err
}

// shortOutage is less than the time that a restore takes. A load balancer may fail a few requests when one of several
// API servers restarts, and that must not make all agents list everything.
const (
	shortOutage = 2 * time.Second
	resumeRetry = 250 * time.Millisecond
)

// resumeWithRetries repeats resume until it gets an answer, or until shortOutage has passed.
func (o *watchOpener) resumeWithRetries(ctx context.Context, options metav1.ListOptions) (watch.Interface, error) {
	began := time.Now()
	wasInterrupted := !o.deadline.IsZero() && time.Since(o.deadline).Abs() > deadlineTolerance
	for {
		w, err := o.resume(ctx, options, wasInterrupted)
		if err == nil || isDefinitiveError(err) || time.Since(began) >= shortOutage {
			return w, err
		}
		wasInterrupted = true
		select {
		case <-ctx.Done():
			return nil, err
		case <-time.After(resumeRetry):
		}
	}
}

// resume makes one attempt to watch from options.ResourceVersion. It checks the server's version after the watch has
// opened, so that no restore can fall between the check and the watch.
func (o *watchOpener) resume(
	ctx context.Context, options metav1.ListOptions, wasInterrupted bool,
) (watch.Interface, error) {
	w, err := o.watch(ctx, options)
	if err != nil || !wasInterrupted {
		return w, err
	}
	if err := o.checkServerHasReached(ctx, options.ResourceVersion); err != nil {
		w.Stop()
		return nil, err
	}
	return w, nil
}

// checkServerHasReached returns a ResourceExpired error if the API server's resource version is older than version.
// Versions that are not numbers are not compared.
func (o *watchOpener) checkServerHasReached(ctx context.Context, version string) error {
	page, err := o.list(ctx, metav1.ListOptions{Limit: 1})
	if err != nil {
		return err
	}
	wanted, _ := strconv.ParseUint(version, 10, 64)
	text, _ := meta.NewAccessor().ResourceVersion(page)
	if current, err := strconv.ParseUint(text, 10, 64); err == nil && current < wanted {
		message := fmt.Sprintf("the API server's resourceVersion %d is older than %d", current, wanted)
		return apierrors.NewResourceExpired(message)
	}
	return nil
}

// withCurrentVersion makes a repeated list ask for the current state, instead of a state at least as new as the last
// one. A restored server would wait for that version, and client-go would retry for 40 s. A first list, which has the
// version "0", is not changed.
func withCurrentVersion(options metav1.ListOptions) metav1.ListOptions {
	if options.ResourceVersion != "0" {
		options.ResourceVersion = ""
	}
	return options
}
