package state

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/reads"
	"towtank/datapath"
	"towtank/datapath/host"
)

// wireGuard holds the View's tables about WireGuard: the public keys of the nodes, and the sessions of this node's
// link.
type wireGuard struct {
	facts   *reads.Value[datapath.WireGuardEvent]
	ownKey  *reads.Value[string]
	live    reads.Mutable[string, bool]    // the public keys with which there is a session
	keys    *reads.Table[string, string]   // the valid public key of a Node
	withKey *reads.Table[string, []string] // the Nodes that have published a key
	used    func() bool
}

// WireGuardPeer describes another node as a peer of this node's WireGuard link.
type WireGuardPeer struct {
	PublicKey string
	Endpoint  netip.Addr
	Live      bool // there is a session, and this node's key is published
}

func (s *State) indexWireGuard() {
	v := s.View
	w := &s.View.wireGuard
	w.facts, w.ownKey = reads.NewValue(s.Graph, &datapath.WireGuardEvent{}), reads.NewValue(s.Graph, new(string))
	w.live = reads.NewTable[string, bool](s.Graph)
	w.keys = reads.Project(s.Nodes.Table, func(_ string, n *corev1.Node) (string, bool) {
		key, published := n.Annotations[boundary.PublicKeyAnnotation]
		return key, published && host.CheckPublicKey(key) == nil
	})
	w.withKey = reads.Index(w.keys, strings.Compare,
		func(name, key string, add func(string, string)) { add(key, name) })
	w.used = reads.Derive(s.Graph, func() bool {
		if v.Cfg.Encrypts() {
			return true
		}
		return v.PublicKey() != "" && (!v.Synced(boundary.KindNode) || w.keys.Has(v.Cfg.NodeName) || w.live.Len() > 0)
	})
}

func (s *State) applyWireGuard(e datapath.WireGuardEvent) {
	w := &s.View.wireGuard
	live := map[string]bool{}
	for _, h := range e.Handshakes {
		if h.Live {
			live[h.PublicKey] = true
		}
	}
	w.facts.Set(e)
	w.ownKey.Set(e.PublicKey)
	reads.Replace(w.live, live)
}

// WireGuardFacts returns the last observed state of this node's WireGuard link. The result changes with every
// handshake.
func (v *View) WireGuardFacts() datapath.WireGuardEvent { return v.wireGuard.facts.Get() }

// PublicKey returns the key of this node's WireGuard link, "" if there is no such link.
func (v *View) PublicKey() string { return v.wireGuard.ownKey.Get() }

// PublishedKey returns the key in a Node's annotation, "" if there is no valid one.
func (v *View) PublishedKey(node string) string { return v.wireGuard.keys.Get(node) }

// HasWireGuard reports whether the node should have a WireGuard link. After encryption is turned off, other nodes keep
// encrypting until they learn that this node has withdrawn its key. So the link stays until its last session has
// expired.
func (v *View) HasWireGuard() bool { return v.wireGuard.used() }

// WireGuardPeer returns the WireGuard peer for the named Node. It returns false if WireGuard is not in use, for this
// node itself, and for a Node without a usable key or address. If several Nodes have published the key, the address is
// that of the Node that likeliestKeyOwner picks.
func (v *View) WireGuardPeer(name string) (WireGuardPeer, bool) {
	if name == v.Cfg.NodeName || !v.HasWireGuard() {
		return WireGuardPeer{}, false
	}
	key := v.PublishedKey(name)
	if key == "" || key == v.PublicKey() { // the kernel ignores a peer with the link's own key
		return WireGuardPeer{}, false
	}
	owner := v.Nodes.Get(v.likeliestKeyOwner(v.wireGuard.withKey.Get(key)))
	for _, v6 := range []bool{false, true} {
		_, own := v.Cfg.Transport(v6)
		if a, ok := owner.Transport(v6); ok && own {
			// A session outlives the withdrawal of this node's key, after which the peer no longer accepts its packets.
			live := v.wireGuard.live.Get(key) && v.PublishedKey(v.Cfg.NodeName) == v.PublicKey()
			return WireGuardPeer{PublicKey: key, Endpoint: a, Live: live}, true
		}
	}
	return WireGuardPeer{}, false
}

// NodeAtTransport returns the name of the Node whose transport address is the address a, or "" if there
// is none. If several Nodes have the address, it returns a name only if exactly one of them is alive. This restriction
// keeps a node that claims another node's address from decrypting that node's traffic.
func (v *View) NodeAtTransport(a netip.Addr) string {
	names := slices.DeleteFunc(slices.Clone(v.NodesAt.Get(a)), func(name string) bool {
		transport, _ := v.Nodes.Get(name).Transport(a.Is6())
		return transport != a
	})
	if len(names) > 1 {
		names = slices.DeleteFunc(names, func(name string) bool { return !v.IsAlive(name) })
	}
	if len(names) != 1 {
		return ""
	}
	return names[0]
}

// likeliestKeyOwner returns the most likely owner of a WireGuard public key that all the named Nodes have published.
// Usually all but one of these Nodes belong to machines that were replaced or renamed. This node is preferred, then a
// live node, and among equals the oldest.
func (v *View) likeliestKeyOwner(names []string) string {
	rank := func(name string) int {
		switch {
		case name == v.Cfg.NodeName:
			return 0
		case v.IsAlive(name):
			return 1
		}
		return 2
	}
	return slices.MinFunc(names, func(a, b string) int {
		return cmp.Or(rank(a)-rank(b), cmp.Compare(v.Nodes.Get(a).Created, v.Nodes.Get(b).Created))
	})
}
