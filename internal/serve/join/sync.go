package join

import (
	"context"
	"errors"
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"

	"towtank/sim/kube"
)

// maxSyncRounds limits Sync in a cluster where another program reacts to each of the simulator's writes.
const maxSyncRounds = 20

// Sync returns when the simulator has seen what the API server had at the call, and has written what follows from it.
// If the API server keeps rejecting a write, that is an error, unless a controller owns the object: a real controller
// would also keep trying. The caller must not hold the lock.
func (n *Nodes) Sync(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for range maxSyncRounds {
		n.mu.Lock()
		before := n.writeCount
		n.mu.Unlock()
		if err := n.await(ctx, n.allWritten); err != nil {
			return fmt.Errorf("writing to the API server: %w", err)
		}
		for _, kind := range n.kinds() {
			if err := n.catchUp(ctx, kind); err != nil {
				return fmt.Errorf("reading %s from the API server: %w", kind, err)
			}
		}
		n.Lock()
		quiet := n.writeCount == before && n.allWritten()
		n.Unlock()
		if quiet {
			break
		}
	}
	return n.rejectedWrites()
}

// rejectedWrites returns the errors of the writes that Sync does not wait for.
func (n *Nodes) rejectedWrites() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	var errs []error
	for id, p := range n.pairs {
		if p.state == inSync || p.lastErr == nil || n.pushQueue.NumRequeues(id) <= quietRetries {
			continue
		}
		o := n.local(id)
		if o == nil {
			o = p.real
		}
		if o != nil && metav1.GetControllerOfNoCopy(o) == nil && !apierrors.IsConflict(p.lastErr) {
			errs = append(errs, fmt.Errorf("writing %s %s to the API server: %w", id.kind, id.key, p.lastErr))
		}
	}
	return errors.Join(errs...)
}

func (n *Nodes) allWritten() bool {
	for id, p := range n.pairs {
		if p.state != inSync && n.pushQueue.NumRequeues(id) <= quietRetries {
			return false
		}
	}
	return true
}

// catchUp waits until the watch of a kind has delivered what a list shows now.
func (n *Nodes) catchUp(ctx context.Context, kind kube.Kind) error {
	list, _, err := n.list(ctx, kind, metav1.ListOptions{})
	if apierrors.IsNotFound(err) {
		return nil // the kind is not installed
	} else if err != nil {
		return err
	}
	version := parseVersion(list.GetResourceVersion())
	newest := uint64(0)
	listed := map[objectID]bool{}
	for i := range list.Items {
		newest = max(newest, versionOf(&list.Items[i]))
		listed[idOf(kind, &list.Items[i])] = true
	}
	return n.await(ctx, func() bool {
		for id, p := range n.pairs {
			if id.kind == kind && !listed[id] && p.real != nil && versionOf(p.real) <= version {
				return false // its deletion has not arrived
			}
		}
		return n.watchedVersion[kind] >= newest
	})
}

// await polls a condition under the lock.
func (n *Nodes) await(ctx context.Context, condition func() bool) error {
	return wait.PollUntilContextCancel(ctx, 5*time.Millisecond, true, func(context.Context) (bool, error) {
		n.mu.Lock()
		defer n.mu.Unlock()
		return condition(), nil
	})
}
