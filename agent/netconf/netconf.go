// Package netconf is what the CNI plugin itself decides: which network configurations it takes, and in which order it
// calls the agent and the IPAM plugin that a configuration names. It has no processes and no sockets: the plugin has
// those, and the simulator models in their place.
package netconf

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"github.com/containernetworking/cni/pkg/types"
	current "github.com/containernetworking/cni/pkg/types/100"

	"towtank/agent/boundary"
)

// Config is the plugin's part of a network configuration.
type Config struct {
	types.PluginConf
	// Socket of the agent; "": the default one.
	Socket string `json:"socket,omitempty"`
	// VLAN, Uplink and MTU are those of boundary.Wire.
	VLAN   uint16 `json:"vlan,omitempty"`
	Uplink string `json:"uplink,omitempty"`
	MTU    int    `json:"mtu,omitempty"`
	// DeviceID is the PCI address of a virtual function, as Multus writes it for the SR-IOV device plugin.
	DeviceID string `json:"deviceID,omitempty"`
	// agentAllocates is set if the agent itself gives the addresses.
	agentAllocates bool
}

// knownKeys are the keys that a network configuration may have: what CNI itself puts there, and ours.
var knownKeys = []string{
	"args", "capabilities", "cniVersion", "deviceID", "disableCheck", "disableGC", "ipam", "name",
	"pciBusID", // Multus writes deviceID under this name, too
	"prevResult", "runtimeConfig", "socket", "type",
}

// Parse reads a network configuration.
func Parse(data []byte) (*Config, error) {
	c := &Config{}
	var raw struct {
		IPAM map[string]json.RawMessage `json:"ipam"`
	}
	if err := json.Unmarshal(data, c); err != nil {
		return nil, decodingError(err)
	}
	if err := json.Unmarshal(data, &raw); err != nil {
		return nil, decodingError(err)
	}
	// The agent gives addresses as host-local does, from the Pod network of its node.
	c.agentAllocates = c.IPAM.Type == "" || (c.IPAM.Type == "host-local" && len(raw.IPAM) == 1)
	return c, nil
}

// decodingError says what is wrong with a configuration that is no JSON, or in which a value is of another type.
func decodingError(err error) error {
	text := err.Error()
	if t := (*json.UnmarshalTypeError)(nil); errors.As(err, &t) {
		want := "an object"
		switch t.Type.Kind() {
		case reflect.String:
			want = "a string"
		case reflect.Bool:
			want = "true or false"
		case reflect.Slice:
			want = "a list"
		case reflect.Int:
			want = "a number"
		case reflect.Uint16:
			want = "a number up to 65535"
		}
		text = fmt.Sprintf("%s: found %s, want %s", strings.TrimPrefix(t.Field, "PluginConf."), t.Value, want)
	}
	return types.NewError(types.ErrDecodingFailure, "network configuration: "+text, "")
}

// wiringKeys are the keys that say where an interface is plugged in, which of the first one the agent decides.
var wiringKeys = []string{"mtu", "uplink", "vlan"}

// Check refuses settings that would do nothing for an interface, and what cannot be done. It is for calls that make
// something: a Pod that was made can still be removed under such a configuration.
func Check(data []byte, ifname string) error {
	var all map[string]json.RawMessage
	if err := json.Unmarshal(data, &all); err != nil {
		return decodingError(err)
	}
	for _, key := range slices.Sorted(maps.Keys(all)) {
		value := string(all[key])
		if slices.Contains(knownKeys, key) || (ifname != boundary.FirstInterface && slices.Contains(wiringKeys, key)) ||
			strings.HasPrefix(key, "cni.dev/") || value == "{}" || value == "null" {
			continue
		}
		return types.NewError(types.ErrInvalidNetworkConfig,
			fmt.Sprintf("network configuration: found %q: %s, which does "+
				"nothing here; allowed: deviceID, ipam, socket, and for other interfaces than %s mtu, uplink, vlan",
				key, value, boundary.FirstInterface), "remove the setting")
	}
	c, err := Parse(data)
	if err != nil {
		return err
	}
	if c.agentAllocates && c.IPAM.Type != "" && ifname != "" && ifname != boundary.FirstInterface {
		return types.NewError(types.ErrInvalidNetworkConfig,
			"network configuration: ipam: found host-local without a subnet, "+
				"allowed: one with a subnet, as the node's Pod network is for "+boundary.FirstInterface, "")
	}
	if c.IPAM.Type == dhcp {
		return types.NewError(types.ErrInvalidNetworkConfig,
			`network configuration: ipam: found type "dhcp", allowed: a plugin that gives addresses before the interface is made`,
			"dhcp asks by the interface itself")
	}
	return nil
}

const dhcp = "dhcp"

