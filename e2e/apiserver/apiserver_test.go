package apiserver_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/apis/crd/v1beta1/clientset"
	"towtank/e2e/apiserver"
	"towtank/e2e/apiserver/apitest"
	"towtank/sim/effects"
	"towtank/sim/kube"
)

const egressManifest = "{apiVersion: crd.antrea.io/v1beta1, kind: Egress, metadata: {name: e}, " +
	"spec: {appliedTo: {}, egressIP: 1.1.1.1}}"

// testServer is a server that listens on loopback.
type testServer struct {
	*apiserver.Server
	url string
}

func serve(t *testing.T, cfg apiserver.Config) *testServer {
	t.Helper()
	s, url := apitest.Serve(t, cfg)
	return &testServer{s, url}
}

// clients returns typed clients that authenticate as the named client.
func (s *testServer) clients(t *testing.T, name string) (kubernetes.Interface, clientset.Interface) {
	t.Helper()
	return clientsOf(t, s.RESTConfig(name, s.url))
}

func clientsOf(t *testing.T, c *rest.Config) (kubernetes.Interface, clientset.Interface) {
	t.Helper()
	k, err := kubernetes.NewForConfig(c)
	if err != nil {
		t.Fatal(err)
	}
	crd, err := clientset.NewForConfig(c)
	if err != nil {
		t.Fatal(err)
	}
	return k, crd
}

func (s *testServer) apply(t *testing.T, yaml string) {
	t.Helper()
	s.Do(func(c *kube.Cluster) {
		if _, err := c.Apply([]byte(yaml), "test.yaml"); err != nil {
			t.Fatal(err)
		}
	})
}

func service(name string) *corev1.Service {
	return &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{"name": name}},
		Spec:       corev1.ServiceSpec{Ports: []corev1.ServicePort{{Port: 80}}},
	}
}

// requestContext returns a context that limits a test's requests to 30 s.
func requestContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	t.Cleanup(cancel)
	return ctx
}

// nextEvents returns the next n events of a watch as text, and fails the test if they do not arrive.
func nextEvents(t *testing.T, w watch.Interface, n int) []string {
	t.Helper()
	var out []string
	late := time.After(10 * time.Second)
	for len(out) < n {
		select {
		case e, open := <-w.ResultChan():
			if !open {
				return append(out, "closed")
			}
			out = append(out, eventText(e))
		case <-late:
			t.Fatalf("after 10 s: %v, and %d more wanted", out, n-len(out))
		}
	}
	return out
}

func eventText(e watch.Event) string {
	if st, ok := e.Object.(*metav1.Status); ok {
		return fmt.Sprintf("%s %s", e.Type, st.Reason)
	}
	if m, ok := e.Object.(metav1.Object); ok {
		return string(e.Type) + " " + m.GetName()
	}
	return string(e.Type)
}

