package join

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"

	"towtank/agent/boundary"
	"towtank/sim/kube"
	"towtank/sim/kube/resources"
)

// These are the kinds of objects that are copied from the real API server into the simulator. networkKinds are always
// copied, and include all kinds that affect networking. controllerKinds are copied only if the simulator's built-in
// controllers run, because nothing else reads them.
var (
	networkKinds = []kube.Kind{
		kube.KindNamespace, kube.KindNode, kube.KindPod, kube.KindService, kube.KindEndpointSlice,
		kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy, kube.KindExternalIPPool, kube.KindEgress,
		kube.KindEgressGroup, kube.KindIPPool, kube.KindStatefulSet,
	}
	controllerKinds = []kube.Kind{kube.KindDeployment, kube.KindReplicaSet, kube.KindDaemonSet, kube.KindJob,
		kube.KindEndpoints}
	// pluginKinds are the kinds that the simulated network plugin writes. The plugin does not see real nodes and their
	// Pods, so it would free their addresses. In a cluster with real nodes, its writes therefore stay in the simulator.
	pluginKinds = []kube.Kind{kube.KindService, kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy,
		kube.KindExternalIPPool, kube.KindEgress, kube.KindEgressGroup, kube.KindIPPool}
)

func (n *Nodes) kinds() []kube.Kind {
	if n.StandsIn.Controllers {
		return slices.Concat(networkKinds, controllerKinds)
	}
	return networkKinds
}

// watch starts copying objects from the real API server into the simulator, with one client-go reflector for each kind.
// It returns once every kind has been listed or has turned out not to be installed. The context ctx limits this wait,
// and the context lifetime limits how long the reflectors run.
func (n *Nodes) watch(ctx, lifetime context.Context) error {
	first := make(chan error, len(n.kinds()))
	for _, kind := range n.kinds() {
		var once sync.Once
		reportOnce := func(err error) { once.Do(func() { first <- err }) }
		s := &kindWatcher{n: n, kind: kind, ctx: lifetime, reportFirstList: reportOnce}
		r := cache.NewReflectorWithOptions(s, &unstructured.Unstructured{}, s, cache.ReflectorOptions{})
		n.running.Go(func() {
			for lifetime.Err() == nil {
				if err := r.ListAndWatchWithContext(lifetime); apierrors.IsNotFound(err) {
					_ = s.Replace(nil, "")
				} else if err != nil {
					s.reportFirstList(fmt.Errorf("listing %s: %w", kind, err))
				}
				select {
				case <-lifetime.Done():
				case <-time.After(time.Second):
				}
			}
		})
	}
	for range n.kinds() {
		select {
		case err := <-first:
			if err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// kindWatcher is both the ListerWatcher and the store of the reflector for one kind. It passes the events to
// Nodes.handleWatchEvent.
type kindWatcher struct {
	n               *Nodes
	kind            kube.Kind
	ctx             context.Context
	client          dynamic.NamespaceableResourceInterface
	reportFirstList func(error)
}

// list returns the real API server's objects of the given kind, with the list options o. It tries the kind's API
// versions in turn, and also returns a client for the first version that the API server serves.
func (n *Nodes) list(ctx context.Context, kind kube.Kind, o metav1.ListOptions) (
	list *unstructured.UnstructuredList, client dynamic.NamespaceableResourceInterface, err error,
) {
	r := resources.Named(string(kind))
	o.ResourceVersion = "" // avoid a stale cache that may lack the simulator's writes
	for _, version := range r.Versions {
		resource := schema.GroupVersionResource{Group: r.Group, Version: version, Resource: r.Plural}
		client = n.dynamicClient.Resource(resource)
		if list, err = client.List(ctx, o); !apierrors.IsNotFound(err) {
			break
		}
	}
	return list, client, err
}

func (s *kindWatcher) List(o metav1.ListOptions) (list runtime.Object, err error) {
	list, s.client, err = s.n.list(s.ctx, s.kind, o)
	return list, err
}

func (s *kindWatcher) Watch(o metav1.ListOptions) (watch.Interface, error) {
	w, err := s.client.Watch(s.ctx, o)
	if err != nil {
		// Report the watch as expired, because after some other errors the reflector backs off for up to a minute.
		return nil, apierrors.NewResourceExpired(err.Error())
	}
	return w, nil
}

// IsWatchListSemanticsUnSupported makes the reflector start with a List request instead of a streaming watch.
func (*kindWatcher) IsWatchListSemanticsUnSupported() bool { return true }

func (s *kindWatcher) Add(o any) error    { return s.event(o, false) }
func (s *kindWatcher) Update(o any) error { return s.event(o, false) }
func (s *kindWatcher) Delete(o any) error { return s.event(o, true) }
func (s *kindWatcher) Resync() error      { return nil }

func (s *kindWatcher) event(raw any, deleted bool) error {
	s.deliver(raw, deleted)
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	s.n.watchedVersion[s.kind] = boundary.VersionOf(raw.(object))
	return nil
}

func (s *kindWatcher) deliver(raw any, deleted bool) {
	o, err := toTyped(s.kind, raw.(*unstructured.Unstructured))
	if err != nil {
		s.n.warn("%v", err)
		return
	}
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	s.n.handleWatchEvent(idOf(s.kind, o), watchEvent{o, deleted || !s.n.shouldMirror(o)})
}

// Replace delivers the objects of a new list, and treats known objects that are missing from it as deleted.
func (s *kindWatcher) Replace(list []any, version string) error {
	listed := map[objectID]bool{}
	for _, raw := range list {
		listed[idOf(s.kind, raw.(object))] = true
		s.deliver(raw, false)
	}
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	s.n.clientByKind[s.kind], s.n.watchedVersion[s.kind] = s.client, boundary.ParseVersion(version)
	for id, p := range s.n.pairs {
		switch {
		case id.kind != s.kind || listed[id]:
		case p.real == nil: // the deletion event may have been lost with the previous watch
			p.deletedUID = ""
			s.n.dropIfUnused(id)
		case version == "" || boundary.VersionOf(p.real) <= boundary.ParseVersion(version):
			s.n.handleWatchEvent(id, watchEvent{p.real, true})
		}
	}
	s.reportFirstList(nil)
	return nil
}

// toTyped converts u to the simulator's Go type for kind, without managedFields and type metadata.
func toTyped(kind kube.Kind, u *unstructured.Unstructured) (object, error) {
	u.SetManagedFields(nil)
	o := kind.New().(object)
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, o); err != nil {
		return nil, fmt.Errorf("%s %s: %w", kind, idOf(kind, u).key, err)
	}
	o.GetObjectKind().SetGroupVersionKind(schema.GroupVersionKind{})
	return o, nil
}
