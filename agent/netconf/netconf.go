// Package netconf has the logic of the CNI plugin. It parses and validates network configurations ([Parse], [Check]),
// and calls the agent and an external IPAM plugin in the right order ([Call]). It starts no processes and opens no
// sockets, so that the real plugin and the simulator can share it.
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

// Config is the configuration of Towtank's CNI plugin within a CNI network configuration.
type Config struct {
	types.PluginConf
	// Socket is the path of the agent's socket. If it is empty, the default is used.
	Socket string `json:"socket,omitempty"`
	// VLAN, Uplink and MTU apply to secondary interfaces; see boundary.Wire.
	VLAN   uint16 `json:"vlan,omitempty"`
	Uplink string `json:"uplink,omitempty"`
	MTU    int    `json:"mtu,omitempty"`
	// DeviceID is the PCI address of a virtual function, as Multus writes it for the SR-IOV device plugin.
	DeviceID string `json:"deviceID,omitempty"`
	// agentAllocates is set if the agent allocates the addresses, instead of an IPAM plugin.
	agentAllocates bool
}

// knownKeys are the keys that are allowed in any network configuration: the standard CNI keys, and Towtank's own.
var knownKeys = []string{
	"args", "capabilities", "cniVersion", "deviceID", "disableCheck", "disableGC", "ipam", "name",
	"pciBusID", // Multus writes deviceID under this name, too
	"prevResult", "runtimeConfig", "socket", "type",
}

// Parse decodes the JSON configuration of the plugin. Use Check to validate it.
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
	// A bare host-local section is handled by the agent, which allocates from the node's Pod CIDR in the same way.
	c.agentAllocates = c.IPAM.Type == "" || (c.IPAM.Type == "host-local" && len(raw.IPAM) == 1)
	return c, nil
}

// decodingError converts a JSON decoding error to a CNI error. For a value of the wrong type, the message names the
// field and the expected type.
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

// wiringKeys are the keys that are allowed only for secondary interfaces. For the primary interface, the agent chooses
// these values.
var wiringKeys = []string{"mtu", "uplink", "vlan"}

// Check validates the plugin's JSON configuration, data, for the container interface ifname. It rejects settings that
// would have no effect or are unsupported. Call it only before creating an interface, so that an existing Pod can still
// be deleted under an invalid configuration.
func Check(data []byte, ifname string) error {
	var all map[string]json.RawMessage
	if err := json.Unmarshal(data, &all); err != nil {
		return decodingError(err)
	}
	for _, key := range slices.Sorted(maps.Keys(all)) {
		value := string(all[key])
		secondary := ifname != boundary.FirstInterface
		allowed := slices.Contains(knownKeys, key) || (secondary && slices.Contains(wiringKeys, key))
		empty := value == "{}" || value == "null"
		if allowed || empty || strings.HasPrefix(key, "cni.dev/") {
			continue
		}
		return types.NewError(types.ErrInvalidNetworkConfig,
			fmt.Sprintf("network configuration: found %q: %s, which is not supported; allowed: deviceID, ipam, "+
				"socket, and for interfaces other than %s also mtu, uplink, vlan",
				key, value, boundary.FirstInterface), "remove the setting")
	}
	c, err := Parse(data)
	if err != nil {
		return err
	}
	if c.agentAllocates && c.IPAM.Type != "" && ifname != "" && ifname != boundary.FirstInterface {
		return types.NewError(types.ErrInvalidNetworkConfig,
			"network configuration: ipam: found host-local without a subnet; set a subnet, because the node's Pod "+
				"CIDR is reserved for "+boundary.FirstInterface, "")
	}
	if c.IPAM.Type == dhcp {
		return types.NewError(types.ErrInvalidNetworkConfig,
			`network configuration: ipam: found type "dhcp", `+
				`allowed: a plugin that allocates addresses before the interface is created`,
			"dhcp needs an existing interface to send its requests")
	}
	return nil
}

const dhcp = "dhcp"

// Behind validates the configuration for the case that Towtank is chained after another CNI plugin, which has already
// created the interface and its addresses. It returns an error if ipam or deviceID is set.
func (c *Config) Behind() error {
	for _, x := range []struct{ key, value string }{{"ipam", c.IPAM.Type}, {"deviceID", c.DeviceID}} {
		if x.value != "" {
			message := fmt.Sprintf("network configuration: %s: found %q, which must not be set when Towtank is "+
				"chained after another plugin that creates the interface and its addresses", x.key, x.value)
			return types.NewError(types.ErrInvalidNetworkConfig, message, "remove the setting")
		}
	}
	return nil
}

// Wire returns the VLAN, uplink and MTU that c configures for a secondary interface.
func (c *Config) Wire() boundary.Wire {
	return boundary.Wire{VLAN: c.VLAN, Uplink: c.Uplink, MTU: c.MTU}
}

// Delegates reports whether the CNI plugin must call an external IPAM plugin to allocate and release the addresses. It
// returns false if the agent allocates them, and for the unsupported IPAM plugin dhcp.
func (c *Config) Delegates() bool { return !c.agentAllocates && c.IPAM.Type != dhcp }

// Plugins splits a CNI configuration list, given as JSON text, into one JSON configuration per plugin. Each gets the
// list's name and cniVersion. A runtime calls the plugins in the returned order for ADD and CHECK, and in reverse for
// DEL. If the text has no list of plugins, the text itself is the only element of the result.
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

// IPAM is a function that runs the configured IPAM plugin with the given CNI command. Only ADD returns addresses.
type IPAM func(verb boundary.CNIVerb) (*boundary.Given, error)

// Agent is a function that sends a CNI request to the agent, and calls done with the reply.
type Agent func(verb boundary.CNIVerb, given *boundary.Given, done func(boundary.CNIReply))

// Call runs the given CNI command on the agent and on the IPAM plugin, and passes the reply to done. Pass a nil ipam if
// the agent allocates the addresses.
//
// An address must stay allocated while the agent may use it. ADD therefore calls the IPAM plugin first, and is rolled
// back with a DEL if the agent fails. Other commands call the IPAM plugin last, and only if the agent succeeded.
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
		// Roll back. If this fails too, the runtime's own DEL cleans up.
		Call(boundary.CNIDel, ipam, agent, func(boundary.CNIReply) { done(r) })
	})
}

func ipamFailure(err error) boundary.CNIReply {
	return boundary.CNIReply{Err: &boundary.CNIError{Code: boundary.CNIIPAMFailure, Msg: "IPAM: " + err.Error()}}
}

// GivenOf converts the result of an IPAM plugin's ADD to a boundary.Given.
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

// PrefixOf converts n to a netip.Prefix, keeping the host bits of the address.
func PrefixOf(n net.IPNet) (netip.Prefix, error) {
	ip, ok := netip.AddrFromSlice(n.IP)
	ones, bits := n.Mask.Size()
	if !ok || bits == 0 {
		return netip.Prefix{}, fmt.Errorf("%s is not an address in CIDR notation", n.String())
	}
	return netip.PrefixFrom(ip.Unmap(), ones), nil
}
