package state

import (
	"slices"
	"strings"

	"towtank/agent/boundary"
)

// Sources are what the agent waits for after its start: the kinds of the API, and these.
const (
	// Ports, Links and Addresses: all that the node had at the start were reported.
	Ports     = "ports"
	Links     = "links"
	Addresses = "addresses"
	// Gossip: the other nodes were asked who is alive.
	Gossip = "gossip"
	// OwnPorts: gateway and tunnel port have their numbers. They may lose them again.
	OwnPorts = "own ports"
	// Restored: what an earlier agent left on the node was read.
	Restored = "restored"
)

// EgressSources returns all that decides the source address of a Pod. Services may have addresses of pools, too.
func (v *View) EgressSources() []string {
	return slices.Concat(v.Cfg.EgressKinds(), []string{boundary.KindService, boundary.KindEndpointSlice,
		boundary.KindNode, Addresses, Ports, Gossip, OwnPorts, boundary.KindPod})
}

// Synced reports whether all of some sources are there.
func (v *View) Synced(sources ...string) bool { return v.Missing(sources...) == "" }

// Missing returns the first of some sources that is not there, "" if all are.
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

// Waiting tells operators of a source that is missing.
func Waiting(source string) string {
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
