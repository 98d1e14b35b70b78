package kube

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
)

// Selection filters the objects of a list or a watch by namespace, labels and fields. An empty Namespace or a nil
// selector matches everything.
type Selection struct {
	Namespace string
	Labels    labels.Selector
	Fields    fields.Selector
}

// selectable lists, by kind, the fields that a field selector may use in addition to the name and the namespace.
// Kubernetes supports more fields, which Towtank does not need.
var selectable = map[Kind][]string{
	KindPod:     {"spec.nodeName", "status.phase"},
	KindService: {"spec.clusterIP", "spec.type"},
}

// Check returns an error if the field selector uses a field that is not supported for the given kind.
func (s Selection) Check(kind Kind) error {
	if s.Fields == nil {
		return nil
	}
	allowed := append([]string{"metadata.name", "metadata.namespace"}, selectable[kind]...)
	for _, r := range s.Fields.Requirements() {
		if !slices.Contains(allowed, r.Field) {
			return fmt.Errorf("field label not supported: %s of %s, allowed: %s", r.Field, kind,
				strings.Join(allowed, ", "))
		}
	}
	return nil
}

// Takes reports whether object o matches the selection's namespace, label selector and field selector.
func (s Selection) Takes(o metav1.Object) bool {
	if s.Namespace != "" && o.GetNamespace() != s.Namespace {
		return false
	}
	if s.Labels != nil && !s.Labels.Matches(labels.Set(o.GetLabels())) {
		return false
	}
	return s.Fields == nil || s.Fields.Empty() || s.Fields.Matches(fieldsOf(o))
}

// fieldsOf returns the fields of an object that a field selector can name.
func fieldsOf(o metav1.Object) fields.Set {
	f := fields.Set{"metadata.name": o.GetName(), "metadata.namespace": o.GetNamespace()}
	switch o := o.(type) {
	case *corev1.Pod:
		f["spec.nodeName"] = o.Spec.NodeName
		f["status.phase"] = string(o.Status.Phase)
	case *corev1.Service:
		f["spec.clusterIP"] = o.Spec.ClusterIP
		f["spec.type"] = string(o.Spec.Type)
	}
	return f
}
