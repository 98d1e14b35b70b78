package shell

import (
	"context"
	"maps"
	"path"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"

	"towtank/agent/boundary"
)

// WatchPeersIn implements agent.Seams.WatchPeersIn. The watches that it starts run until a later call omits their
// Namespaces, or until ctx ends. It must be called on the queue's goroutine.
func (c *Cluster) WatchPeersIn(ctx context.Context, namespaces []string) {
	// A new watch lists the newest state, and starts after the old one has stopped. So no Pod goes back to an earlier
	// version.
	for namespace, stop := range c.peerWatches {
		if !slices.Contains(namespaces, namespace) {
			stop()
			delete(c.peerWatches, namespace)
		}
	}
	for _, namespace := range namespaces {
		if c.peerWatches[namespace] == nil {
			c.peerWatches[namespace] = c.startPeerWatch(ctx, namespace)
		}
	}
	if len(namespaces) == 0 {
		delete(c.known, boundary.KindPeerPod)
	} else if c.peerWatches[metav1.NamespaceAll] == nil {
		maps.DeleteFunc(c.known[boundary.KindPeerPod], func(key string, _ knownObject) bool {
			return c.peerWatches[namespaceOfKey(key)] == nil
		})
	}
}

func (c *Cluster) startPeerWatch(ctx context.Context, namespace string) context.CancelFunc {
	ctx, stop := context.WithCancel(ctx)
	pods := apiKinds[boundary.KindPod]
	pods.list = func(ctx context.Context, c *Cluster, o metav1.ListOptions) (runtime.Object, error) {
		if o.Limit == 1 { // watchOpener asks only for the server's version
			return c.kube.CoreV1().Pods(namespace).List(ctx, o)
		}
		return listPeers(ctx, c, namespace)
	}
	pods.watch = func(ctx context.Context, c *Cluster, o metav1.ListOptions) (watch.Interface, error) {
		return c.kube.CoreV1().Pods(namespace).Watch(ctx, o)
	}
	store := &eventStore{c: c, kind: boundary.KindPeerPod, namespace: namespace, ctx: ctx}
	source := c.listerWatcher(watchName(store.kind, namespace), pods, func(string, *metav1.ListOptions) {})
	store.startReflector(source, pods.example)
	return stop
}

// watchName returns KIND for a watch in all Namespaces, and otherwise KIND/NAMESPACE.
func watchName(kind, namespace string) string { return path.Join(kind, namespace) }

func namespaceOfKey(key string) string {
	namespace, _, _ := strings.Cut(key, "/")
	return namespace
}

// knownByWatch is like Known, but has an entry for each Namespace whose Pods have a watch of their own; see watchName.
func (c *Cluster) knownByWatch() map[string]Known {
	known := c.Known()
	if c.peerWatches[metav1.NamespaceAll] != nil {
		return known
	}
	delete(known, boundary.KindPeerPod)
	for namespace := range c.peerWatches {
		known[watchName(boundary.KindPeerPod, namespace)] = Known{}
	}
	for key, o := range c.known[boundary.KindPeerPod] {
		name := watchName(boundary.KindPeerPod, namespaceOfKey(key))
		known[name] = Known{Objects: known[name].Objects + 1, Version: max(known[name].Version, o.version)}
	}
	return known
}
