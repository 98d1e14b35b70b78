package reach

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/internal/try/policy"
)

// The simulation makes up the addresses of Pods and nodes. This file says what is known of the real ones, which are
// all that decides a verdict.

// private are, by family, the networks in which Pods and nodes are assumed to be if the input does not say.
var private = [2][]netip.Prefix{
	policy.Prefixes("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"), policy.Prefixes("fc00::/7"),
}

// farAway is where the search for an address begins that no policy names. These are meant for documentation.
var farAway = [2]netip.Addr{netip.MustParseAddr("203.0.113.1"), netip.MustParseAddr("2001:db8::1")}

// realAddresses has, by family, the addresses that things may have in the real cluster.
type realAddresses struct {
	ofPods, ofNodes, ofGateways, ofAPIServer [2]policy.Address
}

func (c *cluster) findRealAddresses() {
	if c.Plan == nil {
		return
	}
	var apiIPs []netip.Prefix
	for _, a := range c.apiServiceIPs() {
		apiIPs = append(apiIPs, policy.Host(a))
	}
	for family := range private {
		anyPrivate := policy.AddrsOf(private[family]...)
		c.ofPods[family] = policy.Address{In: anyPrivate, Coarse: true}
		c.ofNodes[family], c.ofGateways[family] = policy.Address{In: anyPrivate}, policy.Address{In: anyPrivate}
		c.ofAPIServer[family] = policy.Address{In: anyPrivate.Union(policy.Exactly(farAway[family]).In), Coarse: true,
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
		for _, name := range c.nodeNames {
			if a := ofFamily(c.Plan.Addresses["Node "+name], family); a.IsValid() {
				nodes = append(nodes, policy.Host(a))
			}
		}
		if len(nodes) > 0 && len(nodes) == len(c.nodeNames) {
			c.ofNodes[family] = policy.Address{In: policy.AddrsOf(nodes...)}
		}
	}
}

// ofFamily returns the first address of a family, or an invalid one.
func ofFamily(all []netip.Addr, family int) netip.Addr {
	for _, a := range all {
		if policy.Family(a) == family {
			return a
		}
	}
	return netip.Addr{}
}

// apiServiceIPs returns the ClusterIPs of the API server. Unless the input has them, it returns the one of kubeadm.
func (c *cluster) apiServiceIPs() []netip.Addr {
	if len(c.Plan.APIServerIPs) > 0 {
		return c.Plan.APIServerIPs
	}
	return []netip.Addr{netip.MustParseAddr("10.96.0.1")}
}

// isServiceAddress reports whether an address is one of a Service, which policies never see.
func (c *cluster) isServiceAddress(a netip.Addr) bool {
	return slices.ContainsFunc(c.serviceNetworks, func(p netip.Prefix) bool { return p.Contains(a) }) ||
		slices.Contains(c.Plan.APIServerIPs, a)
}

// end is one end of a connection in the simulation.
type end struct {
	addr netip.Addr
	// pod is the Pod at the address, if it is known. It may use the network of its node.
	pod *pod
	// standsFor is set if the simulation uses addr in the place of this address outside the cluster.
	standsFor netip.Addr
	// isAPIServer is set if addr stands for the address of the API server, which the input does not have.
	isAPIServer bool
}

// simulated returns an end as the simulated switches see it.
func (c *cluster) simulated(e end) policy.Endpoint {
	out := policy.Endpoint{Address: policy.Exactly(e.addr)}
	out.Node = c.nodeLabels[cmp.Or(c.nodeNameAt[e.addr], c.gatewayOf[e.addr])]
	if e.pod != nil {
		out.Pod = e.pod.view
	}
	return out
}

// real returns an end as policies may see it in the real cluster.
func (c *cluster) real(e end) policy.Endpoint {
	out, family := c.simulated(e), policy.Family(e.addr)
	var given []netip.Addr
	switch node := c.nodeNameAt[e.addr]; {
	case c.Plan == nil:
	case e.isAPIServer:
		return policy.Endpoint{Address: c.ofAPIServer[family], MayBeNode: true}
	case e.standsFor.IsValid():
		return policy.Endpoint{Address: policy.Exactly(e.standsFor)}
	case e.pod != nil && e.pod.kind.hostNetwork:
		out.Address, given = c.ofNodes[family], e.pod.given
	case e.pod != nil && !e.pod.kind.pooled:
		out.Address, given = c.ofPods[family], e.pod.given
	case node != "":
		out.Address, given = c.ofNodes[family], c.Plan.Addresses["Node "+node]
	case c.gatewayOf[e.addr] != "" && c.Plan.PodNetworks == nil:
		out.Address = c.ofGateways[family]
	}
	if a := ofFamily(given, family); a.IsValid() {
		out.Address = policy.Exactly(a)
	}
	return out
}

// gateway returns the address from which a node reaches Pods. It is invalid if the node lacks the family.
func (c *cluster) gateway(node string, family int) netip.Addr {
	return ofFamily(c.gateways[node], family)
}
