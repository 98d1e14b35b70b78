package sim

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/sim/host"
)

// Source is a sender of traffic: a Pod, a process on a node, or an external host.
type Source struct {
	Name  string // node/N, a Pod, an external
	NS    *host.Netns
	Node  *Node     // where the Pod or process runs; nil for an external
	Ext   *External // set for an external
	Pod   string    // namespace/name; "" if the source is not a Pod
	addrs []netip.Addr
}

// Addr returns the source's first IPv6 address if v6 is set, and otherwise its first IPv4 address. The result is
// invalid if the source has no such address.
func (s *Source) Addr(v6 bool) netip.Addr {
	for _, a := range s.addrs {
		if a.Is6() == v6 {
			return a
		}
	}
	return netip.Addr{}
}

// AddrTo returns the source address for packets to dst. If the source is a Pod with several addresses, or if dst is a
// loopback or management address, the routing table decides. Otherwise the result is the source's address of the same
// IP family.
func (s *Source) AddrTo(dst netip.Addr) netip.Addr {
	toManagement := s.Node != nil && s.Node.world.isManagement(dst)
	if s.NS != nil && ((s.Pod != "" && len(s.addrs) > 1) || dst.IsLoopback() || toManagement) {
		if a := s.NS.SourceTo(dst); a.IsValid() {
			return a
		}
	}
	return s.Addr(dst.Is6())
}

// NodeSource returns the Source for a process in the node's own network namespace.
func (w *World) NodeSource(n *Node) *Source {
	s := &Source{Name: "node/" + n.name, NS: n.ns, Node: n, addrs: n.addresses()}
	if !n.up {
		s.NS = nil
	}
	return s
}

// ExternalSource returns an external host as a source.
func (w *World) ExternalSource(x *External) *Source {
	return &Source{Name: x.name, NS: x.ns, Ext: x, addrs: x.addrs}
}

// PodSource returns the Source for the Pod with the given namespace/name. For a hostNetwork Pod, it returns the node's
// Source. If the Pod is not running, the Source has no network namespace and no addresses. It returns an error if the
// kubelet does not know the Pod.
func (w *World) PodSource(key string) (*Source, error) {
	node, known, hostNet := kubeletOf(w).NodeOf(key)
	if hostNet {
		return w.NodeSource(w.nodes[node]), nil
	}
	s := kubeletOf(w).SandboxOf(key)
	if s == nil {
		if !known {
			return nil, fmt.Errorf("pod %s is not known", key)
		}
		return &Source{Name: key, Node: w.nodes[node], Pod: key}, nil
	}
	src := &Source{Name: key, Node: w.nodes[s.Node], Pod: key}
	// The containers of a Pod start when its ADD has been answered.
	if !s.Lost() && s.Result != nil {
		src.NS = s.Net
		for _, p := range s.Net.Addresses() {
			if !p.Addr().IsLinkLocalUnicast() {
				src.addrs = append(src.addrs, p.Addr())
			}
		}
		// The addresses of secondary interfaces come last.
		given := s.Addresses()
		isSecondary := func(a netip.Addr) bool { return !slices.Contains(given, a) }
		src.addrs = append(slices.DeleteFunc(slices.Clone(src.addrs), isSecondary),
			slices.DeleteFunc(src.addrs, func(a netip.Addr) bool { return !isSecondary(a) })...)
	}
	return src, nil
}
