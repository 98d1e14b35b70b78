package fuzz

import (
	"fmt"
	"maps"
	"slices"
)

// broken records the faults that the scenario has caused so far, so that heal can end them.
type broken struct {
	off, ovsDown, silent map[string]bool
	agents               map[string]string // by node, or "controller": stop, kill or pause
	watches, faults      map[string]bool
	dying                map[string]bool // nodes on which effects that are still to come end the agent
	skewed               map[string]bool
	cut                  bool
	lossy                map[string]bool // "A B"
	hands                bool            // somebody has typed something on a node
	failures             map[string]int  // by node: how many effects fail before the next settle
}

// maxFailures is how many effects of one node may fail between two settles. They may all hit one object, whose back-off
// doubles from 5 s to 300 s: after seven failures it is tried again within 10 min 15 s, before the settle gives up.
const maxFailures = 7

func (b *broken) reset() {
	*b = broken{
		off: map[string]bool{}, ovsDown: map[string]bool{}, silent: map[string]bool{}, agents: map[string]string{},
		watches: map[string]bool{},
		faults:  map[string]bool{}, dying: map[string]bool{}, skewed: map[string]bool{},
		lossy: map[string]bool{}, failures: map[string]int{},
	}
}

var faultActions = []action{
	{topicAgents, 2, faultStream, nil, func(g *generator) { g.agent(g.node()) }},
	{topicController, 0.7, faultStream, nil, func(g *generator) { g.agent("controller") }},
	{topicOVS, 1, faultStream, nil, (*generator).ovs},
	{topicPower, 1, faultStream, nil, (*generator).power},
	{topicNetwork, 1, faultStream, nil, (*generator).cutOff},
	{topicNetwork, 0.4, faultStream, nil, (*generator).loss},
	{topicWatches, 2, faultStream, nil, (*generator).watch},
	{topicEffects, 3, faultStream, nil, (*generator).effectFails},
	{topicClocks, 0.5, faultStream, nil, (*generator).clock},
	{topicHands, 0.5, faultStream, nil, (*generator).byHand},
}

// agent stops, kills, pauses or starts an agent, as its state allows.
func (g *generator) agent(n string) {
	op := ""
	switch g.agents[n] {
	case "":
		op = pick(g, "restart", "restart", "kill", "stop", "pause")
	case "pause":
		op = pick(g, "resume", "resume", "kill")
	default:
		op = "start"
	}
	g.add("agent %s %s", n, op)
	switch {
	case g.dying[n]: // it may die again
	case op == "start", op == "resume", op == "restart":
		delete(g.agents, n)
	default:
		g.agents[n] = op
	}
}

// drawAntrea decides whether nodes are taken over from Antrea's agent. That loses up to a second of traffic. Antrea
// does not work on dirty nodes, its routes to other nodes stay, and its own interfaces and pools are not taken over.
func (g *generator) drawAntrea() {
	was := g.rng
	defer func() { g.rng = was }()
	g.begin(antreaStream)
	g.antrea = g.weights[topicAgents] > 0 && !g.gentle && !g.dirty && g.opts.Traffic == "encap" && !g.networks &&
		g.chance(25)
}

// afterAntrea has Antrea's agent have run on a node until now. Ours starts as one that was stopped.
func (g *generator) afterAntrea() {
	if !g.antrea {
		return
	}
	g.begin(antreaStream)
	if g.chance(60) {
		n := g.node()
		g.add("agent %s antrea", n)
		g.agents[n] = "kill"
	}
}

func (g *generator) ovs() {
	n := g.node()
	op := pick(g, "restart", "restart", "kill")
	if g.ovsDown[n] {
		op = "start"
	}
	g.ovsDown[n] = op == "kill"
	g.add("ovs %s %s", n, op)
}

// power turns a node off or on, or makes it die silently.
func (g *generator) power() {
	n := g.node()
	switch {
	case g.off[n] || g.silent[n]:
		as := ""
		if g.off[n] && g.opts.IP == "v4" && g.chance(15) {
			as = " ip=" + g.newAddress(n)
		}
		g.add("node-up %s%s", n, as)
		g.nodeUp(n)
	case g.chance(30):
		g.add("node-down %s silent", n)
		g.silent[n] = true
	default:
		g.add("node-down %s", n)
		g.off[n] = true
		maps.DeleteFunc(g.statics, func(_, on string) bool { return on == n }) // its addresses are lost
	}
}

// newAddress returns another address for a node that boots: one that no node has, nor had at the start.
func (g *generator) newAddress(n string) string {
	for {
		ip := fmt.Sprintf("172.18.0.%d", g.between(30, 49))
		taken := false
		for _, other := range g.nodes {
			taken = taken || (other != n && g.moved[other] == ip)
		}
		if !taken {
			if g.moved == nil {
				g.moved = map[string]string{}
			}
			g.moved[n] = ip
			return ip
		}
	}
}

