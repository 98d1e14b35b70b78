package addons

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/util/retry"
)

// bypassMarker marks the objects that this package has changed so that the API server does not call their Service. It
// is the name of:
//   - the match condition that disables a webhook;
//   - the annotation that saves the fields removed from a CustomResourceDefinition or an APIService;
//   - the finalizer on such an APIService.
const bypassMarker = "towtank.io/passed-over"

var (
	admission  = schema.GroupVersion{Group: "admissionregistration.k8s.io", Version: "v1"}
	validating = admission.WithResource("validatingwebhookconfigurations")
	mutating   = admission.WithResource("mutatingwebhookconfigurations")
	services   = schema.GroupVersionResource{Version: "v1", Resource: "services"}
	crds       = schema.GroupVersionResource{Group: "apiextensions.k8s.io", Version: "v1",
		Resource: "customresourcedefinitions"}
	apiServices = schema.GroupVersionResource{Group: "apiregistration.k8s.io", Version: "v1", Resource: "apiservices"}
)

// serviceCaller describes a resource, such as webhook configurations, whose objects make the API server call a Service.
type serviceCaller struct {
	resource schema.GroupVersionResource
	// adjust changes o in place, so that the API server bypasses the Services for which skip returns true, and calls
	// all others.
	adjust func(o object, skip func(service fields) bool)
	// effect tells the user, in a warning, the consequence of bypassing an object.
	effect string
}

var serviceCallers = []serviceCaller{
	{validating, adjustWebhooks, "Requests are admitted without it."},
	{mutating, adjustWebhooks, "Requests are admitted unchanged."},
	{crds, withoutFields([]string{"conversion", "webhook", "clientConfig", "service"}, "conversion"),
		"A conversion changes only the apiVersion."},
	{apiServices, adjustAPIService, "Its resources do not exist."},
}

func adjustAPIService(o object, skip func(service fields) bool) {
	withoutFields([]string{"service"}, "service", "caBundle", "insecureSkipTLSVerify")(o, skip)
	setFinalizer(o, o.GetAnnotations()[bypassMarker] != "")
}

func setFinalizer(o object, wanted bool) {
	all := o.GetFinalizers()
	switch at := slices.Index(all, bypassMarker); {
	case wanted && at < 0:
		o.SetFinalizers(append(all, bypassMarker))
	case !wanted && at >= 0 && len(all) == 1:
		o.SetFinalizers(nil)
	case !wanted && at >= 0:
		o.SetFinalizers(slices.Delete(all, at, at+1))
	}
}

// AsWritten restores an APIService, in place, to the form in which the user wrote it. It puts back the fields that this
// package removed to keep the API server from calling the Service. Objects of other kinds are left unchanged.
func AsWritten(o *unstructured.Unstructured) {
	for _, c := range serviceCallers {
		if c.resource == apiServices && o.GetKind() == "APIService" {
			c.adjust(o, func(fields) bool { return false })
		}
	}
}

func adjustWebhooks(o object, skip func(service fields) bool) {
	webhooks, _ := o.Object["webhooks"].([]any)
	for _, w := range webhooks {
		webhook := w.(fields)
		conditions, _ := webhook["matchConditions"].([]any)
		at := slices.IndexFunc(conditions, func(c any) bool { return c.(fields)["name"] == bypassMarker })
		service := nestedMap(webhook, "clientConfig", "service")
		switch skipped := service != nil && skip(service); {
		case skipped && at < 0:
			webhook["matchConditions"] = append(conditions, fields{"name": bypassMarker, "expression": "false"})
		case !skipped && at >= 0:
			webhook["matchConditions"] = slices.Delete(conditions, at, at+1)
		}
	}
}

// withoutFields returns a function that keeps the API server from calling the Service that an object refers to. The
// parameter servicePath is the path of the Service reference within the object's spec, and names lists the spec fields
// to remove.
//
// The returned function is a value for serviceCaller.adjust. If its callback returns true for the Service, it moves
// these fields into an annotation. Otherwise, it moves them back.
func withoutFields(servicePath []string, names ...string) func(object, func(fields) bool) {
	return func(o object, skip func(service fields) bool) {
		spec := nestedMap(o.Object, "spec")
		if spec == nil {
			return
		}
		saved := fields{}
		if service := nestedMap(spec, servicePath...); service != nil {
			if !skip(service) {
				annotate(o, bypassMarker, "")
				return
			}
			for _, name := range names {
				if value, set := spec[name]; set {
					saved[name] = value
					delete(spec, name)
				}
			}
			data, _ := json.Marshal(saved) // it was decoded from JSON
			annotate(o, bypassMarker, string(data))
			return
		}
		if json.Unmarshal([]byte(o.GetAnnotations()[bypassMarker]), &saved) != nil {
			return
		}
		// The user may have replaced the Service with a URL.
		if nestedMap(spec, names[0], "webhook") != nil {
			annotate(o, bypassMarker, "")
		} else if !skip(nestedMap(saved, servicePath...)) {
			maps.Copy(spec, saved)
			annotate(o, bypassMarker, "")
		}
	}
}

