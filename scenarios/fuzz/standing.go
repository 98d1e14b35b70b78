package fuzz

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"towtank/scenarios/lang"
)

// A standing flow is a stream that stays on one TCP connection or UDP flow. The invariants judge it after each settle.

const (
	// standingInterval keeps a flow's conntrack entries alive, because the shortest timeout is 30 s.
	standingInterval = 25 * time.Second
	// maxStandingFlows limits the cost during the rounds, in which each flow also sends after every write.
	maxStandingFlows = 4
)

// addStandingFlows repeats some probes of the random rounds as standing flows. Each flow lasts at least until the
// faults of its round are healed, and at most until the last round has settled.
func (g *generator) addStandingFlows() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(standingStream)<<32))
	if g.cfg.Profile == realProfile {
		return
	}
	isHealed := func(l lang.Line) bool { return l.Number == healedMarker }
	original := g.lines
	g.lines = nil
	var open, judged []string
	healed := false
	for i, line := range original {
		g.lines = append(g.lines, line)
		healed = healed || isHealed(line)
		roundFollows := slices.ContainsFunc(original[i+1:], isHealed)
		switch step := line.Step.(type) {
		case lang.Settle:
			if healed && len(line.Only) == 0 {
				healed = false
				judged = append(judged, open...)
				open = nil
			}
			if !roundFollows && !healed {
				g.stopStreams(judged)
				judged = nil
			}
		case lang.Probe:
			if !roundFollows || len(line.Only) > 0 || len(open) == maxStandingFlows || !canStand(step) {
				continue
			}
			if len(open)+len(judged) == maxStandingFlows {
				g.stopStreams(judged[:1])
				judged = judged[1:]
			}
			open = append(open, g.repeatAsStream(step))
		}
	}
}

// canStand reports whether the probe p can become a standing flow. The probes of scripted sequences cannot, because
// more packets would change their results. Nor can probes of host ports, whose conntrack entries belong to portmap.
func canStand(p lang.Probe) bool {
	isRandom := func(a lang.Address) bool { return slices.Contains([]string{"", "default", "shop"}, a.Namespace) }
	// A stream fails if its target has no address, as a Pod or a load balancer may.
	hasTarget := p.To.Kind == lang.AddrService || p.To.Kind == lang.AddrNodePort || p.To.Name == "ext"
	return p.Expect == nil && hasTarget && isRandom(p.From) && isRandom(p.To.Address) && p.To.Proto != lang.ProtoICMP
}

// repeatAsStream starts a standing flow between the ends of the probe p, and returns its name.
func (g *generator) repeatAsStream(p lang.Probe) string {
	s := lang.Stream{Name: fmt.Sprint("standing", len(g.lines)), From: p.From, To: p.To, Every: standingInterval,
		OneFlow: true, Flow: lang.FlowOptions{Family: p.Flow.Family, Next: p.Flow.Next}}
	if p.To.Port == 0 && p.To.PortName == "" && g.chance(60) {
		s.To.Port, s.To.Proto = 8080, "udp"
	}
	g.add("%s", s)
	return s.Name
}

func (g *generator) stopStreams(names []string) {
	for _, name := range names {
		g.add("stream-stop %s", name)
	}
}

// lateNode is the node that joins in addFlowIncidents.
const lateNode = "late"

// flowIncidents generates the steps of addFlowIncidents.
type flowIncidents struct {
	*generator
	node    string   // the node of the clients, on which the incidents happen
	clients []string // one Pod without an Egress of this episode, and one with it
}

// addFlowIncidents ends some scenarios with flows that begin while their node would give them a wrong conntrack entry,
// or whose entry becomes wrong. First the node learns of an endpoint before the endpoint's Node. Two random incidents
// follow.
func (g *generator) addFlowIncidents() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(flowIncidentStream)<<32))
	if g.brokenNode != "" || !g.profileAllows(topicPower, topicAgents, topicWatches) || !g.chance(40) {
		return
	}
	f := &flowIncidents{generator: g, node: g.anyNode()}
	f.joinUnseen()
	for range 2 {
		pick(g, f.readdress, f.readdress, f.flushNAT, f.flushNAT, f.refuseNodePort, f.restartAgent)()
		f.await()
	}
	g.endEpisode()
	g.add("node-remove %s", lateNode)
	f.await()
}

