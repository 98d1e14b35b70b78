package join

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/strategicpatch"

	"towtank/agent/boundary"
)

// fakeAPI is an API server for any resource. It has resourceVersions, preconditions and watches, but no validation.
type fakeAPI struct {
	*httptest.Server
	mu       sync.Mutex
	version  int
	objects  map[string]map[string]*unstructured.Unstructured // by resource, and namespace/name
	watchers map[chan []byte]string
	history  []pastEvent
	// before is called for each request, without the lock. If it returns a non-zero HTTP status, the request fails with
	// that status.
	before func(r *http.Request) int
}

type pastEvent struct {
	resource string
	version  uint64
	data     []byte
}

func newFakeAPI(t *testing.T) *fakeAPI {
	f := &fakeAPI{objects: map[string]map[string]*unstructured.Unstructured{}, watchers: map[chan []byte]string{}}
	f.Server = httptest.NewServer(f)
	t.Cleanup(f.Close)
	f.must(t, "POST", "/api/v1/namespaces", `{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"default"}}`)
	f.must(t, "POST", "/api/v1/namespaces/default/services", `{"apiVersion":"v1","kind":"Service",
		"metadata":{"name":"kubernetes"},"spec":{"clusterIP":"10.96.0.1"}}`)
	return f
}

func (f *fakeAPI) intercept(before func(*http.Request) int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.before = before
}

// dropHistory frees the memory of past events. All watches must have started.
func (f *fakeAPI) dropHistory() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.history = nil
}

// must sends a request that bypasses before, and fails the test on an error.
func (f *fakeAPI) must(t *testing.T, method, path, body string) {
	t.Helper()
	if status, _ := f.do(method, path, []byte(body)); status != http.StatusOK {
		t.Errorf("%s %s: status %d", method, path, status)
	}
}

// field returns a field of an object as text, "<nil>" if there is no such field or object.
func (f *fakeAPI) field(path string, field ...string) string {
	_, o := f.do("GET", path, nil)
	fields, _ := o.(map[string]any)
	value, _, _ := unstructured.NestedFieldNoCopy(fields, field...)
	return fmt.Sprint(value)
}

func split(path string) (resource, namespace, name, sub string) {
	parts := strings.Split(strings.Replace(path, "/api/", "/apis/core/", 1), "/")[4:]
	if len(parts) > 2 && parts[0] == "namespaces" {
		namespace = parts[1]
		parts = parts[2:]
	}
	parts = append(parts, "", "")
	return parts[0], namespace, parts[1], parts[2]
}

func (f *fakeAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	f.mu.Lock()
	before := f.before
	f.mu.Unlock()
	body, _ := io.ReadAll(r.Body)
	status := 0
	answer := any(nil)
	if before != nil {
		status = before(r)
	}
	switch {
	case status != 0:
	case r.URL.Path == "/version":
		status = http.StatusOK
		answer = map[string]string{"gitVersion": "v1.34.0"}
	case strings.Contains(r.URL.Path, "admissionregistration"), strings.Contains(r.URL.Path, "/apiextensions"):
		status = http.StatusNotFound
	case r.URL.Query().Has("watch"):
		f.watch(w, r)
		return
	default:
		status, answer = f.do(r.Method, r.URL.Path, body)
	}
	if status != http.StatusOK {
		answer = map[string]any{"apiVersion": "v1", "kind": "Status", "status": metav1.StatusFailure, "code": status}
	}
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(answer)
}

// watch sends all events after the requested resourceVersion in order, as a real API server does.
func (f *fakeAPI) watch(w http.ResponseWriter, r *http.Request) {
	resource, _, _, _ := split(r.URL.Path)
	events := make(chan []byte, 4096)
	f.mu.Lock()
	f.watchers[events] = resource
	history := f.history
	f.mu.Unlock()
	after := boundary.ParseVersion(r.URL.Query().Get("resourceVersion"))
	for _, e := range history {
		if e.resource == resource && e.version > after {
			_, _ = w.Write(e.data)
		}
	}
	for {
		w.(http.Flusher).Flush()
		select {
		case e := <-events:
			_, _ = w.Write(e)
		case <-r.Context().Done():
			f.mu.Lock()
			defer f.mu.Unlock()
			delete(f.watchers, events)
			return
		}
	}
}

func event(what string, o *unstructured.Unstructured) []byte {
	data, _ := json.Marshal(map[string]any{"type": what, "object": o})
	return data
}

func (f *fakeAPI) do(method, path string, body []byte) (int, any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	resource, namespace, name, _ := split(path)
	if f.objects[resource] == nil {
		f.objects[resource] = map[string]*unstructured.Unstructured{}
	}
	old := f.objects[resource][namespace+"/"+name]
	o := &unstructured.Unstructured{}
	what := "MODIFIED"
	switch {
	case method == "GET" && name == "":
		var items []any
		for _, o := range f.objects[resource] {
			items = append(items, o)
		}
		kind := map[string]string{"nodes": "Node"}[resource] + "List"
		return http.StatusOK, map[string]any{"apiVersion": "v1", "kind": kind, "items": items,
			"metadata": map[string]any{"resourceVersion": strconv.Itoa(f.version)}}
	case method == "POST" && name == "":
		if o.UnmarshalJSON(body) != nil {
			return http.StatusBadRequest, nil
		}
		what = "ADDED"
		o.SetNamespace(namespace)
		o.SetUID(types.UID(fmt.Sprint("real-", f.version)))
	case old == nil:
		return http.StatusNotFound, nil
	case method == "GET":
		return http.StatusOK, old.Object
	case method == "DELETE":
		var options metav1.DeleteOptions
		_ = json.Unmarshal(body, &options) // the body is optional
		if options.Preconditions != nil && *options.Preconditions.UID != old.GetUID() {
			return http.StatusConflict, nil
		}
		o = old.DeepCopy()
		what = "DELETED"
	default:
		data, err := old.MarshalJSON()
		if resource == "pods" {
			data, err = strategicpatch.StrategicMergePatch(data, body, &corev1.Pod{})
		} else if err == nil {
			data, err = jsonpatch.MergePatch(data, body)
		}
		if err != nil || o.UnmarshalJSON(data) != nil {
			return http.StatusBadRequest, nil
		}
		if o.GetUID() != old.GetUID() || o.GetResourceVersion() != old.GetResourceVersion() {
			return http.StatusConflict, nil
		}
	}
	f.version++
	o.SetResourceVersion(strconv.Itoa(f.version))
	key := o.GetNamespace() + "/" + o.GetName()
	f.objects[resource][key] = o
	if what == "DELETED" {
		delete(f.objects[resource], key)
	}
	data := event(what, o)
	f.history = append(f.history, pastEvent{resource, boundary.VersionOf(o), data})
	for events, watched := range f.watchers {
		if watched == resource {
			events <- data
		}
	}
	return http.StatusOK, o
}
