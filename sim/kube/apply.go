package kube

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	kjson "sigs.k8s.io/json"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/lib/escape"
	"towtank/lib/manifest"
)

// Result describes the outcome of Apply or DeleteFile for one object.
type Result struct {
	Kind            Kind
	Namespace, Name string
	// Action is "created", "configured", "unchanged" or "deleted", as in the output of kubectl.
	Action string
	// NoEffect is set for kinds that the simulated cluster only stores.
	NoEffect bool
	// Notes are warnings about the manifest, such as fields that the simulation does not model.
	Notes []string
}

// String formats the result like a line of kubectl's output, followed by any notes.
func (r Result) String() string {
	name := r.Name
	if r.Namespace != "" {
		name = r.Namespace + "/" + name
	}
	s := fmt.Sprintf("%s %s %s", strings.ToLower(string(r.Kind)), name, r.Action)
	if r.NoEffect {
		s += " (has no effect here)"
	}
	for _, n := range r.Notes {
		s += "; " + n
	}
	return s
}

// Apply creates or updates every object in data, which may contain several YAML documents and Lists. It replaces the
// labels, annotations and spec of an existing object. The status and the allocated values (cluster IPs, node ports, an
// Egress IP from a pool) are kept unless the manifest sets them.
//
// As with kubectl, an unreadable or rejected object does not stop the remaining objects from being applied. The
// returned error lists all failures. Each failure names its position, with filename as the name of the file.
func (c *Cluster) Apply(data []byte, filename string) ([]Result, error) {
	defer c.finishWrite()
	list, err := decode(data, filename, c.definitions())
	var out []Result
	var errs []error
	if err != nil {
		errs = append(errs, err)
	}
	for _, m := range list {
		r, err := c.applyOne(m)
		if err != nil {
			errs = append(errs, locate(err, m, filename))
			continue
		}
		out = append(out, r)
	}
	return out, errors.Join(errs...)
}

// locate adds a source position to err: the file name, and the line numbers within the manifest of object m.
func locate(err error, m decodedObject, filename string) error {
	var invalid *InvalidError
	if !errors.As(err, &invalid) {
		return fmt.Errorf("%s:%d: %s: %w", filename, lineOf(m.doc, ""), escape.Line(describe(m.info, m.object)), err)
	}
	invalid.File, invalid.Document = filename, m.doc.Document()
	for i := range invalid.Problems {
		invalid.Problems[i].Line = lineOf(m.doc, invalid.Problems[i].Field)
	}
	return invalid
}

func (c *Cluster) applyOne(m decodedObject) (Result, error) {
	if m.custom != nil {
		return c.applyCustom(m.custom), nil
	}
	o := m.object
	t := c.tables[m.info.kind]
	if m.info.Namespaced && o.GetNamespace() == "" {
		o.SetNamespace("default")
	}
	r := Result{Kind: m.info.kind, Namespace: o.GetNamespace(), Name: o.GetName(), NoEffect: !m.info.hasEffect,
		Notes: append(unmodelledNotes(o), m.warnings...)}
	old, exists := t.objects[t.key(o)]
	if !exists {
		_, err := c.create(m.info, o)
		if err == nil && m.explicitEgressIP {
			c.explicitEgressIP[o.GetName()] = true
		}
		r.Action = "created"
		return r, err
	}
	if uid := o.GetUID(); uid != "" && uid != old.GetUID() {
		return r, apierrors.NewConflict(m.info.resource(), o.GetName(), errModified)
	}
	if v := o.GetResourceVersion(); v != "" && v != old.GetResourceVersion() {
		return r, apierrors.NewConflict(m.info.resource(), o.GetName(), errModified)
	}
	if !m.hasStatus {
		copyStatus(o, old)
	}
	if o.GetOwnerReferences() == nil {
		o.SetOwnerReferences(old.GetOwnerReferences())
	}
	o.SetDeletionTimestamp(old.GetDeletionTimestamp())
	o.SetDeletionGracePeriodSeconds(old.GetDeletionGracePeriodSeconds())
	c.keepAssignedFields(old, m)
	stored, err := c.update(t, old, o)
	if err != nil {
		return r, err
	}
	if _, ok := o.(*v1beta1.Egress); ok {
		c.explicitEgressIP[o.GetName()] = m.explicitEgressIP
	}
	r.Action = "configured"
	if stored == old {
		r.Action = "unchanged"
	}
	return r, nil
}

