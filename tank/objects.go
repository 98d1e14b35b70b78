package tank

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"

	autoscalingv1 "k8s.io/api/autoscaling/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/testing"
	"sigs.k8s.io/yaml"

	crd "towtank/agent/apis/crd/v1beta1"
	crdfake "towtank/agent/apis/crd/v1beta1/clientset/fake"
	"towtank/lib/dedent"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
	"towtank/sim/kube/reactors"
)

// Apply creates or updates objects, as kubectl apply does. It fails the test if the API server rejects one. Each
// argument is one of these:
//
//   - a pointer to a typed object, such as *corev1.Service;
//   - YAML or JSON manifests, as a string or []byte;
//   - the path of a file, a directory, a kustomization or a Helm chart.
//
// In a cluster from [Start], Apply creates missing Namespaces, and starts the Pods of custom resources that have a Pod
// template. It ignores other custom resources. The policies of other network plugins are not enforced, so matchers fail
// for the connections that they may affect.
//
// Towtank's plugin ignores AdminNetworkPolicies and the BaselineAdminNetworkPolicy. In a cluster from Start, Apply
// converts them to ClusterNetworkPolicies, which are enforced, and logs a warning. Such a test shows what a plugin that
// supports them would do, not what Towtank does in a real cluster.
//
// A test that is built with -tags towtank_no_kustomize links faster, but needs the go command and its module to render
// a kustomization.
func (k *Tank) Apply(objects ...any) *Tank {
	k.t.Helper()
	return k.changeObjects("apply", objects)
}

// Delete deletes objects. It takes the same arguments as [Tank.Apply].
func (k *Tank) Delete(objects ...any) *Tank {
	k.t.Helper()
	return k.changeObjects("delete", objects)
}

// Patch applies a JSON merge patch to an object. The kind is written as for kubectl, and the name as NAMESPACE/NAME or
// NAME.
//
//	k.Patch("service", "default/web", `{"spec":{"type":"NodePort"}}`)
func (k *Tank) Patch(kind, name, patch string) *Tank {
	k.t.Helper()
	var line bytes.Buffer
	if err := json.Compact(&line, []byte(patch)); err != nil {
		k.t.Fatalf("patching %s %s: %v", kind, name, err)
	}
	if k.remote == nil {
		return k.Do("patch " + kind + " " + name + " " + line.String())
	}
	if err := k.remote.patch(kind, name, patch); err != nil {
		k.t.Fatalf("patching %s %s: %v", kind, name, err)
	}
	return k
}

// changeObjects implements Apply and Delete. verb is "apply" or "delete".
func (k *Tank) changeObjects(verb string, objects []any) *Tank {
	k.t.Helper()
	for _, o := range objects {
		data, err := toManifest(o)
		if err != nil {
			k.t.Fatalf("%s: %v", verb, err)
		}
		if k.remote == nil {
			data = k.adaptManifest(verb, data)
			if data == nil {
				continue
			}
		}
		k.lock.Lock()
		name := k.embedManifest(data)
		k.lock.Unlock()
		if k.remote == nil {
			k.mustRunStep(verb + " " + name)
		} else if err := k.remote.change(verb, lang.Manifest{Name: name, Data: data}); err != nil {
			k.t.Fatalf("%s: %v", verb, err)
		}
	}
	return k
}

// embedManifest adds the manifest data to the test's recorded scenario as an embedded file, and returns the file's
// name. If an identical file exists, it returns that file's name instead. The caller must hold k.lock.
func (k *Tank) embedManifest(data []byte) string {
	for _, m := range k.file.Files {
		if bytes.Equal(m.Data, data) {
			return m.Name
		}
	}
	name := fmt.Sprintf("%d.yaml", len(k.file.Files)+1)
	k.file.Files = append(k.file.Files, lang.Manifest{Name: name, Data: data})
	return name
}

// toManifest converts an argument of Apply or Delete to manifest text.
func toManifest(o any) ([]byte, error) {
	switch o := o.(type) {
	case string:
		if isPath(o) {
			data, err := readManifests(o)
			if err != nil {
				return nil, err
			}
			return toManifest(data)
		}
		if strings.HasPrefix(strings.TrimLeft(o, "\r\n"), "\t") { // indented with tabs, as in a Go string literal
			return toManifest(dedent.Tabs([]byte(o)))
		}
		return toManifest([]byte(o))
	case []byte:
		return append(bytes.Clone(bytes.Trim(o, "\r\n")), '\n'), nil
	case runtime.Object:
		fields, err := fieldsOf(o)
		if err != nil {
			return nil, err
		}
		return yaml.Marshal(fields)
	}
	return nil, fmt.Errorf("found %T, allowed: a pointer to a Kubernetes object, or YAML as a string or []byte", o)
}

