package fuzz

import (
	"fmt"
	"maps"
	"slices"

	"towtank/agent/config"
)

// faultState records the faults that the scenario has injected so far, so that heal can end them.
type faultState struct {
	poweredOff, ovsDown, silentlyDown map[string]bool
	agentFaults                       map[string]string // by node, or "controller": the operation stop, kill or pause
	watchFaults, writeFaults          map[string]bool
	agentMayDie                       map[string]bool // nodes with a pending write fault that kills the agent
	clockSkewed                       map[string]bool
	partitioned                       bool
	lossyLinks                        map[string]bool // keys are "A B", the two ends of a link
	changedManually                   bool            // a command was run by hand on some node
	failuresByNode                    map[string]int  // how many writes are set to fail before the next settle
}

// maxFailures is how many writes of one node may be set to fail between two settle steps. All failures may hit the same
// object, whose retry backoff doubles from 5 s to 300 s. With seven failures, the last retry comes within 10 min 15 s,
// before the settle step times out.
const maxFailures = 7

func (b *faultState) reset() {
	*b = faultState{
		poweredOff:     map[string]bool{},
		ovsDown:        map[string]bool{},
		silentlyDown:   map[string]bool{},
		agentFaults:    map[string]string{},
		watchFaults:    map[string]bool{},
		writeFaults:    map[string]bool{},
		agentMayDie:    map[string]bool{},
		clockSkewed:    map[string]bool{},
		lossyLinks:     map[string]bool{},
		failuresByNode: map[string]int{},
	}
}

var faultActions = []action{
	{topicAgents, 2, faultStream, nil, func(g *generator) { g.agentFault(g.anyNode()) }},
	{topicController, 0.7, faultStream, nil, func(g *generator) { g.agentFault("controller") }},
	{topicOVS, 1, faultStream, nil, (*generator).ovsFault},
	{topicPower, 1, faultStream, nil, (*generator).powerFault},
	{topicNetwork, 1, faultStream, nil, (*generator).partitionFault},
	{topicNetwork, 0.4, faultStream, nil, (*generator).lossFault},
	{topicWatches, 2, faultStream, nil, (*generator).watchFault},
	{topicEffects, 3, faultStream, nil, (*generator).writeFault},
	{topicClocks, 0.5, faultStream, nil, (*generator).clockFault},
	{topicManualChanges, 0.5, faultStream, nil, (*generator).manualChange},
}

// agentFault stops, kills, pauses, resumes, starts or restarts the agent of node n, depending on the agent's current
// state. If n is "controller", the step applies to the controller instead.
func (g *generator) agentFault(n string) {
	op := ""
	switch g.agentFaults[n] {
	case "":
		op = pick(g, "restart", "restart", "kill", "stop", "pause")
	case "pause":
		op = pick(g, "resume", "resume", "kill")
	default:
		op = "start"
	}
	g.add("agent %s %s", n, op)
	switch {
	case g.agentMayDie[n]: // it may die again
	case op == "start", op == "resume", op == "restart":
		delete(g.agentFaults, n)
	default:
		g.agentFaults[n] = op
	}
}

// chooseAntrea decides whether the scenario migrates nodes from Antrea's agent to Towtank's. A migration loses up to a
// second of traffic, so it is used only in scenarios whose faults may lose packets anyway. The scenario must also have:
//   - no state that other software left on the nodes, because Antrea does not work on such nodes;
//   - encap mode, because Antrea's routes to other nodes would stay behind;
//   - no custom CNI networks, because Towtank does not take over Antrea's additional interfaces and pools.
func (g *generator) chooseAntrea() {
	saved := g.rng
	defer func() { g.rng = saved }()
	g.reseed(antreaStream)
	faultsAllowed := g.weights[topicAgents] > 0 && !g.harmlessFaultsOnly
	supported := !g.dirty && g.opts.TrafficMode == config.Encap && !g.usesNetworks
	g.usesAntrea = faultsAllowed && supported && g.chance(25)
}

