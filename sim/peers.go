package sim

import (
	"fmt"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/sim/kube"
)

// peerWatch is an agent's watch of the Pods on all nodes, in one Namespace or in metav1.NamespaceAll. It is separate
// from the watch of the node's own Pods, but a watch fault on the kind Pod affects both.
type peerWatch struct {
	namespace string
	stream    *kube.Stream
	// unconfirmed has the keys of the Pods from earlier watches that this watch has not listed yet.
	unconfirmed map[string]bool
}

func (w *peerWatch) covers(pod runtime.Object) bool {
	return w.namespace == metav1.NamespaceAll || w.namespace == pod.(*corev1.Pod).Namespace
}

func (w *peerWatch) hasEvents() bool { return len(w.stream.Pending()) > 0 }

// watchPeers implements agent.Seams.WatchPeers.
func (p *proc) watchPeers(on bool) {
	if on {
		p.watchPeersIn([]string{metav1.NamespaceAll})
	} else {
		p.watchPeersIn(nil)
	}
}

// namespaceWatchSeam returns agent.Seams.WatchPeersIn, which is nil without Options.WatchByNamespace.
func (p *proc) namespaceWatchSeam() func([]string) {
	if !p.node.world.opts.WatchByNamespace {
		return nil
	}
	return p.watchPeersIn
}

// watchPeersIn stops and starts watches, so that the agent has one for each of the given Namespaces.
func (p *proc) watchPeersIn(namespaces []string) {
	if p.dead {
		return
	}
	var kept []*peerWatch
	for _, w := range p.peers {
		if slices.Contains(namespaces, w.namespace) {
			kept = append(kept, w)
		} else {
			w.stream.Stop()
		}
	}
	p.peers = kept
	p.received.setPeerWatches(namespaces)
	for _, namespace := range namespaces {
		if !slices.ContainsFunc(kept, func(w *peerWatch) bool { return w.namespace == namespace }) {
			p.startPeerWatch(namespace)
		}
	}
	p.pump()
}

// setPeerWatches records that the agent watches the Pods of the given Namespaces, and forgets all other peers.
func (t *Told) setPeerWatches(namespaces []string) {
	lists := t.PeerLists.WithWatches(namespaces)
	t.PeerLists = lists
	if len(namespaces) == 0 {
		t.Peers = nil
		return
	}
	peers := map[string]*corev1.Pod{}
	maps.Copy(peers, t.Peers)
	maps.DeleteFunc(peers, func(_ string, pod *corev1.Pod) bool { return !lists.Watches(pod.Namespace) })
	t.Peers = peers
}

func (p *proc) startPeerWatch(namespace string) {
	world := p.node.world
	stream, err := world.Kube.Watch(p.node.name, []kube.Kind{kube.KindPod})
	if err != nil {
		world.reportProblem(fmt.Sprintf("agent of %s: %v", p.node.name, err))
		return
	}
	w := &peerWatch{namespace: namespace, stream: stream, unconfirmed: map[string]bool{}}
	stream.Select(kube.KindPod, w.covers)
	//determinism:ignore the result is a set
	for key, pod := range p.received.Peers {
		if w.covers(pod) {
			w.unconfirmed[key] = true
		}
	}
	if !world.apiReachable(p.node.name) {
		stream.Suspend()
	}
	p.peers = append(p.peers, w)
}

// deliverPeer passes one pending event of the watches in p.peers to the agent. The seed chooses the watch, because
// the events of different watches have no order.
func (p *proc) deliverPeer() {
	pending := slices.DeleteFunc(slices.Clone(p.peers), func(w *peerWatch) bool { return !w.hasEvents() })
	if len(pending) == 0 {
		return
	}
	w := pending[0]
	if len(pending) > 1 {
		w = pending[p.node.world.chance.Order.IntN(len(pending))]
	}
	switch e, _ := w.stream.Next(kube.KindPod); {
	case e.Type == kube.Synced:
		for _, key := range slices.Sorted(maps.Keys(w.unconfirmed)) {
			p.receive(boundary.ObjectEvent{Kind: boundary.KindPeerPod, Key: key})
		}
		w.unconfirmed = nil
		p.finishPeerList(w.namespace)
	case e.Object == nil || w.covers(e.Object): // the stream does not filter a relist
		delete(w.unconfirmed, e.Key)
		p.deliverEvent(boundary.KindPeerPod, e)
	}
}

// finishPeerList tells the agent that its watch of the Pods in the namespace has synced.
func (p *proc) finishPeerList(namespace string) {
	var synced any = boundary.PeersSyncedEvent{Namespace: namespace}
	if namespace == metav1.NamespaceAll {
		synced = boundary.SyncedEvent{Kind: boundary.KindPeerPod}
	}
	p.record(synced)
	p.received.PeerLists = p.received.PeerLists.WithList(namespace)
	p.received.Peers = maps.Clone(p.received.Peers)
	p.handle(synced)
}

// watchedKinds returns all kinds for which the process may get watch events: p.kinds, and boundary.KindPeerPod for the
// Pods of all nodes.
func (p *proc) watchedKinds() []kube.Kind { return append(slices.Clip(p.kinds), boundary.KindPeerPod) }

// streams returns the open API watches of the process.
func (p *proc) streams() (streams []*kube.Stream) {
	if p.stream != nil {
		streams = append(streams, p.stream)
	}
	for _, w := range p.peers {
		streams = append(streams, w.stream)
	}
	return streams
}
