package fuzz

import (
	"fmt"
	"slices"
	"strings"

	"towtank/agent/config"
	"towtank/scenarios/lang"
)

// encryptionStream identifies the random number sequence that decides whether a scenario encrypts its tunnels, and how
// the encryption mode changes.
const encryptionStream randomStream = 100

// healedMarker is a special value of lang.Line.Number. It marks the line that follows the end of a period of faults, so
// that addEncryption can insert steps there. Generate later overwrites the marker with the real line number.
const healedMarker = -1

// The CIDRs that cover all Pod addresses, including those from IPPools.
const clusterCIDRs, clusterCIDRs6 = "10.10.0.0/16,10.50.0.0/16", "fd00:10::/32,fd00:50::/31"

// nextEncryptionModes maps each encryption mode to the modes that a running cluster may change to. A repeated mode is
// picked more often.
var nextEncryptionModes = map[string][]string{
	config.EncryptionOff:       {config.EncryptionPreferred},
	config.EncryptionPreferred: {config.EncryptionRequired, config.EncryptionRequired, config.EncryptionOff},
	config.EncryptionRequired:  {config.EncryptionPreferred},
}

// addEncryption enables encryption in some scenarios that use the kernel datapath. It only inserts steps, so the seed's
// other steps stay the same.
//
// Half of these scenarios also change the encryption mode after each period of faults. An agent applies the new mode
// when it restarts, so the faults of the next period roll the mode out node by node. When that period ends, all agents
// are restarted.
func (g *generator) addEncryption() {
	g.reseed(encryptionStream)
	excludedProfile := g.cfg.Profile == SweepProfile || g.cfg.Profile == realProfile
	supported := g.opts.TrafficMode == config.Encap && !g.usesAntrea && !g.keepsAntrea
	if excludedProfile || !supported || !g.chance(40) {
		return
	}
	mode := pick(g, config.EncryptionRequired, config.EncryptionRequired, config.EncryptionRequired,
		config.EncryptionPreferred)
	rolls := g.chance(50)
	changed := false
	if rolls {
		mode = pick(g, config.EncryptionOff, config.EncryptionOff,
			config.EncryptionPreferred, config.EncryptionRequired)
	}
	initialMode := mode
	original := g.lines
	hasExt := false
	g.lines = nil
	g.addSimOnly("option encryption=%s clusterCIDRs=%s,%s", mode, clusterCIDRs, clusterCIDRs6)
	for _, line := range original {
		if line.Number == healedMarker {
			if changed {
				for _, n := range g.nodes {
					g.addSimOnly("agent %s restart", n)
					g.addSimOnly("step %d", pick(g, 1, 10, 100, 1000))
				}
			}
			g.addSimOnly("settle within=15m")
			g.addEncryptionChecks(mode, hasExt)
			changed = rolls
			if changed {
				mode = pick(g, nextEncryptionModes[mode]...)
				g.addSimOnly("encryption * %s", mode)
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
				g.addSimOnly("forge ext -> %s", s.From)
			}
		case lang.Host: // the node is up, and an audit follows
			if s.Pod.IsZero() && g.weights[topicManualChanges] > 0 && g.chance(50) {
				g.addSimOnly("host %s : ip %sroute flush table %d", s.Node, pick(g, "", "-6 "), pick(g, 11857, 11858))
			}
		}
	}
	if mode != config.EncryptionOff && g.brokenNode == "" && g.chance(40) {
		g.staleNode()
	}
	if g.chance(60) {
		g.slowRollout(mode)
	}
	g.prepareReturnTo(initialMode)
}

// prepareReturnTo rolls out the mode "preferred" if an agent may be two steps away from initialMode. The final checks
// restart all agents with initialMode, and a direct change between "off" and "required" is not supported.
func (g *generator) prepareReturnTo(initialMode string) {
	previous, last := initialMode, initialMode // the last change may not have reached all agents
	for _, line := range g.lines {
		if change, ok := line.Step.(lang.Encryption); ok {
			previous, last = last, change.Mode
		}
	}
	modes := []string{initialMode, previous, last}
	isTwoStepsAway := slices.Contains(modes, config.EncryptionOff) && slices.Contains(modes, config.EncryptionRequired)
	if !isTwoStepsAway {
		return
	}
	g.addSimOnly("encryption * %s", config.EncryptionPreferred)
	for _, n := range g.nodes {
		g.addSimOnly("agent %s restart", n)
		g.addSimOnly("settle within=15m")
	}
}

