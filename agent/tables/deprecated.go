package tables

import (
	"maps"
	"net/netip"
	"slices"

	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/internal/state"
)

// filledByHand returns a view of tables that New has not made.
func (t *Tables) filledByHand() *state.View {
	s := state.New(t.Cfg, &t.Features)
	s.Services.Replace(t.Services)
	s.Nodes.Replace(t.Nodes)
	s.Egresses.Replace(t.Egresses)
	s.Synced.Replace(t.Synced)
	s.Addresses.Replace(t.Addresses)
	//determinism:ignore each has a row of its own
	for name, sandbox := range t.Sandboxes {
		s.Sandboxes.Set(name, (*state.Sandbox)(sandbox))
	}
	all := map[string]*discoveryv1.EndpointSlice{}
	//determinism:ignore a slice belongs to one Service
	for _, of := range t.Slices {
		maps.Copy(all, of)
	}
	s.Slices.Replace(all)
	return s.View
}

// NodePortsChanged reports whether the last event changed the NodePortAddresses.
//
// Deprecated: the agent renders again what has read them.
func (t *Tables) NodePortsChanged() bool { return t.nodePortsChanged }

// ServiceOf returns the key of the Service that the slice with a key belongs to, "" if none.
//
// Deprecated: use ServiceOfSlice.
func (t *Tables) ServiceOf(slice string) string {
	if s := state.Of(t).Slices.Get(slice); s != nil {
		return ServiceOfSlice(s)
	}
	return ""
}

// PooledAt returns the addresses from IPPools that Pods of a node have, sorted.
//
// Deprecated: use NodeOfPooled.
func (t *Tables) PooledAt(node string) []netip.Addr {
	return slices.DeleteFunc(t.view().Pooled.Keys(netip.Addr.Compare),
		func(a netip.Addr) bool { return t.NodeOfPooled(a) != node })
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
	before, now := NodesOfIPPool(was), NodesOfIPPool(is)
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
