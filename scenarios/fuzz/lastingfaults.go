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
}

var lastingFaults = []lastingFault{
	{begin: "partition NODE | api", end: "heal"},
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
	p.setUp()
	fault := pick(g, lastingFaults...)
	others := remove(slices.Clone(g.nodes), p.faulty)
	names := strings.NewReplacer("NODE", p.faulty, "OTHERS", strings.Join(others, ","))

	g.add("%s", names.Replace(fault.begin))
	g.add("advance %s", pick(g, "1s", "30s", pastDeadline))
	repair := p.addEvent(fault)
	newPod := g.tempPod(episodeNS, p.client, "app=victim")
	g.add("advance %s", pastDeadline)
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
	events := []string{"nothing", "cordon", "unlabel", "addresses"}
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
	case "death":
		p.add("node-down %s", p.holder)
		return "node-up " + p.holder
	case "shutdown":
		p.add("node-shutdown %s", p.holder)
		return "node-up " + p.holder
	}
	return ""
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
