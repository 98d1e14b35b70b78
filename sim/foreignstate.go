package sim

import (
	"fmt"
	"net/netip"
)

// Dirt returns the shell commands that put the state of other software on the k-th node, counted from 1. Run them in
// order before the agent starts. The VLAN commands fail on a kernel without VLAN support.
//
// The state is that of flannel, kube-proxy, a routing daemon, a default-drop firewall, strict reverse path filters, a
// VPN with routes that cover the Pod and Service networks, and a user's VLAN device.
func Dirt(k int, podCIDRs, serviceCIDRs []netip.Prefix) []string {
	out := []string{
		"sysctl -w net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.default.rp_filter=1 net.ipv4.conf.eth0.rp_filter=1",
		"ip link add cni0 type bridge", "ip link set cni0 up",
		"ip link add flannel.1 type bridge", "ip link set flannel.1 up",
		"ip link add tun0 type bridge", "ip link set tun0 up",
		"ip link add link eth0 name eth0.99 type vlan id 99", "ip link set eth0.99 up",
		fmt.Sprintf("ip addr add 192.0.2.%d/24 dev eth0.99", 1+(k-1)%254),
	}
	add := func(format string, args ...any) { out = append(out, fmt.Sprintf(format, args...)) }
	for _, own := range podCIDRs {
		v6 := own.Addr().Is6()
		ip := "ip"
		iptables := "iptables"
		icmp := "icmp"
		vpn := []string{"10.0.0.0/8"}
		dead := "10.10.99.99"
		if v6 {
			ip = "ip -6"
			iptables = "ip6tables"
			icmp = "ipv6-icmp"
			vpn = []string{"fd00:10::/32", "fd00:96::/32"}
			dead = "fd00:10:99::99"
		}
		bits := own.Addr().BitLen()
		add("ip addr add %s/%d dev cni0", own.Addr().Next(), own.Bits())
		add("ip addr add %s/%d dev flannel.1", own.Addr(), bits)
		add("%s route add blackhole %s proto 12 metric 9", ip, own)
		for other := 1; other <= 4; other++ {
			if cidr, err := PodCIDR(other, own.Bits(), v6); err == nil && cidr != own {
				add("%s route add %s via %s dev flannel.1 onlink", ip, cidr, cidr.Addr().Next())
			}
		}
		for _, to := range vpn {
			add("%s route add %s dev tun0 table 220", ip, to)
		}
		add("%s rule add pref 220 table 220", ip)
		for _, chain := range []string{"KUBE-SERVICES", "KUBE-SVC-OLD", "KUBE-POSTROUTING", "FLANNEL-POSTRTG"} {
			add("%s -t nat -N %s", iptables, chain)
		}
		for _, s := range serviceCIDRs {
			if s.Addr().Is6() == v6 {
				add("%s route add %s via %s dev cni0 onlink proto 12", ip, s, own.Addr().Next().Next())
				// The first address of a Service, and the first node port.
				add("%s -t nat -A KUBE-SERVICES -d %s/%d -p tcp -m tcp --dport 80 -j KUBE-SVC-OLD", iptables,
					s.Addr().Next().Next(), bits)
			}
		}
		add("%s -t nat -A KUBE-SERVICES -p tcp -m tcp --dport 30000 -m addrtype --dst-type LOCAL -j KUBE-SVC-OLD",
			iptables)
		to := dead + ":8080"
		if v6 {
			to = "[" + dead + "]:8080"
		}
		add("%s -t nat -A KUBE-SVC-OLD -p tcp -m tcp -j DNAT --to-destination %s", iptables, to)
		add("%s -t nat -A KUBE-POSTROUTING -m mark --mark 0x4000/0x4000 -j MASQUERADE", iptables)
		add("%s -t nat -A FLANNEL-POSTRTG -s %s -j MASQUERADE", iptables, own)
		add("%s -t nat -A PREROUTING -j KUBE-SERVICES", iptables)
		add("%s -t nat -A OUTPUT -j KUBE-SERVICES", iptables)
		add("%s -t nat -A POSTROUTING -j KUBE-POSTROUTING", iptables)
		add("%s -t nat -A POSTROUTING -j FLANNEL-POSTRTG", iptables)
		// The firewall accepts the ports that the node's own processes serve, and replies to their connections. It
		// rejects other connections as a closed port does, because scenarios expect that.
		for _, rule := range []string{"-i lo", "-m conntrack --ctstate RELATED,ESTABLISHED", "-p " + icmp,
			"-p tcp -m tcp --dport 8080", "-p udp -m udp --dport 8080",
			"-p sctp -m sctp --dport 8080"} {
			add("%s -A INPUT %s -j ACCEPT", iptables, rule)
		}
		add("%s -A INPUT -p tcp -j REJECT --reject-with tcp-reset", iptables)
		add("%s -A INPUT -p udp -j REJECT", iptables)
		add("%s -A INPUT -p sctp -j REJECT", iptables)
		add("%s -A FORWARD -m conntrack --ctstate INVALID -j DROP", iptables)
		add("%s -P INPUT DROP", iptables)
		add("%s -P FORWARD DROP", iptables)
		for _, args := range kubeProxyFilters(v6, serviceCIDRs) {
			add("%s %s", iptables, args)
		}
	}
	return out
}