func expect(t *testing.T, w watch.Interface, want ...string) {
	t.Helper()
	if got := nextEvents(t, w, len(want)); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// expectNoEvent fails the test if the watch delivers an event or closes within a short time.
func expectNoEvent(t *testing.T, w watch.Interface) {
	t.Helper()
	select {
	case e, open := <-w.ResultChan():
		t.Errorf("got %s (open %v), want silence", eventText(e), open)
	case <-time.After(150 * time.Millisecond):
	}
}

// Typed clients get the behaviour of an API server: defaults, validation, conflicts, the status subresource, and Status
// bodies that client-go converts to errors. The cluster IP shows that the simulator's allocator is used.
func TestCalls(t *testing.T) {
	s := serve(t, apiserver.Config{})
	ctx := requestContext(t)
	k, crd := s.clients(t, "n1")
	services := k.CoreV1().Services("default")
	svc, err := services.Create(ctx, service("a"), metav1.CreateOptions{})
	if err != nil || svc.Spec.ClusterIP != "10.96.0.2" {
		t.Fatalf("created %+v, %v", svc, err)
	}
	if _, err := services.Create(ctx, service("a"), metav1.CreateOptions{}); !apierrors.IsAlreadyExists(err) {
		t.Errorf("again: %v", err)
	}
	bad := service("b")
	bad.Spec.Ports[0].Port = 0
	if _, err := services.Create(ctx, bad, metav1.CreateOptions{}); !apierrors.IsInvalid(err) ||
		!strings.Contains(err.Error(), "spec.ports[0].port") {
		t.Errorf("invalid: %v", err)
	}
	if _, err := k.CoreV1().Services("nowhere").Create(ctx, service("a"),
		metav1.CreateOptions{}); !apierrors.IsNotFound(err) {
		t.Errorf("in a namespace that is not there: %v", err)
	}
	svc.Labels["x"] = "y"
	if _, err := services.Update(ctx, svc, metav1.UpdateOptions{}); err != nil {
		t.Errorf("update: %v", err)
	}
	if _, err := services.Update(ctx, svc, metav1.UpdateOptions{}); !apierrors.IsConflict(err) {
		t.Errorf("update of an old version: %v", err)
	}
	if got, err := services.Patch(ctx, "a", types.MergePatchType, []byte(`{"spec":{"type":"NodePort"}}`),
		metav1.PatchOptions{}); err != nil || got.Spec.Ports[0].NodePort == 0 {
		t.Errorf("patch: %+v, %v", got, err)
	}
	if _, err := services.Patch(ctx, "a", types.JSONPatchType, []byte(`[]`),
		metav1.PatchOptions{}); !apierrors.IsUnsupportedMediaType(err) {
		t.Errorf("a JSON patch: %v", err)
	}
	l, err := services.List(ctx, metav1.ListOptions{LabelSelector: "name=a"})
	if err != nil || len(l.Items) != 1 || l.ResourceVersion == "" {
		t.Errorf("list: %+v, %v", l, err)
	}
	if l, err := services.List(ctx,
		metav1.ListOptions{FieldSelector: "spec.type=NodePort,spec.clusterIP!=None"}); err != nil || len(l.Items) != 1 {
		t.Errorf("Services of a type with an address: %+v, %v", l, err)
	}
	if l, err := services.List(ctx, metav1.ListOptions{FieldSelector: "spec.type=ClusterIP"}); err != nil ||
		len(l.Items) != 0 {
		t.Errorf("Services of another type: %+v, %v", l, err)
	}
	if _, err := services.List(ctx,
		metav1.ListOptions{FieldSelector: "spec.sessionAffinity=None"}); !apierrors.IsBadRequest(err) {
		t.Errorf("a field that is no selector: %v", err)
	}
	other := types.UID("another")
	if err := services.Delete(ctx, "a",
		metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &other}}); !apierrors.IsConflict(err) {
		t.Errorf("deletion of another one: %v", err)
	}
	if err := services.Delete(ctx, "a", metav1.DeleteOptions{}); err != nil {
		t.Error(err)
	}
	if _, err := services.Get(ctx, "a", metav1.GetOptions{}); !apierrors.IsNotFound(err) {
		t.Errorf("get of what is gone: %v", err)
	}

	checkCustomResourceCalls(ctx, t, k, crd)
}