// addAntreaTakeover may give a random node the state that Antrea's agent would have left, if the scenario uses Antrea.
// Towtank's agent on that node then counts as killed, so a later step starts it.
func (g *generator) addAntreaTakeover() {
	if !g.usesAntrea {
		return
	}
	g.reseed(antreaStream)
	if g.chance(60) {
		n := g.anyNode()
		g.add("agent %s antrea", n)
		g.agentFaults[n] = "kill"
	}
}

func (g *generator) ovsFault() {
	n := g.anyNode()
	op := pick(g, "restart", "restart", "kill")
	if g.ovsDown[n] {
		op = "start"
	}
	g.ovsDown[n] = op == "kill"
	g.add("ovs %s %s", n, op)
}

// powerFault picks a random node. If the node is down, powerFault boots it, sometimes with a new address or without
// the DELs for its former containers. If the node is up, powerFault powers it off or makes it fail silently.
func (g *generator) powerFault() {
	n := g.anyNode()
	switch {
	case g.poweredOff[n] || g.silentlyDown[n]:
		as := ""
		if g.poweredOff[n] && g.opts.IP == "v4" && g.chance(15) {
			as = " ip=" + g.newAddress(n)
		}
		if g.poweredOff[n] && g.chance(30) {
			as += " lost-dels"
		}
		g.add("node-up %s%s", n, as)
		g.recordNodeUp(n)
	case g.chance(30):
		g.add("node-down %s silent", n)
		g.silentlyDown[n] = true
	default:
		g.add("node-down %s", n)
		g.poweredOff[n] = true
		maps.DeleteFunc(g.nodeByStaticIP, func(_, on string) bool { return on == n }) // its addresses are lost
	}
}

// newAddress picks and records a new IPv4 address for node n, which is about to boot. The address differs from every
// node's original address, and from the current addresses of the other nodes.
func (g *generator) newAddress(n string) string {
	for {
		ip := fmt.Sprintf("172.18.0.%d", g.between(30, 49))
		taken := false
		for _, other := range g.nodes {
			taken = taken || (other != n && g.newIPByNode[other] == ip)
		}
		if !taken {
			if g.newIPByNode == nil {
				g.newIPByNode = map[string]string{}
			}
			g.newIPByNode[n] = ip
			return ip
		}
	}
}

// recordNodeUp updates the fault state after a node-up step for node n.
func (g *generator) recordNodeUp(n string) {
	// After a silent failure, an agent may have been started and paused. Only a boot replaces that agent.
	paused := !g.poweredOff[n] && g.agentFaults[n] == "pause"
	if g.poweredOff[n] {
		delete(g.ovsDown, n) // a boot also starts OVS; after a silent failure only the agent is started
	}
	delete(g.poweredOff, n)
	delete(g.silentlyDown, n)
	if !g.agentMayDie[n] && !paused { // otherwise heal must still start or resume the agent
		delete(g.agentFaults, n)
	}
}

// partitionFault heals the current partition, or partitions a random node if there is none.
func (g *generator) partitionFault() {
	if g.partitioned {
		g.add("heal")
		g.partitioned = false
		return
	}
	n := g.anyNode()
	// Cut the node off from everything, from the API server or from the external host. The API server or the external
	// host may also stay on the node's side.
	g.add("partition %s%s", n, pick(g, " | *", " | *", " | *", " | api", " | ext", ",api | *", ",ext | *"))
	g.partitioned = true
}

func (g *generator) lossFault() {
	a := g.anyNode()
	b := pick(g, append(slices.Clone(g.externals), g.nodes...)...)
	if a == b {
		b = g.externals[0]
	}
	if g.chance(50) {
		a, b = b, a
	}
	g.add("loss %s %s %d%s", a, b, pick(g, 10, 50, 100), pick(g, "", " one-way"))
	g.lossyLinks[a+" "+b] = true
}

