package policies

import (
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/boundary"
	"towtank/agent/reads"
	"towtank/agent/unit"
)

// peerWatchLinger is how long a watch of Pods stays open after the last rule that needs it is gone. Listing Pods is
// expensive, and the local Pod that needed them may be replaced soon. At most maxLingering such watches stay open.
const (
	peerWatchLinger = 5 * time.Minute
	maxLingering    = 32
)

// peerWatches decides which watches deliver the Pods of other nodes: one for each needed Namespace, or a single watch
// for metav1.NamespaceAll. Two watches never cover the same Pod, so a Pod's events stay in order.
//
//	a Namespace is added        the policy flows stay as they are until its Pods are listed
//	some Namespaces ──▶ all     the same; the known Pods stay, and the new list corrects them
//	all ──▶ some Namespaces     nothing waits; their known Pods stay, and the new lists correct them
//	a Namespace is removed      its Pods are forgotten, but their connections are not flushed
type peerWatches struct {
	e         *enforcer
	rule      *reads.Rules[struct{}]
	needed    []string         // sorted
	lingering []lingeringWatch // the oldest first
}

// lingeringWatch is an open watch that no rule needs. The timer end closes it.
type lingeringWatch struct {
	namespace string
	end       boundary.Timer
}

// watchPeers keeps State.PeersWanted up to date with e.neededNamespaces.
func (e *enforcer) watchPeers() {
	w := &peerWatches{e: e}
	w.rule = e.Graph.Rule(w.update)
}

func (w *peerWatches) update() {
	needed := reads.Keys(w.e.neededNamespaces.Keyed, strings.Compare)
	for _, namespace := range needed {
		w.stopLingering(namespace)
	}
	for _, namespace := range w.needed {
		if !slices.Contains(needed, namespace) {
			w.linger(namespace)
		}
	}
	w.needed = needed

	watched := slices.Clone(needed)
	for _, l := range w.lingering {
		watched = append(watched, l.namespace)
	}
	slices.Sort(watched)
	if slices.Contains(watched, metav1.NamespaceAll) {
		watched = []string{metav1.NamespaceAll}
	}
	if !slices.Equal(watched, w.e.PeersWanted.Peek(unit.Only)) {
		w.e.PeersWanted.Put(unit.Only, watched, len(watched) > 0)
		w.e.forgetUnwatchedPeers()
	}
}

func (w *peerWatches) linger(namespace string) {
	if len(w.lingering) == maxLingering {
		w.stopLingering(w.lingering[0].namespace)
	}
	end := w.e.env.Clock.AfterFunc(peerWatchLinger, boundary.Background, func() {
		w.stopLingering(namespace)
		w.rule.Requeue(struct{}{})
	})
	w.lingering = append(w.lingering, lingeringWatch{namespace, end})
}

func (w *peerWatches) stopLingering(namespace string) {
	i := slices.IndexFunc(w.lingering, func(l lingeringWatch) bool { return l.namespace == namespace })
	if i >= 0 {
		w.lingering[i].end.Stop()
		w.lingering = slices.Delete(w.lingering, i, i+1)
	}
}

// isWatched reports whether a watch covers the Pods of the namespace on other nodes.
func (e *enforcer) isWatched(namespace string) bool {
	watched := e.PeersWanted.Peek(unit.Only)
	_, found := slices.BinarySearch(watched, namespace)
	return found || (len(watched) > 0 && watched[0] == metav1.NamespaceAll)
}

// forgetUnwatchedPeers removes what no watch covers any more from State.Peers and State.PeersListed.
func (e *enforcer) forgetUnwatchedPeers() {
	if e.PeersListed.Holds(metav1.NamespaceAll) {
		for _, namespace := range e.PeersWanted.Peek(unit.Only) {
			e.PeersListed.Set(namespace, true)
		}
	}
	for _, namespace := range reads.Keys(e.PeersListed.Keyed, strings.Compare) {
		if !e.isWatched(namespace) {
			e.PeersListed.Delete(namespace)
		}
	}
	for _, key := range reads.Keys(e.Peers.Keyed, strings.Compare) {
		if !e.isWatched(namespaceOf(key)) {
			e.Peers.Delete(key)
		}
	}
}
