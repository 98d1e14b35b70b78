//go:build linux

package netns

import (
	"net/netip"
	"slices"
	"sync"

	"towtank/internal/invariant/connection"
	"towtank/scenarios"
	"towtank/scenarios/check"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
	"towtank/sim/packet"
)

// Invariant 5 on real nodes: what a new connection to a Service experiences is compared with the reference model, if
// everybody was done with everything, nothing was written since, and nothing disturbs a node. That are the probes of
// the scenario, and at its end, when nothing comes after that they could disturb, some of the connections that there
// could be. In between none is tried: a real node cannot take back what a packet did.

// finalConnections is how many connections are tried at the end of a file.
const finalConnections = 12

// isStable reports whether what connections experience can be told from the API.
func (c *cluster) isStable() bool {
	c.mu.Lock()
	at := c.settledVersion
	c.mu.Unlock()
	return at != 0 && at == c.version() && !c.hadNetworkFault() &&
		!slices.ContainsFunc(c.nodes(), func(m *machine) bool { return !m.isQuiet() || m.hasManualChange() })
}

// hasManualChange reports whether somebody changed the machine since the last audit.
func (m *machine) hasManualChange() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.manualChange
}

// decidingNode says which node decides what becomes of a connection, and as whom it sees the client; nil: nothing is said.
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
		return nil, reference.Client{} // of an Egress and of a Service: who is asked depends on who asks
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

// observe returns a probe as the rules for Services and policies judge it, or nil if they have nothing to say.
func (c *cluster) observe(f scenarios.Flow, r sim.Result) *connection.Remote {
	from, err := c.source(f.From)
	plain := !f.HTTP && f.Size == 0 && f.SPort == 0 && (f.Proto == packet.ProtoTCP || f.Proto == packet.ProtoUDP)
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
		return nil // the host is the Service's load balancer: whose its address is on the nodes is the Service
	default:
		probe.Way = c.wayOf(f, from, decider)
		// The node's kernel may answer with the dialled address, and with direct server return its holder does.
		probe.Dial = &connection.Dial{From: from.name, At: at, Proto: f.Proto, Client: client, View: v, Answer: &a,
			Itself: true}
		if from.pod != "" {
			own := clusterView{c}.Told(from.m.name)
			probe.Dial.ForPod(from.pod, from.addr(f.To.Is6()), own)
		}
	}
	return probe
}

// serves reports whether a Pod with that address serves a port: what else is an endpoint need not answer.
func (c *cluster) serves(at netip.AddrPort, proto uint8) bool {
	pod := c.owner(at.Addr())
	if pod == "" || c.external(pod) != nil {
		return false
	}
	return slices.ContainsFunc(kubelet.Served(c.containers.kubelet.Pod(pod)), func(p kube.PodPort) bool {
		return p.Port == at.Port() && kube.ProtocolNumber(p.Protocol) == proto
	})
}

// judgeProbe applies the rules to a probe. It sends a silent one again, because first packets of a path may be lost.
func (c *cluster) judgeProbe(f scenarios.Flow, r sim.Result) {
	probe := c.observe(f, r)
	for try := 1; try < maxProbeAttempts && probe != nil && probe.Result.Verdict == sim.Drop && probe.Unexplained(); try++ {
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

// tryServices tries some of the connections that there could be, others with each number of Pods and Services.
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

// maxProbeAttempts is how often a connection is tried before it counts.
const maxProbeAttempts = 3

// clients are who can dial: Pods and nodes.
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
