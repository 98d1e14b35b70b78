//go:build linux

package netns

import (
	"net/netip"
	"slices"
	"sync"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/connection"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/scenarios/judge/reference"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
	"towtank/sim/packet"
	"towtank/sim/underlay"
)

// This file checks invariant 5 on real nodes: the outcome of a new connection to a Service must match the reference
// model. The comparison is made only while the cluster is stable (see isStable). It covers the scenario's own probes,
// and a sample of all possible connections at the end of the file. No extra connections are made earlier, because a
// real node cannot undo the effects of a packet.

// finalConnections is the maximum number of connections to Services that tryServices samples at the end of a scenario.
const finalConnections = 12

// isStable reports whether the API objects alone predict the outcome of connections. All of these must hold:
//   - The API objects have not changed since the cluster last settled, and no fault disturbed a node at that time.
//   - The scenario has used no partition or packet loss since the start, or since endFaults.
//   - No fault disturbs a node now, and no node has a manual change that its agent has not audited.
func (c *cluster) isStable() bool {
	c.mu.Lock()
	at := c.settledVersion
	c.mu.Unlock()
	return at != 0 && at == c.version() && !c.hadNetworkFault() &&
		!slices.ContainsFunc(c.nodes(), func(m *machine) bool { return !m.isQuiet() || m.hasManualChange() })
}

// hasManualChange reports whether something other than the agent has changed the node since the last audit, in which
// the agent finds and repairs such changes.
func (m *machine) hasManualChange() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.manualChange
}

// decidingNode returns the node that chooses the Service endpoint for connection f from the given source. It also
// returns the reference model's description of the client, from that node's point of view. The returned node is nil if
// the reference model cannot predict the connection.
func (c *cluster) decidingNode(f runner.Flow, from *source) (*machine, reference.Client) {
	v6 := f.To.Is6()
	caller := connection.Caller{Addr: from.addr(v6), Pod: from.pod != ""}
	at := ""
	next := f.Next
	for _, m := range c.nodes() {
		if m.transport(v6) == f.To {
			at = m.name
		}
	}
	if c.management != nil && underlay.IsManagement(f.To) {
		return nil, reference.Client{} // only the simulator judges node ports on the management network
	}
	if at == "" && len(clusterView{c}.Holders(f.To)) > 0 {
		return nil, reference.Client{} // an Egress or Service IP on a node: the deciding node depends on the client
	}
	switch {
	case from.m != nil && !caller.Pod && at == "" && from.m.bypassesAgentRoutes(f.To):
		return nil, reference.Client{} // only the simulator sees which node receives the request
	case from.m != nil:
		caller.Node, caller.NodeAddr = from.m.name, from.m.transport(v6)
		if caller.Pod && from.m.hasNoSNAT() {
			caller.NodeAddr = caller.Addr
		}
	case containsAddr(c.reference.ServiceCIDRs, f.To) || !c.opts.ProxyAll || len(c.nodes()) == 0:
		return nil, reference.Client{}
	case next == "" && from.x.next != nil:
		next = from.x.next.name
	case next == "":
		next = c.nodes()[0].name
	}
	name, client := caller.Decider(at, next)
	return c.machine(name), client
}

// observe pairs the result r of test connection f with the outcome that the reference model predicts from Services and
// network policies. The caller can then check that the two agree. observe returns nil if the outcome cannot be
// predicted.
func (c *cluster) observe(f runner.Flow, r sim.Result) *connection.Remote {
	from, err := c.source(f.From)
	tcpOrUDP := f.Proto == packet.ProtoTCP || f.Proto == packet.ProtoUDP
	plain := tcpOrUDP && !f.HTTP && f.Size == 0 && f.SPort == 0
	if err != nil || from.space == nil || !plain || !c.isStable() {
		return nil
	}
	decider, client := c.decidingNode(f, from)
	if decider == nil || !client.Addr.IsValid() {
		return nil
	}
	v := clusterView{c}.Told(decider.name)
	at := netip.AddrPortFrom(f.To, f.Port)
	a := v.Dial(client, at, f.Proto)
	probe := &connection.Remote{Result: r, Policies: c.policies(), Way: c.wayOf(f, from, nil),
		Listens: func(b netip.AddrPort) bool { return c.serves(b, f.Proto) }}
	switch {
	case !a.Known && (r.To != f.To || from.m == nil):
		return nil
	case !a.Known:
	case from.x != nil && (v.Serves(client.Addr) || c.external(c.owner(f.To)) != nil):
		return nil // the host is the Service's load balancer, and nodes treat its address as the Service's
	default:
		probe.Way = c.wayOf(f, from, decider)
		// The reply may come from the dialled address itself: from the node's kernel, or from the endpoint with direct
		// server return.
		probe.Dial = &connection.Dial{From: from.name, At: at, Proto: f.Proto, Client: client, View: v, Answer: &a,
			KeepsDestination: true}
		if from.pod != "" {
			own := clusterView{c}.Told(from.m.name)
			probe.Dial.ForPod(from.pod, from.addr(f.To.Is6()), own)
		}
	}
	return probe
}

