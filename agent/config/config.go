// Package config defines the configuration of one node's agent, with its defaults and validation. Start with [Config],
// which combines the operator's settings with facts about the node, such as its Pod CIDRs.
package config

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/datapath/modes"
)

// The values of Settings.TrafficMode. Encap always uses a tunnel between nodes, NoEncap never does, and Hybrid uses one
// only between nodes in different subnets.
const (
	Encap   = "encap"
	NoEncap = "noEncap"
	Hybrid  = "hybrid"
)

// Config is one node's configuration. The JSON tags are the keys under which support bundles store the fields.
type Config struct {
	Settings

	NodeName string `json:"NodeName"`
	// TransportV4 and TransportV6 are the node's own addresses with their subnet; invalid if the node
	// has none of the family.
	TransportV4 netip.Prefix `json:"TransportV4"`
	TransportV6 netip.Prefix `json:"TransportV6"`
	// PodCIDRs are the node's Pod networks, at most one per family.
	PodCIDRs   []netip.Prefix `json:"PodCIDRs"`
	Uplink     string         `json:"Uplink"`     // the device that has the transport addresses
	UplinkMTU  int            `json:"UplinkMTU"`  // in bytes; the default is 1500
	GossipPort uint16         `json:"GossipPort"` // the TCP and UDP port of the membership, or 0 for none
	// Internal is the device with the Node's InternalIPs, if that device is not the uplink.
	Internal Interface `json:"Internal,omitzero"`
	// ToHost is the gateway port, and ToNodes the tunnel port; see UsePorts.
	ToHost  BridgePort `json:"ToHost"`
	ToNodes BridgePort `json:"ToNodes"`
	// Thresholds is for tests only. It cannot be set in the settings file.
	Thresholds Thresholds `json:"thresholds,omitzero"`
}

// Defaults fills in the default values of unset fields, such as TrafficMode, TunnelType and MTU.
func (c *Config) Defaults() {
	if c.TrafficMode == "" {
		c.TrafficMode = Encap
	}
	if c.TunnelType == "" {
		c.TunnelType = modes.TunnelGeneve
	}
	if c.LoadBalancerMode == "" {
		c.LoadBalancerMode = modes.LoadBalancerNAT
	}
	if c.Membership == "" {
		c.Membership = MembershipLocal
	}
	if c.NetworkPolicy == "" {
		c.NetworkPolicy = PolicyEnforce
	}
	if c.Uplink == "" {
		c.Uplink = "eth0"
	}
	if c.UplinkMTU == 0 {
		c.UplinkMTU = 1500
	}
	if c.MTU == 0 {
		c.MTU = c.UplinkMTU - c.tunnelOverhead()
	}
	if c.AuditEvery == 0 {
		c.AuditEvery = 60 * time.Second
	}
	if c.ToHost.Name == "" {
		c.ToHost = defaultGatewayPort
	}
	if c.ToNodes.Name == "" {
		c.ToNodes = defaultTunnelPort
	}
}

// TunnelPort returns the UDP destination port of the tunnel protocol: 4789 for VXLAN, and 6081 for Geneve.
func (c *Config) TunnelPort() uint16 {
	if c.TunnelType == modes.TunnelVXLAN {
		return 4789
	}
	return 6081
}

// tunnelOverhead returns the number of bytes that the tunnel adds to a Pod's packet, or 0 without a tunnel. The
// overhead is the sum of four headers: inner Ethernet (14), VXLAN or Geneve without options (8), UDP (8), and outer IP.
// The IP header has 20 bytes, or 40 if the node can tunnel over IPv6.
func (c *Config) tunnelOverhead() int {
	_, v6 := c.Gateway(true)
	switch {
	case !c.HasTunnel():
		return 0
	case c.TransportV6.IsValid() && (v6 || !c.TransportV4.IsValid()):
		return 70
	}
	return 50
}

// EgressKinds returns the kinds of objects, other than Pods, that determine which Pods an Egress applies to. The caller
// must not modify the slice.
func (c *Config) EgressKinds() []string {
	if c.ByGroup() {
		return egressKinds[:]
	}
	return egressKinds[:len(egressKinds)-1]
}

