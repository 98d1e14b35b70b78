package reference

import (
	"cmp"
	"net/netip"
	"slices"
)

// This file says which source address the endpoint of a Service may see.

// SourceAt reports whether the given endpoint may correctly see sourceIP as the source address of a connection from
// client c. For policyLocal, pass the field Local of the connection's [Answer].
func (v *View) SourceAt(c Client, endpoint netip.AddrPort, sourceIP netip.Addr, policyLocal bool) bool {
	e := endpoint.Addr()
	v6 := e.Is6()
	gw := gateway(v.Nodes[v.Node], v6)
	own := []netip.Addr{gw, transport(v.Nodes[v.Node], v6), internalIP(v.Nodes[v.Node], v6)}
	endpointNode := cmp.Or(v.nodeOfPodAddress(e), v.nodeOfIPPoolAddress(e))
	onNode := slices.Contains(nodeAddresses(v.Nodes[v.Node]), e)
	switch {
	case onNode:
		// The endpoint is on this node's host network. Between the bridge and the host, the client may be translated to
		// a link-local address.
		return true
	case c.Kind == LocalPod && c.Addr == e:
		return sourceIP != c.Addr // a Pod must not see its own address as the client's
	case c.Kind == LocalPod && endpointNode != "" && endpointNode != v.Node && !v.isPodAddress(c.Addr):
		return sourceIP == c.Addr || sourceIP == gw // other nodes can route it if it is from an IPPool
	case c.Kind == LocalPod && endpointNode != "":
		return sourceIP == c.Addr
	case c.Kind == ThisNode && endpointNode != "":
		return slices.Contains(own, sourceIP)
	case endpointNode == "":
		// The endpoint is outside the Pod networks. The source may be translated to any address that is not a Pod's,
		// and an outside client may keep its own. With noSNAT, so may a Pod.
		return (sourceIP == c.Addr && (c.Kind == Outside || v.Options.NoSNAT)) || !v.isPodAddress(sourceIP)
	case policyLocal || endpointNode == v.Node:
		return sourceIP == c.Addr
	}
	return sourceIP == c.Addr || slices.Contains(own, sourceIP)
}

func (v *View) isPodAddress(a netip.Addr) bool { return v.nodeOfPodAddress(a) != "" }
