// Package addons replaces programs that Helm charts expect in a cluster, but that cannot run on simulated nodes. It
// bypasses webhooks and APIServices, whose servers do not run, and provisions simulated volumes. It uses only the real
// API server, not the simulator. Begin reading at Addons.Start.
package addons

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/workqueue"
)

// Options selects and configures the add-ons.
type Options struct {
	// Webhooks makes the API server bypass the webhooks and APIServices that are backed by Services.
	Webhooks bool
	// Volumes adds a default StorageClass, and binds PersistentVolumeClaims to simulated volumes.
	Volumes bool
	// ControllerManager is set if kube-controller-manager runs in the cluster.
	ControllerManager bool
	// Simulates reports whether the simulator runs the command of a Pod with this spec and these annotations.
	Simulates func(pod *corev1.PodSpec, annotations map[string]string) bool
	Warn      func(format string, args ...any)
}

// Addons runs controllers that stand in for cluster add-ons that cannot run on simulated nodes. They bypass webhooks
// and APIServices, and provision simulated volumes.
type Addons struct {
	client  dynamic.Interface
	options Options
	running sync.WaitGroup
	// created lists the objects that Start has created and Undo deletes. policy is the MutatingAdmissionPolicy among
	// them, which Ready waits for, or nil.
	created []objectRef
	policy  *objectRef
	// preexistingConversions holds the UIDs of the CustomResourceDefinitions that had a conversion webhook before
	// Start. Their webhooks stay, because existing objects would otherwise be stored unconverted.
	preexistingConversions map[types.UID]bool
}

type objectRef struct {
	resource schema.GroupVersionResource
	name     string
}

type object = *unstructured.Unstructured

// fieldManager is the field manager name under which this package creates and updates objects.
const fieldManager = "towtank-serve"

// New returns the controllers that stand in for cluster add-ons, configured by the options o. They use the given client
// to reach the API server, and do nothing until Start is called.
func New(client dynamic.Interface, o Options) *Addons { return &Addons{client: client, options: o} }

// Start starts the add-on controllers, which run until the context lifetime is done. The context ctx applies only to
// the requests that Start itself makes.
func (a *Addons) Start(ctx, lifetime context.Context) error {
	a.startController(lifetime, jobs, a.warnIfTestNotSimulated, nil)
	if a.options.Webhooks {
		if err := a.startWebhooks(ctx, lifetime); err != nil {
			return fmt.Errorf("passing over webhooks: %w", err)
		}
	}
	if a.options.Volumes {
		if err := a.startVolumes(ctx, lifetime); err != nil {
			return fmt.Errorf("creating the default StorageClass: %w", err)
		}
	}
	return nil
}

var jobs = schema.GroupVersionResource{Group: "batch", Version: "v1", Resource: "jobs"}

// warnIfTestNotSimulated warns if job is a Helm test Job whose command the simulator cannot run. The Pod of such a Job
// succeeds without testing anything. The check looks at the Job, because its Pod lacks the helm.sh/hook annotation.
func (a *Addons) warnIfTestNotSimulated(_ context.Context, job object) error {
	if !strings.Contains(job.GetAnnotations()["helm.sh/hook"], "test") {
		return nil
	}
	var pod corev1.PodTemplateSpec
	template := nestedMap(job.Object, "spec", "template")
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(template, &pod); err != nil {
		return err
	}
	if !a.options.Simulates(&pod.Spec, pod.Annotations) {
		a.options.Warn("Test Job %s/%s tests nothing on a simulated node: its command is not simulated.",
			job.GetNamespace(), job.GetName())
	}
	return nil
}

// Wait blocks until the controllers have stopped.
func (a *Addons) Wait() { a.running.Wait() }

// Undo deletes the objects that Start has created, and restores the webhooks and APIServices. Call it after Wait.
func (a *Addons) Undo(ctx context.Context) error {
	var errs []error
	for _, r := range a.created {
		errs = append(errs, a.remove(ctx, r))
	}
	if a.options.Webhooks {
		errs = append(errs, a.restoreCallers(ctx))
	}
	return errors.Join(errs...)
}

// create creates a cluster-scoped object, unless it already exists.
func (a *Addons) create(ctx context.Context, resource schema.GroupVersionResource, o object) error {
	_, err := a.client.Resource(resource).Create(ctx, o, metav1.CreateOptions{FieldManager: fieldManager})
	if apierrors.IsAlreadyExists(err) {
		return nil
	}
	return err
}

