package shell

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
)

// A failed call is retried, with a short delay however long the outage lasts, and the outage is tracked meanwhile. A
// definitive error is returned to the caller.
func TestRetryUntilAnswered(t *testing.T) {
	o := &outageTracker{log: klog.Background()}
	calls := 0
	v, err := retryUntilAnswered(t.Context(), o, "Service", func() (int, error) {
		calls++
		switch calls {
		case 1:
			return 0, errors.New("connection refused")
		case 2:
			if x := o.oldest(); x == nil || x.Error != "connection refused" {
				t.Errorf("outage: %v", x)
			}
			return 0, apierrors.NewServiceUnavailable("starting")
		}
		return 7, nil
	})
	if v != 7 || err != nil || calls != 3 || o.oldest() != nil {
		t.Errorf("got %d, %v after %d calls, outage %v", v, err, calls, o.oldest())
	}
	restored := apierrors.NewTimeoutError("Too large resource version: 900, current: 100", 1)
	restored.ErrStatus.Details.Causes = []metav1.StatusCause{{Type: metav1.CauseTypeResourceVersionTooLarge}}
	for _, serverErr := range []error{
		apierrors.NewNotFound(schema.GroupResource{Resource: "egresses"}, ""),
		restored,
		apierrors.NewTooManyRequests("overloaded", 1),
	} {
		calls := 0
		_, err := retryUntilAnswered(t.Context(), o, "Egress", func() (int, error) {
			calls++
			if calls > 1 {
				return 0, nil
			}
			return 0, serverErr
		})
		if !errors.Is(err, serverErr) {
			t.Errorf("want the server's answer %q, got %v after %d calls", serverErr, err, calls)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancelAndFail := func() (int, error) {
		cancel()
		return 0, errors.New("away")
	}
	if _, err := retryUntilAnswered(ctx, o, "Egress", cancelAndFail); err == nil {
		t.Error("want the error when nobody waits any more")
	}
	b := unreachableBackoff
	for range 50 {
		if d := b.Step(); d > 5*time.Second {
			t.Fatalf("waits for %s", d)
		}
	}
}

// Each row is the answer to a list or a watch, and whether an outage exists afterwards if there was none, or one,
// before.
func TestWhichAnswersAreAnOutage(t *testing.T) {
	egresses := schema.GroupResource{Resource: "egresses"}
	forbidden := apierrors.NewForbidden(egresses, "", errors.New("RBAC"))
	for _, tt := range []struct {
		name                     string
		err                      error
		isLockedOut              bool
		afterHealth, afterOutage bool
	}{
		{name: "success"},
		{name: "a missing kind", err: apierrors.NewNotFound(egresses, "")},
		{name: "one forbidden kind", err: forbidden},
		{name: "a forbidden client", err: forbidden, isLockedOut: true, afterHealth: true, afterOutage: true},
		{name: "an expired token", err: apierrors.NewUnauthorized(""), afterHealth: true, afterOutage: true},
		{name: "throttling", err: apierrors.NewTooManyRequests("", 1), afterHealth: true, afterOutage: true},
		{name: "an old resource version", err: apierrors.NewResourceExpired(""), afterOutage: true},
	} {
		requests := map[string]func(*outageTracker){
			"list": func(o *outageTracker) {
				_, _ = retryUntilAnswered(t.Context(), o, "Egress", func() (int, error) { return 0, tt.err })
			},
			"watch": func(o *outageTracker) {
				respond := func(context.Context, metav1.ListOptions) (watch.Interface, error) { return nil, tt.err }
				_, _ = (&watchOpener{kind: "Egress", outage: o, watch: respond}).open(t.Context(), metav1.ListOptions{})
			},
		}
		for verb, request := range requests {
			for wasDown, want := range map[bool]bool{false: tt.afterHealth, true: tt.afterOutage} {
				isStale := false
				o := &outageTracker{
					changed:     func(isDown bool) { isStale = isDown },
					isLockedOut: func(context.Context) bool { return tt.isLockedOut },
				}
				if wasDown {
					o.markDown("Egress", errors.New("connection refused"))
				}
				request(o)
				if isStale != want {
					t.Errorf("%s of a %s, was down: %t: stale is %t, want %t", tt.name, verb, wasDown, isStale, want)
				}
			}
		}
	}
}

// Requests to a server that returns 500, 503 or 504 back off. Once one kind succeeds, all kinds are retried at once.
func TestFailingServerIsRetriedWithBackoff(t *testing.T) {
	for _, serverErr := range []error{apierrors.NewInternalError(errors.New("etcd")),
		apierrors.NewServiceUnavailable("busy"), apierrors.NewTimeoutError("slow", 0)} {
		synctest.Test(t, func(t *testing.T) {
			o := &outageTracker{log: klog.Background()}
			var calls atomic.Int32
			var healthy atomic.Bool
			kinds := boundary.AgentKinds(false)
			back := make(chan time.Time)
			for _, kind := range kinds {
				go func() {
					_, _ = retryUntilAnswered(t.Context(), o, kind, func() (int, error) {
						calls.Add(1)
						if healthy.Load() {
							return 0, nil
						}
						return 0, serverErr
					})
					back <- time.Now()
				}()
			}
			time.Sleep(2 * time.Minute) // on virtual time
			calls.Store(0)
			time.Sleep(10 * time.Minute)
			if perSecond := float64(calls.Load()) / 600; perSecond > 0.3 {
				t.Errorf("%v: asked %.2f times a second", serverErr, perSecond)
			}
			healthy.Store(true)
			first := <-back
			for range len(kinds) - 1 {
				if late := (<-back).Sub(first); late > 0 {
					t.Errorf("%v: a kind is back %s after the first", serverErr, late)
				}
			}
		})
	}
}
