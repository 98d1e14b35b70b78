package config

import (
	"net/netip"
	"time"
)

// Settings are the values that an administrator chooses for all agents. Config embeds them, and so do the options of
// scenarios, of the simulator and of the reference model.
//
// The Table of package settings has a row for each field, with its key in the settings file, its default and its
// description. The JSON tags are the keys under which support bundles store the fields.
type Settings struct {
	// Pod traffic
	TrafficMode        string         `json:"Traffic"`                      // Encap, NoEncap or Hybrid
	TunnelType         string         `json:"Tunnel"`                       // geneve or vxlan
	TransportInterface string         `json:"TransportInterface,omitempty"` // the uplink
	NoSNAT             bool           `json:"NoSNAT,omitempty"`
	MTU                int            `json:"MTU"`                  // of Pods, in bytes; 0 makes the agent compute it
	Encryption         string         `json:"Encryption,omitempty"` // off, preferred or required
	ClusterCIDRs       []netip.Prefix `json:"ClusterCIDRs,omitempty"`

	// Policies and connection records
	NetworkPolicy          string        `json:"NetworkPolicy"` // enforce, audit or off
	WatchByNamespace       bool          `json:"WatchByNamespace,omitempty"`
	Resolvers              []string      `json:"Resolvers,omitempty"` // namespace/name or IP; see TrustedResolvers
	MinDomainTTL           time.Duration `json:"MinDomainTTL,omitempty"`
	ResolveNames           bool          `json:"ResolveNames,omitempty"`
	DomainRepliesPerSecond int           `json:"DomainRepliesPerSecond,omitempty"`
	FlowLog                string        `json:"FlowLog,omitempty"` // off, dropped or all
	RecordsPerSecond       int           `json:"RecordsPerSecond,omitempty"`

	// Services
	ServiceCIDRs         []netip.Prefix `json:"ServiceCIDRs"`
	ProxyAll             bool           `json:"ProxyAll"`
	TuneConntrack        bool           `json:"TuneConntrack,omitempty"`
	ProxyLoadBalancerIPs bool           `json:"ProxyLoadBalancerIPs"`
	SkipServices         []string       `json:"SkipServices"` // namespace/name or ClusterIP
	ServiceProxyName     string         `json:"serviceProxyName,omitempty"`
	RemoveKubeProxyRules bool           `json:"removeKubeProxyRules,omitempty"`
	NodePortAddresses    []netip.Prefix `json:"NodePortAddresses"`
	LoadBalancerMode     string         `json:"LoadBalancerMode"` // nat or dsr

	// Egress
	ExceptCIDRs         []netip.Prefix `json:"ExceptCIDRs"`
	Failback            bool           `json:"-"` // a snapshot stores its negation
	StrictEgress        bool           `json:"StrictEgress,omitempty"`
	MaxEgressIPsPerNode int            `json:"MaxEgressIPsPerNode"` // 0 to MaxMarks
	MemberTimeout       time.Duration  `json:"MemberTimeout,omitempty"`
	AgentGrace          time.Duration  `json:"AgentGrace,omitempty"` // 0 turns it off
	MemberRejoin        time.Duration  `json:"MemberRejoin,omitempty"`
	LeaveOnStop         bool           `json:"LeaveOnStop,omitempty"`
	Membership          string         `json:"Membership"` // local or egressgroup

	// The node
	AuditEvery           time.Duration `json:"AuditEvery"`
	HostRulesFirst       bool          `json:"HostRulesFirst,omitempty"`
	AcceptVirtualSources bool          `json:"acceptVirtualSources,omitempty"`
	FastPath             bool          `json:"FastPath,omitempty"`
	UntrackedGossip      bool          `json:"UntrackedGossip,omitempty"`
	DropAntreaProtection bool          `json:"DropAntreaProtection,omitempty"`
	HardwareOffload      bool          `json:"HardwareOffload,omitempty"`
}

// ReplacesKubeProxy reports whether the agents do all the work of kube-proxy, so that it should not run.
func (s *Settings) ReplacesKubeProxy() bool { return s.ProxyAll && s.ServiceProxyName == "" }
