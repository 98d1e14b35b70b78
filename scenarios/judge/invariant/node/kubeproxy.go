package node

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/sim"
	"towtank/sim/packet"
)

// This file says which objects of other software an agent with the setting removeKubeProxyRules may remove. The
// patterns match the lines of the simulator and those of real nodes.

const (
	proxyChains = `KUBE-(SERVICES|EXTERNAL-SERVICES|NODEPORTS|NODE-PORT|FORWARD|LOAD-BALANCER|SOURCE-RANGES-FIREWALL|` +
		`PROXY-(FIREWALL|CANARY)|IPVS-(OUT-)?FILTER|(SVC|SVL|EXT|FW|SEP|XLB)-\S+)`
	proxySets     = `KUBE-(6-)?(LOOP-BACK|CLUSTER-IP|EXTERNAL-IP|LOAD-BALANCER|NODE-PORT|HEALTH-CHECK|IPVS-IPS)`
	builtinChains = `(PREROUTING|INPUT|FORWARD|OUTPUT|POSTROUTING)`
)

var (
	proxyObject = regexp.MustCompile(`^ip6?tables .*( :| -A )` + proxyChains + `( |$)` +
		`|^ip6?tables .* -A ` + builtinChains + ` .*-[jg] ` + proxyChains + `$` +
		`|^(ipset|setentry) (create |add )?` + proxySets +
		`|^(link|address|route) .*\bkube-ipvs0\b` +
		`|^nft table ip6? kube-proxy$`)
	// masqueradeObject matches the chains that kube-proxy shares with portmap.
	masqueradeObject = regexp.MustCompile(`^ip6?tables .*(( :| -A )KUBE-(MARK-MASQ|POSTROUTING)( |$)` +
		`| -A POSTROUTING .*-j KUBE-POSTROUTING$)`)
)

// WithoutRemovedKubeProxy returns the foreign objects in before, except those of kube-proxy that are missing in now.
// The chains that masquerade count as kube-proxy's only if no rule of another program in their IP family needs them.
func WithoutRemovedKubeProxy(before, now []string) []string {
	remains := setOf(now)
	needsMasquerade := map[string]bool{} // by the first word, iptables or ip6tables
	for _, line := range now {
		if strings.HasSuffix(line, "-j KUBE-MARK-MASQ") && !proxyObject.MatchString(line) {
			needsMasquerade[firstWord(line)] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(before), func(line string) bool {
		if remains[line] {
			return false
		}
		isUnusedMasquerade := masqueradeObject.MatchString(line) && !needsMasquerade[firstWord(line)]
		return proxyObject.MatchString(line) || isUnusedMasquerade
	})
}

func firstWord(line string) string {
	word, _, _ := strings.Cut(line, " ")
	return word
}

// noteKubeProxy records whether the agent of node n may remove kube-proxy's objects at this moment.
func (c *Checker) noteKubeProxy(n *sim.Node) {
	if c.world.Node(n.Name()) != n {
		return // the controller, or a machine that has left the cluster
	}
	s := c.recordOf(n)
	s.mayRemoveKubeProxy = s.mayRemoveKubeProxy || c.mayRemoveKubeProxy(n)
}

// mayRemoveKubeProxy reports whether the agent of node n replaces kube-proxy, has the setting removeKubeProxyRules, and
// has no kube-proxy beside it.
func (c *Checker) mayRemoveKubeProxy(n *sim.Node) bool {
	o := c.world.Options()
	if !o.RemoveKubeProxyRules || !o.ProxyAll || o.ServiceProxyName != "" {
		return false
	}
	if n.ProgramName() == "kube-proxy" {
		return false
	}
	for _, port := range []uint16{10249, 10256} {
		if n.Netns().Listens(netip.AddrPortFrom(netip.Addr{}, port), packet.ProtoTCP) {
			return false
		}
	}
	isProxy := func(pod *corev1.Pod) bool {
		isLabelled := pod.Namespace == "kube-system" && pod.Labels["k8s-app"] == "kube-proxy"
		return pod.Spec.HostNetwork && isLabelled && pod.Status.Phase == corev1.PodRunning
	}
	for _, pod := range n.Told().Pods { //determinism:ignore any match gives the same result
		if isProxy(pod) {
			return false
		}
	}
	return true
}