// await lets the cluster reach the state in which standing flows are judged.
func (f *flowIncidents) await() {
	f.add("advance %s", gossipTime)
	f.settle()
}

// open starts a standing flow that lasts until the end of the episode.
func (f *flowIncidents) open(from, to string) {
	name := fmt.Sprint("incident", len(f.lines))
	f.add("stream %s %s -> %s every=%s flow=one", name, from, to, standingInterval)
	f.addCleanup("stream-stop %s", name)
}

func (f *flowIncidents) nodePort(port string) string {
	return fmt.Sprintf("nodeport/%s/%s/flows:%s", f.node, episodeNS, port)
}

// joinUnseen starts flows to a Pod whose Node the clients' node has not received yet.
func (f *flowIncidents) joinUnseen() {
	f.add("watch %s hold node", f.node)
	f.add("node-join %s ip=%s podCIDR=%s", lateNode, f.inFamilies("172.18.8.1", "fd00:18::8:1"),
		f.inFamilies(fmt.Sprint("10.10.200.0/", f.opts.PodCIDRSize), "fd00:10:200::/64"))
	f.useNamespace(episodeNS)
	f.clients = []string{f.tempPod(episodeNS, f.node, ""), f.tempPod(episodeNS, f.node, "app=victim")}
	server := f.tempPod(episodeNS, lateNode, "app=flows")
	f.tempObject("Service", episodeNS+"/flows", "", "spec: {type: NodePort, selector: {app: flows}, ports: ["+
		"{name: tcp, port: 80, targetPort: 8080}, {name: udp, port: 53, protocol: UDP, targetPort: 8080}]}")
	f.add("advance 5s")
	f.open("ext", f.nodePort("udp"))
	client := pick(f.generator, f.clients[0], "node/"+f.node)
	f.open(client, pick(f.generator, server+":8080/udp", "svc/stage/flows:udp"))
	f.open(f.clients[0], "ext:8080/udp")
	f.add("watch %s release", f.node)
	f.tempPool()
	f.tempEgress("")
	f.settle()
	f.open(f.clients[1], pick(f.generator, "ext", "svc/stage/flows:tcp"))
	f.await()
}

// readdress gives the node another address, and then its former address again.
func (f *flowIncidents) readdress() {
	k := 11 + slices.Index(f.nodes, f.node)
	former := f.newIPByNode[f.node]
	if former == "" {
		former = f.inFamilies(fmt.Sprint("172.18.0.", k), fmt.Sprint("fd00:18::", k))
	}
	f.add("node-change %s ip=%s", f.node, f.inFamilies("172.18.8.2", "fd00:18::8:2"))
	f.await()
	f.add("node-change %s ip=%s", f.node, former)
}

// flushNAT starts flows just after the nat table was flushed, sometimes while the agent is down.
func (f *flowIncidents) flushNAT() {
	down := f.chance(30)
	if down {
		f.add("agent %s kill", f.node)
	}
	f.add("host %s : %s -t nat -F", f.node, f.inFamily("iptables", "ip6tables"))
	f.open(pick(f.generator, f.clients...), "ext:8080/udp")
	f.open(pick(f.generator, "ext", "node/"+f.node), f.nodePort("udp"))
	if down {
		f.add("agent %s start", f.node)
	}
}

// refuseNodePort starts a flow to a new node port that the host at first refuses to add.
func (f *flowIncidents) refuseNodePort() {
	name := fmt.Sprintf("%s/refused%d", episodeNS, len(f.lines))
	f.add("fail %s ipset", f.node)
	f.tempObject("Service", name, "",
		"spec: {type: NodePort, selector: {app: flows}, ports: [{port: 53, protocol: UDP, targetPort: 8080}]}")
	f.add("advance 2s")
	f.open("ext", fmt.Sprintf("nodeport/%s/%s:53/udp", f.node, name))
	f.add("fail %s clear", f.node)
}

// restartAgent adds an endpoint while the agent restarts. No flow may notice.
func (f *flowIncidents) restartAgent() {
	f.tempPod(episodeNS, f.anyNode(), "app=flows")
	f.add("agent %s restart", f.node)
}