func (a *Addons) remove(ctx context.Context, r objectRef) error {
	return ignoreNotFound(a.client.Resource(r.resource).Delete(ctx, r.name, metav1.DeleteOptions{}))
}

func (a *Addons) update(ctx context.Context, resource schema.GroupVersionResource, o object, sub ...string) (
	object, error,
) {
	return a.client.Resource(resource).Namespace(o.GetNamespace()).
		Update(ctx, o, metav1.UpdateOptions{FieldManager: fieldManager}, sub...)
}

func ignoreNotFound(err error) error {
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

// errRetryLater is returned by a controller that waits for another object. The reconcile is retried without a warning.
var errRetryLater = errors.New("waiting for another object")

// startController watches an API resource until the context lifetime is done. It calls the function reconcile with a
// copy of each object that is added or changed. It calls onDelete, which may be nil, with the key of each deleted
// object. Failed calls are retried with backoff.
//
// The returned function queues all objects for another reconcile.
func (a *Addons) startController(lifetime context.Context, resource schema.GroupVersionResource,
	reconcile func(context.Context, object) error, onDelete func(ctx context.Context, key string) error,
) (resync func()) {
	const quietRetries = 5 // conflicts are normal, so the first errors are not printed
	queue := workqueue.NewTypedRateLimitingQueue(
		workqueue.NewTypedItemExponentialFailureRateLimiter[string](20*time.Millisecond, 2*time.Second))
	enqueue := func(o any) {
		if key, err := cache.DeletionHandlingMetaNamespaceKeyFunc(o); err == nil {
			queue.Add(key)
		}
	}
	client := a.client.Resource(resource)
	store, informer := cache.NewInformerWithOptions(cache.InformerOptions{
		ObjectType: &unstructured.Unstructured{},
		ListerWatcher: &cache.ListWatch{
			ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
				return client.List(ctx, o)
			},
			WatchFuncWithContext: client.Watch,
		},
		Handler: cache.ResourceEventHandlerFuncs{AddFunc: enqueue, DeleteFunc: enqueue,
			UpdateFunc: func(_, o any) { enqueue(o) }},
	})
	work := func(key string) error {
		ctx, cancel := context.WithTimeout(lifetime, 10*time.Second)
		defer cancel()
		if o, exists, _ := store.GetByKey(key); exists { // a store in memory returns no errors
			return ignoreNotFound(reconcile(ctx, o.(object).DeepCopy()))
		}
		if onDelete == nil {
			return nil
		}
		return onDelete(ctx, key)
	}
	context.AfterFunc(lifetime, queue.ShutDown)
	a.running.Go(func() { informer.RunWithContext(lifetime) })
	a.running.Go(func() {
		for key, shutDown := queue.Get(); !shutDown; key, shutDown = queue.Get() {
			if err := work(key); err == nil || lifetime.Err() != nil {
				queue.Forget(key)
			} else {
				if queue.NumRequeues(key) == quietRetries && !errors.Is(err, errRetryLater) {
					a.options.Warn("%s %s: %v", resource.Resource, key, err)
				}
				queue.AddRateLimited(key)
			}
			queue.Done(key)
		}
	})
	return func() {
		for _, key := range store.ListKeys() {
			queue.Add(key)
		}
	}
}

// fields is an unstructured object, or a nested map in one.
type fields = map[string]any

func newObject(resource schema.GroupVersionResource, kind, name string, content fields) object {
	o := &unstructured.Unstructured{Object: content}
	o.SetGroupVersionKind(resource.GroupVersion().WithKind(kind))
	o.SetName(name)
	return o
}

// nestedMap returns the map at path in f without copying it, or nil if there is none.
func nestedMap(f fields, path ...string) fields {
	value, _, _ := unstructured.NestedFieldNoCopy(f, path...)
	found, _ := value.(fields)
	return found
}

func nestedString(f fields, path ...string) string {
	value, _, _ := unstructured.NestedString(f, path...)
	return value
}

// annotate sets an annotation, or removes it if the value is empty.
func annotate(o object, key, value string) {
	annotations := o.GetAnnotations()
	if annotations == nil {
		annotations = map[string]string{}
	}
	annotations[key] = value
	if value == "" {
		delete(annotations, key)
	}
	o.SetAnnotations(annotations)
}
