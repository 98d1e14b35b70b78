package check

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/internal/plugin/unit"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/packet"
)

// Invariants 9 and 10: what a node says about its health is true. They hold on nodes that are not quiet, too.

const (
	// readyTrials is how many Pods, and how many addresses of Services, are tried on a node that says it is ready.
	readyTrials = 2
	// statusPatience is how long CNI STATUS on a node with Pods outlasts Open vSwitch (docs/reference/agent.md).
	statusPatience = 10 * time.Second
)

// forwardingKinds are the kinds without which an agent cannot know how to forward.
var forwardingKinds = []string{boundary.KindService, boundary.KindEndpointSlice, boundary.KindNode, boundary.KindPod}

// health is what the checker remembers about one life of a node's agent.
type health struct {
	life    int
	waiting []string // the forwardingKinds that have not synced
	// news is set if the agent may still be working on a change of Services, Nodes or IPPools since its lists.
	news bool
	// ready and status are the agent's last answers, and served is set once it has been ready.
	ready, status, served bool
	downSince             time.Duration // when it heard that Open vSwitch is down, by the node's clock
	tried                 int           // the number of the node's effects at the last trials
	failed                map[int]bool  // the invariants that have failed: each is reported once
}

func (c *Checker) healthOf(n *sim.Node) *health {
	h := &c.of(n).health
	if h.life != n.Life() {
		*h = health{life: n.Life(), waiting: slices.Clone(forwardingKinds), failed: map[int]bool{}}
	}
	return h
}

// noteHealth notes an event that an agent is about to receive.
func (c *Checker) noteHealth(n *sim.Node, ev any) {
	if c.w.Node(n.Name()) != n {
		return // it is the machine of the pool controller, and a node may have the same name
	}
	switch e := ev.(type) {
	case boundary.SyncedEvent:
		h := c.healthOf(n)
		h.waiting = slices.DeleteFunc(h.waiting, func(kind string) bool { return kind == e.Kind })
	case boundary.ObjectEvent:
		switch h := c.healthOf(n); {
		case e.Kind == boundary.KindIPPool:
			h.news = h.news || h.served
		case e.Kind != boundary.KindPod && slices.Contains(forwardingKinds, e.Kind):
			h.news = h.news || !slices.Contains(h.waiting, e.Kind)
		}
	case datapath.DisconnectEvent:
		if !n.Told().SwitchDown {
			c.healthOf(n).downSince = n.Clock()
		}
		c.healthOf(n).ready = false // it has to be shown again
	}
}

// beforeEffect asks an agent that was not ready again. If it has turned ready too early, this write may hide that.
func (c *Checker) beforeEffect(n *sim.Node) {
	if c.w.AfterEffect != nil && c.w.Node(n.Name()) == n && !c.healthOf(n).ready && n.Unready() == "" {
		c.healthy(n, false)
	}
}

// healthy asks a node for its readiness and CNI STATUS. It checks them after a settle, and whenever they have changed.
func (c *Checker) healthy(n *sim.Node, settled bool) {
	if n.Life() == 0 || !n.Up() {
		return
	}
	h := c.healthOf(n)
	unready, status := n.Unready(), n.Status()
	turnedReady, statusChanged := unready == "" && !h.ready, h.status != (status == nil)
	h.ready, h.status, h.served = unready == "", status == nil, h.served || unready == ""
	h.news = h.news && !n.Idle()
	if settled || turnedReady {
		c.unhealthy(n, 9, c.wrongReadiness(n, unready, settled, turnedReady))
	}
	if settled || statusChanged {
		c.unhealthy(n, 10, c.wrongStatus(n, status))
	}
}

func (c *Checker) unhealthy(n *sim.Node, id int, why string) {
	c.count++
	if h := c.healthOf(n); why != "" && !h.failed[id] {
		h.failed[id] = true
		c.pending = append(c.pending, Result{ID: id, Node: n.Name(), Detail: why})
	}
}

// wrongReadiness says what is wrong with the answer of /readyz, or returns "".
func (c *Checker) wrongReadiness(n *sim.Node, unready string, settled, turnedReady bool) string {
	h, s, quiet := c.healthOf(n), c.of(n), n.Unquiet() == "" && n.Idle()
	switch {
	case unready != "" && (quiet || settled && c.hasHadAll(n)) && !c.w.Options().PlainUplinks:
		return "the agent has nothing left to do, and says that it is not ready: " + unready
	case unready != "":
		return ""
	case len(h.waiting) > 0:
		return "the agent says that it is ready, and has not received its list of kind " + h.waiting[0]
	case n.Told().SwitchDown:
		return "the agent says that it is ready, and has heard that Open vSwitch is down"
	case !n.Informed() || !c.w.CanPeek():
		return ""
	case !c.trusted(n):
		// What was typed may be meant to break traffic. The node is judged again once it has been seen to work.
		if quiet && c.misforwards(n) == "" {
			s.commands = n.Commands()
		}
		return ""
	case quiet && !turnedReady && h.tried == n.Effects():
		return ""
	}
	h.tried = n.Effects()
	if why := c.misforwards(n); why != "" {
		return "the agent says that it is ready, but " + why
	}
	return ""
}

