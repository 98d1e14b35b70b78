package apiserver

import (
	"encoding/json"
	"fmt"
	"io"
	"mime"
	"net/http"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/sim/effects"
	"towtank/sim/kube"
)

// maxBody is the maximum size of a request body, in bytes (etcd's limit is 1.5 MiB).
const maxBody = 3 << 20

// serveObject serves a request for a single object: get, create, update, patch or delete.
func (s *Server) serveObject(r *request) {
	body, err := io.ReadAll(http.MaxBytesReader(r.w, r.http.Body, maxBody))
	if err != nil {
		writeError(r.w, apierrors.NewRequestEntityTooLargeError(err.Error()))
		return
	}
	code := http.StatusOK
	var out []byte
	err = s.withFaults(r, func() error {
		var o runtime.Object
		o, err := s.perform(r, body)
		if err != nil {
			return err
		}
		if r.verb == "create" {
			code = http.StatusCreated
		}
		out, err = encode(o)
		return err
	})
	if err != nil {
		writeError(r.w, err)
		return
	}
	writeJSON(r.w, code, r.withRequestedVersion(out))
}

// perform executes a request for a single object, and returns the object for the response. The caller must hold s.mu.
func (s *Server) perform(r *request, body []byte) (runtime.Object, error) {
	if r.kind == "" {
		return s.handleEvent(r, body)
	}
	switch r.verb {
	case "get":
		return s.cluster.Get(r.kind, r.namespace, r.name)
	case "create":
		o, err := r.decode(body)
		if err != nil {
			return nil, err
		}
		return s.cluster.Create(o)
	case "update":
		return s.update(r, body)
	case "patch":
		return s.patch(r, body)
	case "delete":
		return s.delete(r, body)
	}
	return nil, r.notAllowed(r.verb)
}

// decode decodes the object in a request body, and checks that its kind, namespace and name match the URL path.
func (r *request) decode(body []byte) (runtime.Object, error) {
	o, gvk, err := decoder.Decode(body, new(r.version.WithKind(string(r.kind))), nil)
	if err != nil {
		return nil, apierrors.NewBadRequest(fmt.Sprintf("%s: %v", r.resource, err))
	}
	if gvk.GroupVersion() != r.version || gvk.Kind != string(r.kind) {
		return nil, apierrors.NewBadRequest(fmt.Sprintf("found %s, allowed here: %s, Kind=%s", gvk, r.version, r.kind))
	}
	m, err := meta.Accessor(o)
	if err != nil {
		return nil, apierrors.NewBadRequest(err.Error())
	}
	if r.kind.Namespaced() && m.GetNamespace() == "" {
		m.SetNamespace(r.namespace)
	}
	if m.GetNamespace() != r.namespace {
		const format = "the namespace of the object (%s) is not the one of the request (%s)"
		return nil, apierrors.NewBadRequest(fmt.Sprintf(format, m.GetNamespace(), r.namespace))
	}
	if r.name != "" && m.GetName() != r.name {
		const format = "the name of the object (%s) is not the one of the request (%s)"
		return nil, apierrors.NewBadRequest(fmt.Sprintf(format, m.GetName(), r.name))
	}
	return o, nil
}

func (s *Server) update(r *request, body []byte) (runtime.Object, error) {
	o, err := r.decode(body)
	if err != nil {
		return nil, err
	}
	m, _ := meta.Accessor(o) // decode has already checked this
	if m.GetResourceVersion() == "" && (r.isCustomResource() || r.kind == kube.KindClusterNetworkPolicy) {
		return nil, apierrors.NewInvalid(schema.GroupKind{Group: r.version.Group, Kind: string(r.kind)}, r.name,
			field.ErrorList{
				field.Invalid(field.NewPath("metadata", "resourceVersion"), "", "must be specified for an update"),
			})
	}
	if r.subresource == "status" {
		return s.cluster.UpdateStatus(o)
	}
	return s.cluster.Update(o)
}

// isCustomResource reports whether the request is for one of Towtank's custom resources, such as an Egress.
func (r *request) isCustomResource() bool {
	return r.version.Group == v1beta1.GroupName
}

