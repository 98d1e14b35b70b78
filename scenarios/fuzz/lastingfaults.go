package fuzz

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// pastDeadline is longer than the time after which the healthy nodes must have worked around a fault (invariant 19).
const pastDeadline = "60s"

// lastingFault is a fault of one node that does not end by itself. In its steps, NODE stands for that node, and OTHERS
// for all other nodes.
type lastingFault struct {
	begin, end string
	// failsWrites is set if the agent keeps retrying, so that the cluster does not settle.
	failsWrites bool
	// needsRouter is set if the nodes must first get a default route through the host ext.
	needsRouter bool
	// wait is the extra time after which the healthy nodes must have worked around the fault, or "".
	wait string
}

// These faults leave the gossip intact. The node gives its addresses up by itself.
var (
	lostAPIServer = lastingFault{begin: "partition NODE | api", end: "heal", wait: "65s"}
	lostRouter    = lastingFault{begin: "partition NODE | ext", end: "heal", needsRouter: true}
)

var lastingFaults = []lastingFault{
	lostAPIServer,
	lostAPIServer,
	lostRouter,
	lostRouter,
	{begin: "partition NODE | OTHERS", end: "heal"},
	{begin: "partition NODE | *", end: "heal"},
	{begin: "watch NODE hold", end: "watch NODE release"},
	{begin: "agent NODE stop", end: "agent NODE start"},
	{begin: "agent NODE pause", end: "agent NODE resume"},
	{begin: "ovs NODE kill", end: "ovs NODE start"},
	{begin: "node-down NODE", end: "node-up NODE"},
	failingWrites("api-status", "refuse"),
	failingWrites("switch", "timeout"),
	failingWrites("iptables", "timeout"),
	failingWrites("iptables", "refuse"),
	failingWrites("address", "refuse"),
}

func failingWrites(class, mode string) lastingFault {
	begin := fmt.Sprintf("fail NODE %s count=100000 mode=%s", class, mode)
	return lastingFault{begin: begin, end: "fail NODE clear", failsWrites: true}
}

// addLastingFaults appends a phase to some scenarios in which one node has a fault, and an ordinary event then affects
// the addresses of a pool. The healthy nodes must serve these addresses, and start Pods, before the fault is healed.
func (g *generator) addLastingFaults() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(lastingFaultStream)<<32))
	allowed := g.profileAllows(topicEgress, topicAgents, topicOVS, topicPower, topicNetwork, topicWatches, topicEffects)
	if g.brokenNode != "" || len(g.nodes) < 3 || !allowed || !g.chance(50) {
		return
	}
	order := slices.Clone(g.nodes)
	g.rng.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	p := &lastingFaultPhase{generator: g, holder: order[0], client: order[2], faulty: pick(g, order[0], order[1])}
	fault := pick(g, lastingFaults...)
	if fault.needsRouter {
		p.addDefaultRoutes()
	}
	p.setUp()
	switch {
	case (fault == lostAPIServer || fault == lostRouter) && g.chance(50):
		p.addSharedFault(fault)
	case g.chance(15):
		p.addShutdownAmongCordoned()
	}
	others := remove(slices.Clone(g.nodes), p.faulty)
	names := strings.NewReplacer("NODE", p.faulty, "OTHERS", strings.Join(others, ","))

	g.add("%s", names.Replace(fault.begin))
	g.add("advance %s", pick(g, "1s", "30s", pastDeadline))
	repair := p.addEvent(fault)
	newPod := g.tempPod(episodeNS, p.client, "app=victim")
	g.add("advance %s", pastDeadline)
	if fault.wait != "" {
		g.add("advance %s", fault.wait)
	}
	p.probeAll(newPod)
	g.checkPodStartsOn(p.client)

	g.add("%s", names.Replace(fault.end))
	if repair != "" {
		g.add("%s", repair)
	}
	g.add("advance %s", gossipTime)
	if fault.failsWrites {
		g.add("advance 5m") // the longest backoff
	}
	g.settle()
	g.endEpisode()
}

// lastingFaultPhase generates the steps of addLastingFaults. The node holder has all addresses at first. The node
// faulty is the holder or a standby. The node client runs the Pods, and stays healthy.
type lastingFaultPhase struct {
	*generator
	holder, faulty, client string
	pods, services         []string
}

func (p *lastingFaultPhase) setUp() {
	p.useNamespace(episodeNS)
	p.add("label node/%s gateway=yes", p.holder)
	p.tempObject("ExternalIPPool", "lasting", "", fmt.Sprintf(
		`spec: {ipRanges: [{start: %q, end: %q}], nodeSelector: {matchLabels: {gateway: "yes"}}}`,
		p.inFamily("172.18.0.80", "fd00:18::80"), p.inFamily("172.18.0.83", "fd00:18::83")))
	p.addAddresses("victim")
	p.settle()
	for _, n := range p.nodes {
		p.add("label node/%s gateway=yes", n)
		p.addCleanup("label node/%s gateway-", n)
	}
	p.settle()
	p.probeAll(p.pods[0]) // fills the neighbour tables, which a move must then correct
}