var egressKinds = [...]string{boundary.KindEgress, boundary.KindExternalIPPool, boundary.KindNamespace,
	boundary.KindEgressGroup}

// The values of Config.Membership, which selects the component that evaluates the selectors of Egresses.
const (
	MembershipLocal  = "local"       // each agent
	MembershipGroups = "egressgroup" // the controller
)

// ByGroup reports whether the agent takes the Pods of an Egress from its EgressGroup instead of evaluating its
// selectors.
func (c *Config) ByGroup() bool { return c.Membership == MembershipGroups }

// The values of Config.NetworkPolicy, which applies to NetworkPolicies and ClusterNetworkPolicies.
const (
	PolicyEnforce = "enforce"
	PolicyAudit   = "audit" // count and report denied connections, but do not drop them
	PolicyOff     = "off"
)

// HasPolicies reports whether policies are enforced or audited.
func (c *Config) HasPolicies() bool {
	return c.NetworkPolicy == PolicyEnforce || c.NetworkPolicy == PolicyAudit
}

// The values of Config.FlowLog.
const (
	FlowLogOff     = "off"
	FlowLogDropped = "dropped" // connections denied by a policy, or rejected by a Service without endpoints
	FlowLogAll     = "all"
)

// maxRecordsPerSecond is the upper limit of Config.RecordsPerSecond, the rate at which allowed connections are
// recorded. At this limit, the agent's ring buffer of connection records does not overflow between two reads.
const maxRecordsPerSecond = 10_000

// ValidateSettings checks the cluster-wide settings, and returns an error for the first invalid one. It ignores the
// fields that differ between nodes.
func (c *Config) ValidateSettings() error {
	if !slices.Contains([]string{Encap, NoEncap, Hybrid}, c.TrafficMode) {
		return fmt.Errorf("config: trafficMode %q: allowed are encap, noEncap, hybrid", c.TrafficMode)
	}
	if c.TunnelType != modes.TunnelGeneve && c.TunnelType != modes.TunnelVXLAN {
		return fmt.Errorf("config: tunnelType %q: allowed are geneve, vxlan", c.TunnelType)
	}
	if c.LoadBalancerMode != modes.LoadBalancerNAT && c.LoadBalancerMode != modes.LoadBalancerDSR {
		return fmt.Errorf("config: loadBalancerMode %q: allowed are nat, dsr", c.LoadBalancerMode)
	}
	if c.Membership != MembershipLocal && c.Membership != MembershipGroups {
		return fmt.Errorf("config: membership %q: allowed are local, egressgroup", c.Membership)
	}
	if !c.HasPolicies() && c.NetworkPolicy != PolicyOff && c.NetworkPolicy != "" {
		return fmt.Errorf("config: networkPolicy %q: allowed are enforce, audit, off", c.NetworkPolicy)
	}
	if !slices.Contains([]string{"", FlowLogOff, FlowLogDropped, FlowLogAll}, c.FlowLog) {
		return fmt.Errorf("config: flowLog %q: allowed are off, dropped, all", c.FlowLog)
	}
	if c.RecordsPerSecond < 0 || c.RecordsPerSecond > maxRecordsPerSecond {
		return fmt.Errorf("config: recordsPerSecond %d: allowed are 1 to %d", c.RecordsPerSecond, maxRecordsPerSecond)
	}
	if c.MaxEgressIPsPerNode < 0 || c.MaxEgressIPsPerNode > MaxMarks {
		return fmt.Errorf("config: maxEgressIPsPerNode %d: allowed are 0 to %d", c.MaxEgressIPsPerNode, MaxMarks)
	}
	return cmp.Or(c.validateTransport(), c.validateEncryption(), c.validateDomains())
}

