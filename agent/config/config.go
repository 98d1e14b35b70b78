// Package config is the agent's configuration: what an operator sets, with defaults and checks.
package config

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
)

// Traffic is how Pod traffic crosses nodes.
type Traffic string

// The traffic modes: always in a tunnel, never, or only where the nodes are in different subnets.
const (
	Encap   Traffic = "encap"
	NoEncap Traffic = "noEncap"
	Hybrid  Traffic = "hybrid"
)

// Config is one node's configuration.
type Config struct {
	NodeName string
	// TransportV4 and TransportV6 are the node's own addresses with their subnet; invalid if the node
	// has none of the family.
	TransportV4, TransportV6 netip.Prefix
	// PodCIDRs are the node's Pod networks, at most one per family.
	PodCIDRs     []netip.Prefix
	ServiceCIDRs []netip.Prefix
	Uplink       string // device of the transport addresses
	UplinkMTU    int    // bytes; 0: 1500
	Traffic      Traffic
	Tunnel       string // geneve or vxlan
	// ProxyAll serves NodePorts, external and load-balancer addresses for clients outside the cluster.
	ProxyAll             bool
	ProxyLoadBalancerIPs bool
	SkipServices         []string       // namespace/name or ClusterIP
	NodePortAddresses    []netip.Prefix // empty: the addresses of the Node object
	LoadBalancerMode     string         // nat or dsr
	MaxEgressIPsPerNode  int            // 0..MaxMarks
	ExceptCIDRs          []netip.Prefix // destinations that Egress never applies to
	Membership           string         // local or egressgroup
	NetworkPolicy        string         // enforce, audit or off
	MTU                  int            // of Pods; bytes
	AuditEvery           time.Duration
	GossipPort           uint16 // of the membership, TCP and UDP; 0: none
	// NoFailback leaves an address of a pool with a healthy holder, even if another node would be preferred.
	NoFailback bool `json:",omitempty"`
	// StrictEgress keeps the Pods of an Egress that has no holder from leaving with another address.
	StrictEgress bool `json:",omitempty"`
	// HostRulesFirst applies the host's own rules in the iptables chain FORWARD to Pod traffic.
	HostRulesFirst bool `json:",omitempty"`
	// FastPath speeds up the kernel datapath. A Pod that reaches another through the host may then lose its address.
	FastPath bool `json:",omitempty"`
	// UntrackedGossip exempts the gossip port from conntrack, so that no proxy can translate it.
	UntrackedGossip bool `json:",omitempty"`
	// DropAntreaProtection lets the agent replace Antrea's flows even if policies or encryption end with them.
	DropAntreaProtection bool `json:",omitempty"`
	// FlowLog says which connections are logged: dropped or all. Any other allowed value means none.
	FlowLog string `json:",omitempty"`
	// RecordsPerSecond limits the allowed connections that are recorded. 0 stands for the default.
	RecordsPerSecond int `json:",omitempty"`
	// Encryption is off, preferred or required. The empty value means off.
	Encryption string `json:",omitempty"`
	// ClusterCIDRs contain the addresses of all Pods. If encryption is required, nothing for them leaves unencrypted.
	ClusterCIDRs []netip.Prefix `json:",omitempty"`
	// Resolvers are the servers whose answers count for rules with domain names: addresses, or Services as
	// namespace/name. MinDomainTTL is how long an answer counts at least. Both have defaults, see domains.go.
	Resolvers    []string      `json:",omitempty"`
	MinDomainTTL time.Duration `json:",omitempty"`
	// DomainRepliesPerSecond limits the packets from resolvers that the agent reads for one Pod. 0 stands for the
	// default.
	DomainRepliesPerSecond int `json:",omitempty"`
	// ResolveNames has the agent look up the exact names of rules itself, if it may have missed a Pod's answer.
	ResolveNames bool `json:",omitempty"`
	// ToHost is the gateway port, and ToNodes the tunnel port; see UsePorts.
	ToHost, ToNodes BridgePort
	// Thresholds are for tests. No setting leads to them.
	Thresholds Thresholds `json:"thresholds,omitzero"`
}

// Defaults fills what is not set.
func (c *Config) Defaults() {
	if c.Traffic == "" {
		c.Traffic = Encap
	}
	if c.Tunnel == "" {
		c.Tunnel = "geneve"
	}
	if c.LoadBalancerMode == "" {
		c.LoadBalancerMode = "nat"
	}
	if c.Membership == "" {
		c.Membership = MembershipLocal
	}
	if c.NetworkPolicy == "" {
		c.NetworkPolicy = PolicyOff
	}
	if c.Uplink == "" {
		c.Uplink = "eth0"
	}
	if c.UplinkMTU == 0 {
		c.UplinkMTU = 1500
	}
	if c.MTU == 0 {
		c.MTU = c.UplinkMTU - c.overhead()
	}
	if c.AuditEvery == 0 {
		c.AuditEvery = 60 * time.Second
	}
	if c.ToHost.Name == "" {
		c.ToHost = newGateway
	}
	if c.ToNodes.Name == "" {
		c.ToNodes = newTunnel
	}
}

// TunnelPort returns the UDP port that tunnels end at.
func (c *Config) TunnelPort() uint16 {
	if c.Tunnel == "vxlan" {
		return 4789
	}
	return 6081
}

// overhead is how many bytes a tunnel puts around a Pod's packet: the inner Ethernet header (14), Geneve without
// options or VXLAN (8), UDP (8) and the outer IP header, which is IPv6's (40, not 20) for packets to Pod networks of
// IPv6.
func (c *Config) overhead() int {
	_, v6 := c.Gateway(true)
	switch {
	case !c.HasTunnel():
		return 0
	case c.TransportV6.IsValid() && (v6 || !c.TransportV4.IsValid()):
		return 70
	}
	return 50
}

