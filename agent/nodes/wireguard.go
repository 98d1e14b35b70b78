package nodes

import (
	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/status"
	"towtank/agent/unit"
)

// encryptTo adds the objects that send traffic for each transport address of the named node through WireGuard. It adds
// nothing if that node is not a WireGuard peer.
func (r renderer) encryptTo(l *pipeline.List, name string) {
	peer, ok := r.WireGuardPeer(name)
	if !ok {
		return
	}
	for _, v6 := range []bool{false, true} {
		if a, ok := r.Nodes.Get(name).Transport(v6); ok && r.NodeAtTransport(a) == name {
			r.pipeline().EncryptTo(l, a, peer)
		}
	}
}

// publishKey registers a writer that keeps this node's WireGuard public key in an annotation of its Node. The writer
// removes the annotation if encryption is off. It waits until the node's basic network setup is installed. So a key
// appears only when the node can decrypt with it, and disappears only when the node has stopped using it.
func publishKey(env *concern.Env, own *reads.Table[string, *corev1.Node]) {
	v := env.View
	want := func(node *corev1.Node) (*corev1.Node, func()) {
		key := ""
		if env.Cfg.Encrypts() {
			key = v.PublicKey()
			if key == "" {
				return nil, nil
			}
		}
		if node.Annotations[boundary.PublicKeyAnnotation] == key ||
			!v.Synced(state.Restored, state.Links, state.OwnPorts) || !concern.Settled(env, unit.HostUnit) {
			return nil, nil
		}
		return withAnnotation(node, boundary.PublicKeyAnnotation, key), nil
	}
	status.NewWriter(env, status.Statuses[*corev1.Node]{Kind: boundary.KindNode, Objects: own, Want: want})
}
