package paths

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/sim/packet"
)

// The simulated DNS knows every name, and its answers are short. This file checks what a real DNS server also needs:
// access to upstream servers, and queries over TCP.

var dnsOverTLS = policy.Port(853, corev1.ProtocolTCP)

// checkUpstream checks whether policies let the given DNS Pods reach upstream servers outside the cluster. It returns a
// cause with the verdict Unknown if one of the Pods can reach no such server, and otherwise nil. If policies allow only
// some networks, it records the assumption that the upstream server is in one of those networks.
//
// The check is skipped if the cluster has NodeLocal DNSCache, because that cache queries the upstream servers itself.
func (c *Dialler) checkUpstream(servers []*model.Pod) *facts.Cause {
	servers = slices.DeleteFunc(servers, func(p *model.Pod) bool { return !c.Cluster.Restricted.Has(p.Index) })
	if len(servers) == 0 || c.Plan.DNSCache.IsValid() { // NodeLocal DNSCache queries the upstream servers itself
		return nil
	}
	rules := [2][]*policy.Rule{policy.Egress: c.Cluster.Rules(policy.Egress)}
	regions := slices.DeleteFunc(model.FindRegions([]*model.Cluster{c.Cluster}, rules), func(r *model.Region) bool {
		return slices.ContainsFunc(c.Plan.APIServer, func(at netip.AddrPort) bool { return at.Addr() == r.Addr })
	})
	for _, p := range servers {
		firstOpen := func(port policy.PortRange) int {
			return slices.IndexFunc(regions, func(r *model.Region) bool {
				return p.HasFamily(r.Addr) && p.Allows(r.Addr, port)
			})
		}
		i := firstOpen(model.DNSPorts[0])
		if i < 0 {
			i = firstOpen(dnsOverTLS)
			if i >= 0 {
				c.Facts.Assumptions = lists.Union(c.Facts.Assumptions,
					"the cluster's DNS is configured for DNS over TLS, because its "+
						"policies block port 53/udp of every server outside the cluster")
			}
		}
		if i < 0 {
			return facts.Because(facts.Unknown,
				"The cluster's DNS may not resolve the name, because policies keep its Pods from "+
					"every server outside the cluster. Allow them port 53 of their upstream servers")
		}
		if regions[i].Network.Bits() > 0 {
			c.Facts.Assumptions = lists.Union(c.Facts.Assumptions,
				"the cluster's DNS has an upstream server in a network that its "+
					"policies allow, such as "+regions[i].Network.String())
		}
	}
	return nil
}

// tcpIsBlocked reports whether a policy blocks DNS queries over TCP from Pod p to at least one endpoint of the
// cluster's DNS.
func (c *Dialler) tcpIsBlocked(p *model.Pod) bool {
	f, ok := c.queryOf(p)
	if !ok {
		return false
	}
	f.Proto = packet.ProtoTCP
	for _, b := range c.dial(f) {
		if why := c.dropCause(f, b); why != nil && len(why.Policies) > 0 {
			return true
		}
	}
	return false
}

// lacksTCP reports whether Pod p needs DNS over TCP but cannot use it. Such a Pod has the option use-vc in its
// dnsConfig, and a policy blocks its TCP queries to the cluster's DNS.
func (c *Dialler) lacksTCP(p *model.Pod) bool {
	return p.Input.UsesTCPForDNS && !p.Network.HostNetwork && !c.usesOtherResolver(p) && c.tcpIsBlocked(p)
}
