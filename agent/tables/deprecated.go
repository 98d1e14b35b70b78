package tables

import (
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/reads"
	"towtank/agent/state"
)

// NodePortsChanged reports whether the last event passed to Apply changed the result of NodePortAddresses.
//
// Deprecated: when those addresses change, the agent automatically updates everything that depends on them.
func (t *Tables) NodePortsChanged() bool { return t.nodePortsChanged }

// ServiceOf takes the namespace/name of an EndpointSlice, and returns the namespace/name of the Service that owns it.
// It returns "" if there is none.
//
// Deprecated: use ServiceOfSlice.
func (t *Tables) ServiceOf(slice string) string {
	if s := state.Of(t); s != nil && s.Slices.Has(slice) {
		return ServiceOfSlice(s.Slices.Get(slice))
	}
	return ""
}

// PooledAt returns the sorted IPPool addresses that are allocated to Pods on node.
//
// Deprecated: use NodeOfPooled.
func (t *Tables) PooledAt(node string) []netip.Addr {
	v := t.View()
	return slices.DeleteFunc(reads.Keys(v.Pooled.Keyed, netip.Addr.Compare),
		func(a netip.Addr) bool { return v.NodeOfPooled(a) != node })
}

// NodesOfIPPool maps each address that the IPPool has allocated to a Pod to the name of that Pod's node. The map is
// empty if the pool is nil.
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

// Moved compares two versions of an IPPool. It returns the sorted Pod addresses that were allocated, released or moved
// to another node between oldPool and newPool.
func Moved(oldPool, newPool *v1beta1.IPPool) []netip.Addr {
	before := NodesOfIPPool(oldPool)
	now := NodesOfIPPool(newPool)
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