// fieldsOf converts o to the fields of a manifest. It adds a missing kind and apiVersion, and removes the metadata that
// the API server sets.
func fieldsOf(o runtime.Object) (map[string]any, error) {
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(o.DeepCopyObject())
	if err != nil {
		return nil, err
	}
	if fields["kind"] == nil {
		kind, err := kube.KindNamed(reflect.TypeOf(o).Elem().Name())
		if err != nil {
			return nil, err
		}
		fields["apiVersion"] = kind.APIVersion()
		fields["kind"] = string(kind)
	}
	metadata, _ := fields["metadata"].(map[string]any)
	for _, field := range []string{"uid", "resourceVersion", "generation", "creationTimestamp", "managedFields"} {
		delete(metadata, field)
	}
	return fields, nil
}

// Client returns a client-go client for the cluster.
//
// In a cluster from [Start], the client supports lists, watches, informers, update conflicts, and the status and scale
// subresources. The only patch type is JSON merge patch. Calls and options that are not simulated return an error. Do
// not use RESTClient, which is nil in most API groups. The client's writes are recorded in [Tank.Scenario].
func (k *Tank) Client() kubernetes.Interface { return k.client }

func (k *Tank) newClient() kubernetes.Interface {
	inner := &testing.Fake{}
	k.live.API(func(c *kube.Cluster) { reactors.Add(inner, c) })
	withClusterLock := func(f func()) {
		k.lock.Lock()
		defer k.lock.Unlock()
		k.live.API(func(*kube.Cluster) { f() })
		inner.ClearActions()
	}
	generated := 0
	outer := &testing.Fake{}
	outer.PrependReactor("*", "*", func(a testing.Action) (_ bool, o runtime.Object, err error) {
		if a.GetResource().Version == "" { // a request of the discovery client
			return true, nil, nil
		}
		if a.GetVerb() == "get" || a.GetVerb() == "list" {
			afterRead := k.checkClientPolling(a.GetResource().Group == crd.GroupName)
			defer afterRead()
		}
		withClusterLock(func() {
			if create, is := a.(testing.CreateActionImpl); is {
				if m, err := meta.Accessor(create.Object); err == nil && m.GetName() == "" &&
					m.GetGenerateName() != "" {
					generated++
					m.SetName(fmt.Sprintf("%s%05d", m.GetGenerateName(), generated))
				}
			}
			if o, err = inner.Invokes(a, nil); err == nil {
				err = k.recordClientWrite(a, o)
			}
		})
		return true, o, err
	})
	outer.PrependWatchReactor("*", func(a testing.Action) (_ bool, w watch.Interface, err error) {
		withClusterLock(func() {
			k.polling.watched = true
			w, err = inner.InvokesWatch(a)
		})
		return true, w, err
	})
	k.crds = &crdfake.Clientset{Fake: outer}
	return newSafeClient(outer)
}

// recordClientWrite appends a successful client-go action to the test's recorded scenario, so that a replay repeats it.
// stored is the object that the action returned. Reads are not recorded. The caller must hold k.lock.
func (k *Tank) recordClientWrite(a testing.Action, stored runtime.Object) error {
	kind, _ := kube.KindOfResource(a.GetResource().GroupResource())
	named := func(name string) string {
		return strings.ToLower(string(kind)) + " " + kube.Key(kind, a.GetNamespace(), name)
	}
	var text string
	if scale, is := stored.(*autoscalingv1.Scale); is && a.GetVerb() == "update" {
		patch := fmt.Appendf(nil, `{"spec":{"replicas":%d}}`, scale.Spec.Replicas)
		a = testing.NewPatchAction(a.GetResource(), a.GetNamespace(), scale.Name, types.MergePatchType, patch)
	}
	switch a := a.(type) {
	case testing.DeleteActionImpl:
		text = "delete " + named(a.Name)
		if grace := a.DeleteOptions.GracePeriodSeconds; kind == kube.KindPod && grace != nil && *grace == 0 {
			text = "pod-delete " + kube.Key(kind, a.Namespace, a.Name)
		}
	case testing.PatchActionImpl:
		var patch bytes.Buffer
		if err := json.Compact(&patch, a.Patch); err != nil {
			return err
		}
		text = "patch " + named(a.Name) + " " + patch.String()
	case testing.CreateActionImpl, testing.UpdateActionImpl:
		fields, err := fieldsOf(stored)
		if err != nil {
			return err
		}
		if a.GetSubresource() == "" {
			delete(fields, "status")
		}
		data, err := yaml.Marshal(fields)
		if err != nil {
			return err
		}
		text = "apply " + k.embedManifest(data)
	default:
		return nil
	}
	step, err := lang.ParseStep(text)
	if err == nil {
		k.live.Changed(k.recordLine(lang.Line{Step: step}))
	}
	return err
}
