package fuzz

import (
	"fmt"
	"strings"

	"towtank/scenarios/lang"
)

// encryptionStream decides whether tunnels are encrypted, and how that setting changes.
const encryptionStream stream = 100

// healed stands in for the number of a line before which all faults have ended, until the lines are numbered.
const healed = -1

// The networks of all Pods, with those from IPPools.
const clusterCIDRs, clusterCIDRs6 = "10.10.0.0/16,10.50.0.0/16", "fd00:10::/32,fd00:50::/31"

// neighbours are the settings to which a running cluster may go from each one.
var neighbours = map[string][]string{
	"off": {"preferred"}, "preferred": {"required", "required", "off"}, "required": {"preferred"},
}

// encrypt turns encryption on in some scenarios for the kernel's datapath. It only inserts steps, so a seed keeps all
// the others.
//
// Half of these scenarios also change the setting after each round. The next round's restarts and reboots then apply it
// node by node, amid all faults, and the remaining agents restart when that round has healed.
func (g *generator) encrypt() {
	g.begin(encryptionStream)
	if g.cfg.Profile == SweepProfile || g.cfg.Profile == realProfile || g.opts.Traffic != "encap" || g.antrea ||
		g.keepsAntrea || !g.chance(40) {
		return
	}
	mode := pick(g, "required", "required", "required", "preferred")
	rolls := g.chance(50)
	changed := false
	if rolls {
		mode = pick(g, "off", "off", "preferred", "required")
	}
	others := g.lines
	hasExt := false
	g.lines = nil
	g.insert("option encryption=%s clusterCIDRs=%s,%s", mode, clusterCIDRs, clusterCIDRs6)
	for _, line := range others {
		if line.Number == healed {
			for _, n := range g.nodes {
				if changed {
					g.insert("agent %s restart", n)
					g.insert("step %d", pick(g, 1, 10, 100, 1000))
				}
			}
			g.insert("settle within=15m")
			if mode == "required" && hasExt { // in the name of a Pod of the second node, to a Pod of the first
				g.insert("inject ext %s nw_proto=17", g.inFamily("nw_src=10.10.2.2 nw_dst=10.10.1.2",
					"ipv6_src=fd00:10:2::2 ipv6_dst=fd00:10:1::2"))
			}
			if mode == "required" && len(g.nodes) > 1 && g.chance(50) {
				g.unknownPod()
			}
			if mode != "off" && g.weights[topicHands] > 0 && g.chance(50) {
				g.insert("host %s : ip link del towtank-wg", pick(g, g.nodes...)) // the node gets a new key
			}
			changed = rolls
			if changed {
				mode = pick(g, neighbours[mode]...)
				g.insert("encryption * %s", mode)
			}
		}
		g.lines = append(g.lines, line)
		switch s := line.Step.(type) {
		case lang.External:
			hasExt = hasExt || s.Name == "ext"
			for _, n := range g.nodes {
				if s.Name == "ext" {
					g.routeToExt(n)
				}
			}
		case lang.NodeUp:
			g.routeToExt(s.Node)
		case lang.Probe:
			if s.From.Kind == lang.AddrPod && g.chance(20) {
				g.insert("forge ext -> %s", s.From)
			}
		case lang.Host: // the node is up, and an audit follows
			if s.Pod.IsZero() && g.weights[topicHands] > 0 && g.chance(50) {
				g.insert("host %s : ip %sroute flush table %d", s.Node, pick(g, "", "-6 "), pick(g, 11857, 11858))
			}
		}
	}
	if mode != "off" && g.lost == "" && g.chance(40) {
		g.staleNode()
	}
	if g.chance(60) {
		g.slowRollout(mode)
	}
}

// insert adds a step that runs only in the simulator, as the option datapath does.
func (g *generator) insert(format string, args ...any) {
	g.add(format, args...)
	g.lines[len(g.lines)-1].Only = []string{"sim"}
}

// routeToExt stands in for the default route that a simulated node lacks, and by which a packet for a Pod could leak.
func (g *generator) routeToExt(node any) {
	for cidr := range strings.SplitSeq(g.inFamily(clusterCIDRs, clusterCIDRs6), ",") {
		g.insert("host %s : %s route replace %s via %s dev eth0 onlink", node, g.inFamily("ip", "ip -6"), cidr,
			g.inFamily("172.18.0.101", "fd00:18::101"))
	}
}

// unknownPod sends packets between a node and a Pod of another node, whose address it has not heard of. The
// node may have lost its agent and one of its guards.
func (g *generator) unknownPod() {
	order := g.rng.Perm(len(g.nodes))
	near := g.nodes[order[0]]
	far := g.nodes[order[1]]
	apply := func(name, yaml string) {
		g.apply(name, yaml)
		g.lines[len(g.lines)-1].Only = []string{"sim"}
	}
	start := func(name, node string) {
		apply(name, fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata: {name: %s, annotations: {ipam.antrea.io/ippools: unheard}}
spec: {nodeName: %s, containers: [{name: c, image: c}]}
`, name, node))
	}
	apply("unheard", fmt.Sprintf(
		"apiVersion: crd.antrea.io/v1beta1\nkind: IPPool\nmetadata: {name: unheard}\nspec: {ipRanges: [{cidr: %q}]}\n",
		g.inFamily("10.50.9.0/24", "fd00:50:9::/120")))
	start("near", near)
	g.insert("settle")
	g.insert("watch %s hold ippool", near)
	start("far", far)
	g.insert("advance 2s")
	damaged := !g.canary && g.mayHave(topicAgents) && g.mayHave(topicHands) && g.chance(70)
	if damaged {
		g.insert("agent %s kill", near)
		g.damageEncryption(near)
		g.insert("forge ext -> default/near")
	}
	g.insert("probe %s -> default/far:8080/%s", pick(g, "default/near", "node/"+near), pick(g, "tcp", "udp"))
	g.insert("probe default/far -> default/near:8080/udp")
	g.insert("watch %s release ippool", near)
	if damaged {
		g.insert("agent %s start", near)
		g.insert("settle within=15m")
	}
	g.insert("pod-delete default/near")
	g.insert("pod-delete default/far")
}

// damageEncryption makes one change by hand to what keeps a node's packets encrypted. No single change may let a packet
// in or out unencrypted.
func (g *generator) damageEncryption(node string) {
	ip := g.inFamily("ip", "ip -6")
	iptables := g.inFamily("iptables", "ip6tables")
	flush := []string{iptables + " -t mangle -F"}
	if !g.dirty { // such a node drops everything without its own rules
		flush = append(flush, iptables+" -t filter -F")
	}
	for _, command := range pick(g,
		[]string{fmt.Sprintf("%s rule del priority %d", ip, pick(g, 114, 115, 116, 116))},
		flush,
		[]string{"ovs-vsctl del-port br-int tun0"},
	) {
		g.insert("host %s : %s", node, command)
	}
}