func (s *Server) patch(r *request, body []byte) (runtime.Object, error) {
	t, _, err := mime.ParseMediaType(r.http.Header.Get("Content-Type"))
	if err != nil || types.PatchType(t) != types.MergePatchType {
		return nil, &apierrors.StatusError{ErrStatus: metav1.Status{
			Status: metav1.StatusFailure, Code: http.StatusUnsupportedMediaType,
			Reason:  metav1.StatusReasonUnsupportedMediaType,
			Message: fmt.Sprintf("patch of %s: found %q, allowed: %s", r.resource, t, types.MergePatchType),
		}}
	}
	if r.subresource == "status" {
		return s.cluster.PatchStatus(r.kind, r.namespace, r.name, body)
	}
	return s.cluster.PatchObject(r.kind, r.namespace, r.name, body)
}

func (s *Server) delete(r *request, body []byte) (runtime.Object, error) {
	if r.subresource != "" {
		return nil, r.notAllowed("delete")
	}
	var opts metav1.DeleteOptions
	if len(body) > 0 {
		if _, _, err := decoder.Decode(body, nil, &opts); err != nil {
			return nil, apierrors.NewBadRequest(fmt.Sprintf("DeleteOptions: %v", err))
		}
	}
	if p := opts.Preconditions; p != nil {
		o, err := s.cluster.Get(r.kind, r.namespace, r.name)
		if err != nil {
			return nil, err
		}
		m, err := meta.Accessor(o)
		if err != nil {
			return nil, err
		}
		wrongUID := p.UID != nil && *p.UID != m.GetUID()
		wrongVersion := p.ResourceVersion != nil && *p.ResourceVersion != m.GetResourceVersion()
		if wrongUID || wrongVersion {
			return nil, apierrors.NewConflict(r.kind.Resource(), r.name,
				fmt.Errorf("it is not the one of the preconditions: UID %s, version %s", m.GetUID(),
					m.GetResourceVersion()))
		}
	}
	if grace := opts.GracePeriodSeconds; r.kind == kube.KindPod && grace != nil && *grace > maxImmediateGraceSeconds {
		return deletedStatus, s.terminate(r.namespace, r.name, time.Duration(*grace)*time.Second)
	}
	if err := s.cluster.Delete(r.kind, r.namespace, r.name); err != nil {
		return nil, err
	}
	return deletedStatus, nil
}

// deletedStatus is the response to a successful delete request.
var deletedStatus = &metav1.Status{
	TypeMeta: metav1.TypeMeta{Kind: "Status", APIVersion: "v1"},
	Status:   metav1.StatusSuccess,
}

// maxImmediateGraceSeconds is the threshold for graceful Pod deletion. A Pod that is deleted with at most this grace
// period disappears immediately, as if its containers exited at the first signal. With a longer grace period, the Pod
// stays in the state Terminating until the period ends.
const maxImmediateGraceSeconds = 60

// terminate marks a Pod as terminating, and deletes it after the grace period. Another delete request with a shorter
// grace period removes the Pod earlier.
func (s *Server) terminate(namespace, name string, grace time.Duration) error {
	o, err := s.cluster.Get(kube.KindPod, namespace, name)
	if err != nil {
		return err
	}
	uid := o.(metav1.Object).GetUID()
	time.AfterFunc(grace, func() {
		s.Do(func(c *kube.Cluster) {
			if o, err := c.Get(kube.KindPod, namespace, name); err == nil && o.(metav1.Object).GetUID() == uid {
				_ = c.Delete(kube.KindPod, namespace, name) // cannot fail: the Pod exists
			}
		})
	})
	return s.cluster.SetPodTerminating(namespace, name, true)
}

// effectClass returns the request's category for fault injection: effects.Record, effects.APIStatus or effects.APIGet.
// A fault from Server.AddFault selects requests by this category. effectClass returns "" for requests that those faults
// never affect, such as requests for Services or Leases.
func (r *request) effectClass() string {
	switch {
	case r.kind == "" && r.verb != "get":
		return effects.Record
	case r.isCustomResource() && (r.verb == "create" || r.verb == "update" || r.verb == "patch"):
		return effects.APIStatus
	case r.kind == kube.KindNode && r.verb == "patch": // the WireGuard key and the conditions
		return effects.APIStatus
	case r.verb == "get" && (r.isCustomResource() || r.kind == kube.KindPod || r.kind == kube.KindNamespace):
		return effects.APIGet
	}
	return ""
}

// journalText describes the request in one line for Server.Journal: its verb, resource, namespace, object name and
// query string.
func (r *request) journalText() string {
	t := r.access().String() + " " + r.name
	if q := r.http.URL.RawQuery; q != "" {
		t += "?" + q
	}
	return t
}

func jsonOf(v any) json.RawMessage {
	data, err := json.Marshal(v)
	if err != nil {
		return json.RawMessage("null") // the callers' types always marshal
	}
	return data
}
