package pods

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/state"
)

// checkPrimaryIPAM validates g, the result of an IPAM plugin for a Pod's primary interface, and returns the addresses
// and routes to configure. The parameter pod is the Pod's namespace/name. The Pod always uses the node's gateway (see
// config.Config.StandsAlone). So the result omits default routes, routes without a next hop, and routes through the
// gateways that the plugin named.
func (p *Pods) checkPrimaryIPAM(g *boundary.Given, pod string) ([]netip.Prefix, []boundary.Route, error) {
	if err := oneOfEach(g.IPs); err != nil {
		return nil, nil, err
	}
	var ips []netip.Prefix
	for _, ip := range g.IPs {
		if err := p.checkAddress(ip.Addr(), pod); err != nil {
			return nil, nil, err
		}
		ips = append(ips, ip)
	}
	if len(ips) == 0 {
		return nil, nil, errors.New("found no address, allowed: one of each family")
	}
	var routes []boundary.Route
	for _, r := range g.Routes {
		if r.Via.IsValid() && r.Dst.Bits() > 0 && !slices.Contains(g.Gateways, r.Via) {
			routes = append(routes, r)
		}
	}
	return ips, routes, nil
}

// checkAddress returns an error if the Pod with the given namespace/name key cannot use the given address, for example
// because the address belongs to a node or another Pod.
func (p *Pods) checkAddress(a netip.Addr, podKey string) error {
	gw, ok := p.env.Cfg.Gateway(a.Is6())
	switch {
	case !ok:
		return fmt.Errorf("found address %s, but the node has no Pod CIDR of that IP family", a)
	case a == gw || p.view.Addresses.Has(a):
		return fmt.Errorf("found address %s, which belongs to this node", a)
	case p.env.Cfg.Encryption == config.EncryptionRequired && p.env.Cfg.Exposes(a):
		return fmt.Errorf("found address %s, which must be within clusterCIDRs when encryption is required", a)
	case p.view.NodesAt.Has(a):
		return fmt.Errorf("found address %s, which belongs to Node %s", a, p.view.NodesAt.Get(a)[0])
	}
	if n := p.view.NodeOfPods(a); n != "" && n != p.env.Cfg.NodeName {
		return fmt.Errorf("found address %s, which is reserved for Pods of Node %s", a, n)
	}
	return p.checkNotTaken(a, podKey)
}

// checkNotTaken returns an error if addr is already in use on this node, so that the Pod podKey (namespace/name) cannot
// have it. Only the primary interfaces of Pods are checked. The address is in use in two cases:
//   - a different Pod has it;
//   - any Pod uses it as a gateway. If another CNI plugin set a Pod up, the Pod's gateway may differ from the node's.
func (p *Pods) checkNotTaken(addr netip.Addr, podKey string) error {
	for _, name := range p.byAddress.Get(addr) {
		s := p.wanted.Get(name)
		if s.First() && slices.Contains(s.NextHops, addr) {
			return fmt.Errorf("found address %s, which is the gateway of Pod %s", addr, s.PodKey())
		}
		if s.First() && s.PodKey() != podKey &&
			slices.ContainsFunc(s.IPs, func(x netip.Prefix) bool { return x.Addr() == addr }) {
			return fmt.Errorf("found address %s, which is in use by Pod %s", addr, s.PodKey())
		}
	}
	return nil
}

// gateways returns the node's gateway for each IP family in which s has an address.
func (p *Pods) gateways(s *state.Sandbox) []netip.Addr {
	var out []netip.Addr
	for _, ip := range s.IPs {
		if gw, ok := p.env.Cfg.Gateway(ip.Addr().Is6()); ok {
			out = append(out, gw)
		}
	}
	return out
}