// hasHadAll reports whether a node without faults has received all that its agent needs. Unlike Idle, it does not ask
// the agent. An agent that finds Antrea's flows may wait for an operator.
func (c *Checker) hasHadAll(n *sim.Node) bool {
	ofAntrea := func(o datapath.Object) bool { return o.Kind() == datapath.KindRound }
	return n.Unquiet() == "" && len(c.healthOf(n).waiting) == 0 && n.CaughtUp() && n.Informed() && c.trusted(n) &&
		c.MembersSettled() && !slices.ContainsFunc(n.Switch().Dump(), ofAntrea)
}

// trusted reports whether a node has been seen to forward since the last command was typed on it.
func (c *Checker) trusted(n *sim.Node) bool { return c.of(n).commands == n.Commands() }

// intact reports whether a Pod runs with the network that it was given, and its node knows it.
func (c *Checker) intact(pod *sim.Source) bool {
	return c.w.PodRuns(pod.Pod) && !c.w.Tampered(pod.Pod) && pod.Node.Told().Pods[pod.Pod] != nil
}

// misforwards tries connections of some Pods of a node. It describes one that fares wrongly, or returns "".
func (c *Checker) misforwards(n *sim.Node) (why string) {
	c.listRunning()
	pods := slices.DeleteFunc(slices.Clone(c.running), func(p *sim.Source) bool { return p.Node != n || !c.intact(p) })
	if len(pods) == 0 {
		return ""
	}
	var targets []Target
	if n.Unquiet() != "" || !n.Idle() { // on a quiet node, invariant 5 tries Services
		targets = slices.DeleteFunc(c.targets(), func(t Target) bool { return !t.Inner || c.healthOf(n).news })
	}
	err := c.w.Peek(func(probe func(sim.Flow) (sim.Result, error)) {
		for i := 0; i < readyTrials && why == ""; i++ {
			pod := pods[c.draw(len(pods))]
			why = c.unreachable(pod, probe)
			if why == "" && len(targets) > 0 {
				why = c.misserved(pod, targets[c.draw(len(targets))], probe)
			}
		}
	})
	if err != nil {
		return err.Error()
	}
	return why
}

// insist probes again while nothing answers, since the first packets on a path may be lost. It keeps the source port,
// as a client that retransmits does: another port may lead to another endpoint, over another unused path.
func insist(probe func(sim.Flow) (sim.Result, error), f sim.Flow, times int) (sim.Result, error) {
	r, err := probe(f)
	for i := 0; i < times && err == nil && r.Verdict == sim.Drop; i++ {
		f.SPort = r.SPort
		r, err = probe(f)
	}
	if r.Verdict == sim.OK && !r.To.IsValid() {
		f.SPort = 0
		return probe(f) // a packet that had waited on the way was answered, and nobody saw by whom
	}
	return r, err
}

// unreachable pings a Pod from its own node, which no policy can forbid.
func (c *Checker) unreachable(pod *sim.Source, probe func(sim.Flow) (sim.Result, error)) string {
	f := sim.Flow{From: c.w.NodeSource(pod.Node), To: pod.Addr(false), Proto: packet.ProtoICMP}
	if !f.To.IsValid() {
		f.To, f.Proto = pod.Addr(true), packet.ProtoICMPv6
	}
	if c.podNetwork(f.To) == nil {
		return "" // its address is from another IPAM plugin, and the node need not have a route to it
	}
	r, err := insist(probe, f, firstPackets)
	if err != nil {
		return err.Error()
	}
	if r.Verdict != sim.OK {
		return fmt.Sprintf("the node does not reach its Pod %s (%s)", pod.Pod, r.Note)
	}
	return ""
}