// addDefaultRoutes makes the host ext a router of all nodes. The high metric leaves other default routes in effect.
func (p *lastingFaultPhase) addDefaultRoutes() {
	route := p.inFamily("ip route %s default via 172.18.0.101", "ip -6 route %s default via fd00:18::101") +
		" metric 5000"
	for _, n := range p.nodes {
		p.add("host %s : "+route, n, "replace")
		p.addCleanup("agent %s restart", n) // or it would miss its router in all later steps
		p.addCleanup("host %s : "+route, n, "del")
		p.addCleanup("host %s : "+route, n, "replace") // a reboot has removed it
	}
}

// addSharedFault gives the fault to all nodes, and lets the holder recover last. No address may move.
func (p *lastingFaultPhase) addSharedFault(fault lastingFault) {
	p.add("advance %s", gossipTime)
	p.settle()
	p.add("%s", strings.ReplaceAll(fault.begin, "NODE", strings.Join(p.nodes, ",")))
	p.add("advance %s", pick(p.generator, "5s", "50s"))
	p.add("%s", strings.ReplaceAll(fault.begin, "NODE", p.holder))
	p.add("advance %s", pick(p.generator, "3s", "40s"))
	p.add("%s", fault.end)
	p.add("advance %s", gossipTime)
	p.settle()
}

// addShutdownAmongCordoned cordons all nodes, and lets the holder announce a shutdown that it then calls off.
func (p *lastingFaultPhase) addShutdownAmongCordoned() {
	const ready = `patch node %s {"status":{"conditions":[{"type":"Ready","status":%q,"message":%q}]}}`
	for _, n := range p.nodes {
		p.add(`patch node %s {"spec":{"unschedulable":true}}`, n)
	}
	p.add(ready, p.holder, "False", "node is shutting down")
	p.add("advance %s", gossipTime)
	p.settle()
	p.add(ready, p.holder, "True", "")
	for _, n := range p.nodes {
		p.add(`patch node %s {"spec":{"unschedulable":null}}`, n)
	}
	p.settle()
}

// addAddresses creates a Pod with the given label, and an Egress and a load balancer for that Pod.
func (p *lastingFaultPhase) addAddresses(app string) {
	p.pods = append(p.pods, p.tempPod(episodeNS, p.client, "app="+app))
	p.tempObject("Egress", "lasting-"+app, "",
		fmt.Sprintf("spec: {appliedTo: {podSelector: {matchLabels: {app: %s}}}, externalIPPool: lasting}", app))
	service := episodeNS + "/lasting-" + app
	p.tempObject("Service", service, "annotations: {service.antrea.io/external-ip-pool: lasting}",
		fmt.Sprintf("spec: {type: LoadBalancer, selector: {app: %s}, ports: [{port: 80, targetPort: 8080}]}", app))
	p.services = append(p.services, service)
}

// addEvent adds an ordinary event that happens while the given fault lasts. It returns the step that undoes the event,
// or "" if none is needed.
func (p *lastingFaultPhase) addEvent(fault lastingFault) (repair string) {
	events := []string{"nothing", "cordon", "unlabel", "addresses", "rollout"}
	if p.faulty != p.holder {
		events = append(events, "death")
	}
	if p.faulty != p.holder && !fault.failsWrites { // a shutdown waits for the cluster to settle
		events = append(events, "shutdown")
	}
	switch pick(p.generator, events...) {
	case "cordon":
		p.add(`patch node %s {"spec":{"unschedulable":true}}`, p.holder)
		return fmt.Sprintf(`patch node %s {"spec":{"unschedulable":null}}`, p.holder)
	case "unlabel":
		p.add("label node/%s gateway=no", p.holder)
	case "addresses":
		p.addAddresses("second")
	case "rollout":
		p.pods[0] = p.replacePod(p.pods[0])
	case "death":
		p.add("node-down %s", p.holder)
		return "node-up " + p.holder
	case "shutdown":
		p.add("node-shutdown %s", p.holder)
		return "node-up " + p.holder
	}
	return ""
}

// replacePod starts a new Pod behind the first Egress and load balancer, takes the given Pod out of both, and returns
// the new Pod.
func (p *lastingFaultPhase) replacePod(old string) string {
	pod := p.tempPod(episodeNS, p.client, "app=victim")
	p.add(`patch pod %s {"metadata":{"labels":{"app":"retired"}}}`, old)
	return pod
}

// probeAll probes every address of the pool. The given Pod also probes the outside, the Services and the first Pod.
func (p *lastingFaultPhase) probeAll(client string) {
	for _, pod := range p.pods {
		p.add("probe %s -> ext", pod)
	}
	for _, service := range p.services {
		p.add("probe ext -> lb/%s", service)
		p.add("probe %s -> svc/%s", client, service)
	}
	if client != p.pods[0] {
		p.add("probe %s -> ext", client)
		p.add("probe %s -> %s", client, p.pods[0])
	}
}
