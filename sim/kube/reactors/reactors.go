// Package reactors serves the calls of client-go's fake clients from a simulated cluster. Start with Add. The package
// does not import the fake clientset, so that a user of package tank compiles only the fakes of the API groups that the
// simulator has.
package reactors

import (
	"fmt"
	"slices"
	"strconv"
	"sync"

	autoscalingv1 "k8s.io/api/autoscaling/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/testing"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/sim/kube"
	"towtank/sim/kube/resources"
)

type server struct {
	c        *kube.Cluster
	watchers []*watcher
}

// watchBuffer is the maximum number of unread events in a watch. If more arrive, the watch is closed, as an API server
// does with slow clients.
const watchBuffer = 16384

// Add installs reactors on the given fake client, so that the simulated cluster c serves all of the client's calls and
// watches.
func Add(to *testing.Fake, c *kube.Cluster) {
	s := &server{c: c}
	to.AddReactor("*", "*", s.react)
	to.AddWatchReactor("*", s.reactWatch)
	c.AddObserver(func(e kube.Event) {
		for _, w := range s.watchers {
			w.push(e)
		}
	})
}

// react serves every call of the fake client except watches. The testing.Fake holds its lock during the call.
func (s *server) react(action testing.Action) (handled bool, ret runtime.Object, err error) {
	kind, err := kindOf(action.GetResource())
	if err != nil {
		return true, nil, err
	}
	if err := checkSupported(action); err != nil {
		return true, nil, err
	}
	switch a := action.(type) {
	case testing.GetActionImpl:
		if a.Subresource == "scale" {
			ret, err = s.scale(kind, a.Namespace, a.Name, nil)
			break
		}
		ret, err = s.c.Get(kind, a.Namespace, a.Name)
	case testing.ListActionImpl:
		ret, err = s.list(kind, a)
		return true, ret, err
	case testing.CreateActionImpl:
		if a.GetSubresource() != "" {
			return true, nil, fmt.Errorf("create of %s/%s is not modelled", kind.Resource().Resource,
				a.GetSubresource())
		}
		ret, err = s.c.Create(inNamespace(a.GetObject(), a.Namespace))
	case testing.UpdateActionImpl:
		if wanted, is := a.Object.(*autoscalingv1.Scale); is {
			ret, err = s.scale(kind, a.Namespace, wanted.Name, wanted)
			break
		}
		switch a.GetSubresource() {
		case "":
			ret, err = s.c.Update(inNamespace(a.GetObject(), a.Namespace))
		case "status":
			ret, err = s.c.UpdateStatus(inNamespace(a.GetObject(), a.Namespace))
		default:
			return true, nil, fmt.Errorf("update of %s/%s is not modelled", kind.Resource().Resource,
				a.GetSubresource())
		}
	case testing.DeleteActionImpl:
		return true, nil, s.delete(kind, a)
	case testing.PatchActionImpl:
		ret, err = s.patch(kind, a)
	default:
		return true, nil, fmt.Errorf("%s of %s is not modelled", action.GetVerb(), kind.Resource().Resource)
	}
	if err != nil {
		return true, nil, err
	}
	kinds, _, err := scheme.Scheme.ObjectKinds(ret)
	if version := action.GetResource().Version; err == nil && kinds[0].Version != version {
		return true, nil, fmt.Errorf("converting %s from %s to %s is not modelled", kind, kinds[0].Version, version)
	}
	return true, ret.DeepCopyObject(), nil
}

func (s *server) patch(kind kube.Kind, a testing.PatchActionImpl) (runtime.Object, error) {
	sub := a.GetSubresource()
	if t := a.GetPatchType(); t != types.MergePatchType || (sub != "" && sub != "status") {
		const format = "patch of %s/%s by %s is not modelled, only merge patches of the object and its status are"
		return nil, fmt.Errorf(format, kind.Resource().Resource, sub, t)
	}
	if sub == "status" {
		return s.c.PatchStatus(kind, a.Namespace, a.Name, a.GetPatch())
	}
	return s.c.PatchObject(kind, a.Namespace, a.Name, a.GetPatch())
}

func inNamespace(o runtime.Object, ns string) runtime.Object {
	if m, err := meta.Accessor(o); err == nil && m.GetNamespace() == "" && ns != "" {
		o = o.DeepCopyObject()
		m, _ = meta.Accessor(o)
		m.SetNamespace(ns)
	}
	return o
}

func kindOf(r schema.GroupVersionResource) (kube.Kind, error) {
	k, ok := kube.KindOfResource(r.GroupResource())
	if ok && slices.Contains(resources.Named(string(k)).Versions, r.Version) {
		return k, nil
	}
	return "", apierrors.NewNotFound(r.GroupResource(), "")
}