// addEncryptionChecks adds steps that test the given encryption mode, at a point where all injected faults have ended.
// hasExt is true if the scenario has already created the external host.
func (g *generator) addEncryptionChecks(mode string, hasExt bool) {
	if mode == config.EncryptionRequired && hasExt {
		// Spoof a packet from a Pod on the second node to a Pod on the first.
		g.addSimOnly("inject ext %s nw_proto=17", g.inFamily("nw_src=10.10.2.2 nw_dst=10.10.1.2",
			"ipv6_src=fd00:10:2::2 ipv6_dst=fd00:10:1::2"))
	}
	if mode == config.EncryptionRequired && len(g.nodes) > 1 && g.chance(50) {
		g.unknownPod()
	}
	if mode != config.EncryptionOff && g.weights[topicManualChanges] > 0 && g.chance(50) {
		g.addSimOnly("host %s : ip link del towtank-wg", pick(g, g.nodes...)) // the node gets a new key
	}
}

// addSimOnly appends a formatted step to the scenario, as add does, and marks the step to run only in the simulator.
func (g *generator) addSimOnly(format string, args ...any) {
	g.add(format, args...)
	g.lines[len(g.lines)-1].Only = []string{"sim"}
}

// routeToExt adds routes on a node that send traffic for the cluster's Pod ranges to the external host. A real node
// could leak such traffic through its default route. Simulated nodes have no default route, so the added routes make
// such a leak possible.
func (g *generator) routeToExt(node any) {
	for cidr := range strings.SplitSeq(g.inFamily(clusterCIDRs, clusterCIDRs6), ",") {
		g.addSimOnly("host %s : %s route replace %s via %s dev eth0 onlink", node, g.inFamily("ip", "ip -6"), cidr,
			g.inFamily("172.18.0.101", "fd00:18::101"))
	}
}

// unknownPod tests encryption for a remote Pod whose address a node does not know yet, because the node's IPPool watch
// is paused. It sends packets in both directions. Sometimes it first kills the node's agent and removes one of the
// node's safeguards (see damageEncryption).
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
	g.addSimOnly("settle")
	g.addSimOnly("watch %s hold ippool", near)
	start("far", far)
	g.addSimOnly("advance 2s")
	damaged := !g.hasCanaries && g.profileAllows(topicAgents, topicManualChanges) && g.chance(70)
	if damaged {
		g.addSimOnly("agent %s kill", near)
		g.damageEncryption(near)
		g.addSimOnly("forge ext -> default/near")
	}
	g.addSimOnly("probe %s -> default/far:8080/%s", pick(g, "default/near", "node/"+near), pick(g, "tcp", "udp"))
	g.addSimOnly("probe default/far -> default/near:8080/udp")
	g.addSimOnly("watch %s release ippool", near)
	if damaged {
		g.addSimOnly("agent %s start", near)
		g.addSimOnly("settle within=15m")
	}
	g.addSimOnly("pod-delete default/near")
	g.addSimOnly("pod-delete default/far")
}

// damageEncryption manually removes one of the safeguards that keep a node's traffic encrypted: a routing rule, the
// iptables rules or the tunnel port. No single removal may let a packet in or out unencrypted.
func (g *generator) damageEncryption(node string) {
	ip := g.inFamily("ip", "ip -6")
	iptables := g.inFamily("iptables", "ip6tables")
	flush := []string{iptables + " -t mangle -F"}
	if !g.dirty { // a dirty node drops everything without its filter rules
		flush = append(flush, iptables+" -t filter -F")
	}
	for _, command := range pick(g,
		[]string{fmt.Sprintf("%s rule del priority %d", ip, pick(g, 114, 115, 116, 116))},
		flush,
		[]string{"ovs-vsctl del-port br-int tun0"},
	) {
		g.addSimOnly("host %s : %s", node, command)
	}
}
