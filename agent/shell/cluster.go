package shell

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/record"
	"k8s.io/klog/v2"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/apis/crd/v1beta1/clientset"
	"towtank/agent/apis/kubernetes"
	"towtank/agent/boundary"
)

// apiTimeout bounds each API request of the loop. It does not apply to lists and watches.
const apiTimeout = 10 * time.Second

// maxConcurrentRequests limits how many of the loop's API requests run at once. Lists and watches do not count.
const maxConcurrentRequests = 4

// Cluster implements boundary.Cluster with a real API server. It also runs the reflectors that send watch events to the
// loop.
type Cluster struct {
	q            *Queue
	kube         kubernetes.Interface
	crd          clientset.Interface
	recorder     record.EventRecorder
	handle       func(any)
	requestSlots chan struct{}
	log          klog.Logger
	// known has the version and UID of each object that was delivered to the loop, by kind and key. It is used only on
	// the queue's goroutine.
	known    map[string]map[string]knownObject
	inFlight sync.WaitGroup
	outage   *outageTracker
	// peerWatches has the function that stops each watch for boundary.KindPeerPod, by Namespace. It is used only on the
	// queue's goroutine.
	peerWatches map[string]context.CancelFunc
	// Lacks, if set, records an Event when the API server does not know a kind, or forbids the agent to list it.
	Lacks *Lacks
}

// NewCluster returns a Cluster that uses the given API clients. It passes watch events to the function handle, on the
// goroutine of the queue q.
func NewCluster(q *Queue, kube kubernetes.Interface, crd clientset.Interface, recorder record.EventRecorder,
	handle func(any), log klog.Logger) *Cluster {
	return &Cluster{q: q, kube: kube, crd: crd, recorder: recorder, handle: handle,
		requestSlots: make(chan struct{}, maxConcurrentRequests), log: log, known: map[string]map[string]knownObject{},
		outage: &outageTracker{log: log}, peerWatches: map[string]context.CancelFunc{}}
}

// WatchAgent starts the reflectors that the agent of the given node needs. If byGroup is set, it also watches
// EgressGroups. The agent gets a boundary.WatchesEvent when the watches lose the API server or find it again.
func (c *Cluster) WatchAgent(ctx context.Context, node string, byGroup bool) error {
	c.outage.mu.Lock()
	c.outage.changed = func(isDown bool) { c.q.Post(func() { c.handle(boundary.WatchesEvent{Stale: isDown}) }) }
	c.outage.isLockedOut = func(ctx context.Context) bool {
		ctx, cancel := context.WithTimeout(ctx, apiTimeout)
		defer cancel()
		own := metav1.ListOptions{
			FieldSelector: fields.OneTermEqualSelector("metadata.name", node).String(), ResourceVersion: "0",
		}
		_, err := apiKinds[boundary.KindNode].list(ctx, c, own)
		return err != nil
	}
	c.outage.mu.Unlock()
	return c.startReflectors(ctx, boundary.AgentKinds(byGroup), func(kind string, o *metav1.ListOptions) {
		if kind == boundary.KindPod {
			o.FieldSelector = fields.OneTermEqualSelector("spec.nodeName", node).String()
		}
		if kind == boundary.KindEndpointSlice {
			o.LabelSelector = "!" + corev1.IsHeadlessService // see tables.ServiceOfSlice
		}
	})
}

// WatchController starts the reflectors that the controller needs to allocate pool addresses. If withGroups is set, it
// also starts the reflectors needed to compute EgressGroups. The reflectors list with resourceVersion "" instead of
// "0". With "0" the API server may answer from its cache, and a stale list could make the controller allocate an
// address twice.
func (c *Cluster) WatchController(ctx context.Context, withGroups bool) error {
	return c.startReflectors(ctx, boundary.ControllerKinds(withGroups), func(_ string, o *metav1.ListOptions) {
		if o.ResourceVersion == "0" {
			o.ResourceVersion = ""
		}
	})
}

