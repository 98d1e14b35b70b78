package node

import (
	"fmt"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/internal/invariant"
	"towtank/sim/kube"
)

// Ender is what a backend does at the end of a file.
type Ender interface {
	// EndFaults ends what a scenario did to the machinery, has everybody run, and lets them find one another.
	EndFaults() error
	Settle() error
	// Last checks everything once more, before all is deleted.
	Last() []invariant.Result
	// RemoveContainers takes down those that go with no Pod.
	RemoveContainers()
	// Empty says what is left on the nodes.
	Empty() []invariant.Result
}

// End ends a file (invariant 6): faults end, everything is deleted, and nothing may be left, unless keep is set.
func End(c invariant.Cluster, e Ender, keep bool) []invariant.Result {
	fail := func(what string, err error) []invariant.Result {
		return []invariant.Result{{ID: 6, Detail: what + ": " + err.Error()}}
	}
	if keep {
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

// deletedKinds are the kinds that End deletes, owners before what they own.
var deletedKinds = []kube.Kind{
	kube.KindDeployment, kube.KindReplicaSet, kube.KindStatefulSet, kube.KindDaemonSet, kube.KindJob, kube.KindPod,
	kube.KindService, kube.KindEndpoints, kube.KindEndpointSlice, kube.KindEgress, kube.KindExternalIPPool,
	kube.KindIPPool, kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy, kube.KindServiceCIDR, kube.KindNamespace,
}

// builtinNamespaces are the Namespaces that every cluster has.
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
			// What went with its owner is gone already.
			if err != nil && !apierrors.IsNotFound(err) {
				return fmt.Errorf("%s %s/%s: %w", kind, m.GetNamespace(), m.GetName(), err)
			}
		}
	}
	return nil
}
