// Package portmap generates the iptables rules with which the CNI plugin portmap implements a Pod's host ports.
package portmap

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// mark is the bit with which portmap marks the connections that it masquerades.
const mark = "0x2000/0x2000"

// Ports returns the ports of a Pod that the CNI plugin portmap maps. These are the ports of its containers and sidecars
// that have a hostPort. A Pod on the host network has none.
func Ports(pod *corev1.Pod) (out []corev1.ContainerPort) {
	if pod.Spec.HostNetwork {
		return nil
	}
	sidecars := slices.DeleteFunc(slices.Clone(pod.Spec.InitContainers), func(c corev1.Container) bool {
		return c.RestartPolicy == nil || *c.RestartPolicy != corev1.ContainerRestartPolicyAlways
	})
	for _, c := range slices.Concat(pod.Spec.Containers, sidecars) {
		for _, p := range c.Ports {
			if p.HostPort != 0 {
				out = append(out, p)
			}
		}
	}
	return out
}

// Rule is an iptables or ip6tables rule in the nat table.
type Rule struct {
	tool  string // iptables or ip6tables
	place string // -A or -I
	text  string // the chain, matches and target
}

// Add returns the command that adds the rule.
func (r Rule) Add() string { return r.tool + " -t nat " + r.place + " " + r.text }

// Delete returns the command that deletes the rule.
func (r Rule) Delete() string { return r.tool + " -t nat -D " + r.text }

// Rules returns the iptables rules that forward the given host ports to a Pod. The parameter ip is one of the Pod's
// addresses, with the prefix length of its subnet. Clients in that subnet are masqueraded. Connections from the node's
// loopback address are not forwarded.
func Rules(ports []corev1.ContainerPort, ip netip.Prefix) (out []Rule) {
	tool := "iptables"
	if ip.Addr().Is6() {
		tool = "ip6tables"
	}
	add := func(place, format string, a ...any) { out = append(out, Rule{tool, place, fmt.Sprintf(format, a...)}) }
	for _, p := range ports {
		match, ok := matchOf(p, ip.Addr().Is6())
		if !ok {
			continue
		}
		to := netip.AddrPortFrom(ip.Addr(), uint16(p.ContainerPort))
		for _, chain := range []string{"PREROUTING", "OUTPUT"} {
			// The comment match distinguishes the rule from that of another Pod with the same host port.
			add("-A", "%s -s %s %s -m comment --comment %s -j MARK --set-xmark %s", chain, ip.Masked(), match,
				ip.Addr(), mark)
			add("-A", "%s %s -j DNAT --to-destination %s", chain, match, to)
		}
	}
	add("-I", "POSTROUTING -m mark --mark %s -j MASQUERADE", mark)
	return out
}

// matchOf returns the iptables match for connections to the host port p. The match is for IPv6 if v6 is true, and
// otherwise for IPv4. The second result is false if the port's hostIP is a loopback address or belongs to the other IP
// family.
func matchOf(p corev1.ContainerPort, v6 bool) (string, bool) {
	proto := strings.ToLower(string(cmp.Or(p.Protocol, corev1.ProtocolTCP)))
	match := fmt.Sprintf("-p %s --dport %d -m addrtype --dst-type LOCAL", proto, p.HostPort)
	ip, err := netip.ParseAddr(p.HostIP)
	switch {
	case err != nil:
		return match, true
	case ip.Is6() != v6 || ip.IsLoopback():
		return "", false
	case ip.IsUnspecified():
		return match, true
	}
	return fmt.Sprintf("-d %s %s", ip, match), true
}
