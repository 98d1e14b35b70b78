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

// resumeIfCurrent returns a watch function that checks the server's resource version after each outage. A server that
// was restored from a backup accepts a watch from a version that it has not reached, and then sends nothing. The error
// makes the reflector list again.
func resumeIfCurrent(list cache.ListWithContextFunc, start cache.WatchFuncWithContext) cache.WatchFuncWithContext {
	lastFailed := false
	return func(ctx context.Context, o metav1.ListOptions) (w watch.Interface, err error) {
		defer func() { lastFailed = err != nil }()
		from, _ := strconv.ParseUint(o.ResourceVersion, 10, 64) // 0 if the watch begins anew
		if !lastFailed || from == 0 || o.SendInitialEvents != nil {
			return start(ctx, o)
		}
		page, err := list(ctx, metav1.ListOptions{Limit: 1})
		if err != nil {
			return nil, err
		}
		text, _ := meta.NewAccessor().ResourceVersion(page)
		if now, err := strconv.ParseUint(text, 10, 64); err == nil && now < from {
			return nil, apierrors.NewResourceExpired(fmt.Sprintf("the server is at version %d, before %d", now, from))
		}
		return start(ctx, o)
	}
}
