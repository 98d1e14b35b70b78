// Package settings reads the agents' configuration file, for the agent and for the tools that check it.
package settings

import (
	"fmt"
	"net/netip"
	"reflect"
	"regexp"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	"towtank/agent/config"
	"towtank/internal/agent/defaults"
	"towtank/internal/lib/spelling"
)

// Settings is the agents' configuration file as the command-line tools use it: a File in which the settings that can be
// "off" have the type Mode.
type Settings = File[Mode]

// File is the agents' configuration file, which is the same for all nodes. Omitted settings get the defaults of
// config.Config. M is the string type of the settings that can be "off". It is a type parameter because the daemon's
// public API has its own type for them.
type File[M ~string] struct {
	// Defaults selects the recommended settings of a version, such as "0.6". They are filled in when the file is read.
	Defaults string `json:"defaults,omitempty"`

	ServiceCIDRs         []netip.Prefix `json:"serviceCIDRs,omitempty"`
	TrafficMode          string         `json:"trafficMode,omitempty"` // encap, noEncap or hybrid
	TunnelType           string         `json:"tunnelType,omitempty"`  // geneve or vxlan
	ProxyAll             bool           `json:"proxyAll,omitempty"`
	ProxyLoadBalancerIPs *bool          `json:"proxyLoadBalancerIPs,omitempty"` // true if left out
	SkipServices         []string       `json:"skipServices,omitempty"`         // namespace/name or ClusterIP
	NodePortAddresses    []netip.Prefix `json:"nodePortAddresses,omitempty"`
	LoadBalancerMode     string         `json:"loadBalancerMode,omitempty"` // nat or dsr
	MaxEgressIPsPerNode  *int           `json:"maxEgressIPsPerNode,omitempty"`
	ExceptCIDRs          []netip.Prefix `json:"exceptCIDRs,omitempty"`
	MTU                  int            `json:"mtu,omitempty"` // the MTU of Pods, in bytes
	AuditEvery           string         `json:"auditEvery,omitempty"`
	// Membership is local or egressgroup: whether the agents or the controller evaluate the selectors of Egresses.
	Membership string `json:"membership,omitempty"`
	// NetworkPolicy is enforce, audit or off; off if left out.
	NetworkPolicy M `json:"networkPolicy,omitempty"`
	// FlowLog is off, dropped or all: the connections that are written to the standard output. It is off if left out.
	FlowLog M `json:"flowLog,omitempty"`
	// RecordsPerSecond limits the allowed connections that a node records.
	RecordsPerSecond int `json:"recordsPerSecond,omitempty"`
	// Encryption is off, preferred or required: whether tunnels run inside WireGuard. It is off if left out.
	Encryption M `json:"encryption,omitempty"`
	// ClusterCIDRs contain the addresses of all Pods. Required encryption needs them.
	ClusterCIDRs []netip.Prefix `json:"clusterCIDRs,omitempty"`
	// Resolvers are trusted for rules with domain names: addresses, or Services as namespace/name.
	Resolvers []string `json:"resolvers,omitempty"`
	// MinDomainTTL is the minimum time for which an address from a DNS reply stays allowed.
	MinDomainTTL string `json:"minDomainTTL,omitempty"`
	// DomainRepliesPerSecond limits the rate of DNS replies that the agent processes for one Pod.
	DomainRepliesPerSecond int `json:"domainRepliesPerSecond,omitempty"`
	// ResolveNames makes the agent resolve the non-wildcard names in rules itself, if it may have missed a DNS reply to
	// a Pod.
	ResolveNames bool `json:"resolveNames,omitempty"`
	// MemberTimeout is how long an agent may be unresponsive before its node counts as dead, although the node replies
	// to pings. MemberRejoin is the interval between attempts to join missing nodes.
	MemberTimeout string `json:"memberTimeout,omitempty"`
	MemberRejoin  string `json:"memberRejoin,omitempty"`
	// AgentGrace is how long a node keeps its addresses from pools while its agent is silent but its switch still
	// forwards. It has no effect without tunnels, or unless it is longer than MemberTimeout. "0s" turns it off.
	AgentGrace string `json:"agentGrace,omitempty"`
	// WatchByNamespace makes agents watch Pods only in the Namespaces that their policies can select.
	WatchByNamespace bool `json:"watchByNamespace,omitempty"`
	// ReleaseOutOfService makes the controller free the IPPool addresses of deleted Pods whose node is out of service.
	ReleaseOutOfService bool `json:"releaseOutOfService,omitempty"`
	// HardwareOffload makes Open vSwitch offload flows to network cards that support it.
	HardwareOffload bool `json:"hardwareOffload,omitempty"`
	// LeaveOnStop makes the agent leave the membership on SIGTERM, so that its Egress IPs move at once. Without it, an
	// agent that is back within MemberTimeout, as in a rolling update, keeps them.
	LeaveOnStop bool `json:"leaveOnStop,omitempty"`
	// Failback moves an address of a pool to its preferred node whenever that node can hold it. It is true if left out.
	Failback *bool `json:"failback,omitempty"`
	// StrictEgress prevents the Pods of an Egress from using another source address while no node holds the Egress IP.
	StrictEgress bool `json:"strictEgress,omitempty"`
	// HostRulesFirst applies the host's own rules in the iptables chain FORWARD to Pod traffic.
	HostRulesFirst bool `json:"hostRulesFirst,omitempty"`
	// FastPath speeds up the kernel datapath. A Pod that reaches another through the host may then lose its address.
	FastPath bool `json:"fastPath,omitempty"`
	// UntrackedGossip exempts the gossip port from conntrack, so that no proxy can translate it.
	UntrackedGossip bool `json:"untrackedGossip,omitempty"`
	// TransportInterface names the interface for traffic between nodes. The default is the one with the InternalIP.
	TransportInterface string `json:"transportInterface,omitempty"`
	// NoSNAT lets Pods without an Egress leave the cluster with their own address. It needs the traffic mode noEncap.
	NoSNAT bool `json:"noSNAT,omitempty"`
	// TuneConntrack makes an agent with ProxyAll set conntrack's size and timeouts. It is true if left out.
	TuneConntrack *bool `json:"tuneConntrack,omitempty"`
	// DropAntreaProtection lets an agent take over a node from Antrea even if that turns off policies or encryption.
	DropAntreaProtection bool `json:"dropAntreaProtection,omitempty"`
}

