package tables

import (
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
)

// applyIPPool records an IPPool, and where the Pods are that have addresses of it.
func (t *Tables) applyIPPool(e boundary.ObjectEvent) runtime.Object {
	old := swap(t.IPPools, e)
	if p := t.IPPools[e.Key]; p != nil {
		t.pooled[e.Key] = NodesOfIPPool(p)
	} else {
		delete(t.pooled, e.Key)
	}
	return old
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

// NodeOfPooled returns the node of the Pod that has an address from an IPPool, "" if there is none. Until the pools are
// known, those of this node's Pods are known from their sandboxes.
func (t *Tables) NodeOfPooled(a netip.Addr) string {
	if !t.AllSynced(boundary.KindIPPool) && t.hasPooled(a) {
		return t.Cfg.NodeName
	}
	first, at := "", ""
	//determinism:ignore the pool that is first by name counts
	for name, nodes := range t.pooled {
		if node := nodes[a]; node != "" && (at == "" || name < first) {
			first, at = name, node
		}
	}
	return at
}

// hasPooled reports whether a Pod of this node has an address from an IPPool.
func (t *Tables) hasPooled(a netip.Addr) bool {
	for _, s := range t.Sandboxes {
		if s.Pooled && slices.ContainsFunc(s.IPs, func(ip netip.Prefix) bool { return ip.Addr() == a }) {
			return true
		}
	}
	return false
}

// PooledAt returns the addresses from IPPools that Pods of a node have, sorted.
func (t *Tables) PooledAt(node string) []netip.Addr {
	var out []netip.Addr
	for _, pool := range t.pooled {
		for a, n := range pool {
			if n == node {
				out = append(out, a)
			}
		}
	}
	slices.SortFunc(out, netip.Addr.Compare)
	return out
}
