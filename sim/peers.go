package sim

import (
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/sim/kube"
)

// watchPeers starts or stops the agent's watch of the Pods on all nodes. That watch is separate from the watch of the
// node's own Pods, but a watch fault on the kind Pod affects both.
func (p *proc) watchPeers(on bool) {
	if p.peers != nil {
		p.peers.Stop()
	}
	p.peers = nil
	p.received.Peers = nil
	if !on || p.dead {
		return
	}
	w := p.node.world
	stream, err := w.Kube.Watch(p.node.name, []kube.Kind{kube.KindPod})
	if err != nil {
		w.reportProblem(fmt.Sprintf("agent of %s: %v", p.node.name, err))
		return
	}
	p.peers = stream
	p.received.Peers = map[string]*corev1.Pod{}
	if !w.apiReachable(p.node.name) {
		stream.Suspend()
	}
	p.pump()
}

// watchedKinds returns all kinds for which the process may get watch events: p.kinds, and boundary.KindPeerPod for the
// Pods of all nodes.
func (p *proc) watchedKinds() []kube.Kind { return append(slices.Clip(p.kinds), boundary.KindPeerPod) }

// streams returns the open API watches of the process.
func (p *proc) streams() []*kube.Stream {
	return slices.DeleteFunc([]*kube.Stream{p.stream, p.peers}, func(s *kube.Stream) bool { return s == nil })
}

// next removes and returns the next pending watch event of kind k, or false if there is none.
func (p *proc) next(k kube.Kind) (kube.Event, bool) {
	switch {
	case k != boundary.KindPeerPod:
		return p.stream.Next(k)
	case p.peers == nil:
		return kube.Event{}, false
	}
	return p.peers.Next(kube.KindPod)
}
