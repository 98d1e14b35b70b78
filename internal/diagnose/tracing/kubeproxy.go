package tracing

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/packet"
)

// This file writes the rules that kube-proxy has for one connection. Its iptables and nftables modes treat a connection
// alike:
//
//	address    policy    client                endpoints   masqueraded
//	ClusterIP  Cluster   any                   all         unless the client is in clusterCIDR
//	ClusterIP  Local     any                   the node's  unless the client is in clusterCIDR
//	external   Cluster   any                   all         yes
//	external   Local     in clusterCIDR        all         no
//	external   Local     the node itself       all         yes
//	external   Local     any other             the node's  no
//
// An endpoint that dials itself is always masqueraded. A Service without endpoints rejects the connection. It is
// dropped if only the node has no endpoint, or if the client is not in loadBalancerSourceRanges.

// The names of kube-proxy's chains, and the packet mark with which it requests masquerading.
const (
	servicesChain    = "KUBE-SERVICES"
	postroutingChain = "KUBE-POSTROUTING"
	masqueradeMark   = "0x4000/0x4000"
)

// masquerading is a combination of kube-proxy's settings clusterCIDR and masqueradeAll. These settings decide for which
// clients kube-proxy replaces the source address.
type masquerading int

const (
	withClusterCIDR masquerading = iota
	withoutClusterCIDR
	masqueradeAll
)

func (m masquerading) String() string {
	return [...]string{"has clusterCIDR set", "has no clusterCIDR", "has masqueradeAll set"}[m]
}

// proxyConfig is an assumption about how a real cluster's kube-proxy handles a connection: which settings it has, and
// which endpoint it picks. The command "towtank trace" cannot read these facts, so it tries several values. The zero
// value has the settings of kubeadm and k3s, and picks the first endpoint.
type proxyConfig struct {
	masquerading masquerading
	// chainsFirst is set if kube-proxy's chains come before Towtank's. In nftables mode they take effect in any case.
	chainsFirst bool
	// endpoint is the index of the endpoint that kube-proxy picks.
	endpoint int
}

// ruleset generates the iptables rules that kube-proxy would install on one node for a Service. It generates only the
// rules that matter for the traced connection.
type ruleset struct {
	node     *sim.Node
	flow     sim.Flow
	frontend frontend
	// all has every endpoint of the Service port, and local only the endpoints on node.
	all, local []netip.AddrPort
}

// rule is an iptables rule. It is appended to its chain, unless prepend is set.
type rule struct {
	table, chain, text string
	prepend            bool
}

func (s *ruleset) rules(p proxyConfig) []rule {
	out := []rule{
		{"nat", "PREROUTING", "-j " + servicesChain, p.chainsFirst},
		{"nat", "OUTPUT", "-j " + servicesChain, p.chainsFirst},
		{"nat", "POSTROUTING", "-j " + postroutingChain, p.chainsFirst},
		{"filter", "INPUT", "-j " + servicesChain, p.chainsFirst},
		{"filter", "FORWARD", "-j " + servicesChain, p.chainsFirst},
		{"filter", "OUTPUT", "-j " + servicesChain, p.chainsFirst},
		{"nat", postroutingChain, "-m mark ! --mark " + masqueradeMark + " -j RETURN", false},
		{"nat", postroutingChain, "-j MARK --set-xmark 0x4000/0x0", false},
		{"nat", postroutingChain, "-j MASQUERADE", false},
	}
	add := func(table, client, target string) {
		text := fmt.Sprintf("%s -d %s -p %s --dport %d -j %s", client, s.flow.To, packet.ProtoName(s.flow.Proto),
			s.flow.Port, target)
		out = append(out, rule{table, servicesChain, strings.TrimSpace(text), false})
	}
	masquerade := func(client string) { add("nat", client, "MARK --set-xmark "+masqueradeMark) }
	send := func(client string, endpoints []netip.AddrPort) {
		if len(endpoints) > 0 {
			add("nat", client, "DNAT --to-destination "+endpoints[p.endpoint%len(endpoints)].String())
		}
	}
	// These filter rules match only packets without DNAT, because DNAT changes the destination before the filter table.
	if len(s.all) == 0 {
		add("filter", "", "REJECT")
		return out
	}
	add("filter", "", "DROP")
	if !s.inSourceRanges() {
		return out
	}
	endpoints := s.all
	if s.frontend.isLocal() {
		endpoints = s.local
	}
	for _, list := range [][]netip.AddrPort{s.all, s.local} {
		if len(list) > 0 && list[p.endpoint%len(list)].Addr() == s.flow.From.AddrTo(s.flow.To) {
			masquerade("-s " + s.flow.From.AddrTo(s.flow.To).String())
			break
		}
	}
	pods := s.clientSubnet()
	switch {
	case s.frontend.kind == clusterIP && p.masquerading == withoutClusterCIDR:
	case s.frontend.kind == clusterIP && p.masquerading == withClusterCIDR && pods != "":
		masquerade("! -s " + pods)
	case s.frontend.kind == clusterIP || !s.frontend.isLocal():
		masquerade("")
	default:
		if p.masquerading != withoutClusterCIDR && pods != "" {
			send("-s "+pods, s.all)
		}
		masquerade("-m addrtype --src-type LOCAL")
		send("-m addrtype --src-type LOCAL", s.all)
	}
	send("", endpoints)
	return out
}

