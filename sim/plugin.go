package sim

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"

	"github.com/containernetworking/cni/pkg/types"

	"towtank/agent/boundary"
	"towtank/agent/netconf"
)

// parseNetworkConfig parses and validates the CNI network configuration conf as the real plugin does, and copies its
// settings into req. It returns the IPAM plugin to which conf delegates, or nil if there is none. An empty conf stands
// for the default network, and leaves req unchanged.
func (n *Node) parseNetworkConfig(
	conf string, verb boundary.CNIVerb, req *boundary.CNIRequest,
) (netconf.IPAM, *boundary.CNIError) {
	if conf == "" {
		return nil, nil
	}
	a := req.Attachment
	c, err := netconf.Parse([]byte(conf))
	if err == nil && verb == boundary.CNIAdd {
		err = netconf.Check([]byte(conf), a.Ifname)
	}
	if err == nil && verb == boundary.CNIAdd && req.PrevResult != nil {
		err = c.Behind()
	}
	if err == nil && verb == boundary.CNIAdd && c.DeviceID != "" {
		if req.Device, err = n.device(c.DeviceID); err != nil {
			err = types.NewError(types.ErrInvalidNetworkConfig, "network configuration: deviceID: "+err.Error(), "")
		}
	}
	if refused, ok := errors.AsType[*types.Error](err); ok {
		return nil, &boundary.CNIError{Code: int(refused.Code), Msg: refused.Msg}
	}
	req.Network = cmp.Or(c.Name, req.Network)
	if !a.First() {
		req.Wire = c.Wire()
	}
	if !c.Delegates() {
		return nil, nil
	}
	return n.delegate(conf, c, req), nil
}

// delegate returns a function that simulates the IPAM plugin of a CNI network configuration, for the request req. conf
// is the configuration's JSON text, and c is its parsed form.
func (n *Node) delegate(conf string, c *netconf.Config, req *boundary.CNIRequest) netconf.IPAM {
	return func(verb boundary.CNIVerb) (*boundary.Given, error) {
		var s struct {
			IPAM json.RawMessage `json:"ipam"`
		}
		if err := json.Unmarshal([]byte(conf), &s); err != nil {
			return nil, fmt.Errorf("network configuration: %w", err)
		}
		var p ipamPlugin
		d := json.NewDecoder(bytes.NewReader(s.IPAM))
		d.DisallowUnknownFields()
		if err := d.Decode(&p); err != nil {
			return nil, fmt.Errorf(
				"the simulator's model of %s: %w; allowed for host-local: subnet, ranges, routes, dns; "+
					"for static: addresses, routes, dns", c.IPAM.Type, err)
		}
		return p.call(n, c.Name, req, verb)
	}
}

// ipamPlugin is the "ipam" section of a network configuration. It models the reference plugins static and host-local.
type ipamPlugin struct {
	Type string `json:"type"`
	// Settings of static.
	Addresses []struct {
		Address netip.Prefix `json:"address"`
		Gateway netip.Addr   `json:"gateway"`
	} `json:"addresses"`
	// Settings of host-local.
	Subnet netip.Prefix `json:"subnet"`
	Ranges [][]struct {
		Subnet netip.Prefix `json:"subnet"`
	} `json:"ranges"`
	Routes []struct {
		Dst netip.Prefix `json:"dst"`
		GW  netip.Addr   `json:"gw"`
	} `json:"routes"`
	DNS json.RawMessage `json:"dns"` // accepted, but the simulated runtime ignores it
}

func (p *ipamPlugin) call(n *Node, network string, req *boundary.CNIRequest, verb boundary.CNIVerb) (*boundary.Given,
	error) {
	g := &boundary.Given{}
	switch p.Type {
	case "static":
		for _, x := range p.Addresses {
			g.IPs = append(g.IPs, x.Address)
			if x.Gateway.IsValid() {
				g.Gateways = append(g.Gateways, x.Gateway)
			}
		}
	case "host-local":
		if n.networks[network] == nil {
			n.networks[network] = newHostLocal(p.subnets())
		}
		store := n.networks[network]
		if verb == boundary.CNIDel {
			store.Del(req.Attachment)
		}
		if verb == boundary.CNIGC {
			for _, a := range store.Unused(req.Valid, nil) {
				store.Del(a)
			}
		}
		if verb != boundary.CNIAdd {
			return nil, nil
		}
		ips, err := store.Add(req.Attachment, nil)
		if err != nil {
			return nil, fmt.Errorf("host-local: %w", err)
		}
		g.IPs = ips
		for _, s := range p.subnets() {
			g.Gateways = append(g.Gateways, s.Addr().Next())
		}
	default:
		return nil, fmt.Errorf("found type %q, of which the simulator has no model, allowed: host-local, static",
			p.Type)
	}
	for _, r := range p.Routes {
		g.Routes = append(g.Routes, boundary.Route{Dst: r.Dst, Via: r.GW})
	}
	return g, nil
}

// subnets returns the configured subnets. host-local allocates one address from each.
func (p *ipamPlugin) subnets() (out []netip.Prefix) {
	if p.Subnet.IsValid() {
		out = append(out, p.Subnet.Masked())
	}
	for _, set := range p.Ranges {
		for _, r := range set {
			out = append(out, r.Subnet.Masked())
		}
	}
	return out
}