func (g *generator) nodeUp(n string) {
	// After a silent death, an agent may have been started and paused. Only a boot replaces it.
	paused := !g.off[n] && g.agents[n] == "pause"
	if g.off[n] {
		delete(g.ovsDown, n) // a boot starts Open vSwitch, too; after a silent death only the agent is started
	}
	delete(g.off, n)
	delete(g.silent, n)
	if !g.dying[n] && !paused { // else the new agent may be killed, too, and heal has to start it
		delete(g.agents, n)
	}
}

func (g *generator) cutOff() {
	if g.cut {
		g.add("heal")
		g.cut = false
		return
	}
	n := g.node()
	// Alone, or together with the API or the host outside.
	g.add("partition %s%s", n, pick(g, " | *", " | *", " | *", " | api", " | ext", ",api | *", ",ext | *"))
	g.cut = true
}

func (g *generator) loss() {
	a := g.node()
	b := pick(g, append(slices.Clone(g.externals), g.nodes...)...)
	if a == b {
		b = g.externals[0]
	}
	if g.chance(50) {
		a, b = b, a
	}
	g.add("loss %s %s %d%s", a, b, pick(g, 10, 50, 100), pick(g, "", " one-way"))
	g.lossy[a+" "+b] = true
}

// watched are the kinds that agents and the controller watch, as the language names them.
var watched = []string{"service", "endpointslice", "pod", "node", "namespace", "egress", "externalippool", "ippool"}

func (g *generator) watch() {
	n := g.node()
	if g.watches[n] {
		switch g.rng.IntN(3) {
		case 0:
			g.add("watch %s release %s count=%d", n, pick(g, watched...), g.between(1, 3))
		default:
			g.add("watch %s release", n)
			delete(g.watches, n)
		}
		return
	}
	kinds := ""
	if g.chance(60) {
		kinds = " " + pick(g, watched...)
	}
	g.add("watch %s %s%s", n, pick(g, "hold", "hold", "close", "lag"), kinds)
	g.watches[n] = true
}

var effectNames = []string{"switch", "switch", "switch", "ports", "meters", "flush", "iptables", "ipset", "route",
	"address", "link", "ipam", "api-status", "api-get", "announce", "any"}

// effectFails makes effects of a node fail that are still to come.
func (g *generator) effectFails() {
	n := g.node()
	if g.chance(8) {
		n = "controller"
	}
	effect := pick(g, effectNames...)
	mode := pick(g, "refuse", "refuse", "timeout", "lost-reply", "lost-reply", "die", "die-after")
	switch {
	case effect == "api-status" && g.chance(40):
		mode = "conflict"
	case effect == "ports" && g.chance(40):
		mode = "late"
	}
	text := fmt.Sprintf("fail %s %s", n, effect)
	if skip := pick(g, 0, 0, 1, 2, 5); skip > 0 {
		text += fmt.Sprintf(" skip=%d", skip)
	}
	count := min(pick(g, 1, 1, 2, 4), maxFailures-g.failures[n])
	if count <= 0 {
		return
	}
	g.failures[n] += count
	if count > 1 && mode != "late" {
		text += fmt.Sprintf(" count=%d", count)
	}
	g.add("%s mode=%s", text, mode)
	g.faults[n] = true
	if mode == "die" || mode == "die-after" {
		if g.agents[n] == "pause" {
			g.add("agent %s resume", n)
		}
		g.dying[n], g.agents[n] = true, "kill" // the fault may never hit, but to start an agent that runs does no harm
	}
}

func (g *generator) clock() {
	n := g.node()
	g.add("clock %s skew=%s", n, pick(g, "5s", "-5s", "1h", "-24h"))
	g.skewed[n] = true
}

// byHand has somebody type a harmful command on a node.
func (g *generator) byHand() {
	n := g.node()
	if g.off[n] || g.ovsDown[n] {
		return
	}
	g.add("host %s : %s", n, pick(g,
		"ovs-ofctl del-flows br-int", "ovs-ofctl del-groups br-int",
		"iptables -t nat -A POSTROUTING -d 203.0.113.0/24 -j MASQUERADE",
		"ovs-ofctl add-flow br-int table=0,priority=5,ip,nw_src=192.0.2.99,actions=drop",
	))
	g.hands = true
}

// heal ends all faults.
func (g *generator) heal() {
	if g.cut {
		g.add("heal")
	}
	for _, ab := range slices.Sorted(maps.Keys(g.lossy)) {
		g.add("loss %s 0", ab)
	}
	for _, n := range append(slices.Clone(g.nodes), "controller") {
		if g.faults[n] {
			g.add("fail %s clear", n)
		}
		if g.watches[n] {
			g.add("watch %s release", n)
		}
		if g.skewed[n] {
			g.add("clock %s skew=0s", n)
		}
		if g.off[n] || g.silent[n] {
			g.add("node-up %s", n)
			g.nodeUp(n)
		}
		if g.ovsDown[n] {
			g.add("ovs %s start", n)
		}
		switch g.agents[n] {
		case "pause":
			g.add("agent %s resume", n)
		case "stop", "kill":
			g.add("agent %s start", n)
		}
	}
	if g.hands {
		g.add("advance 130s") // two audits
	}
	g.reset()
}
