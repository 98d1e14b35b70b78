package shell

import (
	"context"
	"fmt"
	"strconv"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/cache"
)

// resumeIfCurrent wraps watchFn to detect an API server that was restored from a backup. Such a server accepts a watch
// from a resource version that it has not reached, and then sends nothing.
//
// After a failed attempt to watch, the wrapper therefore first calls listFn to read the server's resource version. If
// that version is older than the version from which the watch resumes, the wrapper returns a ResourceExpired error. The
// error makes the reflector list again.
func resumeIfCurrent(listFn cache.ListWithContextFunc, watchFn cache.WatchFuncWithContext) cache.WatchFuncWithContext {
	lastFailed := false
	return func(ctx context.Context, o metav1.ListOptions) (w watch.Interface, err error) {
		defer func() { lastFailed = err != nil }()
		from, _ := strconv.ParseUint(o.ResourceVersion, 10, 64) // 0 for a watch that does not resume
		if !lastFailed || from == 0 || o.SendInitialEvents != nil {
			return watchFn(ctx, o)
		}
		page, err := listFn(ctx, metav1.ListOptions{Limit: 1})
		if err != nil {
			return nil, err
		}
		text, _ := meta.NewAccessor().ResourceVersion(page)
		if now, err := strconv.ParseUint(text, 10, 64); err == nil && now < from {
			return nil, apierrors.NewResourceExpired(fmt.Sprintf("the API server's resourceVersion %d is older than %d",
				now, from))
		}
		return watchFn(ctx, o)
	}
}
