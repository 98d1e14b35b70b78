package fuzz

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"towtank/scenarios/lang"
)

// addCommonHostSetups may append a load-balancer test on nodes with common firewall and sysctl settings (see
// balancerWithHostSetup). In scenarios with domain-name policies, it may also enable the resolveNames setting. The
// random numbers for both choices do not depend on the number of lines, so a seed makes the same choices for the kernel
// and the userspace datapath.
func (g *generator) addCommonHostSetups() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(hostSetupStream)<<32))
	if g.chance(50) && g.hasDomains {
		option := lang.Option{Settings: []lang.Setting{{Key: "resolveNames", Value: "false"}}}
		g.lines = slices.Insert(g.lines, 0, lang.Line{Step: option})
	}
	possible := g.cfg.Profile != realProfile && g.cfg.Profile != SweepProfile && g.opts.ProxyAll && g.brokenNode == ""
	if g.chance(40) && possible {
		g.useNamespace(episodeNS)
		g.balancerWithHostSetup()
		g.endEpisode()
	}
}

// balancerWithHostSetup probes a load-balancer IP from a pool, with or without direct server return. The pool may be in
// a VLAN, and the nodes may have a firewall that drops invalid packets, strict reverse path filtering, or the
// kube-ipvs0 device of kube-proxy.
func (g *generator) balancerWithHostSetup() {
	address, _ := g.poolAddresses()
	client := "ext"
	subnet := ""
	if g.dmz && g.chance(60) {
		address = "172.20.0.80"
		client = "vext"
		subnet = "subnetInfo: {gateway: 172.20.0.1, prefixLength: 16, vlan: 20}"
	}
	poolFields := fmt.Sprintf("ipRanges: [{start: %[1]q, end: %[1]q}], nodeSelector: {}", address)
	g.tempObject("ExternalIPPool", "front", "", "spec: {"+joinNonEmpty(", ", poolFields, subnet)+"}")
	g.tempPod(episodeNS, g.anyNode(), "app=front")
	mode := pick(g, "", "service.antrea.io/load-balancer-mode: nat", "service.antrea.io/load-balancer-mode: dsr",
		"service.antrea.io/load-balancer-mode: DSR")
	g.tempObject("Service", episodeNS+"/front",
		"annotations: {"+joinNonEmpty(", ", "service.antrea.io/external-ip-pool: front", mode)+"}",
		"spec: {type: LoadBalancer, selector: {app: front}, ports: [{port: 80, targetPort: 8080}]}")
	g.settle()
	if g.chance(50) {
		// In the filter table, the agent moves its own rules ahead of this one, and they accept the packets. The mangle
		// table models a firewall with its own nftables table, which sees the packets regardless.
		rule := g.inFamily("iptables", "ip6tables") + " -t " + pick(g, "filter", "mangle", "mangle") +
			" %s FORWARD -m conntrack --ctstate INVALID -j DROP"
		g.onAllNodes(fmt.Sprintf(rule, "-I"), fmt.Sprintf(rule, "-D"))
	}
	if g.chance(40) && g.opts.IPv4() {
		g.onAllNodes("sysctl -w net.ipv4.conf.all.rp_filter=1", "sysctl -w net.ipv4.conf.all.rp_filter=0")
	}
	if g.chance(25) && g.opts.IPv4() {
		g.onAllNodes("sysctl -w net.ipv4.conf.all.arp_ignore=1", "sysctl -w net.ipv4.conf.all.arp_ignore=0")
		for _, n := range g.nodes { // without a running kube-proxy, an agent may remove the link
			g.tempPod("kube-system", n, "hostNetwork=true k8s-app=kube-proxy serve=10249/tcp")
		}
		g.onAllNodes("ip link add kube-ipvs0 type dummy", "ip link del kube-ipvs0")
		copied := fmt.Sprintf("ip address %%s %s/32 dev kube-ipvs0", address)
		g.onAllNodes(fmt.Sprintf(copied, "add"), fmt.Sprintf(copied, "del"))
	}
	for range 2 {
		g.settle()
		g.add("probe %s -> lb/%s/front", client, episodeNS)
		g.add("advance %s", gossipTime) // an audit passes
	}
}

// onAllNodes adds steps that run a shell command on each node. It also registers a cleanup step that runs undoCommand
// on each node; endEpisode adds the cleanup steps.
func (g *generator) onAllNodes(command, undoCommand string) {
	for _, n := range g.nodes {
		g.add("host %s : %s", n, command)
		g.addCleanup("host %s : %s", n, undoCommand)
	}
}
