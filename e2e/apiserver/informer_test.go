package apiserver_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes/scheme"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/record"

	"towtank/agent/shell"
	"towtank/e2e/apiserver"
	"towtank/sim/kube"
)

// informerLog records an informer's notifications in order.
type informerLog struct {
	mu    sync.Mutex
	lines []string
}

func (l *informerLog) add(format string, a ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, fmt.Sprintf(format, a...))
}

func (l *informerLog) snapshot() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.lines)
}

// eventually fails if a condition does not hold within 20 s: a reflector backs off for seconds.
func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	gomega.NewWithT(t).Eventually(ok, "20s", "10ms").Should(gomega.BeTrue(), what)
}

// startInformer starts a Service informer as the named client.
func startInformer(t *testing.T, s *testServer, name string) (*informerLog, cache.SharedIndexInformer) {
	t.Helper()
	k, _ := s.clients(t, name)
	factory := informers.NewSharedInformerFactory(k, 0)
	i := factory.Core().V1().Services().Informer()
	l := &informerLog{}
	_, err := i.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    func(o any) { l.add("add %s", o.(*corev1.Service).Name) },
		UpdateFunc: func(_, o any) { l.add("update %s %s", o.(*corev1.Service).Name, o.(*corev1.Service).Labels["v"]) },
		DeleteFunc: func(o any) {
			if d, ok := o.(cache.DeletedFinalStateUnknown); ok {
				l.add("missed deletion of %s", d.Key)
				return
			}
			l.add("delete %s", o.(*corev1.Service).Name)
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	factory.Start(t.Context().Done())
	t.Cleanup(factory.Shutdown)
	return l, i
}

func (s *testServer) service(t *testing.T, name, v string) {
	t.Helper()
	metadata := "{name: " + name + ", labels: {v: '" + v + "'}}"
	s.apply(t, "{apiVersion: v1, kind: Service, metadata: "+metadata+", spec: {ports: [{port: 80}]}}")
}

func (s *testServer) remove(t *testing.T, name string) {
	t.Helper()
	s.Do(func(c *kube.Cluster) {
		if err := c.Delete(kube.KindService, "default", name); err != nil {
			t.Fatal(err)
		}
	})
}

// An informer lists by a stream of initial events (KEP-3157), follows, and survives connections that break
// without missing or repeating anything.
func TestInformerResumes(t *testing.T) {
	s := serve(t, apiserver.Config{Bookmark: 20 * time.Millisecond})
	s.service(t, "a", "1")
	l, i := startInformer(t, s, "n1")
	if !cache.WaitForCacheSync(requestContext(t).Done(), i.HasSynced) {
		t.Fatal("not synced")
	}
	s.service(t, "a", "2")
	want := []string{"add a", "update a 2"}
	eventually(t, "the update", func() bool { return len(l.snapshot()) == len(want) })
	s.Disconnect("n1")
	s.service(t, "b", "1")
	s.remove(t, "a")
	want = append(want, "add b", "delete a")
	caughtUp := func() bool { return len(l.snapshot()) == len(want) }
	eventually(t, "what was written while the connection was broken", caughtUp)
	if got := l.snapshot(); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	lists := 0
	for _, a := range s.Accesses("n1") {
		if a.Verb == "list" {
			lists++
		}
	}
	if lists > 0 {
		t.Error("the informer fell back to a list: streamed lists are not understood")
	}
	eventually(t, "a bookmark beyond the last Service", func() bool {
		s.apply(t, "{apiVersion: v1, kind: Namespace, metadata: {name: other}}")
		var v uint64
		s.Do(func(c *kube.Cluster) { v = c.Version() })
		return i.LastSyncResourceVersion() == fmt.Sprint(v)
	})
}

// After close and release, the writes in between are never delivered as events. The relist reports the difference: a
// deletion as a tombstone, and several changes of one object as one update.
func TestInformerRelists(t *testing.T) {
	s := serve(t, apiserver.Config{})
	for _, n := range []string{"a", "b"} {
		s.service(t, n, "1")
	}
	l, i := startInformer(t, s, "n1")
	other, j := startInformer(t, s, "n2")
	if !cache.WaitForCacheSync(requestContext(t).Done(), i.HasSynced, j.HasSynced) {
		t.Fatal("not synced")
	}
	if err := s.Watch("n1", "close", []kube.Kind{kube.KindService}, 0); err != nil {
		t.Fatal(err)
	}
	s.remove(t, "a")
	for _, v := range []string{"2", "3", "4"} {
		s.service(t, "b", v)
	}
	s.service(t, "c", "1")
	eventually(t, "the other client", func() bool { return slices.Contains(other.snapshot(), "add c") })
	if got := l.snapshot(); len(got) != 2 {
		t.Errorf("while it is closed: %v", got)
	}
	if err := s.Watch("n1", "release", nil, 0); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the relist", func() bool { return len(l.snapshot()) >= 5 })
	got := l.snapshot()[2:]
	slices.Sort(got)
	if want := []string{"add c", "missed deletion of default/a", "update b 4"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	got = other.snapshot()
	if slices.Contains(got, "missed deletion of default/a") || !slices.Contains(got, "update b 3") {
		t.Errorf("the other client: %v", got)
	}
}

// A client that starts while its watches lag sees the objects from when the lag began. It gets the rest after the
// release.
func TestInformerStartsBehind(t *testing.T) {
	s := serve(t, apiserver.Config{})
	s.service(t, "a", "1")
	if err := s.Watch("n1", "lag", []kube.Kind{kube.KindService}, 0); err != nil {
		t.Fatal(err)
	}
	s.service(t, "b", "1")
	s.remove(t, "a")
	l, i := startInformer(t, s, "n1")
	if !cache.WaitForCacheSync(requestContext(t).Done(), i.HasSynced) {
		t.Fatal("not synced")
	}
	k, _ := s.clients(t, "n1")
	list, err := k.CoreV1().Services("").List(t.Context(), metav1.ListOptions{})
	if err != nil || len(list.Items) != 1 || list.Items[0].Name != "a" {
		t.Errorf("listed %v, %v", list, err)
	}
	if got := l.snapshot(); !slices.Equal(got, []string{"add a"}) {
		t.Errorf("before the release: %v", got)
	}
	if err := s.Watch("n1", "release", nil, 0); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the rest", func() bool { return len(l.snapshot()) == 3 })
	got := l.snapshot()[1:]
	slices.Sort(got)
	if want := []string{"add b", "missed deletion of default/a"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// A client that starts while its watches are held cannot list until they are released.
func TestInformerStartsHeld(t *testing.T) {
	s := serve(t, apiserver.Config{})
	for _, n := range []string{"a", "b", "c"} {
		s.service(t, n, "1")
	}
	if err := s.Watch("n1", "hold", []kube.Kind{kube.KindService}, 0); err != nil {
		t.Fatal(err)
	}
	l, i := startInformer(t, s, "n1")
	listed := make(chan error, 1)
	k, _ := s.clients(t, "n1")
	go func() {
		_, err := k.CoreV1().Services("").List(t.Context(), metav1.ListOptions{})
		listed <- err
	}()
	select {
	case <-listed:
		t.Error("a list went by the hold")
	case <-time.After(200 * time.Millisecond):
	}
	if i.HasSynced() || len(l.snapshot()) > 0 {
		t.Errorf("held: %v", l.snapshot())
	}
	if err := s.Watch("n1", "release", []kube.Kind{kube.KindService}, 0); err != nil {
		t.Fatal(err)
	}
	if !cache.WaitForCacheSync(requestContext(t).Done(), i.HasSynced) {
		t.Fatal("not synced")
	}
	if err := <-listed; err != nil {
		t.Error(err)
	}
}

// The server accepts Events as client-go's recorder writes them: created in protobuf, and counted up by strategic merge
// patches.
func TestRecorder(t *testing.T) {
	s := serve(t, apiserver.Config{})
	k, _ := s.clients(t, "n1")
	b := record.NewBroadcaster()
	defer b.Shutdown()
	b.StartRecordingToSink(&typedcorev1.EventSinkImpl{Interface: k.CoreV1().Events("")})
	r := b.NewRecorder(scheme.Scheme, corev1.EventSource{Component: "towtank-agent", Host: "n1"})
	for range 3 {
		r.Event(&corev1.ObjectReference{Kind: "Egress", Name: "e"}, "Warning", "Broken", "it broke")
	}
	eventually(t, "an Event with count 3", func() bool {
		var got []kube.RecordedEvent
		s.Do(func(c *kube.Cluster) { got = c.Events(kube.KindEgress, "", "e") })
		return len(got) == 1 && got[0].Count == 3 && got[0].Reason == "Broken" && got[0].Source == "n1"
	})
	for namespace, want := range map[string]int{"default": 1, "other": 0, "": 1} {
		list, err := k.CoreV1().Events(namespace).List(requestContext(t), metav1.ListOptions{})
		if err != nil || len(list.Items) != want || (want > 0 && list.Items[0].Count != 3) {
			t.Errorf("Events of namespace %q: want %d that count 3, got %v, %v", namespace, want, list, err)
		}
	}
}

// Behind returns nil once a client has applied all writes that its watches select, and otherwise names the kinds that
// lag.
func TestBehind(t *testing.T) {
	s := serve(t, apiserver.Config{})
	ctx := requestContext(t)
	s.apply(t, `
apiVersion: v1
kind: Node
metadata: {name: n1}
status: {conditions: [{type: Ready, status: "True"}]}
---
apiVersion: v1
kind: Pod
metadata: {name: mine}
spec: {nodeName: n1, containers: [{name: c, image: c}]}
---
apiVersion: v1
kind: Pod
metadata: {name: theirs}
spec: {nodeName: n2, containers: [{name: c, image: c}]}
`)
	k, _ := s.clients(t, "n1")
	w, err := k.CoreV1().Pods("").Watch(ctx, metav1.ListOptions{FieldSelector: "spec.nodeName=n1"})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Stop()
	expect(t, w, "ADDED mine")
	wanted := s.Wanted("n1")["Pod"]
	if wanted.Objects != 1 {
		t.Errorf("wanted: %v", wanted)
	}
	if got := s.Behind("n1", nil); len(got) != 1 || !strings.HasPrefix(got[0], "Pod: it has applied 0 objects") {
		t.Errorf("behind: %v", got)
	}
	applied := map[string]shell.Known{"Pod": wanted}
	if got := s.Behind("n1", applied); got != nil {
		t.Errorf("behind: %v", got)
	}
	s.apply(t, "{apiVersion: v1, kind: Service, metadata: {name: a}, spec: {ports: [{port: 80}]}}")
	if got := s.Behind("n1", applied); got != nil {
		t.Errorf("behind, by what it does not watch: %v", got)
	}
	s.Do(func(c *kube.Cluster) { err = errors.Join(err, c.SetPodReady("default", "theirs", true)) })
	if got := s.Behind("n1", applied); got != nil || err != nil {
		t.Errorf("behind, by what it does not select: %v, %v", got, err)
	}
	s.Do(func(c *kube.Cluster) { err = c.SetPodReady("default", "mine", true) })
	if got := s.Behind("n1", applied); len(got) != 1 || err != nil {
		t.Errorf("behind by one write: %v, %v", got, err)
	}
	if err := s.Watch("n1", "hold", nil, 0); err != nil {
		t.Fatal(err)
	}
	if got := s.Behind("n1", applied); got != nil {
		t.Errorf("behind by what is held: %v", got)
	}
	if d := s.Delivered("n1")[kube.KindPod]; d < wanted.Version {
		t.Errorf("delivered up to %d, want at least %d", d, wanted.Version)
	}
}
