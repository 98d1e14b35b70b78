package model

import (
	"cmp"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/policy"
)

// The simulation makes up the addresses of Pods and nodes. Verdicts must depend only on the real addresses, so this
// file works out what the input reveals about them.

// Private lists the private address ranges of IPv4 (index 0) and IPv6 (index 1). If the input manifests give no
// addresses for Pods or nodes, their real addresses are assumed to lie in these ranges.
var Private = [2][]netip.Prefix{
	policy.Prefixes("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"), policy.Prefixes("fc00::/7"),
}

// DocumentationAddrs has one IPv4 and one IPv6 address from the ranges that are reserved for documentation. When a test
// needs an outside address that no policy names, the search starts at these addresses.
var DocumentationAddrs = [2]netip.Addr{netip.MustParseAddr("203.0.113.1"), netip.MustParseAddr("2001:db8::1")}

// realAddresses describes which addresses the Pods, the nodes, the nodes' gateway interfaces and the API server may
// have in the real cluster, as opposed to the simulation. Each array is indexed by IP family.
type realAddresses struct {
	ofPods, ofNodes, ofGateways, ofAPIServer [2]policy.Address
}

func (c *Cluster) findRealAddresses() {
	if c.Plan == nil {
		return
	}
	var apiIPs []netip.Prefix
	for _, a := range c.APIServiceIPs() {
		apiIPs = append(apiIPs, policy.Host(a))
	}
	for family := range Private {
		anyPrivate := policy.AddrsOf(Private[family]...)
		c.ofPods[family] = policy.Address{In: anyPrivate, Coarse: true}
		c.ofNodes[family], c.ofGateways[family] = policy.Address{In: anyPrivate}, policy.Address{In: anyPrivate}
		c.ofAPIServer[family] = policy.Address{
			In:     anyPrivate.Union(policy.Exactly(DocumentationAddrs[family]).In),
			Coarse: true,
			Beyond: policy.AddrsOf(policy.Everywhere[family]).Subtract(policy.AddrsOf(apiIPs...)),
		}
		var pods, gateways, nodes []netip.Prefix
		for _, network := range c.Plan.PodNetworks {
			if policy.Family(network.Addr()) == family {
				pods, gateways = append(pods, network), append(gateways, policy.Host(network.Addr().Next()))
			}
		}
		if pods != nil {
			c.ofPods[family] = policy.Address{In: policy.AddrsOf(pods...)}
			c.ofGateways[family] = policy.Address{In: policy.AddrsOf(gateways...)}
		}
		for _, name := range c.NodeNames {
			if a := OfFamily(c.Plan.NodeAddresses[name], family); a.IsValid() {
				nodes = append(nodes, policy.Host(a))
			}
		}
		if len(nodes) > 0 && len(nodes) == len(c.NodeNames) {
			c.ofNodes[family] = policy.Address{In: policy.AddrsOf(nodes...)}
		}
	}
}

// OfFamily returns the first of the addresses that has the given family (0 for IPv4, 1 for IPv6), or the zero Addr.
func OfFamily(all []netip.Addr, family int) netip.Addr {
	for _, a := range all {
		if policy.Family(a) == family {
			return a
		}
	}
	return netip.Addr{}
}

// APIServiceIPs returns the ClusterIPs of the Service "kubernetes". If the input manifests do not give them, it returns
// kubeadm's default, 10.96.0.1.
func (c *Cluster) APIServiceIPs() []netip.Addr {
	if len(c.Plan.APIServerIPs) > 0 {
		return c.Plan.APIServerIPs
	}
	return []netip.Addr{netip.MustParseAddr("10.96.0.1")}
}

// IsServiceAddress reports whether the given address is in a Service CIDR or is a ClusterIP of the API server. Policies
// never see such an address, because DNAT replaces it first.
func (c *Cluster) IsServiceAddress(a netip.Addr) bool {
	return slices.ContainsFunc(c.ServiceNetworks, func(p netip.Prefix) bool { return p.Contains(a) }) ||
		slices.Contains(c.Plan.APIServerIPs, a)
}

