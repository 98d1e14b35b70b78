// Package addons stands in for the programs that a chart expects in a cluster, and that cannot run on simulated nodes:
// the servers behind webhooks and APIServices, and a provisioner of volumes. It works on the real API server only.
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

// Options choose the add-ons.
type Options struct {
	// Webhooks makes the API server pass over webhooks and APIServices that are behind Services.
	Webhooks bool
	// Volumes adds a default StorageClass, and binds claims.
	Volumes bool
	// ControllerManager says whether kube-controller-manager runs.
	ControllerManager bool
	// Simulates reports whether the command of a Pod with these annotations is run.
	Simulates func(pod *corev1.PodSpec, annotations map[string]string) bool
	Warn      func(format string, args ...any)
}

// Addons are the controllers of one cluster.
type Addons struct {
	client  dynamic.Interface
	o       Options
	running sync.WaitGroup
	// created are the objects that Start has created, and policy the one among them that Ready waits for.
	created []reference
	policy  *reference
	// converting are the CustomResourceDefinitions that had a conversion webhook before Start. They may have objects,
	// which would be stored unconverted if the webhook were removed.
	converting map[types.UID]bool
}

type reference struct {
	resource schema.GroupVersionResource
	name     string
}

type object = *unstructured.Unstructured

// manager is the field manager of all writes.
const manager = "towtank-serve"

// New returns add-ons that do nothing until Start.
func New(client dynamic.Interface, o Options) *Addons { return &Addons{client: client, o: o} }

// Start starts the controllers, which run until life ends.
func (a *Addons) Start(ctx, lifetime context.Context) error {
	a.control(lifetime, jobs, a.warnOfTest, nil)
	if a.o.Webhooks {
		if err := a.startWebhooks(ctx, lifetime); err != nil {
			return fmt.Errorf("passing over webhooks: %w", err)
		}
	}
	if a.o.Volumes {
		if err := a.startVolumes(ctx, lifetime); err != nil {
			return fmt.Errorf("creating the default StorageClass: %w", err)
		}
	}
	return nil
}

var jobs = schema.GroupVersionResource{Group: "batch", Version: "v1", Resource: "jobs"}

// warnOfTest reports a Job of helm test whose Pod succeeds without running. That Pod does not have the annotation.
func (a *Addons) warnOfTest(_ context.Context, job object) error {
	if !strings.Contains(job.GetAnnotations()["helm.sh/hook"], "test") {
		return nil
	}
	var pod corev1.PodTemplateSpec
	template := part(job.Object, "spec", "template")
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(template, &pod); err != nil {
		return err
	}
	if !a.o.Simulates(&pod.Spec, pod.Annotations) {
		a.o.Warn("Test Job %s/%s tests nothing on a simulated node: its command is not simulated.", job.GetNamespace(),
			job.GetName())
	}
	return nil
}

// Wait returns when the controllers have stopped.
func (a *Addons) Wait() { a.running.Wait() }

// Undo deletes what Start has created, and restores the webhooks and APIServices. Call it after Wait.
func (a *Addons) Undo(ctx context.Context) error {
	var errs []error
	for _, r := range a.created {
		errs = append(errs, a.remove(ctx, r))
	}
	if a.o.Webhooks {
		errs = append(errs, a.restoreCallers(ctx))
	}
	return errors.Join(errs...)
}

// create creates an object without a namespace, unless it exists.
func (a *Addons) create(ctx context.Context, resource schema.GroupVersionResource, o object) error {
	_, err := a.client.Resource(resource).Create(ctx, o, metav1.CreateOptions{FieldManager: manager})
	if apierrors.IsAlreadyExists(err) {
		return nil
	}
	return err
}

func (a *Addons) remove(ctx context.Context, r reference) error {
	return ignoreNotFound(a.client.Resource(r.resource).Delete(ctx, r.name, metav1.DeleteOptions{}))
}

func (a *Addons) update(ctx context.Context, resource schema.GroupVersionResource, o object, sub ...string) (
	object, error,
) {
	return a.client.Resource(resource).Namespace(o.GetNamespace()).
		Update(ctx, o, metav1.UpdateOptions{FieldManager: manager}, sub...)
}

func ignoreNotFound(err error) error {
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

// errLater is returned by a controller that waits for another object. It is retried without a warning.
var errLater = errors.New("waiting for another object")

// control calls reconcile with a copy of each object of a resource whenever the object changes, and again after an
// error. For a deleted object it calls deleted, if that is not nil. The result reconciles all objects again.
func (a *Addons) control(lifetime context.Context, resource schema.GroupVersionResource,
	reconcile func(context.Context, object) error, deleted func(ctx context.Context, key string) error,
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
		if deleted == nil {
			return nil
		}
		return deleted(ctx, key)
	}
	context.AfterFunc(lifetime, queue.ShutDown)
	a.running.Go(func() { informer.RunWithContext(lifetime) })
	a.running.Go(func() {
		for key, shutDown := queue.Get(); !shutDown; key, shutDown = queue.Get() {
			if err := work(key); err == nil || lifetime.Err() != nil {
				queue.Forget(key)
			} else {
				if queue.NumRequeues(key) == quietRetries && !errors.Is(err, errLater) {
					a.o.Warn("%s %s: %v", resource.Resource, key, err)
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

// fields is a part of an object.
type fields = map[string]any

func newObject(resource schema.GroupVersionResource, kind, name string, content fields) object {
	o := &unstructured.Unstructured{Object: content}
	o.SetGroupVersionKind(resource.GroupVersion().WithKind(kind))
	o.SetName(name)
	return o
}

// part returns nested fields without copying them, nil if they are absent.
func part(f fields, path ...string) fields {
	value, _, _ := unstructured.NestedFieldNoCopy(f, path...)
	found, _ := value.(fields)
	return found
}

func text(f fields, path ...string) string {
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