// Mode is the type of string settings that can be "off". It needs its own decoder, because YAML reads an unquoted off
// as false.
type Mode string

// UnmarshalJSON decodes a string. It converts false to "off", and null to "".
func (m *Mode) UnmarshalJSON(data []byte) error {
	*m = Mode(strings.Trim(string(data), `"`))
	if *m == "false" {
		*m = config.PolicyOff
	} else if *m == "null" {
		*m = ""
	}
	return nil
}

// Parse decodes the YAML of an agent configuration file. If the file has the key "defaults", the recommended settings
// of that version are applied first, and explicit settings override them. An unknown key is an error.
func Parse[M ~string](data []byte) (*File[M], error) {
	if err := findWrongType(data); err != nil {
		return nil, err
	}
	s := &File[M]{}
	Preset(data, s)
	if err := yaml.UnmarshalStrict(data, s); err != nil {
		if m := unknownField.FindStringSubmatch(err.Error()); m != nil {
			err = fmt.Errorf("unknown setting %q%s", m[1], spelling.Hint(m[1], settingNames()))
		}
		return nil, err
	}
	if s.Defaults != "" && defaults.Of(s.Defaults) == nil {
		allowed := strings.Join(defaults.Versions(), ", ")
		return nil, fmt.Errorf("setting defaults: found %q, allowed are %s", s.Defaults, allowed)
	}
	return s, nil
}

// unknownField matches the decoder's error for an unknown key, and captures the key.
var unknownField = regexp.MustCompile(`unknown field "([^"]*)"`)

func settingNames() []string {
	t := reflect.TypeFor[Settings]()
	out := make([]string, t.NumField())
	for i := range out {
		out[i], _, _ = strings.Cut(t.Field(i).Tag.Get("json"), ",")
	}
	return out
}

// Validate returns an error for the first invalid setting.
func (s *File[M]) Validate() error {
	c, err := s.Config()
	if err != nil {
		return err
	}
	c.Defaults()
	if err := c.ValidateSettings(); err != nil {
		return err
	}
	if _, _, err := s.Members(); err != nil {
		return err
	}
	_, err = s.Grace()
	return err
}

