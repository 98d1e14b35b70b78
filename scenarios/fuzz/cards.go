package fuzz

import (
	"math/rand/v2"
	"slices"
	"strings"

	"towtank/scenarios/lang"
)

const cardStream randomStream = 180

// addSecondCards gives some nodes of some scenarios a second card, a default route and an external host behind it. It
// only inserts steps into the setup, so the seed's other steps stay the same.
func (g *generator) addSecondCards() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(cardStream)<<32))
	isExcluded := g.cfg.OneCard || g.cfg.Profile == SweepProfile || g.cfg.Profile == realProfile
	// Secondary networks of Pods use eth1, and a dirty node has its own rp_filter and routes.
	if isExcluded || g.usesAntrea || g.keepsAntrea || g.usesNetworks || g.dirty || !g.opts.IPv4() || !g.chance(15) {
		return
	}
	first := slices.IndexFunc(g.lines, func(l lang.Line) bool { _, is := l.Step.(lang.Nodes); return is })
	nodes := slices.Clone(g.lines[first].Step.(lang.Nodes).Names)
	g.rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	nodes = nodes[:g.between(1, len(nodes))]
	slices.Sort(nodes)

	// The strict filter drops the replies to an Egress IP on eth0 if the request has left by eth1, so it is combined
	// only with a default route on eth0.
	filter := 1
	card, hostNetwork := "eth0", "internet"
	if !slices.ContainsFunc(g.lines, setsReversePathFilter) && g.chance(70) {
		filter = 2
		card, hostNetwork = pick(g, "eth0", "eth1", "eth1"), pick(g, "public", "internet")
	}
	end := len(g.lines)
	g.add("network public cidr=100.64.1.0/24 nodes=%s default-route=%s", strings.Join(nodes, ","), card)
	g.add("network internet cidr=100.64.2.0/24")
	g.add("external beyond net=%s", hostNetwork)
	for _, n := range nodes {
		g.add("host %s : sysctl -w net.ipv4.conf.all.rp_filter=%d", n, filter)
	}
	// The steps go after the first external hosts and networks, whose addresses depend on their order.
	at := first + 1
	for isTopology(g.lines[at].Step) {
		at++
	}
	g.lines = slices.Concat(g.lines[:at], g.lines[end:], g.lines[at:end])
	g.prependOption("nics", "2")
}

func setsReversePathFilter(l lang.Line) bool {
	command, isHost := l.Step.(lang.Host)
	return isHost && strings.Contains(command.Text, "rp_filter")
}

func isTopology(s lang.Step) bool {
	switch s.(type) {
	case lang.External, lang.Network:
		return true
	}
	return false
}