func (a *Addons) startWebhooks(ctx, lifetime context.Context) error {
	existing, err := a.client.Resource(crds).List(ctx, metav1.ListOptions{})
	if ignoreNotFound(err) != nil {
		return err
	}
	a.preexistingConversions = map[types.UID]bool{}
	for i := 0; err == nil && i < len(existing.Items); i++ {
		o := &existing.Items[i]
		if nestedMap(o.Object, "spec", "conversion", "webhook", "clientConfig", "service") != nil {
			a.preexistingConversions[o.GetUID()] = true
			const format = "CustomResourceDefinition %s keeps its conversion webhook, because it may have objects. " +
				"The API server dials the webhook's Service."
			a.options.Warn(format, o.GetName())
		}
	}
	var resyncs []func()
	for _, c := range serviceCallers {
		var deleted func(context.Context, string) error
		if c.resource == apiServices {
			deleted = a.removePlaceholder
		}
		reconcile := func(ctx context.Context, o object) error { return a.bypass(ctx, c, o) }
		resyncs = append(resyncs, a.startController(lifetime, c.resource, reconcile, deleted))
	}
	a.watchExternalNames(lifetime, resyncs)
	return a.createPolicy(ctx)
}

// watchExternalNames calls each function in resyncs whenever an ExternalName Service is created or deleted, or a
// Service changes its type to or from ExternalName. The watch runs in the background until the context lifetime is
// done.
func (a *Addons) watchExternalNames(lifetime context.Context, resyncs []func()) {
	external := map[string]bool{}
	set := func(key string, isExternal bool) error {
		if external[key] == isExternal {
			return nil
		}
		delete(external, key)
		if isExternal {
			external[key] = true
		}
		for _, reconcile := range resyncs {
			reconcile()
		}
		return nil
	}
	a.startController(lifetime, services, func(_ context.Context, o object) error {
		return set(o.GetNamespace()+"/"+o.GetName(), nestedString(o.Object, "spec", "type") == "ExternalName")
	}, func(_ context.Context, key string) error { return set(key, false) })
}

// isSimulatedService reports whether a Service reference leads to simulated Pods, where no server runs. It returns
// false for default/kubernetes and for ExternalName Services, because they lead to real hosts. It returns true for
// every other Service, even one that does not exist.
func (a *Addons) isSimulatedService(ctx context.Context, service fields) (bool, error) {
	namespace := nestedString(service, "namespace")
	name := nestedString(service, "name")
	if namespace == metav1.NamespaceDefault && name == "kubernetes" {
		return false, nil
	}
	o, err := a.client.Resource(services).Namespace(namespace).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return true, ignoreNotFound(err)
	}
	return nestedString(o.Object, "spec", "type") != "ExternalName", nil
}

// bypass updates the object o so that the API server does not call a Service whose Pods are simulated, because no
// server runs in such Pods. The object is a webhook configuration, a CustomResourceDefinition or an APIService. The
// parameter c gives its API resource, and the function that changes such objects.
func (a *Addons) bypass(ctx context.Context, c serviceCaller, o object) (err error) {
	if a.preexistingConversions[o.GetUID()] {
		return nil
	}
	if c.resource == apiServices && o.GetDeletionTimestamp() != nil {
		return a.finalize(ctx, o)
	}
	// If an APIService without the finalizer is deleted, the API server at once registers its own APIService for the
	// placeholder's group. This can happen so quickly that the controller never sees the deletion.
	if c.resource == apiServices && o.GetLabels()["kube-aggregator.kubernetes.io/automanaged"] == "true" {
		return a.removePlaceholder(ctx, o.GetName())
	}
	adjusted := o.DeepCopy()
	skipped := ""
	c.adjust(adjusted, func(service fields) bool {
		simulated, failed := a.isSimulatedService(ctx, service)
		err = errors.Join(err, failed)
		if simulated {
			skipped = nestedString(service, "namespace") + "/" + nestedString(service, "name")
		}
		return simulated
	})
	if err == nil {
		err = a.save(ctx, c, o, adjusted)
	}
	if err != nil || skipped == "" {
		return err
	}
	a.options.Warn("Passing over %s %s: no server runs behind Service %s. %s",
		o.GetKind(), o.GetName(), skipped, c.effect)
	if c.resource == apiServices {
		return a.addPlaceholder(ctx, o)
	}
	return nil
}