// watchedKinds lists the Kubernetes kinds whose watches watchFault may disturb individually, as the scenario language
// spells them.
var watchedKinds = []string{
	"service", "endpointslice", "pod", "node", "namespace", "egress", "externalippool", "ippool",
}

// watchFault pauses, closes or delays the API watches of a random node. If that node already has a watch fault,
// watchFault instead delivers some or all of the withheld events.
func (g *generator) watchFault() {
	n := g.anyNode()
	if g.watchFaults[n] {
		switch g.rng.IntN(3) {
		case 0:
			g.add("watch %s release %s count=%d", n, pick(g, watchedKinds...), g.between(1, 3))
		default:
			g.add("watch %s release", n)
			delete(g.watchFaults, n)
		}
		return
	}
	kinds := ""
	if g.chance(60) {
		kinds = " " + pick(g, watchedKinds...)
	}
	g.add("watch %s %s%s", n, pick(g, "hold", "hold", "close", "lag"), kinds)
	g.watchFaults[n] = true
}

var effectNames = []string{"switch", "switch", "switch", "ports", "meters", "flush", "iptables", "ipset", "route",
	"address", "link", "ipam", "api-status", "api-get", "announce", "any"}

// writeFault makes upcoming writes of a random agent, or of the controller, fail in a random way. It adds no step if
// the chosen process has already reached the limit maxFailures.
func (g *generator) writeFault() {
	n := g.anyNode()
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
	count := min(pick(g, 1, 1, 2, 4), maxFailures-g.failuresByNode[n])
	if count <= 0 {
		return
	}
	g.failuresByNode[n] += count
	if count > 1 && mode != "late" {
		text += fmt.Sprintf(" count=%d", count)
	}
	g.add("%s mode=%s", text, mode)
	g.writeFaults[n] = true
	if mode == "die" || mode == "die-after" {
		if g.agentFaults[n] == "pause" {
			g.add("agent %s resume", n)
		}
		// the fault may never hit, but starting a running agent does no harm
		g.agentMayDie[n], g.agentFaults[n] = true, "kill"
	}
}

func (g *generator) clockFault() {
	n := g.anyNode()
	g.add("clock %s skew=%s", n, pick(g, "5s", "-5s", "1h", "-24h"))
	g.clockSkewed[n] = true
}

// manualChange runs an OVS or iptables command on a random node, as a careless administrator might. It adds no step if
// the node is powered off or its OVS is down.
func (g *generator) manualChange() {
	n := g.anyNode()
	if g.poweredOff[n] || g.ovsDown[n] {
		return
	}
	g.add("host %s : %s", n, pick(g,
		"ovs-ofctl del-flows br-int", "ovs-ofctl del-groups br-int",
		"iptables -t nat -A POSTROUTING -d 203.0.113.0/24 -j MASQUERADE",
		"ovs-ofctl add-flow br-int table=0,priority=5,ip,nw_src=192.0.2.99,actions=drop",
	))
	g.changedManually = true
}

// heal adds the steps that end all faults in faultState, and resets that state.
func (g *generator) heal() {
	if g.partitioned {
		g.add("heal")
	}
	for _, ab := range slices.Sorted(maps.Keys(g.lossyLinks)) {
		g.add("loss %s 0", ab)
	}
	for _, n := range append(slices.Clone(g.nodes), "controller") {
		if g.writeFaults[n] {
			g.add("fail %s clear", n)
		}
		if g.watchFaults[n] {
			g.add("watch %s release", n)
		}
		if g.clockSkewed[n] {
			g.add("clock %s skew=0s", n)
		}
		if g.poweredOff[n] || g.silentlyDown[n] {
			g.add("node-up %s", n)
			g.recordNodeUp(n)
		}
		if g.ovsDown[n] {
			g.add("ovs %s start", n)
		}
		switch g.agentFaults[n] {
		case "pause":
			g.add("agent %s resume", n)
		case "stop", "kill":
			g.add("agent %s start", n)
		}
	}
	if g.changedManually {
		g.add("advance 130s") // two audits
	}
	g.reset()
}