// End is one end of a connection in the simulation.
type End struct {
	Addr netip.Addr
	// Pod is the Pod that has Addr, if known. It may be a hostNetwork Pod.
	Pod *Pod
	// StandsFor, if valid, is the real address outside the cluster that Addr represents in the simulation.
	StandsFor netip.Addr
	// IsAPIServer is set if Addr represents the API server, whose real address is not in the input.
	IsAPIServer bool
}

// Simulated returns the given end of a connection as the policies in the simulation see it, that is, with its simulated
// address.
func (c *Cluster) Simulated(e End) policy.Endpoint {
	out := policy.Endpoint{Address: policy.Exactly(e.Addr)}
	out.Node = c.nodeLabels[cmp.Or(c.NodeNameAt[e.Addr], c.GatewayOf[e.Addr])]
	if e.Pod != nil {
		out.Pod = e.Pod.View
	}
	return out
}

// Real returns the given end of a connection as policies may see it in the real cluster. The simulation invents the
// addresses of Pods and nodes. Real replaces such an address with the real address if the input manifests give it, and
// otherwise with the set of possible addresses.
func (c *Cluster) Real(e End) policy.Endpoint {
	out := c.Simulated(e)
	family := policy.Family(e.Addr)
	var given []netip.Addr
	switch node := c.NodeNameAt[e.Addr]; {
	case c.Plan == nil:
	case e.IsAPIServer:
		return policy.Endpoint{Address: c.ofAPIServer[family], MayBeNode: true}
	case e.StandsFor.IsValid():
		return policy.Endpoint{Address: policy.Exactly(e.StandsFor)}
	case e.Pod != nil && e.Pod.Network.HostNetwork:
		out.Address = c.ofNodes[family]
		given = e.Pod.InputAddresses
	case e.Pod != nil && !e.Pod.Network.Pooled:
		out.Address, given = c.ofPods[family], e.Pod.InputAddresses
	case node != "":
		out.Address = c.ofNodes[family]
		given = c.Plan.NodeAddresses[node]
	case c.GatewayOf[e.Addr] != "" && c.Plan.PodNetworks == nil:
		out.Address = c.ofGateways[family]
	}
	if a := OfFamily(given, family); a.IsValid() {
		out.Address = policy.Exactly(a)
	}
	return out
}

// Gateway returns the source address with which the given node connects to Pods: the first host address of the node's
// Pod CIDR. It returns the zero Addr if the node has no Pod CIDR of the given family (0 for IPv4, 1 for IPv6).
func (c *Cluster) Gateway(node string, family int) netip.Addr {
	for _, network := range c.machineOf[node].PodNetworks {
		if policy.Family(network.Addr()) == family {
			return network.Addr().Next()
		}
	}
	return netip.Addr{}
}

// Allows reports whether the Pod's egress policies may let it connect to the given address and port outside the
// cluster. The last arguments are the domain names that the Pod has resolved to that address. Allows ignores the
// policies of other network plugins that Towtank cannot evaluate.
func (p *Pod) Allows(to netip.Addr, port policy.PortRange, names ...string) bool {
	access := policy.Evaluate(policy.Egress, p.View, policy.Endpoint{Address: policy.Exactly(to), Names: names})
	return access.Translated.Has(port.First, port.Protocol)
}

// Destination is the address and port at which a connection arrives: a Service endpoint, a port of a Pod, or an address
// outside the cluster.
type Destination struct {
	End
	Port     uint16
	Protocol corev1.Protocol // "" for a protocol without ports
}

// DestinationAt returns the Destination for an address and port, including the Pod that has the address, if any.
func (c *Cluster) DestinationAt(at netip.AddrPort, protocol corev1.Protocol) Destination {
	return Destination{End{Addr: at.Addr(), Pod: c.PodAt[at.Addr()]}, at.Port(), protocol}
}

// At returns the address and port of d.
func (d Destination) At() netip.AddrPort { return netip.AddrPortFrom(d.Addr, d.Port) }

// At returns the Destination for a connection to the Pod at the given IP, which must be one of the Pod's addresses. The
// destination port is the first port of the given range.
func (p *Pod) At(ip netip.Addr, port policy.PortRange) Destination {
	return Destination{End{Addr: ip, Pod: p}, port.First, port.Protocol}
}