// misserved dials a ClusterIP from a Pod whose node is not quiet.
func (c *Checker) misserved(pod *sim.Source, t Target, probe func(sim.Flow) (sim.Result, error)) string {
	d, ok := c.dialOf(pod, t, nil, 0)
	if !ok {
		return ""
	}
	v := c.view(pod.Node)
	exists := false
	//determinism:ignore it is an or
	for key, svc := range v.Services {
		exists = exists || slices.Contains(svc.Spec.ClusterIPs, t.At.Addr().String()) && !stillSkips(pod.Node, key)
	}
	if !exists {
		return "" // a restarted agent may be ready before it has removed the flows of a deleted or skipped Service
	}
	answer := v.Dial(d.client, t.At, t.Proto)
	judged := c.judged(&d, v, &answer)
	// An address of an IPPool may have moved before the client's node has heard that. The packet then goes to the former
	// node, whose host routes it like any foreign address: it is lost, or refused for lack of a route.
	moved := func(at netip.AddrPort) bool {
		n := c.nodeOfPodAt(at.Addr())
		return n != nil && n != pod.Node && v.IsPooled(at.Addr()) && v.NodeOf(at.Addr()) != n.Name()
	}
	judged.Refuses = func(at netip.AddrPort) bool { return !c.listens(at, t.Proto) || moved(at) }
	judged.Silent = func(at netip.AddrPort) bool {
		n := c.nodeOfPodAt(at.Addr())
		if n == nil || !c.listens(at, t.Proto) || !c.intact(c.runningAt[at.Addr()]) {
			return true
		}
		unheard := v.NodeOf(at.Addr()) != n.Name() // the address has moved, or its node is new
		return n != pod.Node && (unheard || c.silent(at, &d) || !n.Idle() || !c.trusted(n))
	}
	return c.misdialled(&d, judged, probe)
}

// stillSkips reports whether a busy node has the flows by which it leaves a Service to another proxy.
func stillSkips(n *sim.Node, service string) bool {
	cookie := unit.CookieOf(unit.ServiceSkip.Of(service))
	return !n.Idle() &&
		slices.ContainsFunc(n.Switch().Flows(), func(f *openflow.Flow) bool { return f.Cookie() == cookie })
}

// misdialled makes a connection to a Service, and describes how it differs from the reference model, or returns "".
func (c *Checker) misdialled(d *dial, judged *Dial, probe func(sim.Flow) (sim.Result, error)) string {
	answer := judged.Answer
	if !answer.Known || answer.Nested || c.pickedAgain(d, answer) || c.meetsBalancer(d, answer) ||
		d.src.AddrTo(d.At.Addr()) != d.client.Addr {
		return ""
	}
	metered := d.decider.Switch().Counters().Metered
	r, err := insist(probe, sim.Flow{From: d.src, To: d.At.Addr(), Port: d.At.Port(), Proto: d.Proto}, firstPackets)
	if err != nil {
		return err.Error()
	}
	limited := answer.Allows(reference.Reject) && d.decider.Switch().Counters().Metered != metered
	if wrong := judged.Judge(r); wrong != nil && !limited {
		return wrong.Detail
	}
	return ""
}

// wrongStatus says how the result of CNI STATUS differs from the table in docs/reference/agent.md, or returns "".
func (c *Checker) wrongStatus(n *sim.Node, status *boundary.CNIError) string {
	h := c.healthOf(n)
	down := n.AgentRuns() && n.Told().SwitchDown
	overdue := down && n.Clock()-h.downSince >= statusPatience
	c.listRunning()
	hasPods := slices.ContainsFunc(c.running, func(p *sim.Source) bool { return p.Node == n && c.intact(p) })
	switch {
	case status != nil && h.ready:
		return "CNI STATUS fails, though the agent says that it is ready: " + status.Msg
	case status != nil && n.AgentRuns() && n.Heard():
		return "CNI STATUS fails, though /livez succeeds: " + status.Msg
	case hasPods && !c.trusted(n):
		return "" // the ports of its Pods may have been removed by hand, or be Antrea's
	case hasPods && status != nil && !overdue:
		return "CNI STATUS fails on a node with Pods, which would be evicted: " + status.Msg
	case hasPods && status == nil && overdue && h.served:
		return fmt.Sprintf("CNI STATUS succeeds, though Open vSwitch has been down for %s", statusPatience)
	case hasPods || status != nil || n.HasPodPorts():
		return "" // while the first Pod starts or the last one stops, either row of the table may apply
	case !n.AgentRuns():
		return "CNI STATUS succeeds on a node without Pods, though the agent is down"
	case down:
		return "CNI STATUS succeeds on a node without Pods, though Open vSwitch is down"
	case slices.Contains(h.waiting, boundary.KindPod):
		return "CNI STATUS succeeds on a node without Pods, though the agent has not received its list of Pods"
	case !n.Idle() && n.Informed() && c.trusted(n) && !slices.ContainsFunc(n.Switch().Dump(), isFlow):
		return "CNI STATUS succeeds on a node without Pods, though its switch has no flows"
	}
	return ""
}

func isFlow(o datapath.Object) bool { return o.Kind() == datapath.KindFlow }
