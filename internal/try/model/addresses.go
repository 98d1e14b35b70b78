package model

import (
	"cmp"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/policy"
)

// The simulation makes up the addresses of Pods and nodes. This file says what is known of the real ones, which are
// all that decides a verdict.

// Private are, by family, the networks in which Pods and nodes are assumed to be if the input does not say.
var Private = [2][]netip.Prefix{
	policy.Prefixes("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"), policy.Prefixes("fc00::/7"),
}

// FarAway is where the search for an address begins that no policy names. These are meant for documentation.
var FarAway = [2]netip.Addr{netip.MustParseAddr("203.0.113.1"), netip.MustParseAddr("2001:db8::1")}

// realAddresses has, by family, the addresses that things may have in the real cluster.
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
		c.ofAPIServer[family] = policy.Address{In: anyPrivate.Union(policy.Exactly(FarAway[family]).In), Coarse: true,
			Beyond: policy.AddrsOf(policy.Everywhere[family]).Subtract(policy.AddrsOf(apiIPs...))}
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

// OfFamily returns the first address of a family, or an invalid one.
func OfFamily(all []netip.Addr, family int) netip.Addr {
	for _, a := range all {
		if policy.Family(a) == family {
			return a
		}
	}
	return netip.Addr{}
}

// APIServiceIPs returns the ClusterIPs of the API server. Unless the input has them, it returns the one of kubeadm.
func (c *Cluster) APIServiceIPs() []netip.Addr {
	if len(c.Plan.APIServerIPs) > 0 {
		return c.Plan.APIServerIPs
	}
	return []netip.Addr{netip.MustParseAddr("10.96.0.1")}
}

// IsServiceAddress reports whether an address is one of a Service, which policies never see.
func (c *Cluster) IsServiceAddress(a netip.Addr) bool {
	return slices.ContainsFunc(c.ServiceNetworks, func(p netip.Prefix) bool { return p.Contains(a) }) ||
		slices.Contains(c.Plan.APIServerIPs, a)
}

// End is one end of a connection in the simulation.
type End struct {
	Addr netip.Addr
	// Pod is the Pod at the address, if it is known. It may use the network of its node.
	Pod *Pod
	// StandsFor is set if the simulation uses addr in the place of this address outside the cluster.
	StandsFor netip.Addr
	// IsAPIServer is set if addr stands for the address of the API server, which the input does not have.
	IsAPIServer bool
}

// Simulated returns an end as the simulated switches see it.
func (c *Cluster) Simulated(e End) policy.Endpoint {
	out := policy.Endpoint{Address: policy.Exactly(e.Addr)}
	out.Node = c.nodeLabels[cmp.Or(c.NodeNameAt[e.Addr], c.GatewayOf[e.Addr])]
	if e.Pod != nil {
		out.Pod = e.Pod.View
	}
	return out
}

// Real returns an end as policies may see it in the real cluster.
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
		given = e.Pod.Given
	case e.Pod != nil && !e.Pod.Network.Pooled:
		out.Address, given = c.ofPods[family], e.Pod.Given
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

// Gateway returns the address from which a node reaches Pods. It is invalid if the node lacks the family.
func (c *Cluster) Gateway(node string, family int) netip.Addr {
	for _, network := range c.machineOf[node].PodNetworks {
		if policy.Family(network.Addr()) == family {
			return network.Addr().Next()
		}
	}
	return netip.Addr{}
}

// Allows reports whether the translated policies let a Pod reach an address outside the cluster, which it has received
// from DNS for some names.
func (p *Pod) Allows(to netip.Addr, port policy.PortRange, names ...string) bool {
	access := policy.Evaluate(policy.Egress, p.View, policy.Endpoint{Address: policy.Exactly(to), Names: names})
	return access.Translated.Has(port.First, port.Protocol)
}

// Destination is where a connection comes to: an endpoint, a port of a Pod, or an address outside.
type Destination struct {
	End
	Port     uint16
	Protocol corev1.Protocol // "" for one without ports
}

func (c *Cluster) DestinationAt(at netip.AddrPort, protocol corev1.Protocol) Destination {
	return Destination{End{Addr: at.Addr(), Pod: c.PodAt[at.Addr()]}, at.Port(), protocol}
}

func (d Destination) At() netip.AddrPort { return netip.AddrPortFrom(d.Addr, d.Port) }

// At returns a port at one address of a Pod.
func (p *Pod) At(ip netip.Addr, port policy.PortRange) Destination {
	return Destination{End{Addr: ip, Pod: p}, port.First, port.Protocol}
}
