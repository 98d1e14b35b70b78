package apiserver

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"towtank/sim/kube"
)

// Access describes a client's request by the attributes that RBAC checks.
type Access struct {
	// Verb is get, list, watch, create, update, patch or delete.
	Verb string
	// Group and Resource name the API resource. Resource includes the subresource, as in "egresses/status".
	Group, Resource string
	// Namespace is empty for cluster-scoped resources, and for requests across all namespaces.
	Namespace string
}

// String formats the access in the style of kubectl auth can-i, for example "get pods in default".
func (a Access) String() string {
	r := a.Resource
	if a.Group != "" {
		r = a.Group + "/" + r
	}
	if a.Namespace != "" {
		r += " in " + a.Namespace
	}
	return a.Verb + " " + r
}

// request is a parsed HTTP request for an API resource, together with the client that sent it and the response writer.
type request struct {
	client          *client
	verb            string
	version         schema.GroupVersion
	kind            kube.Kind // empty for Events
	resource        string
	namespace, name string
	subresource     string
	http            *http.Request
	w               http.ResponseWriter
}

// access returns the attributes of the request that RBAC checks.
func (r *request) access() Access {
	a := Access{Verb: r.verb, Group: r.version.Group, Resource: r.resource, Namespace: r.namespace}
	if r.subresource != "" {
		a.Resource += "/" + r.subresource
	}
	return a
}

// serve is the server's HTTP handler. It authenticates, parses, authorises and dispatches a request.
func (s *Server) serve(w http.ResponseWriter, hr *http.Request) {
	c := s.authenticate(hr)
	if c == nil {
		writeError(w, apierrors.NewUnauthorized("no bearer token of a client of this server"))
		return
	}
	if s.hasTimedOut(c) {
		panic(http.ErrAbortHandler) // aborts the request without a response
	}
	if s.serveEffects(c, w, hr) || s.serveDiscovery(w, hr) {
		return
	}
	r, err := parseRequest(hr)
	if err != nil {
		writeError(w, err)
		return
	}
	r.client = c
	r.w = w
	s.mu.Lock()
	c.accesses[r.access()] = true
	err = r.authorize()
	s.mu.Unlock()
	if err != nil {
		writeError(w, err)
		return
	}
	switch r.verb {
	case "list":
		s.list(r)
	case "watch":
		s.watch(r)
	default:
		s.serveObject(r)
	}
}

// authenticate returns the client that owns the request's bearer token, or nil if the token is unknown. It also records
// the connection as belonging to that client.
func (s *Server) authenticate(hr *http.Request) *client {
	s.mu.Lock()
	defer s.mu.Unlock()
	t, _ := strings.CutPrefix(hr.Header.Get("Authorization"), "Bearer ")
	c := s.byToken[t]
	if conn, ok := hr.Context().Value(connKey{}).(net.Conn); ok && c != nil {
		c.conns[conn] = true
	}
	return c
}

// parseRequest parses the method and URL path of hr. The path is /api/v1/ or /apis/GROUP/VERSION/, followed by
// [namespaces/NAMESPACE/]RESOURCE[/NAME[/SUBRESOURCE]].
func parseRequest(hr *http.Request) (*request, error) {
	r := &request{http: hr}
	parts := strings.Split(strings.Trim(hr.URL.Path, "/"), "/")
	switch {
	case len(parts) >= 3 && parts[0] == "api":
		r.version = schema.GroupVersion{Version: parts[1]}
		parts = parts[2:]
	case len(parts) >= 4 && parts[0] == "apis":
		r.version = schema.GroupVersion{Group: parts[1], Version: parts[2]}
		parts = parts[3:]
	default:
		return nil, noSuchPath(hr)
	}
	if parts[0] == "namespaces" && len(parts) >= 3 && parts[2] != "status" {
		r.namespace = parts[1]
		parts = parts[2:]
	}
	r.resource = parts[0]
	parts = parts[1:]
	if len(parts) > 0 {
		r.name = parts[0]
		parts = parts[1:]
	}
	if len(parts) > 0 {
		r.subresource = parts[0]
		parts = parts[1:]
	}
	if err := r.resolveKind(len(parts)); err != nil {
		return nil, err
	}
	return r, r.setVerb(hr)
}