// Behind refuses what makes no sense behind another plugin, which has made the interface with its addresses.
func (c *Config) Behind() error {
	for _, x := range []struct{ key, value string }{{"ipam", c.IPAM.Type}, {"deviceID", c.DeviceID}} {
		if x.value != "" {
			return types.NewError(types.ErrInvalidNetworkConfig, fmt.Sprintf("network configuration: %s: found %q, allowed: "+
				"none behind another plugin, which has made the interface with its addresses", x.key, x.value),
				"remove the setting")
		}
	}
	return nil
}

// Wire says where the configuration has interfaces plugged in.
func (c *Config) Wire() boundary.Wire {
	return boundary.Wire{VLAN: c.VLAN, Uplink: c.Uplink, MTU: c.MTU}
}

// Delegates reports whether an IPAM plugin gives and takes the addresses, rather than the agent.
func (c *Config) Delegates() bool { return !c.agentAllocates && c.IPAM.Type != dhcp }

// Plugins returns the configurations of a network's plugins as a runtime calls them: in this order for ADD and CHECK,
// the last one first for DEL. A configuration without a list is that of the only one.
func Plugins(text string) ([]string, error) {
	var list struct {
		Name       string           `json:"name"`
		CNIVersion string           `json:"cniVersion"`
		Plugins    []map[string]any `json:"plugins"`
	}
	if text == "" {
		return []string{""}, nil
	}
	if err := json.Unmarshal([]byte(text), &list); err != nil {
		return nil, fmt.Errorf("network configuration: %w", err)
	}
	if len(list.Plugins) == 0 {
		return []string{text}, nil
	}
	var out []string
	for _, one := range list.Plugins {
		one["name"] = list.Name
		if list.CNIVersion != "" {
			one["cniVersion"] = list.CNIVersion
		}
		data, err := json.Marshal(one)
		if err != nil {
			return nil, fmt.Errorf("network configuration: %w", err)
		}
		out = append(out, string(data))
	}
	return out, nil
}

// IPAM calls the IPAM plugin that a configuration names. Only an ADD returns addresses.
type IPAM func(verb boundary.CNIVerb) (*boundary.Given, error)

// Agent calls the agent; done is called with its answer.
type Agent func(verb boundary.CNIVerb, given *boundary.Given, done func(boundary.CNIReply))

// Call makes a call of the runtime with all that belongs to it. Nobody else gets an address while the agent may still
// use it: the IPAM plugin is asked first for an ADD, and last for all else. ipam is nil if the agent gives addresses.
func Call(verb boundary.CNIVerb, ipam IPAM, agent Agent, done func(boundary.CNIReply)) {
	if ipam == nil {
		agent(verb, nil, done)
		return
	}
	if verb != boundary.CNIAdd {
		agent(verb, nil, func(r boundary.CNIReply) {
			if r.Err == nil {
				if _, err := ipam(verb); err != nil {
					r = ipamFailure(err)
				}
			}
			done(r)
		})
		return
	}
	given, err := ipam(verb)
	if err != nil {
		done(ipamFailure(err))
		return
	}
	agent(verb, given, func(r boundary.CNIReply) {
		if r.Err == nil {
			done(r)
			return
		}
		// If this fails, too, the DEL of the runtime does it.
		Call(boundary.CNIDel, ipam, agent, func(boundary.CNIReply) { done(r) })
	})
}

func ipamFailure(err error) boundary.CNIReply {
	return boundary.CNIReply{Err: &boundary.CNIError{Code: boundary.CNIIPAMFailure, Msg: "IPAM: " + err.Error()}}
}

// GivenOf reads what an IPAM plugin answered to an ADD.
func GivenOf(r *current.Result) (*boundary.Given, error) {
	g := &boundary.Given{}
	for _, ip := range r.IPs {
		p, err := PrefixOf(ip.Address)
		if err != nil {
			return nil, err
		}
		g.IPs = append(g.IPs, p)
		if gw, ok := netip.AddrFromSlice(ip.Gateway); ok {
			g.Gateways = append(g.Gateways, gw.Unmap())
		}
	}
	for _, x := range r.Routes {
		dst, err := PrefixOf(x.Dst)
		if err != nil {
			return nil, err
		}
		via, _ := netip.AddrFromSlice(x.GW)
		g.Routes = append(g.Routes, boundary.Route{Dst: dst.Masked(), Via: via.Unmap()})
	}
	return g, nil
}

// PrefixOf converts an address with its mask.
func PrefixOf(n net.IPNet) (netip.Prefix, error) {
	ip, ok := netip.AddrFromSlice(n.IP)
	ones, bits := n.Mask.Size()
	if !ok || bits == 0 {
		return netip.Prefix{}, fmt.Errorf("%s is not an address with a length", n.String())
	}
	return netip.PrefixFrom(ip.Unmap(), ones), nil
}
