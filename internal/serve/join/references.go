package join

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/utils/ptr"

	"towtank/agent/boundary"
	"towtank/sim/kube"
)

// dataSource identifies a Secret or a ConfigMap.
type dataSource struct{ kind, namespace, name string }

// reference is a Secret or ConfigMap, or a key in one, that must exist before a real kubelet starts a Pod.
type reference struct {
	dataSource
	// key is the required key, or "" if only the object must exist.
	key string
	// reason is the reason of the Event that the kubelet records if the reference is missing.
	reason string
}

const (
	secret    = "secret"
	configMap = "configmap"
	// rootCA is not checked: nearly every Pod mounts this ConfigMap, and only a controller manager creates it.
	rootCA = "kube-root-ca.crt"
)

// referencesOf returns the Secrets, ConfigMaps and keys that the volumes and environment variables of pod require. It
// skips optional references.
func referencesOf(pod *corev1.Pod) (all []reference) {
	add := func(reason, kind, name, key string, optional *bool) {
		if !ptr.Deref(optional, false) && name != rootCA {
			all = append(all, reference{dataSource{kind, pod.Namespace, name}, key, reason})
		}
	}
	mount := func(kind, name string, items []corev1.KeyToPath, optional *bool) {
		add("FailedMount", kind, name, "", optional)
		for _, item := range items {
			add("FailedMount", kind, name, item.Key, optional)
		}
	}
	for _, v := range pod.Spec.Volumes {
		if s := v.Secret; s != nil {
			mount(secret, s.SecretName, s.Items, s.Optional)
		}
		if m := v.ConfigMap; m != nil {
			mount(configMap, m.Name, m.Items, m.Optional)
		}
		for _, projected := range ptr.Deref(v.Projected, corev1.ProjectedVolumeSource{}).Sources {
			if s := projected.Secret; s != nil {
				mount(secret, s.Name, s.Items, s.Optional)
			}
			if m := projected.ConfigMap; m != nil {
				mount(configMap, m.Name, m.Items, m.Optional)
			}
		}
	}
	for _, c := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
		for _, e := range c.EnvFrom {
			if s := e.SecretRef; s != nil {
				add("Failed", secret, s.Name, "", s.Optional)
			}
			if m := e.ConfigMapRef; m != nil {
				add("Failed", configMap, m.Name, "", m.Optional)
			}
		}
		for _, e := range c.Env {
			from := ptr.Deref(e.ValueFrom, corev1.EnvVarSource{})
			if s := from.SecretKeyRef; s != nil {
				add("Failed", secret, s.Name, s.Key, s.Optional)
			}
			if m := from.ConfigMapKeyRef; m != nil {
				add("Failed", configMap, m.Name, m.Key, m.Optional)
			}
		}
	}
	return all
}

// trackReferences queues a new Pod for checkReferences, and removes a deleted Pod from that queue.
func (n *Nodes) trackReferences(e kube.Event, pod *corev1.Pod) {
	if e.Type == kube.Deleted {
		delete(n.uncheckedRefs, e.Key)
	} else if e.Type == kube.Added {
		if all := referencesOf(pod); all != nil {
			n.uncheckedRefs[e.Key] = &all
		}
	}
}

// shouldHoldPod reports whether the simulated kubelet must delay starting the given Pod. That is the case only if
// Options.Strict is set, and checkReferences has not yet found all the Secrets and ConfigMaps that the Pod needs.
func (n *Nodes) shouldHoldPod(pod *corev1.Pod) bool {
	return n.options.Strict && n.uncheckedRefs[idOf(kube.KindPod, pod).key] != nil
}

const referenceCheckInterval = 500 * time.Millisecond

// checkReferences checks that the Secrets, ConfigMaps and keys that newly scheduled Pods need exist. It records an
// Event and a warning for each Pod that lacks one. With Options.Strict, such a Pod stays queued for the next check.
// Like a kubelet, checkReferences reads only the objects that the Pods refer to.
func (n *Nodes) checkReferences(ctx context.Context) {
	n.mu.Lock()
	pods := maps.Clone(n.uncheckedRefs)
	maps.DeleteFunc(pods, func(key string, _ *[]reference) bool { return n.pod(key).Spec.NodeName == "" })
	n.mu.Unlock()
	cache := map[dataSource]*unstructured.Unstructured{}
	for key, references := range pods {
		missing, text, err := n.firstMissing(ctx, *references, cache)
		if apierrors.IsForbidden(err) { // the Pod starts unchecked
			n.warn("checking the Secrets and ConfigMaps of Pods: %v", err)
			text = ""
		} else if err != nil {
			return
		}
		n.mu.Lock()
		if n.uncheckedRefs[key] == references { // otherwise the Pod was deleted or replaced meanwhile
			if text != "" {
				pod := n.pod(key)
				about := boundary.Ref{Kind: string(kube.KindPod), Namespace: pod.Namespace, Name: pod.Name}
				kubelet := "kubelet/" + pod.Spec.NodeName
				n.world.Kube.RecordEvent(kubelet, about, corev1.EventTypeWarning, missing.reason, text)
				n.warn("A real kubelet would not start a Pod in namespace %s: %s.", pod.Namespace, text)
			}
			if text == "" || !n.options.Strict {
				delete(n.uncheckedRefs, key)
			}
		}
		n.mu.Unlock()
	}
}

// firstMissing returns the first of the given references whose Secret, ConfigMap or key does not exist, and a message
// that describes it. The message is "" if nothing is missing. The map cache holds the objects already fetched, with nil
// for objects that do not exist.
func (n *Nodes) firstMissing(ctx context.Context, all []reference, cache map[dataSource]*unstructured.Unstructured) (
	_ reference, text string, err error,
) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for _, r := range all {
		o, known := cache[r.dataSource]
		if !known {
			resource := corev1.SchemeGroupVersion.WithResource(r.kind + "s")
			client := n.dynamicClient.Resource(resource).Namespace(r.namespace)
			if o, err = client.Get(ctx, r.name, metav1.GetOptions{}); err != nil && !apierrors.IsNotFound(err) {
				return r, "", err
			}
			cache[r.dataSource] = o
		}
		has := func(field string) bool {
			_, found, _ := unstructured.NestedFieldNoCopy(o.Object, field, r.key)
			return found
		}
		switch what := fmt.Sprintf("%s %q", r.kind, r.name); {
		case o == nil:
			return r, what + " not found", nil
		case r.key != "" && !has("data") && !has("binaryData"):
			return r, fmt.Sprintf("%s has no key %q", what, r.key), nil
		}
	}
	return reference{}, "", nil
}