// resolveKind sets r.kind from the resource name. It returns a NotFound error if the server does not serve the path.
// extraSegments is the number of path segments after the subresource.
func (r *request) resolveKind(extraSegments int) error {
	gr := schema.GroupResource{Group: r.version.Group, Resource: r.resource}
	isEvent := gr == eventResource && r.version.Version == "v1"
	kind, ok := kube.KindOfResource(gr)
	r.kind = kind
	switch {
	case isEvent && r.subresource == "":
		r.kind = "" // see Server.handleEvent
	case !ok || !isServed(kind, r.version) || extraSegments > 0:
		return noSuchPath(r.http)
	case r.subresource != "" && (r.subresource != "status" || !kind.HasStatus()):
		return noSuchPath(r.http)
	case !kind.Namespaced() && r.namespace != "":
		return noSuchPath(r.http)
	case kind.Namespaced() && r.namespace == "" && r.name != "":
		return noSuchPath(r.http)
	}
	return nil
}

func noSuchPath(hr *http.Request) error {
	return &apierrors.StatusError{ErrStatus: metav1.Status{
		Status: metav1.StatusFailure, Code: http.StatusNotFound, Reason: metav1.StatusReasonNotFound,
		Message: fmt.Sprintf("the server could not find the requested resource (%s)", hr.URL.Path),
	}}
}

// setVerb sets r.verb to the RBAC verb for the HTTP method of hr. It returns an error if the method is not supported
// for the path.
func (r *request) setVerb(hr *http.Request) error {
	collection := r.name == ""
	watch := hr.URL.Query().Get("watch")
	switch {
	case hr.Method == http.MethodGet && collection && (watch == "1" || watch == "true"):
		r.verb = "watch"
	case hr.Method == http.MethodGet && collection:
		r.verb = "list"
	case hr.Method == http.MethodGet:
		r.verb = "get"
	case hr.Method == http.MethodPost && collection:
		r.verb = "create"
	case hr.Method == http.MethodPut && !collection:
		r.verb = "update"
	case hr.Method == http.MethodPatch && !collection:
		r.verb = "patch"
	case hr.Method == http.MethodDelete && !collection:
		r.verb = "delete"
	default:
		return r.notAllowed(strings.ToLower(hr.Method))
	}
	return nil
}

func (r *request) notAllowed(verb string) error {
	return apierrors.NewMethodNotSupported(schema.GroupResource{Group: r.version.Group, Resource: r.resource}, verb)
}

// Accesses returns the distinct combinations of verb, resource and namespace that the named client has requested so
// far, in no particular order. Forbidden requests are included.
func (s *Server) Accesses(client string) []Access {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []Access
	for a := range s.client(client).accesses {
		out = append(out, a)
	}
	return out
}

// statusOf converts err to a Kubernetes API Status. An error that has no Status becomes an internal error.
func statusOf(err error) metav1.Status {
	var invalid *kube.InvalidError
	var api apierrors.APIStatus
	switch {
	case errors.As(err, &invalid):
		st := invalid.Status()
		st.Message = invalid.Error()
		return st
	case errors.As(err, &api):
		return api.Status()
	}
	return apierrors.NewInternalError(err).Status()
}

// writeError writes err as a Status response.
func writeError(w http.ResponseWriter, err error) {
	st := statusOf(err)
	st.TypeMeta = metav1.TypeMeta{Kind: "Status", APIVersion: "v1"}
	data, err := json.Marshal(st)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	writeJSON(w, int(st.Code), data)
}

// writeJSON writes a response with the given HTTP status code and JSON body. Code 0 becomes 500.
func writeJSON(w http.ResponseWriter, code int, data []byte) {
	w.Header().Set("Content-Type", "application/json")
	if code == 0 {
		code = http.StatusInternalServerError
	}
	w.WriteHeader(code)
	_, _ = w.Write(data) // the client is gone if this fails
}
