package state

import (
	"slices"
	"strings"

	"towtank/agent/boundary"
)

// These constants name the inputs, other than watched API kinds, whose initial state the agent must receive after it
// starts. View.Synced and View.Missing accept these names.
const (
	// Ports, Links and Addresses have synced when all that existed on the node at start-up have been reported.
	Ports     = "ports"
	Links     = "links"
	Addresses = "addresses"
	// Gossip has synced when the agent has joined the gossip and knows which nodes are alive.
	Gossip = "gossip"
	// OwnPorts has synced while the gateway and tunnel ports have OpenFlow port numbers. They may lose them again.
	OwnPorts = "own ports"
	// Restored has synced when the agent has read the objects that an earlier agent left on the node.
	Restored = "restored"
)

// EgressSources returns the names of the watches and other inputs that must have synced before the Egress IP of a Pod
// is known. Services are included, because they can also take addresses from ExternalIPPools.
func (v *View) EgressSources() []string {
	return slices.Concat(v.Cfg.EgressKinds(), []string{boundary.KindService, boundary.KindEndpointSlice,
		boundary.KindNode, Addresses, Ports, Gossip, OwnPorts, boundary.KindPod})
}

// Synced reports whether all the named inputs have delivered their initial state. Each name is a watched API kind, or a
// constant such as Ports or Gossip.
func (v *View) Synced(sources ...string) bool { return v.Missing(sources...) == "" }

// Missing returns the first of the named inputs that has not delivered its initial state, or "" if all have. Each name
// is a watched API kind, or a constant such as Ports or Gossip.
func (v *View) Missing(sources ...string) string {
	if i := slices.IndexFunc(sources, func(s string) bool { return !v.has(s) }); i >= 0 {
		return sources[i]
	}
	return ""
}

func (v *View) has(source string) bool {
	switch source {
	case OwnPorts:
		return v.OFPorts.Has(v.Cfg.ToHost.Name) && (!v.Cfg.HasTunnel() || v.OFPorts.Has(v.Cfg.ToNodes.Name))
	case Gossip, Restored:
		return v.reached.Get(source)
	}
	return v.synced.Get(source)
}

// WaitingMessage returns the message that operators see while the agent waits for the named input, such as a watched
// API kind, to sync.
func WaitingMessage(source string) string {
	switch source {
	case Ports:
		return "waiting for the ports of the bridge"
	case Links, Addresses:
		return "waiting for the " + source + " of the node"
	case Gossip:
		return "waiting to join the gossip"
	case OwnPorts:
		return "waiting for OpenFlow port numbers of the gateway and the tunnel"
	case Restored:
		return "waiting for the dump of the node's flows, routes and rules"
	case boundary.KindPeerPod:
		return "waiting for the Pods of all nodes to sync"
	case boundary.KindEgress:
		return "waiting for Egresses to sync"
	}
	if stem, ok := strings.CutSuffix(source, "y"); ok {
		source = stem + "ie"
	}
	return "waiting for " + source + "s to sync"
}