func (s *server) list(kind kube.Kind, a testing.ListActionImpl) (runtime.Object, error) {
	gvk := a.GetKind()
	gvk.Kind += "List"
	list, err := newList(gvk)
	if err != nil {
		return nil, err
	}
	r := a.GetListRestrictions()
	selection := kube.Selection{Namespace: a.Namespace, Labels: r.Labels, Fields: r.Fields}
	if err := selection.Check(kind); err != nil {
		return nil, apierrors.NewBadRequest(err.Error())
	}
	var items []runtime.Object
	for _, o := range s.c.List(kind) {
		if m, err := meta.Accessor(o); err == nil && selection.Takes(m) {
			items = append(items, o)
		}
	}
	if err := meta.SetList(list, items); err != nil {
		return nil, fmt.Errorf("list %s: %w", kind, err)
	}
	m, err := meta.ListAccessor(list)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", kind, err)
	}
	m.SetResourceVersion(strconv.FormatUint(s.c.Version(), 10))
	return list.DeepCopyObject(), nil
}

func newList(gvk schema.GroupVersionKind) (runtime.Object, error) {
	switch gvk {
	case v1beta1.SchemeGroupVersion.WithKind("EgressList"):
		return &v1beta1.EgressList{}, nil
	case v1beta1.SchemeGroupVersion.WithKind("ExternalIPPoolList"):
		return &v1beta1.ExternalIPPoolList{}, nil
	case v1beta1.SchemeGroupVersion.WithKind("EgressGroupList"):
		return &v1beta1.EgressGroupList{}, nil
	case v1beta1.SchemeGroupVersion.WithKind("IPPoolList"):
		return &v1beta1.IPPoolList{}, nil
	}
	return scheme.Scheme.New(gvk)
}

// reactWatch opens a watch. If the client gives a resource version other than "0", the watch begins with the changes
// after that version. In all other cases, it begins with an Added event for each selected object.
func (s *server) reactWatch(action testing.Action) (handled bool, ret watch.Interface, err error) {
	a, ok := action.(testing.WatchActionImpl)
	if !ok {
		return true, nil, fmt.Errorf("watch of %T is not modelled", action)
	}
	kind, err := kindOf(a.GetResource())
	if err != nil {
		return true, nil, err
	}
	r := a.GetWatchRestrictions()
	w := &watcher{
		kind: kind, selection: kube.Selection{Namespace: a.Namespace, Labels: r.Labels, Fields: r.Fields},
		//determinism:ignore the interface of client-go; nobody waits on it in the simulator
		seen: make(map[string]bool), ch: make(chan watch.Event, watchBuffer),
	}
	if err := w.selection.Check(kind); err != nil {
		return true, nil, apierrors.NewBadRequest(err.Error())
	}
	var after uint64
	if v := r.ResourceVersion; v != "" && v != "0" {
		if after, err = strconv.ParseUint(v, 10, 64); err != nil {
			return true, nil, apierrors.NewBadRequest(fmt.Sprintf("resourceVersion %q is not a number", v))
		}
	}
	deleted, complete := s.c.DeletedSince(kind, after)
	if after > 0 && !complete {
		return true, nil, apierrors.NewResourceExpired(fmt.Sprintf("too old resource version: %d", after))
	}
	if after > 0 {
		for _, e := range deleted {
			w.seen[e.Key] = true
			w.push(e)
		}
	}
	for _, o := range s.c.List(kind) {
		m, err := meta.Accessor(o)
		if err != nil {
			return true, nil, fmt.Errorf("watch %s: %w", kind, err)
		}
		key := kube.Key(kind, m.GetNamespace(), m.GetName())
		w.seen[key] = w.selection.Takes(m)
		if v, err := strconv.ParseUint(m.GetResourceVersion(), 10, 64); err == nil && v > after {
			delete(w.seen, key)
			w.push(kube.Event{Type: kube.Added, Kind: kind, Key: key, Object: o})
		}
	}
	s.watchers = append(slices.DeleteFunc(s.watchers, (*watcher).isClosed), w)
	return true, w, nil
}

// watcher is one open watch.
type watcher struct {
	kind      kube.Kind
	selection kube.Selection
	seen      map[string]bool // the keys of the objects that the client knows

	mu     sync.Mutex // push may run while Stop does
	ch     chan watch.Event
	closed bool
}

func (w *watcher) isClosed() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.closed
}

// push sends an event to the client if it concerns an object that the watch selects. An object that stops matching is
// reported as deleted. If the buffer is full, push closes the watch, and the client must list again.
func (w *watcher) push(e kube.Event) {
	m, err := meta.Accessor(e.Object)
	if err != nil || e.Kind != w.kind {
		return
	}
	selected := e.Type != kube.Deleted && w.selection.Takes(m)
	typ := watch.Modified
	switch known := w.seen[e.Key]; {
	case !known && !selected:
		return
	case !selected:
		typ = watch.Deleted
	case !known:
		typ = watch.Added
	}
	w.seen[e.Key] = selected
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.closed:
	case len(w.ch) == cap(w.ch):
		w.closed = true
		//determinism:ignore the interface of client-go; nobody waits on it in the simulator
		close(w.ch)
	default: // there is room: this is the only sender
		//determinism:ignore the interface of client-go; nobody waits on it in the simulator
		w.ch <- watch.Event{Type: typ, Object: e.Object.DeepCopyObject()}
	}
}

func (w *watcher) Stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.closed {
		w.closed = true
		//determinism:ignore the interface of client-go; nobody waits on it in the simulator
		close(w.ch)
	}
}

func (w *watcher) ResultChan() <-chan watch.Event { return w.ch }
