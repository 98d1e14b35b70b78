package fuzz

import (
	"math/rand/v2"

	"towtank/scenarios/lang"
)

const movedRouteStream randomStream = 197

// addMovedRoute ends some scenarios with UDP flows whose route moves from the uplink to a VLAN device and back, as when
// a VPN comes up and goes down.
func (g *generator) addMovedRoute() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(movedRouteStream)<<32))
	isExcluded := g.cfg.Profile == SweepProfile || g.cfg.Profile == realProfile || g.usesAntrea || g.keepsAntrea
	if isExcluded || g.brokenNode != "" || !g.profileAllows(topicAgents, topicNetwork) || !g.chance(20) {
		return
	}
	options := (&lang.File{Lines: g.lines}).Options("sim")
	g.cleanupSteps = nil // They belong to the lifecycle events; see addSecondCards.
	f := &flowIncidents{generator: g, node: g.anyNode()}
	g.add("network vpn cidr=%s vlan=37", f.vpnNetwork())
	g.add("external remote net=vpn")
	g.useNamespace(episodeNS)
	client := g.tempPod(episodeNS, f.node, "")
	if options.NoSNAT {
		f.translateByHostRule()
	}
	g.settle()
	f.open(client, "remote:8080/udp")
	f.await()
	f.moveRouteToVLAN()
	f.await()
	g.add("host %s : ip link del vpn0", f.node)
	f.await()
	g.endEpisode()
}

func (f *flowIncidents) vpnNetwork() string { return f.inFamily("100.64.7.0/24", "fd00:64:7::/64") }

// translateByHostRule makes the host masquerade what it sends to the VPN's network.
func (f *flowIncidents) translateByHostRule() {
	const command = "host %s : %s -t nat %s POSTROUTING -d %s -j MASQUERADE"
	program := f.inFamily("iptables", "ip6tables")
	f.add(command, f.node, program, "-A", f.vpnNetwork())
	f.addCleanup(command, f.node, program, "-D", f.vpnNetwork())
}

// moveRouteToVLAN gives the node a device in the VPN's network, sometimes while the agent is down. The device's subnet
// is more specific than the route by the uplink.
func (f *flowIncidents) moveRouteToVLAN() {
	down := f.chance(30)
	if down {
		f.add("agent %s kill", f.node)
	}
	f.add("host %s : ip link add link eth0 name vpn0 type vlan id 37", f.node)
	f.add("host %s : ip link set vpn0 up", f.node)
	f.add("host %s : ip address add %s dev vpn0", f.node, f.inFamily("100.64.7.11/25", "fd00:64:7::11/65"))
	if down {
		f.add("agent %s start", f.node)
	}
}