// EgressKinds are the kinds of objects that decide which Pods an Egress applies to, besides the Pods.
// The caller must not change them.
func (c *Config) EgressKinds() []string {
	if c.ByGroup() {
		return egressKinds[:]
	}
	return egressKinds[:len(egressKinds)-1]
}

var egressKinds = [...]string{boundary.KindEgress, boundary.KindExternalIPPool, boundary.KindNamespace,
	boundary.KindEgressGroup}

// Who finds out which Pods an Egress applies to.
const (
	MembershipLocal  = "local"       // each node
	MembershipGroups = "egressgroup" // the controller
)

// ByGroup reports whether the Pods of an Egress are those of its EgressGroup, and not those that its selectors pick.
func (c *Config) ByGroup() bool { return c.Membership == MembershipGroups }

// What the agent does with NetworkPolicies and ClusterNetworkPolicies.
const (
	PolicyEnforce = "enforce"
	PolicyAudit   = "audit" // it counts and reports what it would drop
	PolicyOff     = "off"
)

// HasPolicies reports whether policies are enforced or audited.
func (c *Config) HasPolicies() bool {
	return c.NetworkPolicy == PolicyEnforce || c.NetworkPolicy == PolicyAudit
}

// Which connections the agent logs.
const (
	FlowLogOff     = "off"
	FlowLogDropped = "dropped" // those that policies deny, or that a Service without endpoints refuses
	FlowLogAll     = "all"
)

// mostRecordsPerSecond is what an agent's ring of records holds with room to spare between two of its readings.
const mostRecordsPerSecond = 10_000

// ValidateSettings names the first setting that has a value which is not allowed: what all nodes have in common.
func (c *Config) ValidateSettings() error {
	if !slices.Contains([]Traffic{Encap, NoEncap, Hybrid}, c.Traffic) {
		return fmt.Errorf("config: trafficMode %q: allowed are encap, noEncap, hybrid", c.Traffic)
	}
	if c.Tunnel != "geneve" && c.Tunnel != "vxlan" {
		return fmt.Errorf("config: tunnelType %q: allowed are geneve, vxlan", c.Tunnel)
	}
	if c.LoadBalancerMode != "nat" && c.LoadBalancerMode != "dsr" {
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
	if c.RecordsPerSecond < 0 || c.RecordsPerSecond > mostRecordsPerSecond {
		return fmt.Errorf("config: recordsPerSecond %d: allowed are 1 to %d", c.RecordsPerSecond, mostRecordsPerSecond)
	}
	if c.MaxEgressIPsPerNode < 0 || c.MaxEgressIPsPerNode > MaxMarks {
		return fmt.Errorf("config: maxEgressIPsPerNode %d: allowed are 0 to %d", c.MaxEgressIPsPerNode, MaxMarks)
	}
	return cmp.Or(c.validateEncryption(), c.validateDomains())
}

// Validate names the first field that has a value which is not allowed.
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

// Transport returns the node's own address of the family, if it has one.
func (c *Config) Transport(v6 bool) (netip.Addr, bool) {
	p := c.TransportV4
	if v6 {
		p = c.TransportV6
	}
	return p.Addr(), p.IsValid()
}

// TransportSubnet returns the subnet of the node's own address of the family.
func (c *Config) TransportSubnet(v6 bool) netip.Prefix {
	if v6 {
		return c.TransportV6.Masked()
	}
	return c.TransportV4.Masked()
}

// IsPodAddress reports whether an address is of this node's Pod network.
func (c *Config) IsPodAddress(a netip.Addr) bool {
	return slices.ContainsFunc(c.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(a) })
}

// StandsAlone reports whether a Pod's address is in another network than the node's Pod network: it is on a link with
// nobody then, and all that the Pod sends goes to the gateway.
func (c *Config) StandsAlone(a netip.Prefix) bool { return !slices.Contains(c.PodCIDRs, a.Masked()) }

// Gateway returns the address of the gateway port for the family: the first of the Pod CIDR.
func (c *Config) Gateway(v6 bool) (netip.Addr, bool) {
	for _, p := range c.PodCIDRs {
		if p.Addr().Is6() == v6 {
			return GatewayOf(p), true
		}
	}
	return netip.Addr{}, false
}

// Families returns false for IPv4 and true for IPv6, as far as the node has Pod CIDRs of them.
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

// NeedsTunnel reports whether Pods of a peer at the transport address are reached by tunnel.
func (c *Config) NeedsTunnel(peer netip.Addr) bool {
	switch c.Traffic {
	case NoEncap:
		return false
	case Hybrid:
		return !c.TransportSubnet(peer.Is6()).Contains(peer)
	}
	return true
}

// Loopback is where processes of the node reach node ports without an address of the node. IPv6 has no such way: the
// kernel never lets ::1 leave the loopback device.
var Loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// LoopbackNodePorts reports whether node ports are served on Loopback.
func (c *Config) LoopbackNodePorts() bool {
	nets := c.NodePortAddresses
	return c.ProxyAll && (len(nets) == 0 ||
		slices.ContainsFunc(nets, func(p netip.Prefix) bool { return p.Contains(Loopback) }))
}

// HasTunnel reports whether the node has a tunnel port at all.
func (c *Config) HasTunnel() bool { return c.Traffic != NoEncap }

// MaxMarks is the number of Egress IPs that can be realised on a node at once. Each has a packet mark in the lowest 13
// bits, and 0 means none. The next ones are those of the CNI plugin portmap (0x2000) and of kube-proxy (0x4000, 0x8000).
const MaxMarks = 0x1fff
