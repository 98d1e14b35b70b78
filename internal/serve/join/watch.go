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

	"towtank/internal/ground/resources"
	"towtank/sim/kube"
)

// The kinds that decide what a packet experiences, and those that only the stand-in controllers read.
var (
	ofNetwork = []kube.Kind{kube.KindNamespace, kube.KindNode, kube.KindPod, kube.KindService, kube.KindEndpointSlice,
		kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy, kube.KindExternalIPPool, kube.KindEgress,
		kube.KindEgressGroup, kube.KindIPPool, kube.KindStatefulSet}
	ofControllers = []kube.Kind{kube.KindDeployment, kube.KindReplicaSet, kube.KindDaemonSet, kube.KindJob,
		kube.KindEndpoints}
	// ofPlugin are the kinds that the simulated network plugin writes. It does not see real nodes and their Pods, so it
	// would free their addresses. Beside real nodes, its writes therefore stay in the simulator.
	ofPlugin = []kube.Kind{kube.KindService, kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy,
		kube.KindExternalIPPool, kube.KindEgress, kube.KindEgressGroup, kube.KindIPPool}
)

func (n *Nodes) kinds() []kube.Kind {
	if n.StandsIn.Controllers {
		return slices.Concat(ofNetwork, ofControllers)
	}
	return ofNetwork
}

// watch follows all kinds until life ends. It returns when each was listed, or is not installed.
func (n *Nodes) watch(ctx, life context.Context) error {
	first := make(chan error, len(n.kinds()))
	for _, kind := range n.kinds() {
		var once sync.Once
		s := &source{n: n, kind: kind, ctx: life, listed: func(err error) { once.Do(func() { first <- err }) }}
		r := cache.NewReflectorWithOptions(s, &unstructured.Unstructured{}, s, cache.ReflectorOptions{})
		n.running.Go(func() {
			for life.Err() == nil {
				if err := r.ListAndWatchWithContext(life); apierrors.IsNotFound(err) {
					_ = s.Replace(nil, "")
				} else if err != nil {
					s.listed(fmt.Errorf("listing %s: %w", kind, err))
				}
				select {
				case <-life.Done():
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

// source is a reflector's way to one kind, and its store.
type source struct {
	n      *Nodes
	kind   kube.Kind
	ctx    context.Context
	client dynamic.NamespaceableResourceInterface
	listed func(error)
}

// list lists a kind, and returns the client of the version in which it is served.
func (n *Nodes) list(ctx context.Context, kind kube.Kind, o metav1.ListOptions) (
	list *unstructured.UnstructuredList, client dynamic.NamespaceableResourceInterface, err error,
) {
	r := resources.Named(string(kind))
	o.ResourceVersion = "" // not from a cache that may lack what the tank has written
	for _, version := range r.Versions {
		client = n.objects.Resource(schema.GroupVersionResource{Group: r.Group, Version: version, Resource: r.Plural})
		if list, err = client.List(ctx, o); !apierrors.IsNotFound(err) {
			break
		}
	}
	return list, client, err
}

func (s *source) List(o metav1.ListOptions) (list runtime.Object, err error) {
	list, s.client, err = s.n.list(s.ctx, s.kind, o)
	return list, err
}

func (s *source) Watch(o metav1.ListOptions) (watch.Interface, error) {
	w, err := s.client.Watch(s.ctx, o)
	if err != nil {
		// Not one that the reflector would wait out for up to a minute.
		return nil, apierrors.NewResourceExpired(err.Error())
	}
	return w, nil
}

// IsWatchListSemanticsUnSupported has the reflector begin with List.
func (*source) IsWatchListSemanticsUnSupported() bool { return true }

func (s *source) Add(o any) error    { return s.event(o, false) }
func (s *source) Update(o any) error { return s.event(o, false) }
func (s *source) Delete(o any) error { return s.event(o, true) }
func (s *source) Resync() error      { return nil }

func (s *source) event(raw any, gone bool) error {
	s.tell(raw, gone)
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	s.n.seen[s.kind] = versionOf(raw.(object))
	return nil
}

func (s *source) tell(raw any, gone bool) {
	o, err := typed(s.kind, raw.(*unstructured.Unstructured))
	if err != nil {
		s.n.warn("%v", err)
		return
	}
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	s.n.heard(nameOf(s.kind, o), news{o, gone || !s.n.takes(o)})
}

func (s *source) Replace(list []any, version string) error {
	there := map[name]bool{}
	for _, raw := range list {
		there[nameOf(s.kind, raw.(object))] = true
		s.tell(raw, false)
	}
	s.n.mu.Lock()
	defer s.n.mu.Unlock()
	s.n.served[s.kind], s.n.seen[s.kind] = s.client, number(version)
	for at, p := range s.n.pairs {
		switch {
		case at.kind != s.kind || there[at]:
		case p.real == nil: // the event of a deletion may have been lost with the previous watch
			p.deleted = ""
			s.n.tidy(at)
		case version == "" || versionOf(p.real) <= number(version):
			s.n.heard(at, news{p.real, true})
		}
	}
	s.listed(nil)
	return nil
}

// typed returns an object in the Go type that the tank has for it.
func typed(kind kube.Kind, u *unstructured.Unstructured) (object, error) {
	u.SetManagedFields(nil)
	o := kind.New().(object)
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, o); err != nil {
		return nil, fmt.Errorf("%s %s: %w", kind, nameOf(kind, u).key, err)
	}
	o.GetObjectKind().SetGroupVersionKind(schema.GroupVersionKind{})
	return o, nil
}