// checkCustomResourceCalls is the part of TestCalls for custom resources and their discovery.
func checkCustomResourceCalls(ctx context.Context, t *testing.T, k kubernetes.Interface, crd clientset.Interface) {
	e, err := crd.Egresses().Create(ctx,
		&v1beta1.Egress{ObjectMeta: metav1.ObjectMeta{Name: "e"}, Spec: v1beta1.EgressSpec{EgressIP: "1.1.1.1"}},
		metav1.CreateOptions{})
	if err != nil || e.Generation != 1 {
		t.Fatalf("egress: %+v, %v", e, err)
	}
	e.Spec.EgressIP = "2.2.2.2"
	e.Status.EgressNode = "n1"
	old := e.ResourceVersion
	e, err = crd.Egresses().UpdateStatus(ctx, e, metav1.UpdateOptions{})
	if err != nil || e.Spec.EgressIP != "1.1.1.1" || e.Status.EgressNode != "n1" || e.Generation != 1 {
		t.Errorf("status: %+v, %v", e, err)
	}
	e.ResourceVersion = old
	if _, err := crd.Egresses().UpdateStatus(ctx, e, metav1.UpdateOptions{}); !apierrors.IsConflict(err) {
		t.Errorf("status of an old version: %v", err)
	}
	e.ResourceVersion = ""
	if _, err := crd.Egresses().Update(ctx, e, metav1.UpdateOptions{}); !apierrors.IsInvalid(err) {
		t.Errorf("custom resource without a version: %v", err)
	}
	if e, err = crd.Egresses().Patch(ctx, "e", types.MergePatchType,
		[]byte(`{"spec":{"egressIP":"3.3.3.3"},"status":{"egressNode":"n9"}}`), metav1.PatchOptions{},
		"status"); err != nil ||
		e.Spec.EgressIP != "1.1.1.1" || e.Status.EgressNode != "n9" {
		t.Errorf("patch of the status: %+v, %v", e, err)
	}
	found, err := k.Discovery().ServerResourcesForGroupVersion("crd.antrea.io/v1beta1")
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, r := range found.APIResources {
		names = append(names, r.Name)
	}
	for _, want := range []string{"egresses", "egresses/status", "externalippools", "externalippools/status",
		"egressgroups"} {
		if !slices.Contains(names, want) {
			t.Errorf("discovery: %v, want %s among them", names, want)
		}
	}
}

// A request with an unknown token, path or method gets the same error as from a real API server.
func TestRefused(t *testing.T) {
	s := serve(t, apiserver.Config{})
	ctx := requestContext(t)
	guessing := s.RESTConfig("n1", s.url)
	guessing.BearerToken = "guessed"
	nobody, _ := clientsOf(t, guessing)
	if _, err := nobody.CoreV1().Nodes().List(ctx, metav1.ListOptions{}); !apierrors.IsUnauthorized(err) {
		t.Errorf("a token of nobody: %v", err)
	}
	k, _ := s.clients(t, "n1")
	for path, want := range map[string]int32{
		"/api/v1/elephants": http.StatusNotFound, "/api/v1/namespaces/default/pods/x/exec": http.StatusNotFound,
		"/apis/apps/v2/deployments":                      http.StatusNotFound,
		"/api/v1/namespaces/default/configmaps/x/status": http.StatusNotFound, "/": http.StatusNotFound,
		"/api/v1/pods/x": http.StatusNotFound,
	} {
		err := k.CoreV1().RESTClient().Get().AbsPath(path).Do(ctx).Error()
		var st apierrors.APIStatus
		if !errors.As(err, &st) || st.Status().Code != want {
			t.Errorf("%s: %v, want %d", path, err, want)
		}
	}
	err := k.CoreV1().RESTClient().Delete().AbsPath("/api/v1/nodes").Do(ctx).Error()
	if !apierrors.IsMethodNotSupported(err) {
		t.Errorf("deletion of all: %v", err)
	}
}