// Validate checks the cluster-wide settings and the node's name, Pod CIDRs and transport addresses. It returns an error
// for the first invalid value.
func (c *Config) Validate() error {
	if c.NodeName == "" {
		return fmt.Errorf("config: nodeName is empty")
	}
	if err := c.ValidateSettings(); err != nil {
		return err
	}
	if len(c.PodCIDRs) == 0 || len(c.PodCIDRs) > 2 {
		return fmt.Errorf("config: node %s has %d Pod CIDRs: want one per address family", c.NodeName, len(c.PodCIDRs))
	}
	if !c.TransportV4.IsValid() && !c.TransportV6.IsValid() {
		return fmt.Errorf("config: node %s has no transport address", c.NodeName)
	}
	return c.ValidateClusterCIDRs()
}

// Transport returns the node's transport address, the IP address at which other nodes reach it. It returns the IPv6
// address if v6 is true, or else the IPv4 address. The second result is false if the node has no such address.
func (c *Config) Transport(v6 bool) (netip.Addr, bool) {
	p := c.TransportV4
	if v6 {
		p = c.TransportV6
	}
	return p.Addr(), p.IsValid()
}

// TransportSubnet returns the subnet of the address at which other nodes reach this node. It returns the IPv6 subnet if
// v6 is true, or else the IPv4 subnet.
func (c *Config) TransportSubnet(v6 bool) netip.Prefix {
	if v6 {
		return c.TransportV6.Masked()
	}
	return c.TransportV4.Masked()
}

// IsPodAddress reports whether the given address is in one of this node's Pod CIDRs.
func (c *Config) IsPodAddress(a netip.Addr) bool {
	return slices.ContainsFunc(c.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(a) })
}

// StandsAlone reports whether a Pod's subnet differs from each of the node's Pod CIDRs. The argument is the Pod's
// address with its prefix length. Such a Pod reaches no other Pod directly on its link, and sends all its packets to
// the gateway.
func (c *Config) StandsAlone(a netip.Prefix) bool { return !slices.Contains(c.PodCIDRs, a.Masked()) }

// Gateway returns the address of the node's gateway port, which is the first host address of the node's Pod CIDR. It
// uses the IPv6 CIDR if v6 is true, or else the IPv4 CIDR. It returns false if the node has no Pod CIDR of that family.
func (c *Config) Gateway(v6 bool) (netip.Addr, bool) {
	for _, p := range c.PodCIDRs {
		if p.Addr().Is6() == v6 {
			return GatewayOf(p), true
		}
	}
	return netip.Addr{}, false
}

// Families returns one element for each IP family in which the node has a Pod CIDR: false for IPv4, followed by true
// for IPv6.
func (c *Config) Families() []bool {
	var f []bool
	for _, v6 := range []bool{false, true} {
		if _, ok := c.Gateway(v6); ok {
			f = append(f, v6)
		}
	}
	return f
}

// GatewayOf returns the gateway address of a Pod CIDR: its first host address.
func GatewayOf(p netip.Prefix) netip.Addr { return p.Masked().Addr().Next() }

// NeedsTunnel reports whether traffic to the Pods of another node must be tunnelled. The parameter peer is that node's
// IP address.
func (c *Config) NeedsTunnel(peer netip.Addr) bool {
	switch c.TrafficMode {
	case NoEncap:
		return false
	case Hybrid:
		return !c.TransportSubnet(peer.Is6()).Contains(peer)
	}
	return true
}

// Loopback is 127.0.0.1, on which the node's own processes can reach NodePorts. There is no IPv6 equivalent, because
// the kernel never routes ::1 out of the loopback device.
var Loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// LoopbackNodePorts reports whether NodePorts are served on 127.0.0.1.
func (c *Config) LoopbackNodePorts() bool {
	nets := c.NodePortAddresses
	return c.ProxyAll && (len(nets) == 0 ||
		slices.ContainsFunc(nets, func(p netip.Prefix) bool { return p.Contains(Loopback) }))
}

// HasTunnel reports whether the node has a tunnel port, which it does in all traffic modes except NoEncap.
func (c *Config) HasTunnel() bool { return c.TrafficMode != NoEncap }

// MaxMarks is the maximum number of Egress IPs on one node. Each Egress IP needs its own non-zero value in the lowest
// 13 bits of the packet mark. The next higher bits are used by the CNI plugin portmap (0x2000) and by kube-proxy
// (0x4000, 0x8000).
const MaxMarks = 0x1fff
