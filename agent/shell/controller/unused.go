package controller

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/egress/egressuse"
)

const (
	// The pause after a search for unused Egresses is at least unusedPause, and unusedPauseFactor times the duration of
	// the search.
	unusedPause        = 5 * time.Second
	unusedPauseFactor  = 20
	unusedWriteTimeout = time.Minute
)

type objectKey struct{ kind, key string }

// usage collects the Egresses, Namespaces and Pods from the controller's watches, for the search for unused Egresses.
// The search has its own goroutine, so that it does not delay the allocation of addresses.
type usage struct {
	mu                sync.Mutex
	objects           map[objectKey]runtime.Object
	isSynced, isDirty bool
}

// handle records the event ev. The argument isSynced says whether all watches have synced.
func (u *usage) handle(ev any, isSynced bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.isSynced = isSynced
	e, _ := ev.(boundary.ObjectEvent)
	if e.Kind != boundary.KindEgress && e.Kind != boundary.KindNamespace && e.Kind != boundary.KindPod {
		return
	}
	key := objectKey{e.Kind, e.Key}
	if pod, ok := e.Object.(*corev1.Pod); ok {
		e.Object = egressuse.Trim(pod)
	}
	u.isDirty = u.isDirty || !reflect.DeepEqual(u.objects[key], e.Object)
	if e.Object == nil {
		delete(u.objects, key)
	} else {
		u.objects[key] = e.Object
	}
}

// takeIfChanged returns all objects if any has changed since the last call, or if force is set. Otherwise, and until
// the watches have synced, it returns nil.
func (u *usage) takeIfChanged(force bool) []runtime.Object {
	u.mu.Lock()
	defer u.mu.Unlock()
	if !u.isSynced || !(u.isDirty || force) {
		return nil
	}
	u.isDirty = false
	return slices.Collect(maps.Values(u.objects))
}

// reportUnusedLoop keeps the condition Unused up to date until ctx ends. Without Options.Groups the controller watches
// no Pods, and only removes conditions that are left over.
func (c *controller) reportUnusedLoop(ctx context.Context) {
	var err error
	for pause := unusedPause; ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		began := time.Now()
		objects := c.usage.takeIfChanged(err != nil)
		var findings map[string]egressuse.Finding
		if c.o.Groups {
			findings = egressuse.FindAmong(objects, c.o.StrictEgress)
		}
		pause = max(unusedPause, unusedPauseFactor*time.Since(began))
		err = c.writeUnused(ctx, objects, findings)
		if err != nil && ctx.Err() == nil {
			c.o.Log.Error(err, "Failed to report unused Egresses; will retry")
		}
	}
}

// writeUnused updates the status of each Egress among the objects whose condition Unused differs from its finding.
func (c *controller) writeUnused(ctx context.Context, objects []runtime.Object,
	findings map[string]egressuse.Finding) error {
	ctx, cancel := context.WithTimeout(ctx, unusedWriteTimeout)
	defer cancel()
	var errs []error
	for _, o := range objects {
		e, ok := o.(*v1beta1.Egress)
		if !ok {
			continue
		}
		e = e.DeepCopy()
		changed := setUnused(&e.Status, findings[e.Name])
		if !changed {
			continue
		}
		// After a conflict, the newer version from the watch starts another search.
		_, err := c.o.CRD.Egresses().UpdateStatus(ctx, e, metav1.UpdateOptions{})
		if err != nil && !apierrors.IsConflict(err) && !apierrors.IsNotFound(err) {
			errs = append(errs, fmt.Errorf("update the status of Egress %s: %w", e.Name, err))
		}
	}
	return errors.Join(errs...)
}

// setUnused makes the condition Unused in the status agree with the finding, and reports whether that changed it.
func setUnused(status *v1beta1.EgressStatus, f egressuse.Finding) bool {
	i := slices.IndexFunc(status.Conditions, func(c v1beta1.EgressCondition) bool { return c.Type == v1beta1.Unused })
	switch {
	case i < 0 && f.Reason == "", i >= 0 && status.Conditions[i].Message == f.Message:
		return false
	case f.Reason == "":
		status.Conditions = slices.Delete(status.Conditions, i, i+1)
	case i < 0:
		status.Conditions = append(status.Conditions, v1beta1.EgressCondition{Type: v1beta1.Unused,
			Status: corev1.ConditionTrue, LastTransitionTime: metav1.Now(), Reason: f.Reason, Message: f.Message})
	default:
		status.Conditions[i].Reason = f.Reason
		status.Conditions[i].Message = f.Message
	}
	return true
}
