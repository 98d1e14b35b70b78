//go:build linux

package netns

import (
	"net/netip"
	"slices"
	"sync"

	"towtank/internal/scenarios/invariant/connection"
	"towtank/scenarios"
	"towtank/scenarios/check"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
	"towtank/sim/packet"
)

// This file checks invariant 5 on real nodes: the outcome of a new connection to a Service must match the reference
// model. The comparison is made only while the cluster is stable (see isStable). It covers the scenario's own probes,
// and a sample of all possible connections at the end of the file. No extra connections are made earlier, because a
// real node cannot undo the effects of a packet.

// finalConnections is the maximum number of connections that tryServices makes at the end of a file.
const finalConnections = 12

// isStable reports whether the API objects alone predict the outcome of connections. That requires that the API is
// unchanged since the last settle, that there was no network fault, and that every node is quiet and has no manual
// change.
func (c *cluster) isStable() bool {
	c.mu.Lock()
	at := c.settledVersion
	c.mu.Unlock()
	return at != 0 && at == c.version() && !c.hadNetworkFault() &&
		!slices.ContainsFunc(c.nodes(), func(m *machine) bool { return !m.isQuiet() || m.hasManualChange() })
}

// hasManualChange reports whether the node was changed behind the agent's back since the last audit.
func (m *machine) hasManualChange() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.manualChange
}

// decidingNode returns the node that load-balances flow f, and the client as that node sees it. The node is nil if the
// reference model cannot predict the flow.
func (c *cluster) decidingNode(f scenarios.Flow, from *source) (*machine, reference.Client) {
	v6 := f.To.Is6()
	caller := check.Caller{Addr: from.addr(v6), Pod: from.pod != ""}
	at := ""
	next := f.Next
	for _, m := range c.nodes() {
		if m.transport(v6) == f.To {
			at = m.name
		}
	}
	if at == "" && len(clusterView{c}.Holders(f.To)) > 0 {
		return nil, reference.Client{} // an Egress or Service IP on a node: the deciding node depends on the client
	}
	switch {
	case from.m != nil:
		caller.Node, caller.NodeAddr = from.m.name, from.m.transport(v6)
	case containsAddr(referenceOptions(c.opts).ServiceCIDRs, f.To) || !c.opts.ProxyAll || len(c.nodes()) == 0:
		return nil, reference.Client{}
	case next == "" && from.x.next != nil:
		next = from.x.next.name
	case next == "":
		next = c.nodes()[0].name
	}
	name, client := caller.Decider(at, next)
	return c.machine(name), client
}

// observe combines a probe's result with the predictions for Services and policies, for the invariant rules to judge.
// It returns nil if the outcome cannot be predicted.
func (c *cluster) observe(f scenarios.Flow, r sim.Result) *connection.Remote {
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

// serves reports whether the address in at belongs to a Pod that listens on that port and protocol. Other endpoints are
// not required to reply.
func (c *cluster) serves(at netip.AddrPort, proto uint8) bool {
	pod := c.owner(at.Addr())
	if pod == "" || c.external(pod) != nil {
		return false
	}
	return slices.ContainsFunc(kubelet.Served(c.containers.kubelet.Pod(pod)), func(p kube.PodPort) bool {
		return p.Port == at.Port() && kube.ProtocolNumber(p.Protocol) == proto
	})
}

// judgeProbe checks the result r of a probe against the invariant rules, and records any violations. It repeats a probe
// that was dropped for no known reason, because the first packets on a path may be lost.
func (c *cluster) judgeProbe(f scenarios.Flow, r sim.Result) {
	probe := c.observe(f, r)
	unexplainedDrop := func() bool { return probe != nil && probe.Result.Verdict == sim.Drop && probe.Unexplained() }
	for try := 1; try < maxProbeAttempts && unexplainedDrop(); try++ {
		k, err := c.dial(f, finished)
		if err != nil {
			c.recordViolations([]check.Result{{ID: 5, Detail: err.Error()}})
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

// tryServices probes an evenly spaced sample of all connections from Pods and nodes to Services, and returns the
// violations. It does nothing unless the cluster is stable.
func (c *cluster) tryServices() []check.Result {
	if !c.isStable() {
		return nil
	}
	var nodes []check.Host
	for _, m := range c.nodes() {
		nodes = append(nodes, check.Host{Name: m.name, Addrs: m.addresses()})
	}
	common := check.Common{Cluster: clusterView{c}}
	targets := common.Targets(nodes, referenceOptions(c.opts).ServiceCIDRs)
	var flows []scenarios.Flow
	for _, from := range c.clients() {
		for _, t := range targets {
			if t.Proto != packet.ProtoSCTP && from.Addr(t.At.Addr().Is6()).IsValid() {
				flows = append(flows, scenarios.Flow{From: from, To: t.At.Addr(), Port: t.At.Port(), Proto: t.Proto})
			}
		}
	}
	var all sync.WaitGroup
	count := min(len(flows), finalConnections)
	for i := range count {
		f := flows[i*len(flows)/count]
		all.Go(func() {
			if k, err := c.dial(f, finished); err != nil {
				c.recordViolations([]check.Result{{ID: 5, Detail: err.Error()}})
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
func (c *cluster) clients() []scenarios.Machine {
	var pods []string
	c.containers.do(func(k *kubelet.Kubelet[*podNetns]) { pods = k.Running() })
	var out []scenarios.Machine
	for _, key := range pods {
		if m, err := c.Pod(key); err == nil && len(m.Addrs) > 0 {
			out = append(out, m)
		}
	}
	return append(out, c.Nodes()...)
}