// serves reports whether a Pod has the given address, and declares a server on the given port and protocol. It is false
// for the addresses of nodes and external hosts, because the checks do not require such endpoints to reply.
func (c *cluster) serves(at netip.AddrPort, proto uint8) bool {
	pod := c.owner(at.Addr())
	if pod == "" || c.external(pod) != nil {
		return false
	}
	return slices.ContainsFunc(kubelet.Served(c.containers.kubelet.Pod(pod)), func(p kube.PodPort) bool {
		return p.Port == at.Port() && kube.ProtocolNumber(p.Protocol) == proto
	})
}

// judgeProbe compares the result r of test connection f with the reference model's prediction, and records any
// invariant violations. It does nothing if the model cannot predict the result. If the connection was dropped for no
// known reason, judgeProbe tries it again, because the first packets on a path may be lost. It makes at most
// maxProbeAttempts attempts in all.
func (c *cluster) judgeProbe(f runner.Flow, r sim.Result) {
	probe := c.observe(f, r)
	unexplainedDrop := func() bool { return probe != nil && probe.Result.Verdict == sim.Drop && probe.Unexplained() }
	for try := 1; try < maxProbeAttempts && unexplainedDrop(); try++ {
		k, err := c.dial(f, finished)
		if err != nil {
			c.recordViolations([]invariant.Result{{ID: 5, Detail: err.Error()}})
			return
		}
		probe = c.observe(f, k.last)
		if probe != nil {
			probe.Retried = true
		}
	}
	if probe != nil && c.isStable() {
		probe.Judge(c.invariants, f.From.Name)
		c.recordViolations(c.invariants.Take())
	}
}

// tryServices opens an evenly spaced sample of all possible TCP and UDP connections from Pods and nodes to Services. It
// returns the invariant violations. It does nothing unless the cluster is stable (see isStable).
func (c *cluster) tryServices() []invariant.Result {
	if !c.isStable() {
		return nil
	}
	var nodes []trials.Host
	for _, m := range c.nodes() {
		nodes = append(nodes, trials.Host{Name: m.name, Addrs: m.addresses()})
	}
	targets := trials.Targets(clusterView{c}, nodes, c.reference.ServiceCIDRs)
	var flows []runner.Flow
	for _, from := range c.clients() {
		for _, t := range targets {
			if t.Proto != packet.ProtoSCTP && from.Addr(t.At.Addr().Is6()).IsValid() {
				flows = append(flows, runner.Flow{From: from, To: t.At.Addr(), Port: t.At.Port(), Proto: t.Proto})
			}
		}
	}
	var all sync.WaitGroup
	count := min(len(flows), finalConnections)
	for i := range count {
		f := flows[i*len(flows)/count]
		all.Go(func() {
			if k, err := c.dial(f, finished); err != nil {
				c.recordViolations([]invariant.Result{{ID: 5, Detail: err.Error()}})
			} else {
				c.judgeProbe(f, k.last)
			}
		})
	}
	all.Wait()
	return c.takeViolations()
}

// maxProbeAttempts is how many times judgeProbe tries a connection before an unexplained drop counts as a violation.
const maxProbeAttempts = 3

// clients returns all running Pods that have an address, followed by all nodes.
func (c *cluster) clients() []runner.Machine {
	var pods []string
	c.containers.do(func(k *kubelet.Kubelet[*podNetns]) { pods = k.Running() })
	var out []runner.Machine
	for _, key := range pods {
		if m, err := c.Pod(key); err == nil && len(m.Addrs) > 0 {
			out = append(out, m)
		}
	}
	return append(out, c.Nodes()...)
}