// keepAssignedFields copies values that the cluster has assigned from the stored object old to the applied object m, if
// m omits them. These values are node ports, Egress IPs from a pool (if the Egress keeps its pools), and Pod CIDRs. The
// cluster IPs of a Service are copied by keepAllocated instead.
func (c *Cluster) keepAssignedFields(old object, m decodedObject) {
	switch o := m.object.(type) {
	case *corev1.Service:
		// kubectl merges the ports, so existing node ports stay even if allocateLoadBalancerNodePorts is false.
		if was := old.(*corev1.Service); hasNodePorts(was) && hasNodePorts(o) {
			keepNodePorts(was, o)
		}
	case *v1beta1.Egress:
		was := old.(*v1beta1.Egress)
		samePools := o.Spec.ExternalIPPool == was.Spec.ExternalIPPool &&
			slices.Equal(o.Spec.ExternalIPPools, was.Spec.ExternalIPPools)
		if !samePools || c.explicitEgressIP[o.Name] || m.explicitEgressIP {
			return
		}
		o.Spec.EgressIP = was.Spec.EgressIP
		o.Spec.EgressIPs = slices.Clone(was.Spec.EgressIPs)
		if chosen, ok := was.Annotations[v1beta1.AnnotationAllocated]; ok {
			metav1.SetMetaDataAnnotation(&o.ObjectMeta, v1beta1.AnnotationAllocated, chosen)
		}
	case *corev1.Node:
		was := old.(*corev1.Node)
		if o.Spec.PodCIDR == "" && len(o.Spec.PodCIDRs) == 0 {
			o.Spec.PodCIDR, o.Spec.PodCIDRs = was.Spec.PodCIDR, slices.Clone(was.Spec.PodCIDRs)
		}
	}
}

// unmodelledNotes returns warnings about the parts of object o that are accepted but will not work as intended.
// Examples are scheduling fields that the simulation ignores, and invalid selectors.
func unmodelledNotes(o object) []string {
	var template *corev1.PodSpec
	switch o := o.(type) {
	case *corev1.Pod:
		template = &o.Spec
	case *appsv1.Deployment:
		template = &o.Spec.Template.Spec
	case *appsv1.ReplicaSet:
		template = &o.Spec.Template.Spec
	case *appsv1.StatefulSet:
		template = &o.Spec.Template.Spec
	case *appsv1.DaemonSet:
		template = &o.Spec.Template.Spec
	case *policyv1beta1.ClusterNetworkPolicy:
		var out []string
		for _, p := range checkClusterPolicy(o).selectorWarnings.list {
			out = append(out, p.Field+": "+p.Text+" (the API server takes it, but it is no valid selector)")
		}
		return out
	case *discoveryv1.EndpointSlice:
		if o.Labels[discoveryv1.LabelServiceName] == "" {
			return []string{"it has no label " + discoveryv1.LabelServiceName + ", so it belongs to no Service"}
		}
	}
	var out []string
	if template != nil {
		for _, n := range ignoredSchedulingFields(template) {
			out = append(out, n+" is not modelled: Pods of a workload are spread over the nodes")
		}
	}
	return out
}

// DeleteFile deletes every object that the manifests in data list, in reverse order. As with kubectl, a missing or
// unreadable object is an error, but the other objects are still deleted.
func (c *Cluster) DeleteFile(data []byte, filename string) ([]Result, error) {
	defer c.finishWrite()
	list, errs := decode(data, filename, c.definitions())
	slices.Reverse(list)
	var out []Result
	emptied := map[string]bool{}
	for _, m := range list {
		if m.custom != nil {
			if r, err := c.deleteCustom(m.custom); err != nil {
				errs = errors.Join(errs, fmt.Errorf("%s:%d: %w", filename, lineOf(m.doc, ""), err))
			} else {
				out = append(out, r)
			}
			continue
		}
		o := m.object
		if m.info.Namespaced && o.GetNamespace() == "" {
			o.SetNamespace("default")
		}
		t := c.tables[m.info.kind]
		old, ok := t.objects[t.key(o)]
		if !ok && m.info.Namespaced && emptied[o.GetNamespace()] {
			continue // already deleted with its Namespace
		}
		if !ok {
			errs = errors.Join(errs, locate(m.info.notFound(o.GetName()), m, filename))
			continue
		}
		if err := c.delete(t, old); err != nil {
			errs = errors.Join(errs, locate(err, m, filename))
			continue
		}
		emptied[o.GetName()] = emptied[o.GetName()] || m.info.kind == KindNamespace
		out = append(out, Result{Kind: m.info.kind, Namespace: o.GetNamespace(), Name: o.GetName(), Action: "deleted",
			NoEffect: !m.info.hasEffect})
	}
	return out, errs
}

