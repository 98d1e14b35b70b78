package join

import (
	"context"
	"errors"
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"

	"towtank/agent/boundary"
	"towtank/sim/kube"
)

// maxSyncRounds limits the iterations of Sync. Without it, Sync would never return if another program reacted to each
// of the simulator's writes.
const maxSyncRounds = 20

// Sync waits until the simulator has received the API server's current objects, and has written back all resulting
// changes. If objects keep changing, Sync stops waiting after maxSyncRounds rounds. The caller must not hold the lock.
//
// Sync returns an error if the API server keeps rejecting a write. It ignores conflicts. It also ignores rejected
// objects that a controller owns, because a real controller would keep retrying too.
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

// rejectedWrites returns the errors of the writes that have failed more than quietRetries times. It ignores conflicts,
// and objects that a controller owns.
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

// allWritten reports whether each of the simulator's changes has been written to the real API server, or has failed
// more than quietRetries times.
func (n *Nodes) allWritten() bool {
	for id, p := range n.pairs {
		if p.state != inSync && n.pushQueue.NumRequeues(id) <= quietRetries {
			return false
		}
	}
	return true
}

// catchUp lists the objects of one kind from the real API server. It then waits until the simulator's watch has
// delivered all changes up to that list.
func (n *Nodes) catchUp(ctx context.Context, kind kube.Kind) error {
	list, _, err := n.list(ctx, kind, metav1.ListOptions{})
	if apierrors.IsNotFound(err) {
		return nil // the kind is not installed
	} else if err != nil {
		return err
	}
	version := boundary.ParseVersion(list.GetResourceVersion())
	newest := uint64(0)
	listed := map[objectID]bool{}
	for i := range list.Items {
		newest = max(newest, boundary.VersionOf(&list.Items[i]))
		listed[idOf(kind, &list.Items[i])] = true
	}
	return n.await(ctx, func() bool {
		for id, p := range n.pairs {
			if id.kind == kind && !listed[id] && p.real != nil && boundary.VersionOf(p.real) <= version {
				return false // its deletion has not arrived
			}
		}
		return n.watchedVersion[kind] >= newest
	})
}

// await polls condition until it returns true or ctx is done. It holds the lock during each call.
func (n *Nodes) await(ctx context.Context, condition func() bool) error {
	return wait.PollUntilContextCancel(ctx, 5*time.Millisecond, true, func(context.Context) (bool, error) {
		n.mu.Lock()
		defer n.mu.Unlock()
		return condition(), nil
	})
}
