package controller

import (
	"context"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/internal/agent/egressuse"
)

const (
	// unusedPauseFactor is the minimum pause after a search for unused Egresses, as a multiple of the search's
	// duration. It limits the load on the API server of a large cluster.
	unusedPauseFactor = 20
	unusedTimeout     = 5 * time.Minute
)

// reportUnusedLoop calls reportUnused periodically until ctx ends. It polls, so that the controller need not keep all
// Pods of the cluster in memory.
func (c *controller) reportUnusedLoop(ctx context.Context) {
	for pause := c.o.UnusedPeriod; pause > 0; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		began := time.Now()
		if err := c.reportUnused(ctx); err != nil && ctx.Err() == nil {
			c.o.Log.Error(err, "Failed to look for unused Egresses; will retry")
		}
		pause = max(c.o.UnusedPeriod, unusedPauseFactor*time.Since(began))
	}
}

// reportUnused adds the condition Unused to each Egress that no Pod uses, and removes it from the others.
func (c *controller) reportUnused(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, unusedTimeout)
	defer cancel()
	list, err := c.o.CRD.Egresses().List(ctx, metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("list Egresses: %w", err)
	}
	findings, err := egressuse.Find(ctx, c.o.Kube.CoreV1(), list.Items)
	if err != nil {
		return err
	}
	for i := range list.Items {
		e := &list.Items[i]
		changed := setUnused(&e.Status, findings[e.Name])
		if !changed {
			continue
		}
		// After a conflict the finding may be out of date, so it waits for the next search.
		_, err := c.o.CRD.Egresses().UpdateStatus(ctx, e, metav1.UpdateOptions{})
		if err != nil && !apierrors.IsConflict(err) && !apierrors.IsNotFound(err) {
			return fmt.Errorf("update the status of Egress %s: %w", e.Name, err)
		}
	}
	return nil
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
