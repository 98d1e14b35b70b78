package host

import (
	"net/netip"
	"slices"
	"strings"

	"towtank/datapath/host"
	"towtank/sim/packet"
)

// AgentLinks returns the names of the links to which the agent has assigned the address ip.
func (n *Netns) AgentLinks(ip netip.Addr) (links []string) {
	for _, a := range n.addrsByIP[ip] {
		if a.Proto == host.ProtoTowtank {
			links = append(links, a.link.name)
		}
	}
	slices.Sort(links)
	return links
}

// ForeignRoutes returns the routes to dst that other software has made eligible: for each of its policy rules up to
// maxPriority, the best route in the rule's table. A rule counts whatever mark, source or link it asks for, so a packet
// need not take any of these routes. The list ends with the first route whose rule asks for none of them. The result
// does not depend on the rules and routes of the agent.
func (n *Netns) ForeignRoutes(dst netip.Addr, maxPriority uint32) (routes []host.Route) {
	st := n.ip[famIndex(dst)]
	for _, rule := range st.rules {
		table := st.tables[rule.Table]
		isForeign := rule.Proto != host.ProtoTowtank && rule.Table != host.TableLocal && !host.IsOurTable(rule.Table)
		coversDst := !rule.to.IsValid() || rule.to.Contains(dst)
		if table == nil || rule.Priority > maxPriority || !isForeign || !coversDst {
			continue
		}
		if r := table.lookup(dst, nil); r != nil && r.Type != typeThrow && r.Proto != host.ProtoTowtank {
			routes = append(routes, r.Route)
			if !rule.From.IsValid() && rule.FwMask == 0 && rule.IIF == "" {
				break // no packet reaches the later rules
			}
		}
	}
	return routes
}

// ForeignSourceNAT returns the address of the first SNAT or MASQUERADE rule of other software that matches a packet
// from src to dst which leaves by the named link. For MASQUERADE, the address is invalid. A source port of 0 is
// unknown. A rule counts only if these values decide all its conditions. The agent's rules do not affect the result.
func (n *Netns) ForeignSourceNAT(src, dst netip.AddrPort, proto uint8, link string) (to netip.Addr, found bool) {
	table := n.ip[famIndex(dst.Addr())].iptables["nat"]
	request := &packet.Packet{Proto: proto, SrcPort: src.Port(), DstPort: dst.Port()}
	request.SetIPs(src.Addr(), dst.Addr())
	skb := &skBuff{p: request, family: famIndex(dst.Addr()), out: n.links[link]}
	applies := func(c *chain, r *rule) bool {
		s := r.spec
		_, ours := host.FromSpec(table.name, c.name, s)
		matchesAddresses := s.Src.Contains(src.Addr()) && s.Dst.Contains(dst.Addr())
		if ours || !matchesAddresses || !s.Proto.Matches(proto) || !s.Out.Matches(link) {
			return false
		}
		isCertain := true
		for i, m := range s.Matches {
			if !isDecidable(m, src.Port() != 0) {
				isCertain = false
			} else if !n.match(m, r.sets[i], skb) {
				return false
			}
		}
		// A verdict such as RETURN may apply whatever the rest is, so the rules behind it justify no address.
		_, isVerdict := s.Target.(host.TargetVerdict)
		return isCertain || isVerdict
	}
	target, _ := finalTarget(table.chains["POSTROUTING"], applies).(host.TargetNAT)
	return target.Addr, target.Kind != ""
}

// isDecidable reports whether the addresses, the protocol and the ports of a packet decide the match extension m.
func isDecidable(m host.Match, knowsSourcePort bool) bool {
	switch m := m.(type) {
	case host.MatchComment, host.MatchAddrType:
		return true
	case host.MatchPorts:
		return m.FlagsMask == 0 && (knowsSourcePort || !m.Src.Set)
	case host.MatchMultiport:
		return knowsSourcePort || m.Side == "dports"
	case host.MatchSet:
		return knowsSourcePort || len(m.Dirs) == 1
	}
	return false
}

// finalTarget follows the rules of chain c for which applies is true, and returns the NAT target or the verdict that
// ends the table. It returns nil if the chain returns, or belongs to the agent.
func finalTarget(c *chain, applies func(*chain, *rule) bool) host.Target {
	if c == nil || strings.HasPrefix(c.name, host.SetPrefix) {
		return nil
	}
	for _, r := range c.rules {
		if !applies(c, r) {
			continue
		}
		switch target := r.spec.Target.(type) {
		case host.TargetNAT:
			return target
		case host.TargetVerdict:
			if target.Name == "RETURN" {
				return nil
			}
			return target
		case host.TargetJump:
			if final := finalTarget(r.jump, applies); final != nil || target.Goto {
				return final
			}
		}
	}
	return nil
}

// ListAddresses returns the IPv4 and then the IPv6 addresses of the named link, in the order of a netlink dump.
func (n *Netns) ListAddresses(link string) (list []host.Address) {
	l := n.links[link]
	for _, a := range slices.Concat(l.listedAddresses(ipv4), l.listedAddresses(ipv6)) {
		list = append(list, a.Address)
	}
	return list
}
