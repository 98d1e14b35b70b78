package fuzz

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"towtank/scenarios/lang"
)

const cardStream randomStream = 180

// publicNetwork is the network of the second cards in one IP family.
type publicNetwork struct {
	// suffix ends the names of the family's networks and hosts.
	suffix string
	// prefix is the text with which the network's addresses begin, such as "100.64.1.". Appending a host number gives
	// an address. internetPrefix is the same for the network behind the router. Both have the prefix length bits.
	prefix, internetPrefix string
	bits                   int
}

var (
	publicV4 = publicNetwork{"", "100.64.1.", "100.64.2.", 24}
	publicV6 = publicNetwork{"6", "fd00:64:1::", "fd00:64:2::", 64}
)

// cardLayout describes the second cards of a scenario.
type cardLayout struct {
	*generator
	gateways []string // the nodes that have the card
	networks []publicNetwork
}

// addSecondCards gives some nodes of some scenarios a second card, a default route and an external host behind it. It
// inserts these steps into the setup and appends an episode, so the seed's other steps stay the same.
func (g *generator) addSecondCards() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(cardStream)<<32))
	isExcluded := g.cfg.OneCard || g.cfg.Profile == SweepProfile || g.cfg.Profile == realProfile
	// Secondary networks of Pods use eth1, and a dirty node has its own rp_filter and routes.
	if isExcluded || g.usesAntrea || g.keepsAntrea || g.usesNetworks || g.dirty || !g.chance(25) {
		return
	}
	first := slices.IndexFunc(g.lines, func(l lang.Line) bool { _, is := l.Step.(lang.Nodes); return is })
	nodes := slices.Clone(g.lines[first].Step.(lang.Nodes).Names)
	g.rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	c := cardLayout{generator: g, gateways: nodes[:g.between(1, len(nodes))]}
	slices.Sort(c.gateways)
	if g.opts.IPv4() {
		c.networks = append(c.networks, publicV4)
	}
	if g.opts.IPv6() {
		c.networks = append(c.networks, publicV6)
	}
	file := lang.File{Lines: g.lines}
	options := file.Options("sim")

	end := len(g.lines)
	c.addNetworks(options)
	// The steps go after the first external hosts and networks, whose addresses depend on their order.
	at := first + 1
	for isTopology(g.lines[at].Step) {
		at++
	}
	g.lines = slices.Concat(g.lines[:at], g.lines[end:], g.lines[at:end])
	g.prependOption("nics", "2")

	c.gateways = slices.DeleteFunc(c.gateways, func(n string) bool { return !slices.Contains(g.nodes, n) })
	isPossible := len(c.gateways) > 0 && g.brokenNode == "" && g.profileAllows(topicEgress, topicNetwork, topicPower)
	g.cleanupSteps = nil // The lifecycle events leave their objects, some of them in a Namespace that is gone.
	g.maybeEpisode(90, isPossible, c.useCards)
}

// addNetworks adds the networks, a host in or behind each, and the rp_filter of the gateways.
func (c cardLayout) addNetworks(options lang.Options) {
	card, hostNetwork := pick(c.generator, "eth0", "eth1", "eth1"), pick(c.generator, "public", "internet")
	filter := pick(c.generator, 1, 2)
	if slices.ContainsFunc(c.lines, setsReversePathFilter) {
		filter = 1
	}
	if options.NoSNAT && options.TransportInterface != "" {
		filter = 2 // see addUnderlayOptions
	}
	if filter == 1 && options.NoSNAT {
		// If a request has left by eth1, the strict filter drops the replies to a Pod's own address on eth0.
		card, hostNetwork = "eth0", "internet"
	}
	if slices.ContainsFunc(c.lines, addsDefaultRoute) {
		card = "eth0" // That route leads to a host that does not forward, so it must not be the uplink's best one.
	}
	for _, n := range c.networks {
		c.add("network public%s cidr=%s0/%d nodes=%s default-route=%s", n.suffix, n.prefix, n.bits,
			strings.Join(c.gateways, ","), card)
		c.add("network internet%s cidr=%s0/%d", n.suffix, n.internetPrefix, n.bits)
		c.add("external beyond%s net=%s%[1]s", n.suffix, hostNetwork)
	}
	for _, n := range c.gateways {
		c.add("host %s : sysctl -w net.ipv4.conf.all.rp_filter=%d", n, filter)
	}
}

