// Package settings defines the agents' settings, reads their file, and carries them to the simulator and the tools.
//
// [Table] describes each setting. [Settings] is the value in which they travel, and [Copy] moves it into and out of the
// released structs that have a field for each setting.
package settings

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	"towtank/agent/config"
	"towtank/lib/spelling"
)

// Settings is the agents' configuration file as the command-line tools use it: a File in which the settings that can be
// "off" have the type Mode.
type Settings = File[Mode]

// File is the agents' configuration file, which is the same for all nodes. Table describes its fields. Create one with
// Defaults or Parse. M is the string type of the settings that can be "off". It is a type parameter because the
// daemon's public API has its own type for them.
type File[M ~string] struct {
	config.SharedSettings

	ServiceCIDRs           []netip.Prefix `json:"serviceCIDRs,omitempty"`
	TrafficMode            string         `json:"trafficMode,omitempty"`
	TunnelType             string         `json:"tunnelType,omitempty"` // geneve or vxlan
	ProxyAll               bool           `json:"proxyAll,omitempty"`
	ProxyLoadBalancerIPs   bool           `json:"proxyLoadBalancerIPs,omitempty"`
	SkipServices           []string       `json:"skipServices,omitempty"` // namespace/name or ClusterIP
	NodePortAddresses      []netip.Prefix `json:"nodePortAddresses,omitempty"`
	LoadBalancerMode       string         `json:"loadBalancerMode,omitempty"`
	MaxEgressIPsPerNode    *int           `json:"maxEgressIPsPerNode,omitempty"`
	ExceptCIDRs            []netip.Prefix `json:"exceptCIDRs,omitempty"`
	MTU                    int            `json:"mtu,omitempty"`
	AuditEvery             string         `json:"auditEvery,omitempty"`
	Membership             string         `json:"membership,omitempty"`
	NetworkPolicy          M              `json:"networkPolicy,omitempty"`
	FlowLog                M              `json:"flowLog,omitempty"`
	RecordsPerSecond       int            `json:"recordsPerSecond,omitempty"`
	Encryption             M              `json:"encryption,omitempty"`
	ClusterCIDRs           []netip.Prefix `json:"clusterCIDRs,omitempty"`
	Resolvers              []string       `json:"resolvers,omitempty"`
	MinDomainTTL           string         `json:"minDomainTTL,omitempty"`
	DomainRepliesPerSecond int            `json:"domainRepliesPerSecond,omitempty"`
	ResolveNames           bool           `json:"resolveNames,omitempty"`
	MemberTimeout          string         `json:"memberTimeout,omitempty"`
	MemberRejoin           string         `json:"memberRejoin,omitempty"`
	AgentGrace             string         `json:"agentGrace,omitempty"`
	WatchByNamespace       bool           `json:"watchByNamespace,omitempty"`
	HardwareOffload        bool           `json:"hardwareOffload,omitempty"`
	LeaveOnStop            bool           `json:"leaveOnStop,omitempty"`
	Failback               bool           `json:"failback,omitempty"`
	StrictEgress           bool           `json:"strictEgress,omitempty"`
	HostRulesFirst         bool           `json:"hostRulesFirst,omitempty"`
	FastPath               bool           `json:"fastPath,omitempty"`
	UntrackedGossip        bool           `json:"untrackedGossip,omitempty"`
	TransportInterface     string         `json:"transportInterface,omitempty"`
	NoSNAT                 bool           `json:"noSNAT,omitempty"`
	TuneConntrack          bool           `json:"tuneConntrack,omitempty"`
	DropAntreaProtection   bool           `json:"dropAntreaProtection,omitempty"`

	// RetiredNotes has the RetiredNote of each retired setting in the file that asks for another behaviour.
	RetiredNotes []string `json:"-"`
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

// Defaults returns the settings of an empty file. It differs from the zero value in NetworkPolicy, and in the bools
// that are on by default.
func Defaults[M ~string]() *File[M] {
	s := &File[M]{NetworkPolicy: config.PolicyEnforce}
	fields := Fields(s)
	for _, setting := range Table {
		if setting.Default == true {
			fields[setting.Name].set(true)
		}
	}
	return s
}

// Parse decodes the YAML of an agent configuration file. An unknown key is an error, unless it is retired.
func Parse[M ~string](data []byte) (*File[M], error) {
	s := Defaults[M]()
	data, s.RetiredNotes = withoutRetired(data)
	if err := findWrongType(data); err != nil {
		return nil, err
	}
	if err := yaml.UnmarshalStrict(data, s); err != nil {
		if m := unknownField.FindStringSubmatch(err.Error()); m != nil {
			err = fmt.Errorf("unknown setting %q%s", m[1], spelling.Hint(m[1], names()))
		}
		return nil, err
	}
	s.NetworkPolicy = cmp.Or(s.NetworkPolicy, config.PolicyEnforce) // the key can be present without a value
	return s, nil
}

// unknownField matches the decoder's error for an unknown key, and captures the key.
var unknownField = regexp.MustCompile(`unknown field "([^"]*)"`)

// Validate returns an error for the first invalid setting.
func (s *File[M]) Validate() error {
	c := s.Config()
	if c.Encrypts() && s.HardwareOffload {
		return fmt.Errorf("settings: encryption %s and hardwareOffload exclude each other: "+
			"a network card would send tunnel packets past WireGuard", s.Encryption)
	}
	c.Defaults()
	if err := c.ValidateSettings(); err != nil {
		return err
	}
	return s.checkValues()
}

// checkValues returns an error for the first setting whose value its Type does not allow.
func (s *File[M]) checkValues() error {
	fields := Fields(s)
	for i := range Table {
		setting := &Table[i]
		field := fields[setting.Name]
		if setting.Type.Kind == Duration {
			if _, err := setting.parseDuration(field.value.String()); err != nil {
				return err
			}
		}
		value := field.get()
		if setting.Type.isUnset(value) {
			continue
		}
		if err := setting.Type.Check(value); err != nil {
			return fmt.Errorf("settings: %s %#v: %w", setting.Name, value, err)
		}
	}
	return nil
}

// Config converts s to a config.Config. It leaves the node-specific fields, such as the Pod CIDRs, unset. Validate
// checks the values.
func (s *File[M]) Config() *config.Config {
	c := &config.Config{}
	Copy(c, s)
	return c
}

// ReplacesKubeProxy reports whether the agents do all the work of kube-proxy, so that it should not run.
func (s *File[M]) ReplacesKubeProxy() bool { return s.ProxyAll && s.ServiceProxyName == "" }

// parseDuration parses the text of a setting of the kind Duration. It returns 0 if text is empty.
func (s *Setting) parseDuration(text string) (time.Duration, error) {
	if text == "" {
		return 0, nil
	}
	d, err := time.ParseDuration(text)
	if err == nil && (d >= time.Second || (d == 0 && s.Type.CanBeOff)) {
		return d, nil
	}
	want := "a duration of 1s or more"
	if s.Type.CanBeOff {
		want = "0s, or " + want
	}
	return 0, fmt.Errorf("settings: %s %q: want %s, for example %[1]s: %[4]s", s.Name, text, want, s.Example)
}

// Members parses and returns two durations for detecting failed nodes. timeout is the setting memberTimeout: how long
// an agent may be unresponsive before its node counts as dead. rejoin is the setting memberRejoin: the interval between
// attempts to contact missing nodes. An omitted setting gives 0, which selects the default.
func (s *File[M]) Members() (timeout, rejoin time.Duration, err error) {
	if timeout, err = Lookup("memberTimeout").parseDuration(s.MemberTimeout); err != nil {
		return 0, 0, err
	}
	rejoin, err = Lookup("memberRejoin").parseDuration(s.MemberRejoin)
	return timeout, rejoin, err
}

// Grace parses and returns the setting agentGrace. It returns 0 if the setting is turned off.
func (s *File[M]) Grace() (time.Duration, error) {
	setting := Lookup("agentGrace")
	return setting.parseDuration(cmp.Or(s.AgentGrace, Format(setting.Default)))
}