// Patch applies a JSON merge patch (RFC 7396) to an object. It applies the status field of the patch to the status
// subresource, and the other fields to the object itself.
func (c *Cluster) Patch(kind Kind, namespace, name string, patch []byte) (runtime.Object, error) {
	defer c.finishWrite()
	t, err := c.table(kind)
	if err != nil {
		return nil, err
	}
	old, ok := t.objects[keyOf(t.info, namespace, name)]
	if !ok {
		return nil, t.info.notFound(name)
	}
	var p map[string]any
	if err := json.Unmarshal(patch, &p); err != nil {
		return nil, fmt.Errorf("patch of %s: not a JSON object: %w", describe(t.info, old), err)
	}
	status, hasStatus := p["status"]
	delete(p, "status")
	if len(p) > 0 {
		o, err := patched(t.info, old, p)
		if err != nil {
			return nil, err
		}
		copyStatus(o, old)
		if old, err = c.update(t, old, o); err != nil {
			return nil, err
		}
	}
	if hasStatus {
		o, err := patched(t.info, old, map[string]any{"status": status})
		if err != nil {
			return nil, err
		}
		if p := validateStatus(o); len(p) > 0 {
			return nil, &InvalidError{Object: describe(t.info, o), Problems: p}
		}
		old = c.replace(t, old, o)
	}
	return old, nil
}

// PatchObject applies a JSON merge patch to the main resource. Like the API server, it ignores a status in the patch.
func (c *Cluster) PatchObject(kind Kind, namespace, name string, patch []byte) (runtime.Object, error) {
	return c.patchPart(kind, namespace, name, patch, func(p map[string]any) map[string]any {
		delete(p, "status")
		return p
	})
}

// PatchStatus applies a JSON merge patch to the status subresource. It ignores all fields of the patch except the
// status, the resource version and, for a Node, the annotations.
func (c *Cluster) PatchStatus(kind Kind, namespace, name string, patch []byte) (runtime.Object, error) {
	return c.patchPart(kind, namespace, name, patch, func(p map[string]any) map[string]any {
		part := map[string]any{}
		if v, ok := p["status"]; ok {
			part["status"] = v
		}
		meta, _ := p["metadata"].(map[string]any)
		kept := map[string]any{}
		if v, ok := meta["resourceVersion"]; ok {
			kept["resourceVersion"] = v
		}
		if v, ok := meta["annotations"]; ok && kind == KindNode {
			kept["annotations"] = v
		}
		if len(kept) > 0 {
			part["metadata"] = kept
		}
		return part
	})
}

// patchPart applies only some fields of a JSON merge patch to an object. The callback selectFields receives the decoded
// patch, and returns the fields to apply.
func (c *Cluster) patchPart(kind Kind, namespace, name string, patch []byte,
	selectFields func(map[string]any) map[string]any) (runtime.Object, error) {
	var p map[string]any
	if err := json.Unmarshal(patch, &p); err != nil {
		return nil, apierrors.NewBadRequest(err.Error())
	}
	data, err := json.Marshal(selectFields(p))
	if err != nil {
		return nil, fmt.Errorf("patch of %s %s: %w", kind, name, err)
	}
	return c.Patch(kind, namespace, name, data)
}

// patched returns a copy of an object with a merge patch applied.
func patched(info *kindInfo, old object, patch map[string]any) (object, error) {
	data, err := json.Marshal(old)
	if err != nil {
		return nil, fmt.Errorf("patch of %s: %w", describe(info, old), err)
	}
	var tree map[string]any
	if err := json.Unmarshal(data, &tree); err != nil {
		return nil, fmt.Errorf("patch of %s: %w", describe(info, old), err)
	}
	merge(tree, patch)
	if data, err = json.Marshal(tree); err != nil {
		return nil, fmt.Errorf("patch of %s: %w", describe(info, old), err)
	}
	version := info.Versions[0]
	if v := old.GetObjectKind().GroupVersionKind().Version; v != "" {
		version = v
	}
	o, err := info.emptyObject(version)
	if err != nil {
		return nil, err
	}
	strict, err := kjson.UnmarshalStrict(data, o)
	if p := decodeProblems(o, manifest.Of(data), data, strict, err); len(p) > 0 {
		for i := range p {
			p[i].Line = 0
		}
		return nil, &InvalidError{Object: describe(info, old), Problems: p}
	}
	if o.GetName() != old.GetName() || o.GetNamespace() != old.GetNamespace() {
		return nil, fmt.Errorf("patch of %s: name and namespace cannot be changed", describe(info, old))
	}
	if o.GetResourceVersion() != old.GetResourceVersion() {
		return nil, apierrors.NewConflict(info.resource(), old.GetName(), errModified)
	}
	return o, nil
}

// merge applies a JSON merge patch to the map target, in place. In the patch, a null removes a key, an object is merged
// recursively, and any other value replaces the old value.
func merge(target, patch map[string]any) {
	//determinism:ignore each key is merged by itself
	for k, v := range patch {
		switch v := v.(type) {
		case nil:
			delete(target, k)
		case map[string]any:
			sub, ok := target[k].(map[string]any)
			if !ok {
				sub = make(map[string]any)
			}
			merge(sub, v)
			target[k] = sub
		default:
			target[k] = v
		}
	}
}
