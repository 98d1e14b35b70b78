package sim

import (
	"crypto/sha1" //nolint:gosec // names only
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/netconf"
	"towtank/sim/host"
)

// referencePlugins are the CNI reference plugins that are chained after the plugin that creates the interface.
var referencePlugins = []string{"bandwidth", "firewall", "portmap", "sbr", "tuning", "vrf"}

// callOtherPlugin simulates a CNI call to a plugin other than Towtank's. It returns false, and does nothing, if the
// network configuration conf is empty, invalid, or for Towtank's plugin. prev is the result of the previous plugin in
// the chain.
//
// Only ptp and portmap are modelled. A DEL also succeeds for the other referencePlugins, which have nothing to undo.
// All remaining calls get an error reply.
func (n *Node) callOtherPlugin(conf string, verb boundary.CNIVerb, s *sandbox, prev *boundary.CNIResult) (
	boundary.CNIReply, bool) {
	if conf == "" {
		return boundary.CNIReply{}, false
	}
	c, err := netconf.Parse([]byte(conf))
	if err != nil || c.Type == "" || c.Type == "towtank-cni" {
		return boundary.CNIReply{}, false
	}
	n.ByHand()
	refused := func(err error) (boundary.CNIReply, bool) {
		cniErr := &boundary.CNIError{Code: boundary.CNIConfigInterface, Msg: c.Type + ": " + err.Error()}
		return boundary.CNIReply{Err: cniErr}, true
	}
	switch {
	case c.Type == "ptp":
	case c.Type == "portmap":
		if err := n.portmap(verb, s, prev); err != nil {
			return refused(err)
		}
		return boundary.CNIReply{Result: prev}, true
	case verb == boundary.CNIDel && slices.Contains(referencePlugins, c.Type):
		return boundary.CNIReply{Result: prev}, true
	default:
		return refused(errors.New("the simulator has no model of this plugin, only of ptp and portmap"))
	}
	req := &boundary.CNIRequest{Attachment: boundary.Attachment{ContainerID: s.ID, Ifname: s.Ifname}}
	given, err := n.delegate(conf, c, req)(verb)
	if err != nil {
		return refused(err)
	}
	var made *boundary.CNIResult
	exists := !s.Lost() && s.Net.Link(s.Ifname) != nil
	switch {
	case verb == boundary.CNIAdd:
		made, err = n.ptp(s, given)
	case verb == boundary.CNICheck && !exists:
		err = fmt.Errorf("no interface %s", s.Ifname)
	case verb == boundary.CNIDel && exists:
		_, err = s.Net.Exec("ip link delete " + s.Ifname)
	}
	if err != nil {
		return refused(err)
	}
	return boundary.CNIReply{Result: made}, true
}

// ptp models an ADD of the CNI plugin ptp, which connects sandbox s to the host with a veth pair. g has the addresses,
// gateways and routes from IPAM. The host's end of the pair gets the gateway addresses, and the host gets a route to
// each address of the container.
func (n *Node) ptp(s *sandbox, g *boundary.Given) (*boundary.CNIResult, error) {
	if len(g.Gateways) != len(g.IPs) {
		return nil, fmt.Errorf("found addresses %v with next hops %v, allowed: one for each", g.IPs, g.Gateways)
	}
	sum := sha1.Sum([]byte(s.ID + "/" + s.Ifname)) //nolint:gosec // a short name, not a secret
	name := "veth" + hex.EncodeToString(sum[:])[:8]
	end, inside, err := host.Veth(host.VethSide{Netns: n.ns, Name: name}, host.VethSide{Netns: s.Net, Name: s.Ifname})
	if err != nil {
		return nil, err
	}
	n.ptpLinks[name] = true
	type command struct {
		in   *host.Netns
		text string
	}
	on := func(in *host.Netns, format string, args ...any) command {
		return command{in, fmt.Sprintf(format, args...)}
	}
	all := []command{on(n.ns, "ip link set %s up", name), on(s.Net, "ip link set lo up"),
		on(s.Net, "ip link set %s up", s.Ifname)}
	for i, ip := range g.IPs {
		gw := g.Gateways[i]
		a := ip.Addr()
		family := "-4"
		if a.Is6() {
			family = "-6"
		}
		all = append(all,
			on(n.ns, "ip addr add %s dev %s", netip.PrefixFrom(gw, gw.BitLen()), name),
			on(n.ns, "ip %s route add %s dev %s", family, a, name),
			on(s.Net, "ip addr add %s dev %s noprefixroute", ip, s.Ifname),
			on(s.Net, "ip %s route add %s dev %s src %s", family, gw, s.Ifname, a),
			on(s.Net, "ip %s route add %s via %s dev %s src %s", family, ip.Masked(), gw, s.Ifname, a))
		for _, r := range g.Routes {
			if r.Dst.Addr().Is6() == a.Is6() {
				via := r.Via
				if !via.IsValid() {
					via = gw
				}
				all = append(all, on(s.Net, "ip %s route add %s via %s dev %s", family, r.Dst, via, s.Ifname))
			}
		}
	}
	for _, c := range all {
		if _, err := c.in.Exec(c.text); err != nil {
			return nil, err
		}
	}
	return &boundary.CNIResult{HostInterface: end.Name(), Ifname: s.Ifname, Netns: s.ID, MAC: inside.MAC().String(),
		IPs: g.IPs, Gateways: g.Gateways}, nil
}
