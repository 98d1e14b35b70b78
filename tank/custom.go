package tank

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"sigs.k8s.io/yaml"

	"towtank/internal/try/plan"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// foreignPolicy is a policy of another network plugin, which the simulated nodes do not enforce.
type foreignPolicy = plan.Foreign

// adaptManifest prepares the manifest data for the simulated API server, which has no custom resource definitions. It
// replaces the custom resources that the server does not know with the result of standIns, which may omit them. It
// returns nil if no object remains. If verb is "apply", it also creates missing Namespaces.
func (k *Tank) adaptManifest(verb string, data []byte) []byte {
	k.t.Helper()
	list, err := kube.ReadManifests(data, "")
	if err != nil {
		return data // the apply or delete step reports the error
	}
	var objects []*unstructured.Unstructured
	custom := map[string]bool{}
	for _, m := range list {
		if o := (&unstructured.Unstructured{Object: m.Fields}); isCustom(o) {
			custom[o.GetKind()] = true
		} else {
			objects = append(objects, o)
		}
	}
	if len(custom) > 0 {
		objects = append(objects, k.standIns(verb, data, custom)...)
		data = k.marshal(objects)
	}
	if verb == "apply" {
		k.createNamespaces(objects)
	}
	return data
}

// isCustom reports whether the simulated API server cannot store object o, because it does not know the kind, or knows
// it only in another API group. It is false for Towtank's own custom resources.
func isCustom(o *unstructured.Unstructured) bool {
	known := kube.Kind(o.GetKind()).APIVersion()
	return known == "" || schema.FromAPIVersionAndKind(known, "").Group != o.GroupVersionKind().Group
}

// standIns converts the custom resources of the given kinds in the manifest data to objects that the simulator
// supports, as towtank try does. It omits the resources that have no such replacement.
//
// It also adds the manifest's policies of other network plugins to k.foreignPolicies. If verb is "delete", it removes
// those policies from that map instead.
func (k *Tank) standIns(verb string, data []byte, kinds map[string]bool) (objects []*unstructured.Unstructured) {
	k.t.Helper()
	p, err := plan.New("", lang.Manifest{Name: "manifest", Data: data})
	if err != nil {
		k.t.Fatalf("%s: %v", verb, err)
	}
	ignored := maps.Clone(kinds)
	for _, id := range slices.Sorted(maps.Keys(p.InputIDs)) {
		kind, name, _ := strings.Cut(p.InputIDs[id], " ")
		o := &unstructured.Unstructured{Object: p.Objects[id]}
		if !kinds[kind] || o.Object == nil || o.GetKind() == string(kube.KindPod) {
			continue
		}
		if o.GetKind() == string(kube.KindClusterNetworkPolicy) {
			o.SetName(strings.ToLower(kind) + "." + name) // a policy of another kind may have the same name
			if verb == "apply" {
				k.t.Logf("tank: warning: %s %s is enforced in this test, but Towtank's plugin ignores that kind. "+
					"For a cluster that runs Towtank, write a ClusterNetworkPolicy.", kind, name)
			}
		}
		objects = append(objects, o)
		delete(ignored, kind)
	}
	if verb == "apply" && len(ignored) > 0 {
		k.t.Logf("tank: these kinds have no effect here: %s", strings.Join(slices.Sorted(maps.Keys(ignored)), ", "))
	}
	if k.foreignPolicies == nil {
		k.foreignPolicies = map[string]foreignPolicy{}
	}
	for _, f := range p.Foreign {
		k.foreignPolicies[f.ID] = f
		if verb == "delete" {
			delete(k.foreignPolicies, f.ID)
		}
	}
	return objects
}

func (k *Tank) marshal(objects []*unstructured.Unstructured) []byte {
	k.t.Helper()
	if len(objects) == 0 {
		return nil
	}
	var documents [][]byte
	for _, o := range objects {
		data, err := yaml.Marshal(o.Object)
		if err != nil {
			k.t.Fatalf("%s %s: %v", o.GetKind(), o.GetName(), err)
		}
		documents = append(documents, data)
	}
	return bytes.Join(documents, []byte("---\n"))
}

// createNamespaces creates each Namespace that one of the given objects is in, and that does not exist yet. It skips a
// Namespace that an earlier element of the list defines.
func (k *Tank) createNamespaces(objects []*unstructured.Unstructured) {
	k.t.Helper()
	exists := map[string]bool{"": true}
	k.lock.Lock()
	k.live.API(func(c *kube.Cluster) {
		for _, o := range c.List(kube.KindNamespace) {
			exists[o.(*corev1.Namespace).Name] = true
		}
	})
	k.lock.Unlock()
	for _, o := range objects {
		if kind := kube.Kind(o.GetKind()); kind == kube.KindNamespace {
			exists[o.GetName()] = true
		} else if name := o.GetNamespace(); kind.Namespaced() && !exists[name] {
			k.t.Logf("tank: creating Namespace %s for %s %s", name, kind, o.GetName())
			k.mustRunStep(lang.Namespace{Name: name}.String())
			exists[name] = true
		}
	}
}

// checkForeignPolicies returns an error if a policy of another network plugin may select the client or the server of
// probe p. The simulator does not enforce such policies, so the result could differ in a real cluster.
func (k *Tank) checkForeignPolicies(p lang.Probe) (err error) {
	if len(k.foreignPolicies) == 0 {
		return nil
	}
	k.lock.Lock()
	defer k.lock.Unlock()
	k.live.API(func(c *kube.Cluster) {
		for _, o := range c.List(kube.KindPod) {
			pod := o.(*corev1.Pod)
			var namespaceLabels map[string]string
			if namespace, err := c.Get(kube.KindNamespace, "", pod.Namespace); err == nil {
				namespaceLabels = namespace.(*corev1.Namespace).Labels
			}
			client := mayReferTo(c, p.From, pod)
			server := mayReferTo(c, p.To.Address, pod)
			for _, id := range slices.Sorted(maps.Keys(k.foreignPolicies)) {
				f := k.foreignPolicies[id]
				applies := (f.Egress && client) || (f.Ingress && server)
				if applies && f.MaySelect(pod.Namespace, namespaceLabels, pod.Labels) {
					err = fmt.Errorf("the result is unknown, because %s may select Pod %s/%s and is not enforced here",
						id, pod.Namespace, pod.Name)
					return
				}
			}
		}
	})
	return err
}

// mayReferTo reports whether the given address of a probe's client or target may stand for pod, either directly or
// through a Service. In case of doubt, such as for a node or a plain IP address, it returns true.
func mayReferTo(c *kube.Cluster, a lang.Address, pod *corev1.Pod) bool {
	switch {
	case a.Kind == lang.AddrPod:
		return a.Namespace == pod.Namespace && a.Name == pod.Name
	case a.IsService():
		o, err := c.Get(kube.KindService, a.Namespace, a.Name)
		if err != nil || len(o.(*corev1.Service).Spec.Selector) == 0 {
			return true
		}
		selector := labels.SelectorFromSet(o.(*corev1.Service).Spec.Selector)
		return a.Namespace == pod.Namespace && selector.Matches(labels.Set(pod.Labels))
	}
	return a.Kind != lang.AddrExternal // a port of a node, or any IP address, may lead to any Pod
}