// listerWatcher returns a ListerWatcher for the given kind of object, which retries while the API server is down. The
// function tweak adjusts the options of each request, for example by adding a selector.
func (c *Cluster) listerWatcher(kind string, k apiKind, tweak func(string, *metav1.ListOptions)) cache.ListerWatcher {
	opener := &watchOpener{
		kind: kind, outage: c.outage, lacks: c.Lacks,
		list: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
			return k.list(ctx, c, o)
		},
		watch: func(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
			tweak(kind, &o)
			return k.watch(ctx, c, o)
		},
	}
	lw := &cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
			tweak(kind, &o)
			opener.deadline = time.Time{}
			list := func() (runtime.Object, error) { return k.list(ctx, c, withCurrentVersion(o)) }
			objects, err := retryUntilAnswered(ctx, c.outage, kind, list)
			c.Lacks.noteList(kind, err)
			return objects, err
		},
		WatchFuncWithContext: opener.open,
	}
	// This lets the reflector detect a client that cannot stream lists, such as a fake one.
	return cache.ToListWatcherWithWatchListSemantics(lw, c.kube)
}

// startReflectors starts one reflector for each of the given kinds of API objects. Each reflector posts the existing
// objects to the loop, then a SyncedEvent, and then all later changes.
func (c *Cluster) startReflectors(ctx context.Context, kinds []string, narrow func(string, *metav1.ListOptions)) error {
	for _, kind := range kinds {
		k, ok := apiKinds[kind]
		if !ok {
			return fmt.Errorf("watch %s: no client is known for the kind", kind)
		}
		c.startReflector(ctx, kind, c.listerWatcher(kind, k, narrow), k.example)
	}
	return nil
}

// startReflector starts a reflector that posts the watch events for one kind of object to the agent's loop. Once ctx
// has ended, the loop receives no more events from that reflector.
func (c *Cluster) startReflector(ctx context.Context, kind string, source cache.ListerWatcher, example runtime.Object) {
	store := &eventStore{c: c, kind: kind, ctx: ctx}
	store.startReflector(source, example)
}

func (t *eventStore) startReflector(source cache.ListerWatcher, example runtime.Object) {
	r := cache.NewReflectorWithOptions(source, example, t, cache.ReflectorOptions{})
	go func() {
		r.RunWithContext(t.ctx)
		t.c.outage.markUp(watchName(t.kind, t.namespace))
	}()
}

// eventStore is a cache.ReflectorStore that posts the watch events of one kind to the agent's loop. It stores nothing,
// because the loop's tables hold the objects.
type eventStore struct {
	c         *Cluster
	kind      string
	namespace string // "" for all
	ctx       context.Context
	synced    bool // used only on the queue's goroutine
}

func (t *eventStore) Add(o any) error    { return t.postChange(o, false) }
func (t *eventStore) Update(o any) error { return t.postChange(o, false) }
func (t *eventStore) Delete(o any) error { return t.postChange(o, true) }
func (t *eventStore) Resync() error      { return nil }

// Transformer returns a function that strips unused fields from Pods as they arrive, if the store watches the Pods of
// all nodes (KindPeerPod). The reflector then does not hold whole Pods while it streams its first list. For other
// kinds, Transformer returns nil.
func (t *eventStore) Transformer() cache.TransformFunc {
	if t.kind != boundary.KindPeerPod {
		return nil
	}
	return func(o any) (any, error) { return t.slim(o), nil }
}

func (t *eventStore) postChange(o any, deleted bool) error {
	slimmed := t.slim(o)
	t.post(func() { t.c.deliver(t.kind, slimmed, deleted) })
	return nil
}

func (t *eventStore) post(f func()) {
	t.c.q.Post(func() {
		if t.ctx.Err() == nil {
			f()
		}
	})
}

// Replace receives the complete list of objects from the reflector, at the start and after a watch that could not be
// resumed. It sends the loop events only for the objects that are new, changed or deleted. A ListedEvent with the
// list's version follows, and after the first list also a SyncedEvent.
func (t *eventStore) Replace(list []any, resourceVersion string) error {
	c := t.c
	for i, o := range list {
		list[i] = t.slim(o)
	}
	t.post(func() {
		if c.known[t.kind] == nil {
			c.known[t.kind] = make(map[string]knownObject, len(list))
		}
		known := c.known[t.kind]
		missing := map[string]bool{}
		for key := range known {
			if t.namespace == "" || t.namespace == namespaceOfKey(key) {
				missing[key] = true
			}
		}
		for _, o := range list {
			obj := o.(object)
			key := keyOf(obj)
			delete(missing, key)
			if k, ok := known[key]; !ok || k.version == 0 || k != knownObjectOf(obj) {
				c.deliver(t.kind, obj, false)
			}
		}
		for _, key := range slices.Sorted(maps.Keys(missing)) {
			delete(known, key)
			c.handle(boundary.ObjectEvent{Kind: t.kind, Key: key}) // the version of the deletion is unknown
		}
		if version, err := strconv.ParseUint(resourceVersion, 10, 64); err == nil {
			c.handle(boundary.ListedEvent{Kind: t.kind, Version: version})
		}
		switch {
		case t.synced:
		case t.namespace == "":
			c.handle(boundary.SyncedEvent{Kind: t.kind})
		default:
			c.handle(boundary.PeersSyncedEvent{Namespace: t.namespace})
		}
		t.synced = true
	})
	return nil
}

