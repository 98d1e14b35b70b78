// Package settings reads the agents' configuration file, for the agent and for the tools that check it.
package settings

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"regexp"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	"towtank/agent/config"
	"towtank/internal/ground/spelling"
	"towtank/internal/plugin/defaults"
)

// Settings is the file as the tools read it.
type Settings = File[Mode]

// File is the configuration file, the same for all nodes. What is left out has the default of config.Config. M is the
// type of the settings that can be off. It is a parameter because the daemon's API has a type of its own for them.
type File[M ~string] struct {
	// Defaults selects the recommended settings of a version, such as "0.5". They are filled in when the file is read.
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
	MTU                  int            `json:"mtu,omitempty"` // of Pods, bytes
	AuditEvery           string         `json:"auditEvery,omitempty"`
	// local or egressgroup: who finds the Pods of an Egress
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
	// MinDomainTTL is how long an address from their answers is allowed at least.
	MinDomainTTL string `json:"minDomainTTL,omitempty"`
	// DomainRepliesPerSecond limits the packets from resolvers that the agent reads for one Pod.
	DomainRepliesPerSecond int `json:"domainRepliesPerSecond,omitempty"`
	// ResolveNames has the agent look up the exact names of rules itself, if it may have missed a Pod's answer.
	ResolveNames bool `json:"resolveNames,omitempty"`
	// MemberTimeout is how long an agent may be away before its node is taken for dead, if that answers pings.
	// MemberRejoin is how often nodes that are missing are tried again.
	MemberTimeout string `json:"memberTimeout,omitempty"`
	MemberRejoin  string `json:"memberRejoin,omitempty"`
	// HardwareOffload has Open vSwitch give flows to network cards that take some.
	HardwareOffload bool `json:"hardwareOffload,omitempty"`
	// LeaveOnStop has an agent that is told to end (SIGTERM) leave the membership: its Egress IPs move at once. Without
	// it an agent that is back within MemberTimeout, as in a rolling update, keeps them.
	LeaveOnStop bool `json:"leaveOnStop,omitempty"`
	// Failback moves an address of a pool to its preferred node whenever that node can hold it. It is true if left out.
	Failback *bool `json:"failback,omitempty"`
	// StrictEgress keeps the Pods of an Egress that has no holder from leaving with another address.
	StrictEgress bool `json:"strictEgress,omitempty"`
	// HostRulesFirst applies the host's own rules in the iptables chain FORWARD to Pod traffic.
	HostRulesFirst bool `json:"hostRulesFirst,omitempty"`
	// FastPath speeds up the kernel datapath. A Pod that reaches another through the host may then lose its address.
	FastPath bool `json:"fastPath,omitempty"`
	// UntrackedGossip exempts the gossip port from conntrack, so that no proxy can translate it.
	UntrackedGossip bool `json:"untrackedGossip,omitempty"`
	// TuneConntrack has an agent with ProxyAll set conntrack's size and timeouts. It is true if left out.
	TuneConntrack *bool `json:"tuneConntrack,omitempty"`
	// DropAntreaProtection lets an agent take over a node from Antrea even if policies or encryption end with that.
	DropAntreaProtection bool `json:"dropAntreaProtection,omitempty"`
}

// Mode is a setting of which one value is off. Without quotes, YAML reads that word as false.
type Mode string

// UnmarshalJSON reads a text, or false.
func (m *Mode) UnmarshalJSON(data []byte) error {
	if *m = Mode(strings.Trim(string(data), `"`)); *m == "false" {
		*m = config.PolicyOff
	} else if *m == "null" {
		*m = ""
	}
	return nil
}

// Parse reads the content of the file. A field that it does not know is an error.
func Parse[M ~string](data []byte) (*File[M], error) {
	s := &File[M]{}
	Preset(data, s)
	if err := yaml.UnmarshalStrict(data, s); err != nil {
		if m := unknownField.FindStringSubmatch(err.Error()); m != nil {
			err = fmt.Errorf("unknown setting %q%s", m[1], spelling.Hint(m[1], settingNames()))
		}
		if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok && wrong.Type.Kind() == reflect.Bool {
			err = fmt.Errorf("setting %s: allowed are true, false", wrong.Field)
		}
		return nil, err
	}
	if s.Defaults != "" && defaults.Of(s.Defaults) == nil {
		return nil, fmt.Errorf("setting defaults: found %q, allowed is %q", s.Defaults, defaults.Latest)
	}
	return s, nil
}

// unknownField is what the decoder says of a field that Settings does not have.
var unknownField = regexp.MustCompile(`unknown field "([^"]*)"`)

func settingNames() []string {
	t := reflect.TypeFor[Settings]()
	out := make([]string, t.NumField())
	for i := range out {
		out[i], _, _ = strings.Cut(t.Field(i).Tag.Get("json"), ",")
	}
	return out
}

// Validate names the first setting that is not allowed.
func (s *File[M]) Validate() error {
	c, err := s.Config()
	if err != nil {
		return err
	}
	c.Defaults()
	if err := c.ValidateSettings(); err != nil {
		return err
	}
	_, _, err = s.Members()
	return err
}

// Config returns a node's configuration, without what only the node knows.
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
		FastPath: s.FastPath, UntrackedGossip: s.UntrackedGossip,
		DomainRepliesPerSecond: s.DomainRepliesPerSecond, ResolveNames: s.ResolveNames,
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
	if c.MinDomainTTL, err = duration("minDomainTTL", s.MinDomainTTL); err != nil {
		return nil, err
	}
	c.AuditEvery, err = duration("auditEvery", s.AuditEvery)
	return c, err
}

// duration reads a duration of at least a second; "" is 0.
func duration(name, text string) (time.Duration, error) {
	if text == "" {
		return 0, nil
	}
	d, err := time.ParseDuration(text)
	if err == nil && d < time.Second {
		err = errors.New("allowed is 1s and more")
	}
	if err != nil {
		return 0, fmt.Errorf("settings: %s %q: %w", name, text, err)
	}
	return d, nil
}

// Members returns how long a node may be silent, and how often missing ones are tried; 0 is the default.
func (s *File[M]) Members() (timeout, rejoin time.Duration, err error) {
	if timeout, err = duration("memberTimeout", s.MemberTimeout); err != nil {
		return 0, 0, err
	}
	rejoin, err = duration("memberRejoin", s.MemberRejoin)
	return timeout, rejoin, err
}