// useCards creates an Egress and a load balancer, and probes them around two incidents on the gateways. Their pool
// is mostly in the network of the second cards. It selects all nodes.
func (c cardLayout) useCards() {
	n := pick(c.generator, c.networks...)
	prefix, subnetInfo := n.prefix, ""
	switch {
	case c.chance(15):
		prefix = map[publicNetwork]string{publicV4: "172.18.0.", publicV6: "fd00:18::"}[n]
	case c.chance(40):
		subnetInfo = fmt.Sprintf(`, subnetInfo: {gateway: "%s1", prefixLength: %d}`, n.prefix, n.bits)
	}
	c.tempObject("ExternalIPPool", "cards", "",
		fmt.Sprintf(`spec: {ipRanges: [{start: "%s84", end: "%[1]s87"}], nodeSelector: {}%s}`, prefix, subnetInfo))
	pods := []string{c.tempPod(episodeNS, c.anyNode(), "app=carded"), c.tempPod(episodeNS, c.anyNode(), "app=carded")}
	c.tempObject("Egress", "cards", "", "spec: {appliedTo: {podSelector: {matchLabels: {app: carded}}}, "+
		"externalIPPool: cards}")
	family := map[publicNetwork]string{publicV4: "IPv4", publicV6: "IPv6"}[n]
	c.tempObject("Service", episodeNS+"/cards", "annotations: {service.antrea.io/external-ip-pool: cards}",
		"spec: {type: LoadBalancer, ipFamilies: ["+family+"], selector: {app: carded}, "+
			"ports: [{port: 80, targetPort: 8080}]}")
	probe := func() {
		c.settle()
		for _, pod := range pods {
			c.add("probe %s -> beyond%s", pod, n.suffix)
		}
	}
	probe()
	for range 2 {
		names := strings.NewReplacer("NODE", pick(c.generator, c.gateways...), "ROUTER", "public"+n.suffix)
		incident := pick(c.generator, cardIncidents...)
		c.add("%s", names.Replace(incident.begin))
		c.add("advance %s", pick(c.generator, "2s", "30s", pastDeadline))
		probe()
		c.add("%s", names.Replace(incident.end))
		c.add("advance %s", gossipTime)
		probe()
	}
}

// cardIncidents are the steps that begin and end an incident on the gateway NODE, whose second card leads to ROUTER.
var cardIncidents = []struct{ begin, end string }{
	{"partition NODE/eth1 | *", "heal"},
	{"partition NODE | ROUTER", "heal"},
	{"partition ROUTER | *", "heal"},
	{"loss NODE/eth1 ROUTER 100", "loss NODE/eth1 ROUTER 0"},
	{"loss NODE/eth1 ROUTER 30", "loss NODE/eth1 ROUTER 0"},
	{"node-down NODE", "node-up NODE"},
	{"agent NODE kill", "agent NODE start"},
	{`patch node NODE {"spec":{"unschedulable":true}}`, `patch node NODE {"spec":{"unschedulable":null}}`},
}

func setsReversePathFilter(l lang.Line) bool {
	command, isHost := l.Step.(lang.Host)
	return isHost && strings.Contains(command.Text, "rp_filter")
}

func addsDefaultRoute(l lang.Line) bool {
	command, isHost := l.Step.(lang.Host)
	return isHost && strings.Contains(command.Text, "default via")
}

func isTopology(s lang.Step) bool {
	switch s.(type) {
	case lang.External, lang.Network:
		return true
	}
	return false
}