// clientSubnet returns the Pod CIDR of the client's node, in the connection's IP family. It returns "" for a client
// outside the cluster. The generated rules use this CIDR in place of kube-proxy's clusterCIDR, because the connection
// cannot come from any other part of clusterCIDR.
func (s *ruleset) clientSubnet() string {
	if n := s.flow.From.Node; n != nil {
		for _, cidr := range n.PodCIDRs() {
			if cidr.Addr().Is6() == s.flow.To.Is6() {
				return cidr.Masked().String()
			}
		}
	}
	return ""
}

// inSourceRanges reports whether the Service's loadBalancerSourceRanges allow the client of the connection. Like
// kube-proxy, it ignores ranges that are not in the connection's IP family. It returns true if no range remains, or if
// the connection does not go to a load balancer IP.
func (s *ruleset) inSourceRanges() bool {
	var ranges []netip.Prefix
	for _, text := range s.frontend.service.Spec.LoadBalancerSourceRanges {
		if p, err := netip.ParsePrefix(strings.TrimSpace(text)); err == nil && p.Addr().Is6() == s.flow.To.Is6() {
			ranges = append(ranges, p)
		}
	}
	client := s.flow.From.AddrTo(s.flow.To)
	if s.flow.Bind.IsValid() {
		client = s.flow.Bind
	}
	return s.frontend.kind != loadBalancerIP || len(ranges) == 0 ||
		slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Contains(client) })
}

// steps returns two lists of iptables commands to run on the node s.node. The first list installs the rules that
// kube-proxy would have with the configuration p, and the second list removes them.
func (s *ruleset) steps(p proxyConfig) (install, remove []lang.Host) {
	tool := "iptables"
	if s.flow.To.Is6() {
		tool = "ip6tables"
	}
	command := func(table, op, rest string) lang.Host {
		text := fmt.Sprintf("%s -t %s %s %s", tool, table, op, rest)
		return lang.Host{Node: lang.NodeRef{Name: s.node.Name()}, Text: text}
	}
	for _, c := range [][2]string{{"nat", servicesChain}, {"nat", postroutingChain}, {"filter", servicesChain}} {
		install = append(install, command(c[0], "-N", c[1]))
		remove = append(remove, command(c[0], "-X", c[1]))
	}
	for _, r := range s.rules(p) {
		op := "-A"
		if r.prepend {
			op = "-I"
		}
		install = append(install, command(r.table, op, r.chain+" "+r.text))
		remove = append(remove, command(r.table, "-D", r.chain+" "+r.text))
	}
	slices.Reverse(remove)
	return install, remove
}