// slim returns a watched object without the large fields that the agent never reads, to save memory. It may modify its
// argument. It also converts an unstructured ClusterNetworkPolicy to its Go type, and calls fixAllocatedAnnotation for
// an Egress.
//
// The agent's writes of such objects do not erase the removed fields. An update without managedFields leaves them
// unchanged, and a Node's status is written with a patch.
func (t *eventStore) slim(whole any) object {
	o := whole.(object) // the reflector passes on nothing else
	switch x := o.(type) {
	case *corev1.Node:
		x.Status = corev1.NodeStatus{
			Addresses: x.Status.Addresses, Conditions: x.Status.Conditions, DaemonEndpoints: x.Status.DaemonEndpoints,
		}
	case *corev1.Pod:
		if t.kind == boundary.KindPeerPod {
			return slimPeerPod(x)
		}
	case *networkingv1.NetworkPolicy:
		x.Annotations = nil // kubectl apply keeps a copy there
	case *unstructured.Unstructured:
		o = clusterPolicy(x)
	case *v1beta1.Egress:
		fixAllocatedAnnotation(x)
	}
	o.SetManagedFields(nil)
	return o
}

// fixAllocatedAnnotation corrects, in memory, the annotation that lists the Egress IPs chosen by the controller
// (v1beta1.AnnotationAllocated). It reads the Egress's managedFields to find who set the IPs.
//
// If a controller set the IPs but not the annotation, as earlier releases and Antrea do, the annotation is added. If a
// user has pinned the IPs with server-side apply, the annotation is removed.
func fixAllocatedAnnotation(eg *v1beta1.Egress) {
	byController := false
	byUser := false
	for _, f := range eg.ManagedFields {
		if f.Subresource == "" && f.FieldsV1 != nil && bytes.Contains(f.FieldsV1.GetRawBytes(), []byte(`"f:egressIP`)) {
			byController = byController || f.Manager == "towtank-controller" || f.Manager == "antrea-controller"
			byUser = byUser || f.Operation == metav1.ManagedFieldsOperationApply
		}
	}
	if byUser {
		delete(eg.Annotations, v1beta1.AnnotationAllocated)
	}
	if _, has := eg.Annotations[v1beta1.AnnotationAllocated]; has || byUser || !byController {
		return
	}
	var ips []string
	for _, a := range eg.Spec.Addresses() {
		ips = append(ips, a.IP)
	}
	metav1.SetMetaDataAnnotation(&eg.ObjectMeta, v1beta1.AnnotationAllocated, strings.Join(ips, ","))
}

// knownObject identifies the last revision of an object that was delivered to the loop.
type knownObject struct {
	version uint64
	uid     types.UID
}

// object is a Kubernetes API object with metadata.
type object interface {
	runtime.Object
	metav1.Object
}

func knownObjectOf(o object) knownObject { return knownObject{boundary.VersionOf(o), o.GetUID()} }

func keyOf(o object) string { return cache.NewObjectName(o.GetNamespace(), o.GetName()).String() }

// deliver sends the loop an ObjectEvent for the API object o, and records the object's version or deletion in c.known.
// It runs on the queue's goroutine.
func (c *Cluster) deliver(kind string, o object, deleted bool) {
	e := boundary.ObjectEvent{Kind: kind, Key: keyOf(o), Object: o, Version: boundary.VersionOf(o)}
	if deleted {
		e.Object = nil
		delete(c.knownOf(kind), e.Key)
	} else {
		c.knownOf(kind)[e.Key] = knownObjectOf(o)
	}
	c.handle(e)
}

func (c *Cluster) knownOf(kind string) map[string]knownObject {
	if c.known[kind] == nil {
		c.known[kind] = map[string]knownObject{}
	}
	return c.known[kind]
}

// Known summarises the objects of one kind that the loop has received: their number, and their highest resource
// version. Because watch events arrive in order, two equal summaries describe the same objects: a write raises the
// version, and a deletion lowers the count.
type Known struct {
	Objects int    `json:"objects"`
	Version uint64 `json:"resourceVersion,string"`
}

