package belief

import "slices"

// PeerLists records of which Namespaces a node has received the Pods on other nodes. The name "" stands for all
// Namespaces. A PeerLists never changes, so a new pointer shows that a watch has started, synced or stopped. A nil
// PeerLists has no watches.
type PeerLists struct {
	watched []string
	// complete has the Namespaces whose Pods were listed, and have been covered by a watch ever since.
	complete []string
}

func covers(namespaces []string, name string) bool {
	return slices.Contains(namespaces, name) || slices.Contains(namespaces, "")
}

// WithWatches returns the record after the node has changed its watches to the given Namespaces.
func (p *PeerLists) WithWatches(namespaces []string) *PeerLists {
	next := &PeerLists{watched: namespaces}
	if p == nil {
		return next
	}
	for _, name := range slices.Concat(namespaces, p.complete) {
		if next.Watches(name) && !p.Lacks(name) && next.Lacks(name) {
			next.complete = append(next.complete, name)
		}
	}
	return next
}

// WithList returns the record after the watch of the namespace has synced. p must not be nil.
func (p *PeerLists) WithList(namespace string) *PeerLists {
	return &PeerLists{watched: p.watched, complete: append(slices.Clip(p.complete), namespace)}
}

// Watches reports whether a watch covers the namespace.
func (p *PeerLists) Watches(namespace string) bool { return p != nil && covers(p.watched, namespace) }

// Lacks reports whether the node has no complete list of the Pods in the namespace.
func (p *PeerLists) Lacks(namespace string) bool { return p == nil || !covers(p.complete, namespace) }

// IsWaiting reports whether the node lacks the Pods of a Namespace that it watches.
func (p *PeerLists) IsWaiting() bool { return p != nil && slices.ContainsFunc(p.watched, p.Lacks) }
