package tank

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/restmapper"

	"towtank/internal/serve/join"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// remoteAPI holds the simulated nodes and the API clients of a Tank that has joined a real API server.
type remoteAPI struct {
	nodes   *join.Nodes
	objects dynamic.Interface
	mapper  *restmapper.DeferredDiscoveryRESTMapper
}

// change applies the objects in manifest m to the real API server, or deletes them if verb is "delete". It then waits
// until the simulated nodes have seen the change.
func (r *remoteAPI) change(verb string, m lang.Manifest) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	list, err := kube.ReadManifests(m.Data, m.Name)
	if len(list) == 0 && err == nil {
		return fmt.Errorf("%s has no objects", m.Name)
	}
	do := r.apply
	if verb == "delete" {
		do = r.delete
		slices.Reverse(list)
	}
	for _, item := range list {
		o := &unstructured.Unstructured{Object: item.Fields}
		client, itemErr := r.clientFor(ctx, o)
		if itemErr == nil {
			itemErr = do(ctx, client, o)
		}
		if itemErr != nil {
			itemErr = fmt.Errorf("%s:%d: %s %s: %w", m.Name, item.Line(""), o.GetKind(), o.GetName(), itemErr)
			err = errors.Join(err, itemErr)
		}
	}
	return errors.Join(err, r.nodes.Sync(ctx))
}

// clientFor returns the dynamic client for the kind and namespace of object o. It also changes o: it clears the
// namespace of a cluster-scoped object, and sets a missing namespace of any other object to "default".
func (r *remoteAPI) clientFor(ctx context.Context, o *unstructured.Unstructured) (dynamic.ResourceInterface, error) {
	var mapping *meta.RESTMapping
	var err error
	// The kind's CRD may have just been created, so retry. After a timeout, err has the last failure.
	const interval, limit = 100 * time.Millisecond, 5 * time.Second
	_ = wait.PollUntilContextTimeout(ctx, interval, limit, true, func(context.Context) (bool, error) {
		kind := o.GroupVersionKind()
		if mapping, err = r.mapper.RESTMapping(kind.GroupKind(), kind.Version); err != nil {
			r.mapper.Reset()
		}
		return err == nil, nil
	})
	if err != nil {
		return nil, err
	}
	if mapping.Scope.Name() == meta.RESTScopeNameRoot {
		o.SetNamespace("")
	} else if o.GetNamespace() == "" {
		o.SetNamespace(metav1.NamespaceDefault)
	}
	return r.objects.Resource(mapping.Resource).Namespace(o.GetNamespace()), nil
}

func (r *remoteAPI) apply(ctx context.Context, client dynamic.ResourceInterface, o *unstructured.Unstructured) error {
	options := metav1.ApplyOptions{FieldManager: "tank", Force: true}
	if _, err := client.Apply(ctx, o.GetName(), o, options); err != nil {
		return err
	}
	if isEmpty(o.Object["status"]) || !kube.Kind(o.GetKind()).HasStatus() {
		return nil
	}
	_, err := client.ApplyStatus(ctx, o.GetName(), o, options)
	return err
}

// isEmpty reports whether value contains only zero values, like the status of a typed object that the test did not fill
// in.
func isEmpty(value any) bool {
	fields, isMap := value.(map[string]any)
	for _, field := range fields {
		if !isEmpty(field) {
			return false
		}
	}
	return isMap || value == nil || strings.Trim(fmt.Sprint(value), "0") == ""
}

func (r *remoteAPI) delete(ctx context.Context, client dynamic.ResourceInterface, o *unstructured.Unstructured) error {
	background := metav1.DeletePropagationBackground // by default, deleting a Job orphans its Pods
	return client.Delete(ctx, o.GetName(), metav1.DeleteOptions{PropagationPolicy: &background})
}

// patch applies a JSON merge patch through the real API server, and waits until the simulated nodes have seen the
// change. The scenario command patch cannot be used for this: if a controller manager is running, the simulator has no
// copy of workloads such as Deployments.
func (r *remoteAPI) patch(kindName, key, patch string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	kind, err := kube.KindNamed(kindName)
	if err != nil {
		return err
	}
	namespace, name, named := strings.Cut(key, "/")
	if !named {
		namespace = metav1.NamespaceDefault
		name = key
	}
	o := &unstructured.Unstructured{}
	o.SetAPIVersion(kind.APIVersion())
	o.SetKind(string(kind))
	o.SetNamespace(namespace)
	client, err := r.clientFor(ctx, o)
	if err != nil {
		return err
	}
	_, err = client.Patch(ctx, name, types.MergePatchType, []byte(patch), metav1.PatchOptions{})
	return errors.Join(err, r.nodes.Sync(ctx))
}