// Config converts s to a config.Config. It leaves the node-specific fields, such as the Pod CIDRs, unset.
func (s *File[M]) Config() (*config.Config, error) {
	c := &config.Config{
		ServiceCIDRs: s.ServiceCIDRs, Traffic: config.Traffic(s.TrafficMode), Tunnel: s.TunnelType,
		ProxyAll:             s.ProxyAll,
		ProxyLoadBalancerIPs: s.ProxyLoadBalancerIPs == nil || *s.ProxyLoadBalancerIPs, SkipServices: s.SkipServices,
		NodePortAddresses: s.NodePortAddresses, LoadBalancerMode: s.LoadBalancerMode, MaxEgressIPsPerNode: 255,
		ExceptCIDRs: s.ExceptCIDRs, MTU: s.MTU, Membership: s.Membership, NetworkPolicy: string(s.NetworkPolicy),
		DropAntreaProtection: s.DropAntreaProtection, FlowLog: string(s.FlowLog), RecordsPerSecond: s.RecordsPerSecond,
		Encryption: string(s.Encryption), ClusterCIDRs: s.ClusterCIDRs, Resolvers: s.Resolvers,
		NoFailback: s.Failback != nil && !*s.Failback, StrictEgress: s.StrictEgress, HostRulesFirst: s.HostRulesFirst,
		FastPath: s.FastPath, UntrackedGossip: s.UntrackedGossip, LeaveOnStop: s.LeaveOnStop,
		DomainRepliesPerSecond: s.DomainRepliesPerSecond, ResolveNames: s.ResolveNames,
		TransportInterface: s.TransportInterface, NoSNAT: s.NoSNAT,
	}
	if c.Encrypts() && s.HardwareOffload {
		return nil, fmt.Errorf("settings: encryption %s and hardwareOffload exclude each other: "+
			"a network card would send tunnel packets past WireGuard", s.Encryption)
	}
	if s.MaxEgressIPsPerNode != nil {
		c.MaxEgressIPsPerNode = *s.MaxEgressIPsPerNode
	}
	if s.MTU != 0 && (s.MTU < 1280 || s.MTU > 65535) {
		return nil, fmt.Errorf("settings: mtu %d: allowed are 1280 to 65535", s.MTU)
	}
	var err error
	if c.MinDomainTTL, err = parseDuration("minDomainTTL", s.MinDomainTTL); err != nil {
		return nil, err
	}
	c.AuditEvery, err = parseDuration("auditEvery", s.AuditEvery)
	return c, err
}

// parseDuration parses text as a duration, which must be at least a second. It returns 0 if text is empty. The
// parameter name is the setting's name, for error messages.
func parseDuration(name, text string) (time.Duration, error) {
	if text == "" {
		return 0, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d < time.Second {
		const format = "settings: %s %q: want a duration of 1s or more, for example %[1]s: %[3]s"
		return 0, fmt.Errorf(format, name, text, examples[name])
	}
	return d, nil
}

// Members parses and returns two durations for detecting failed nodes. timeout is the setting memberTimeout: how long
// an agent may be unresponsive before its node counts as dead. rejoin is the setting memberRejoin: the interval between
// attempts to contact missing nodes. An omitted setting gives 0, which selects the default.
func (s *File[M]) Members() (timeout, rejoin time.Duration, err error) {
	if timeout, err = parseDuration("memberTimeout", s.MemberTimeout); err != nil {
		return 0, 0, err
	}
	rejoin, err = parseDuration("memberRejoin", s.MemberRejoin)
	return timeout, rejoin, err
}

// Grace parses and returns the setting agentGrace. It returns 0 if the setting is omitted or turned off.
func (s *File[M]) Grace() (time.Duration, error) {
	if s.AgentGrace == "" {
		return 0, nil
	}
	grace, err := time.ParseDuration(s.AgentGrace)
	if err != nil || (grace != 0 && grace < time.Second) {
		const format = "settings: agentGrace %q: want 0s, or a duration of 1s or more, for example agentGrace: %s"
		return 0, fmt.Errorf(format, s.AgentGrace, examples["agentGrace"])
	}
	return grace, nil
}
