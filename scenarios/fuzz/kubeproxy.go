package fuzz

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"

	"towtank/scenarios/lang"
	"towtank/sim"
)

const kubeProxyStream randomStream = 213

// addKubeProxyRemoval may append a sequence in which kube-proxy serves a UDP node port, and is then removed. It must be
// called after the options are final.
func (g *generator) addKubeProxyRemoval() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(kubeProxyStream)<<32))
	options := (&lang.File{Lines: g.lines}).Options("sim")
	removes := options.RemoveKubeProxyRules && options.ProxyAll && options.ServiceProxyName == ""
	// The firewall of a dirty node would hide whether the port is closed.
	isPossible := removes && !g.dirty && g.brokenNode == "" && g.hasSpareAddresses() && !g.usesAntrea &&
		g.cfg.Profile != realProfile && g.cfg.Profile != SweepProfile
	g.cleanupSteps = nil // The lifecycle events leave their objects, some of them in a Namespace that is gone.
	g.maybeEpisode(70, isPossible && !slices.ContainsFunc(g.lines, mayChangePodCIDRs), g.removeKubeProxy)
}

func mayChangePodCIDRs(l lang.Line) bool {
	switch l.Step.(type) {
	case lang.NodeJoin, lang.NodeRemove, lang.NodeChange:
		return true
	}
	return false
}

// removeKubeProxy writes kube-proxy's rules for a node port that no Service has, and starts a flow through them. The
// flow must work while kube-proxy runs or restarts. After its removal, the port must be closed, also for that flow.
func (g *generator) removeKubeProxy() {
	const port = 32766
	index := g.rng.IntN(len(g.nodes))
	node := g.nodes[index]
	server := g.unusedPodAddress(index, !g.opts.IPv4())
	addresses := server.String()
	if g.opts.IP == "dual" {
		addresses += "," + g.unusedPodAddress(index, true).String()
	}
	g.tempPod(episodeNS, node, "ip="+addresses)
	proxy := g.newPodKey("kube-system")
	start := fmt.Sprintf("pod %s node=%s hostNetwork=true %s", proxy, node,
		pick(g, "k8s-app=kube-proxy serve=9249/tcp", "serve=10249/tcp"))
	g.add("%s", start)
	g.add("settle")
	iptables := fmt.Sprintf("host %s : %s -t nat", node, g.inFamily("iptables", "ip6tables"))
	g.add("%s -N KUBE-NODEPORTS", iptables)
	g.add("%s -N KUBE-SEP-OLD", iptables)
	g.add("%s -A KUBE-SEP-OLD -p udp -m udp -j DNAT --to-destination %s", iptables, netip.AddrPortFrom(server, 8080))
	g.add("%s -A KUBE-NODEPORTS -p udp -m udp --dport %d -j KUBE-SEP-OLD", iptables, port)
	g.add("%s -A PREROUTING -m addrtype --dst-type LOCAL -j KUBE-NODEPORTS", iptables)
	g.add("advance 70s") // without kube-proxy, the rules would be gone by then
	if g.chance(50) {
		g.add("pod-delete %s", proxy)
		g.add("advance %s", pick(g, "1s", "20s"))
		g.add("%s", start)
		g.add("advance 40s")
	}
	g.add("settle")
	g.add(`expect-dump %s host has "KUBE-SEP-OLD"`, node)
	g.add("open left ext -> node/%s:%d/udp sport=3999", node, port)
	g.add("pod-delete %s", proxy)
	if g.chance(60) {
		g.add("fail %s %s mode=%s", node, pick(g, "iptables", "flush"), pick(g, "refuse", "die", "die-after"))
	}
	// The flow keeps its conntrack entry alive, for as long as an agent needs to restart and to try twice.
	for range 6 {
		g.add("advance 20s")
		g.add("send left")
		g.add("agent %s start", node)
	}
	g.add("fail %s clear", node)
	g.add("settle")
	g.add("close left")
	g.add("probe ext -> node/%s:%d/udp sport=3999 expect reject|drop", node, port)
}

// unusedPodAddress returns an address in the Pod CIDR of the node with the given index that no other Pod gets.
func (g *generator) unusedPodAddress(index int, v6 bool) netip.Addr {
	const hostNumber = 201
	cidr, err := sim.PodCIDR(index+1, g.opts.PodCIDRSize, v6)
	g.err = cmp.Or(g.err, err)
	addr := cidr.Addr()
	for range hostNumber {
		addr = addr.Next()
	}
	return addr
}
