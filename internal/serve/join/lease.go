package join

import (
	"context"
	"errors"
	"fmt"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// Only one simulator may join a cluster at a time, because two would take over each other's Nodes and drop each other's
// endpoints. The simulator therefore holds the Lease tankLease in kube-system. If it is killed, another can join once
// the Lease has expired.
const (
	tankLease         = "towtank-tank"
	leaseSeconds      = 40
	leaseRenewSeconds = 10
)

var errLeaseHeld = fmt.Errorf("another tank has joined it, or had %d s ago (Lease kube-system/%s)",
	leaseSeconds, tankLease)

func newLease(name string) *coordinationv1.Lease {
	return &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: coordinationv1.LeaseSpec{
		HolderIdentity: &name, LeaseDurationSeconds: new(int32(leaseSeconds)), RenewTime: new(metav1.NowMicro()),
	}}
}

// acquireLease takes the Lease that allows only one simulator to join the cluster. It returns errLeaseHeld if another
// simulator holds the Lease.
func (n *Nodes) acquireLease(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	leases := n.typedClient.CoordinationV1().Leases(metav1.NamespaceSystem)
	lease := newLease(tankLease)
	held, err := leases.Get(ctx, tankLease, metav1.GetOptions{})
	switch {
	case apierrors.IsNotFound(err):
		_, err = leases.Create(ctx, lease, metav1.CreateOptions{})
	case err != nil:
	case held.Spec.RenewTime != nil && time.Since(held.Spec.RenewTime.Time) < leaseSeconds*time.Second:
		return errLeaseHeld
	default:
		held.Spec = lease.Spec
		_, err = leases.Update(ctx, held, metav1.UpdateOptions{})
	}
	if apierrors.IsAlreadyExists(err) || apierrors.IsConflict(err) {
		return errors.Join(errLeaseHeld, err)
	}
	return err
}

// renewLease renews a Lease, or creates it if it is missing. It ignores errors, because the next heartbeat retries.
func (n *Nodes) renewLease(ctx context.Context, namespace, name string) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	leases := n.typedClient.CoordinationV1().Leases(namespace)
	patch := fmt.Appendf(nil, `{"spec":{"renewTime":%q}}`, metav1.NowMicro().Format(metav1.RFC3339Micro))
	_, err := leases.Patch(ctx, name, types.MergePatchType, patch, metav1.PatchOptions{})
	if apierrors.IsNotFound(err) {
		_, _ = leases.Create(ctx, newLease(name), metav1.CreateOptions{})
	}
}

// releaseLease deletes a Lease. It ignores errors, because a Lease that remains will expire.
func (n *Nodes) releaseLease(ctx context.Context, namespace, name string) {
	_ = n.typedClient.CoordinationV1().Leases(namespace).Delete(ctx, name, metav1.DeleteOptions{})
}

// hasLeaderLease reports whether a control plane component, such as kube-scheduler, has a leader election Lease in
// kube-system.
func (n *Nodes) hasLeaderLease(ctx context.Context, program string) (bool, error) {
	_, err := n.typedClient.CoordinationV1().Leases(metav1.NamespaceSystem).Get(ctx, program, metav1.GetOptions{})
	return exists(err)
}

// exists reports, from the error of a Get request, whether the object exists. It returns any error other than NotFound.
func exists(err error) (bool, error) {
	if apierrors.IsNotFound(err) {
		return false, nil
	}
	return err == nil, err
}
