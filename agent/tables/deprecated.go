package tables

import (
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
)

// NodePortsChanged reports whether the last event changed the NodePortAddresses.
//
// Deprecated: the agent renders again what has read them.
func (t *Tables) NodePortsChanged() bool { return t.nodePortsChanged }

// ServiceOf returns the key of the Service that the slice with a key belongs to, "" if none.
//
// Deprecated: use ServiceOfSlice.
func (t *Tables) ServiceOf(slice string) string {
	if s := state.Of(t); s != nil && s.Slices.Has(slice) {
		return ServiceOfSlice(s.Slices.Get(slice))
	}
	return ""
}

// PooledAt returns the addresses from IPPools that Pods of a node have, sorted.
//
// Deprecated: use NodeOfPooled.
func (t *Tables) PooledAt(node string) []netip.Addr {
	v := t.View()
	return slices.DeleteFunc(reads.Keys(v.Pooled.Keyed, netip.Addr.Compare),
		func(a netip.Addr) bool { return v.NodeOfPooled(a) != node })
}

// NodesOfIPPool returns the addresses of a pool that Pods have, and the nodes of those; none of nil.
func NodesOfIPPool(p *v1beta1.IPPool) map[netip.Addr]string {
	out := map[netip.Addr]string{}
	if p == nil {
		return out
	}
	for _, a := range p.Status.IPAddresses {
		if ip, err := netip.ParseAddr(a.IPAddress); err == nil && a.Owner.Pod != nil {
			out[ip] = a.Owner.Pod.Node
		}
	}
	return out
}

// Moved returns the addresses that are elsewhere now, by two versions of an IPPool, sorted.
func Moved(was, is *v1beta1.IPPool) []netip.Addr {
	before := NodesOfIPPool(was)
	now := NodesOfIPPool(is)
	var out []netip.Addr
	for a, node := range before {
		if now[a] != node {
			out = append(out, a)
		}
	}
	for a, node := range now {
		if _, ok := before[a]; !ok && node != "" {
			out = append(out, a)
		}
	}
	slices.SortFunc(out, netip.Addr.Compare)
	return out
}