// A watch from the resourceVersion of a list misses no later write. Objects are added and deleted as they start and
// stop matching the selector. A watch without a resourceVersion starts with the existing objects.
func TestWatch(t *testing.T) {
	s := serve(t, apiserver.Config{})
	ctx := requestContext(t)
	k, _ := s.clients(t, "n1")
	services := k.CoreV1().Services("default")
	for _, n := range []string{"a", "b"} {
		if _, err := services.Create(ctx, service(n), metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	l, err := services.List(ctx, metav1.ListOptions{})
	if err != nil {
		t.Fatal(err)
	}
	_ = services.Delete(ctx, "b", metav1.DeleteOptions{})
	_, _ = services.Create(ctx, service("c"), metav1.CreateOptions{})
	all, err := services.Watch(ctx, metav1.ListOptions{ResourceVersion: l.ResourceVersion})
	if err != nil {
		t.Fatal(err)
	}
	defer all.Stop()
	selected, err := services.Watch(ctx, metav1.ListOptions{LabelSelector: "name=a"})
	if err != nil {
		t.Fatal(err)
	}
	defer selected.Stop()
	expect(t, selected, "ADDED a")
	_, _ = services.Patch(ctx, "a", types.MergePatchType, []byte(`{"metadata":{"labels":{"name":"x"}}}`),
		metav1.PatchOptions{})
	expect(t, all, "DELETED b", "ADDED c", "MODIFIED a")
	expect(t, selected, "DELETED a")

	short, err := services.Watch(ctx,
		metav1.ListOptions{ResourceVersion: l.ResourceVersion, TimeoutSeconds: new(int64(1))})
	if err != nil {
		t.Fatal(err)
	}
	expect(t, short, "DELETED b", "ADDED c", "MODIFIED a", "closed")

	if _, err := services.Watch(ctx, metav1.ListOptions{ResourceVersion: "1000000"}); !apierrors.IsTimeout(err) {
		t.Errorf("a version to come: %v", err)
	}
}

// Watches of built-in kinds use protobuf if the client accepts it. Watches of custom resources always use JSON.
func TestWatchEncoding(t *testing.T) {
	s := serve(t, apiserver.Config{})
	c := s.RESTConfig("n1", s.url)
	client, err := rest.HTTPClientFor(c)
	if err != nil {
		t.Fatal(err)
	}
	const both, onlyJSON = "application/vnd.kubernetes.protobuf,application/json", "application/json"
	for _, x := range []struct{ path, accept, want string }{
		{"/api/v1/services", both, "application/vnd.kubernetes.protobuf;stream=watch"},
		{"/api/v1/services", onlyJSON, "application/json"},
		{"/apis/" + v1beta1.SchemeGroupVersion.String() + "/egresses", both, "application/json"},
	} {
		r, err := http.NewRequestWithContext(requestContext(t), http.MethodGet, c.Host+x.path+"?watch=1", nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Accept", x.accept)
		answer, err := client.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		if got := answer.Header.Get("Content-Type"); got != x.want {
			t.Errorf("%s for %s: %s (%s), want %s", x.path, x.accept, got, answer.Status, x.want)
		}
		_ = answer.Body.Close()
	}
}

// A compacted resourceVersion gives 410 Gone, both for a new watch and for an open watch that fell behind.
func TestTooOld(t *testing.T) {
	s := serve(t, apiserver.Config{History: 10})
	ctx := requestContext(t)
	k, _ := s.clients(t, "n1")
	services := k.CoreV1().Services("default")
	l, err := services.List(ctx, metav1.ListOptions{})
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Watch("n1", "hold", []kube.Kind{kube.KindService}, 0); err != nil {
		t.Fatal(err)
	}
	behind, err := services.Watch(ctx, metav1.ListOptions{ResourceVersion: l.ResourceVersion})
	if err != nil {
		t.Fatal(err)
	}
	defer behind.Stop()
	for i := range 40 {
		const manifest = "{apiVersion: v1, kind: Service, metadata: {name: s%d}, spec: {ports: [{port: 80}]}}"
		s.apply(t, fmt.Sprintf(manifest, i))
	}
	if err := s.Watch("n1", "release", nil, 0); err != nil {
		t.Fatal(err)
	}
	expect(t, behind, "ERROR "+string(metav1.StatusReasonExpired), "closed")
	if _, err := services.Watch(ctx,
		metav1.ListOptions{ResourceVersion: l.ResourceVersion}); !apierrors.IsResourceExpired(err) {
		t.Errorf("a new watch: %v", err)
	}
}

// A held watch delays events and keeps their order. A release with a count delivers only that many. Other clients are
// not affected.
func TestHold(t *testing.T) {
	s := serve(t, apiserver.Config{})
	ctx := requestContext(t)
	watches := map[string]watch.Interface{}
	for _, name := range []string{"n1", "n2"} {
		k, _ := s.clients(t, name)
		l, err := k.CoreV1().Services("").List(ctx, metav1.ListOptions{})
		if err != nil {
			t.Fatal(err)
		}
		w, err := k.CoreV1().Services("").Watch(ctx, metav1.ListOptions{ResourceVersion: l.ResourceVersion})
		if err != nil {
			t.Fatal(err)
		}
		defer w.Stop()
		watches[name] = w
	}
	op := func(op string, count int) {
		t.Helper()
		if err := s.Watch("n1", op, []kube.Kind{kube.KindService}, count); err != nil {
			t.Fatal(err)
		}
	}
	op("hold", 0)
	if !s.Faulted("n1") || s.Faulted("n2") {
		t.Error("n1 is faulted, n2 is not")
	}
	for _, n := range []string{"a", "b", "c"} {
		s.apply(t, "{apiVersion: v1, kind: Service, metadata: {name: "+n+"}, spec: {ports: [{port: 80}]}}")
	}
	expect(t, watches["n2"], "ADDED a", "ADDED b", "ADDED c")
	expectNoEvent(t, watches["n1"])
	op("release", 2)
	expect(t, watches["n1"], "ADDED a", "ADDED b")
	expectNoEvent(t, watches["n1"])
	op("release", 0)
	expect(t, watches["n1"], "ADDED c")
	if s.Faulted("n1") {
		t.Error("n1 is still faulted")
	}
	if err := s.Watch("n1", "shut", nil, 0); err == nil {
		t.Error("an unknown word passed")
	}
}

// An unreachable client gets no responses. Its watch pauses, and later continues from the same position. Other clients
// are not affected.
func TestUnreachableClient(t *testing.T) {
	s := serve(t, apiserver.Config{})
	ctx := requestContext(t)
	k, crd := s.clients(t, "n1")
	w, err := k.CoreV1().Services("").Watch(ctx, metav1.ListOptions{ResourceVersion: "2"})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Stop()
	s.apply(t, egressManifest)
	e, err := crd.Egresses().Get(ctx, "e", metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	s.SetReachable("n1", false)
	s.apply(t, "{apiVersion: v1, kind: Service, metadata: {name: a}, spec: {ports: [{port: 80}]}}")
	expectNoEvent(t, w)
	var st apierrors.APIStatus
	if _, err := crd.Egresses().UpdateStatus(ctx, e, metav1.UpdateOptions{}); err == nil || errors.As(err, &st) {
		t.Errorf("a write: %v, want an error of the connection", err)
	}
	_, other := s.clients(t, "n2")
	if _, err := other.Egresses().Get(ctx, "e", metav1.GetOptions{}); err != nil {
		t.Errorf("n2: %v", err)
	}
	listed := make(chan error, 1)
	go func() {
		_, err := k.CoreV1().Services("").List(ctx, metav1.ListOptions{})
		listed <- err
	}()
	select {
	case err := <-listed:
		t.Errorf("a list of a client that is cut off: %v", err)
	case <-time.After(100 * time.Millisecond):
	}
	s.SetReachable("n1", true)
	expect(t, w, "ADDED a")
	if err := <-listed; err != nil {
		t.Errorf("the list that waited: %v", err)
	}
}

// Faults apply to the requests of one client, which are counted from when the fault was added, as in the simulator.
func TestFaults(t *testing.T) {
	var mu sync.Mutex
	var killed []string
	s := serve(t, apiserver.Config{Unanswered: 50 * time.Millisecond, Kill: func(name string) {
		mu.Lock()
		defer mu.Unlock()
		killed = append(killed, name)
	}})
	ctx := requestContext(t)
	s.apply(t, egressManifest)
	_, crd := s.clients(t, "n1")
	_, other := s.clients(t, "n2")
	node := func() string {
		var e v1beta1.Egress
		s.Do(func(c *kube.Cluster) {
			o, err := c.Get(kube.KindEgress, "", "e")
			if err != nil {
				t.Fatal(err)
			}
			e = *o.(*v1beta1.Egress)
		})
		return e.Status.EgressNode
	}
	write := func(c clientset.Interface, node string) error {
		e, err := c.Egresses().Get(ctx, "e", metav1.GetOptions{})
		if err != nil {
			t.Fatal(err)
		}
		e.Status.EgressNode = node
		_, err = c.Egresses().UpdateStatus(ctx, e, metav1.UpdateOptions{})
		return err
	}
	s.AddFault("n1", effects.Fault{Effect: effects.APIStatus, Skip: 1})
	if err := write(crd, "one"); err != nil {
		t.Errorf("the one that passes: %v", err)
	}
	if err := write(other, "two"); err != nil || node() != "two" {
		t.Errorf("another client: %v, %s", err, node())
	}
	if err := write(crd, "three"); !apierrors.IsInternalError(err) || node() != "two" {
		t.Errorf("refuse: %v, %s", err, node())
	}
	if err := write(crd, "four"); err != nil || node() != "four" {
		t.Errorf("after it: %v, %s", err, node())
	}
	for _, c := range []struct {
		mode effects.Mode
		is   func(error) bool
		done bool
	}{
		{effects.Conflict, apierrors.IsConflict, false}, {effects.Timeout, apierrors.IsTimeout, false},
		{effects.LostReply, apierrors.IsTimeout, true},
		{effects.Die, isConnectionError, false}, {effects.DieAfter, isConnectionError, true},
	} {
		was := node()
		s.AddFault("n1", effects.Fault{Effect: effects.APIStatus, Mode: c.mode})
		if !s.Unspent("n1") {
			t.Errorf("%s: spent before it hit", c.mode)
		}
		want := was
		if c.done {
			want = string(c.mode)
		}
		if err := write(crd, string(c.mode)); !c.is(err) || node() != want {
			t.Errorf("%s: %v, the status says %s, want %s", c.mode, err, node(), want)
		}
		if s.Unspent("n1") {
			t.Errorf("%s: not spent", c.mode)
		}
	}
	mu.Lock()
	if !slices.Equal(killed, []string{"n1", "n1"}) {
		t.Errorf("killed: %v", killed)
	}
	mu.Unlock()
	s.AddFault("n1", effects.Fault{Effect: effects.APIGet, Count: 2})
	if _, err := crd.Egresses().Get(ctx, "e", metav1.GetOptions{}); !apierrors.IsInternalError(err) {
		t.Errorf("get: %v", err)
	}
	if got := s.UnusedFaults(); len(got) != 1 || !strings.HasPrefix(got[0], "n1 api-get") {
		t.Errorf("unused: %v", got)
	}
	s.ClearFaults("n1")
	if _, err := crd.Egresses().Get(ctx, "e", metav1.GetOptions{}); err != nil {
		t.Errorf("after clear: %v", err)
	}
	s.Mark()
	_ = write(crd, "last")
	var classes []string
	for _, e := range s.MarkedJournal("n1") {
		classes = append(classes, e.Class)
	}
	if !slices.Equal(classes, []string{effects.APIGet, effects.APIStatus}) || len(s.Journal("n1")) <= 2 ||
		len(s.MarkedJournal("n2")) != 0 {
		t.Errorf("journal: %v", classes)
	}
}

// isConnectionError reports whether err is a transport error instead of an API response.
func isConnectionError(err error) bool {
	var st apierrors.APIStatus
	return err != nil && !errors.As(err, &st)
}

// A client can connect to the server with its kubeconfig file.
func TestKubeconfig(t *testing.T) {
	s := serve(t, apiserver.Config{})
	path := t.TempDir() + "/config"
	if err := s.WriteKubeconfig(path, "n1", s.url); err != nil {
		t.Fatal(err)
	}
	c, err := clientcmd.BuildConfigFromFlags("", path)
	if err != nil {
		t.Fatal(err)
	}
	k, _ := clientsOf(t, c)
	if _, err := k.CoreV1().Namespaces().Get(requestContext(t), "default", metav1.GetOptions{}); err != nil {
		t.Error(err)
	}
	want := []apiserver.Access{{Verb: "get", Resource: "namespaces"}}
	if got := s.Accesses("n1"); !slices.Equal(got, want) {
		t.Errorf("accesses: %v", got)
	}
}
