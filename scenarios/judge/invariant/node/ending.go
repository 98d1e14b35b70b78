package node

import (
	"fmt"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/scenarios/judge/invariant"
	"towtank/sim/kube"
)

// Ender is the set of backend operations that End needs at the end of a scenario.
type Ender interface {
	// EndFaults clears all injected faults, starts everything that is stopped, and lets gossip converge.
	EndFaults() error
	Settle() error
	// Last runs all checks once more, before the objects are deleted.
	Last() []invariant.Result
	// RemoveContainers removes the containers that belong to no Pod.
	RemoveContainers()
	// Empty returns a failure for each node that has leftover state.
	Empty() []invariant.Result
}

// End checks that nothing is left on the nodes at the end of a scenario (invariant 6). It clears all faults, deletes
// the objects of the kinds in deletedKinds, and returns the failures that it finds. It does nothing if keepObjects is
// set.
func End(c invariant.Cluster, e Ender, keepObjects bool) []invariant.Result {
	fail := func(what string, err error) []invariant.Result {
		return []invariant.Result{{ID: 6, Detail: what + ": " + err.Error()}}
	}
	if keepObjects {
		return nil
	}
	if err := e.EndFaults(); err != nil {
		return fail("the faults could not be ended", err)
	}
	if err := e.Settle(); err != nil {
		return fail("after the faults ended", err)
	}
	out := e.Last()
	if err := deleteAll(c); err != nil {
		return append(out, fail("deleting everything", err)...)
	}
	e.RemoveContainers()
	if err := e.Settle(); err != nil {
		return append(out, fail("after everything was deleted", err)...)
	}
	return append(out, e.Empty()...)
}

// deletedKinds are the kinds that End deletes. Owners come before their dependents.
var deletedKinds = []kube.Kind{
	kube.KindDeployment, kube.KindReplicaSet, kube.KindStatefulSet, kube.KindDaemonSet, kube.KindJob, kube.KindPod,
	kube.KindService, kube.KindEndpoints, kube.KindEndpointSlice, kube.KindEgress, kube.KindExternalIPPool,
	kube.KindIPPool, kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy, kube.KindServiceCIDR, kube.KindNamespace,
}

// builtinNamespaces are the Namespaces that End does not delete, because every cluster has them.
var builtinNamespaces = []string{"default", "kube-system", "kube-public"}

func deleteAll(c invariant.Cluster) error {
	for _, kind := range deletedKinds {
		for _, o := range invariant.List(c, kind) {
			m, ok := o.(metav1.Object)
			if !ok || (kind == kube.KindNamespace && slices.Contains(builtinNamespaces, m.GetName())) {
				continue
			}
			var err error
			c.API(func(k *kube.Cluster) { err = k.Delete(kind, m.GetNamespace(), m.GetName()) })
			// An object may already have been deleted together with its owner.
			if err != nil && !apierrors.IsNotFound(err) {
				return fmt.Errorf("%s %s/%s: %w", kind, m.GetNamespace(), m.GetName(), err)
			}
		}
	}
	return nil
}