// save updates the object o in the API server to the version adjusted, if the two differ. The parameter c gives the
// object's API resource.
//
// save then removes this package's entry from the object's managedFields. If the entry stayed, the next server-side
// apply, such as a helm upgrade, would fail with a conflict. The entry is kept if it is the only one, or if the object
// is a dummy CustomResourceDefinition that addPlaceholder created.
func (a *Addons) save(ctx context.Context, c serviceCaller, o, adjusted object) (err error) {
	if !reflect.DeepEqual(o.Object, adjusted.Object) {
		if o, err = a.update(ctx, c.resource, adjusted); err != nil {
			return err
		}
	}
	owners := o.GetManagedFields()
	others := slices.DeleteFunc(slices.Clone(owners), func(e metav1.ManagedFieldsEntry) bool {
		return e.Manager == fieldManager
	})
	if len(others) > 0 && len(others) < len(owners) && o.GetLabels()[bypassMarker] == "" {
		o.SetManagedFields(others)
		_, err = a.update(ctx, c.resource, o)
	}
	return err
}

func (a *Addons) restoreCallers(ctx context.Context) error {
	var errs []error
	for _, c := range serviceCallers {
		list, err := a.client.Resource(c.resource).List(ctx, metav1.ListOptions{})
		if err != nil {
			errs = append(errs, ignoreNotFound(err))
			continue
		}
		for i := range list.Items {
			o := &list.Items[i]
			err := ignoreNotFound(a.restore(ctx, c, o)) // removing the finalizer completes a pending deletion
			if err == nil && c.resource == apiServices && o.GetAnnotations()[bypassMarker] != "" {
				err = a.removePlaceholder(ctx, o.GetName())
			}
			if err != nil {
				errs = append(errs, fmt.Errorf("restoring %s %s: %w", o.GetKind(), o.GetName(), err))
			}
		}
	}
	return errors.Join(errs...)
}

// restore undoes this package's changes to the object o, so that the API server calls the object's Services again. The
// parameter c gives the object's API resource, and the function that changes such objects.
//
// restore retries on conflicts. They are common, because the API server writes the status of an APIService as soon as
// its Service reference is restored.
func (a *Addons) restore(ctx context.Context, c serviceCaller, o object) error {
	return retry.RetryOnConflict(retry.DefaultBackoff, func() error {
		restored := o.DeepCopy()
		c.adjust(restored, func(fields) bool { return false })
		err := a.save(ctx, c, o, restored)
		if !apierrors.IsConflict(err) {
			return err
		}
		current, failed := a.client.Resource(c.resource).Get(ctx, o.GetName(), metav1.GetOptions{})
		o = current
		return cmp.Or(failed, err)
	})
}

// addPlaceholder creates a dummy CustomResourceDefinition in the group and version of an APIService whose Service
// reference this package has removed. API discovery fails if that group and version have no resource. kubectl would
// then print errors, and Namespaces could not be deleted.
func (a *Addons) addPlaceholder(ctx context.Context, apiService object) error {
	version, group, _ := strings.Cut(apiService.GetName(), ".")
	o := newObject(crds, "CustomResourceDefinition", placeholderOf(apiService.GetName()), fields{"spec": fields{
		"group": group, "scope": "Cluster",
		"names": fields{"plural": "placeholders-" + version, "kind": "Placeholder" + version},
		"versions": []any{fields{"name": version, "served": true, "storage": true,
			"schema": fields{"openAPIV3Schema": fields{"type": "object"}}}},
	}})
	o.SetLabels(map[string]string{bypassMarker: "placeholder"})
	annotate(o, "api-approved.kubernetes.io", "unapproved, a placeholder of the simulator")
	return a.create(ctx, crds, o)
}

func (a *Addons) removePlaceholder(ctx context.Context, apiService string) error {
	err := a.remove(ctx, objectRef{crds, placeholderOf(apiService)})
	if apierrors.IsBadRequest(err) { // the name is not of the form VERSION.GROUP
		return nil
	}
	return err
}

// finalize handles an APIService that is being deleted. It deletes the dummy CustomResourceDefinition that
// addPlaceholder created, and removes this package's finalizer once that definition is gone.
//
// If the definition outlived the APIService, the API server would create a new APIService with the same name for it.
// helm uninstall --wait would then report that the APIService still exists.
func (a *Addons) finalize(ctx context.Context, apiService object) error {
	if !slices.Contains(apiService.GetFinalizers(), bypassMarker) {
		return nil
	}
	err := a.remove(ctx, objectRef{crds, placeholderOf(apiService.GetName())})
	if err != nil {
		return err
	}
	_, err = a.client.Resource(crds).Get(ctx, placeholderOf(apiService.GetName()), metav1.GetOptions{})
	if !apierrors.IsNotFound(err) {
		return cmp.Or(err, errRetryLater)
	}
	released := apiService.DeepCopy()
	setFinalizer(released, false)
	_, err = a.update(ctx, apiServices, released)
	return ignoreNotFound(err)
}

func placeholderOf(apiService string) string { return "placeholders-" + apiService }