// String returns a human-readable summary.
func (k Known) String() string {
	return fmt.Sprintf("%d objects up to version %d", k.Objects, k.Version)
}

// Known returns a summary of the objects that the loop has received, by kind. It must be called on the queue's
// goroutine.
func (c *Cluster) Known() map[string]Known {
	out := map[string]Known{}
	for kind, objects := range c.known {
		k := Known{Objects: len(objects)}
		for _, v := range objects {
			k.Version = max(k.Version, v.version)
		}
		out[kind] = k
	}
	return out
}

// runRequest runs the function call, which makes one API request, on a new goroutine with the timeout apiTimeout. It
// then passes the result to done, on the queue's goroutine. At most maxConcurrentRequests requests run at once.
func (c *Cluster) runRequest(call func(ctx context.Context) (runtime.Object, error), done func(runtime.Object, error)) {
	c.inFlight.Go(func() {
		c.requestSlots <- struct{}{}
		defer func() { <-c.requestSlots }()
		ctx, cancel := context.WithTimeout(context.Background(), apiTimeout)
		defer cancel()
		o, err := call(ctx)
		c.q.Post(func() { done(o, err) })
	})
}

// Wait blocks until the loop's API requests have finished; it does not wait for lists and watches. Call it after the
// loop has stopped.
func (c *Cluster) Wait() { c.inFlight.Wait() }

// UpdateStatus writes the status of obj in the background, and calls done on the queue's goroutine. For a Node, it
// writes only the conditions and the agent's annotations.
func (c *Cluster) UpdateStatus(obj runtime.Object, done func(runtime.Object, error)) {
	c.requestForKind(kindOf(obj), func(ctx context.Context, k apiKind) (runtime.Object, error) {
		return k.updateStatus(ctx, c, obj)
	}, done)
}

// Update writes obj in the background, and calls done on the queue's goroutine.
func (c *Cluster) Update(obj runtime.Object, done func(runtime.Object, error)) {
	c.requestForKind(kindOf(obj), func(ctx context.Context, k apiKind) (runtime.Object, error) {
		return k.update(ctx, c, obj)
	}, done)
}

// Create creates obj in the background, and calls done on the queue's goroutine.
func (c *Cluster) Create(obj runtime.Object, done func(runtime.Object, error)) {
	c.requestForKind(kindOf(obj), func(ctx context.Context, k apiKind) (runtime.Object, error) {
		return k.create(ctx, c, obj)
	}, done)
}

// Get reads an object from the API server in the background, and calls done on the queue's goroutine.
func (c *Cluster) Get(kind, namespace, name string, done func(runtime.Object, error)) {
	c.requestForKind(kind, func(ctx context.Context, k apiKind) (runtime.Object, error) {
		return k.get(ctx, c, namespace, name)
	}, done)
}

func (c *Cluster) requestForKind(kind string, request func(context.Context, apiKind) (runtime.Object, error),
	done func(runtime.Object, error)) {
	c.runRequest(func(ctx context.Context) (runtime.Object, error) {
		k, ok := apiKinds[kind]
		if !ok {
			return nil, fmt.Errorf("kind %s: neither read nor written", kind)
		}
		return request(ctx, k)
	}, done)
}

// Record records a Kubernetes Event for the object ref. It must be called on the queue's goroutine.
func (c *Cluster) Record(ref boundary.Ref, eventType, reason, message string) {
	c.recorder.Event(c.reference(ref), eventType, reason, message)
}

// reference converts ref to the ObjectReference by which "kubectl describe" finds Events. That includes the object's
// UID; for a Node, kubectl expects the name in place of the UID.
func (c *Cluster) reference(ref boundary.Ref) *corev1.ObjectReference {
	version := v1beta1.SchemeGroupVersion.String()
	switch ref.Kind {
	case boundary.KindNode, boundary.KindPod, boundary.KindService:
		version = corev1.SchemeGroupVersion.String()
	case boundary.KindNetworkPolicy:
		version = networkingv1.SchemeGroupVersion.String()
	case boundary.KindClusterNetworkPolicy:
		version = policyv1beta1.GroupVersion.String()
	}
	uid := c.known[ref.Kind][cache.NewObjectName(ref.Namespace, ref.Name).String()].uid
	if ref.Kind == boundary.KindNode {
		uid = types.UID(ref.Name)
	}
	return &corev1.ObjectReference{
		APIVersion: version, Kind: ref.Kind, Namespace: ref.Namespace, Name: ref.Name, UID: uid,
	}
}