// kubeProxyFilters returns the arguments of the iptables commands that create the filter rules of kube-proxy's iptables
// mode, without their comments. The rules are for a Service without endpoints, a load balancer with source ranges, and
// a load balancer with the policy Local. They have addresses and ports that scenarios often give to their Services.
func kubeProxyFilters(v6 bool, serviceCIDRs []netip.Prefix) (out []string) {
	const onlyNew = "-m conntrack --ctstate NEW "
	for _, c := range []struct {
		name, match string
		from        []string
	}{
		{"KUBE-EXTERNAL-SERVICES", onlyNew, []string{"INPUT", "FORWARD"}},
		{"KUBE-NODEPORTS", "", []string{"INPUT"}},
		{"KUBE-SERVICES", onlyNew, []string{"FORWARD", "OUTPUT"}},
		{"KUBE-FORWARD", "", []string{"FORWARD"}},
		{"KUBE-PROXY-FIREWALL", onlyNew, []string{"INPUT", "OUTPUT", "FORWARD"}},
	} {
		out = append(out, "-N "+c.name)
		for _, builtin := range c.from {
			out = append(out, fmt.Sprintf("-I %s %s-j %s", builtin, c.match, c.name))
		}
	}
	const web = " -p tcp -m tcp --dport 80"
	for _, s := range serviceCIDRs {
		if s.Addr().Is6() == v6 {
			secondService := s.Addr().Next().Next().Next()
			out = append(out, "-A KUBE-SERVICES -d "+secondService.String()+web+" -j REJECT")
		}
	}
	withRanges, local := "192.0.2.12", "192.0.2.11"
	if v6 {
		withRanges, local = "2001:db8::12", "2001:db8::11"
	}
	return append(out,
		"-A KUBE-PROXY-FIREWALL -d "+withRanges+web+" -j DROP",
		"-A KUBE-EXTERNAL-SERVICES -d "+local+web+" -j DROP",
		"-A KUBE-EXTERNAL-SERVICES -p tcp -m addrtype --dst-type LOCAL -m tcp --dport 30001 -j REJECT",
		"-A KUBE-FORWARD -m conntrack --ctstate INVALID -j DROP",
		"-A KUBE-FORWARD -m mark --mark 0x4000/0x4000 -j ACCEPT",
		"-A KUBE-FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
	)
}

// addForeignState puts the leftovers of other software on a booting node, by running the commands of Dirt. It does
// nothing unless Options.Dirty is set.
func (n *Node) addForeignState() error {
	if !n.world.opts.Dirty {
		return nil
	}
	for _, c := range Dirt(n.index, n.podCIDRs, n.world.opts.ServiceCIDRs) {
		if _, err := n.ns.Exec(c); err != nil {
			return fmt.Errorf("dirt: %w", err)
		}
	}
	return nil
}
