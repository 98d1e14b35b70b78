package reach

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

func protoName(protocol corev1.Protocol) string { return strings.ToLower(string(protocol)) }

func podTarget(a lang.Address, port uint16, protocol corev1.Protocol) lang.Target {
	return lang.Target{Address: a, Port: port, Proto: protoName(protocol)}
}

// listeners returns the ports that a Pod declares. Those of the nodes' tunnels and of the agents' gossip are for nodes
// only.
func (c *cluster) listeners(p *pod) (out []policy.PortRange) {
	tunnel := map[string]uint16{"geneve": 6081, "vxlan": 4789}[c.world.Options().Tunnel]
	for _, q := range p.ports {
		if !p.kind.hostNetwork || q.Port != gossipPort && (q.Protocol != corev1.ProtocolUDP || q.Port != tunnel) {
			out = append(out, policy.Port(q.Port, q.Protocol))
		}
	}
	return out
}

const gossipPort = 10351

// workload adds a line for each port of a workload: those that its Pods declare, and those that rules name.
func (c *cluster) workload(w *workload) {
	var declared []policy.PortRange
	having := map[policy.PortRange][]*pod{}
	for _, p := range w.pods {
		for _, port := range c.listeners(p) {
			switch have := having[port]; {
			case have == nil:
				declared = append(declared, port)
			case have[len(have)-1] == p:
				continue
			}
			having[port] = append(having[port], p)
		}
	}
	for _, port := range declared {
		c.podLine(&line{workload: w, port: port, dialled: port}, having[port])
	}
	// An assumed Pod declares only the ports that rules give by name.
	onHost := w.pods[0].kind.hostNetwork
	guessed := !onHost && (len(declared) == 0 || w.assumed != nil)
	if onHost && len(declared) == 0 {
		c.podLine(&line{workload: w}, w.pods)
	}
	listed := slices.Concat(c.asked.ports[w.name], c.asked.declared[w.name])
	isListed, isRuled := policy.PortsOf(listed...), policy.PortsOf(c.asked.ruled[w.name]...)
	pieces, other := policy.Partition(slices.Concat(listed, c.asked.ruled[w.name]))
	// Of a workload that declares no ports, one that no rule names for it stands for the port that it may use.
	_, usual := policy.Partition(listed)
	var undeclared []*line
	for _, piece := range pieces {
		l := &line{workload: w, port: piece, dialled: policy.Port(piece.First, piece.Protocol)}
		l.ruled = isRuled.Has(piece.First, piece.Protocol)
		switch shown := !onHost && isListed.Has(piece.First, piece.Protocol); {
		case having[piece] != nil:
		case shown && guessed:
			w.named = true
			c.podLine(l, w.pods)
		default:
			l.optional = !guessed || w.name == dnsID || !piece.Has(usual.First, usual.Protocol)
			l.unmentioned = !shown || c.servesWithin(w, piece)
			undeclared = append(undeclared, l)
		}
	}
	switch l := (&line{workload: w, dialled: other}); {
	case other.Protocol == "":
	case guessed && w.name != dnsID:
		l.optional = isRuled.Has(usual.First, usual.Protocol)
		c.podLine(l, w.pods)
	default:
		l.unmentioned, l.optional = true, true
		undeclared = slices.Insert(undeclared, 0, l)
	}
	for _, l := range undeclared {
		if l.undeclared = true; !l.unmentioned || c.asked.everyPort {
			c.podLine(l, w.pods)
		}
	}
}

// servesWithin reports whether a piece of the ports that are named for a workload belongs to a range in which it
// declares a port. The rest of such a range is of no interest.
func (c *cluster) servesWithin(w *workload, piece policy.PortRange) bool {
	declared := c.asked.declared[w.name]
	if slices.Contains(declared, piece) {
		return true
	}
	return !slices.ContainsFunc(c.asked.ports[w.name], func(named policy.PortRange) bool {
		return named.Has(piece.First, piece.Protocol) &&
			!slices.ContainsFunc(declared, func(d policy.PortRange) bool { return named.Has(d.First, d.Protocol) })
	})
}

// podLine dials one port of some Pods of a workload.
func (c *cluster) podLine(l *line, pods []*pod) {
	w := l.workload
	l.kind, l.target, l.object, l.id = toPods, "Pods of "+w.id, w.id, "Pods of "+w.name+" "+l.port.String()
	if l.undeclared {
		l.id += " undeclared"
	}
	if l.related = w.objects(); w.assumed != nil {
		l.target, l.object = w.id, ""
	}
	known := map[*pod]*cause{} // what is so without dialling
	var running []*pod
	var to []destination
	for _, p := range pods {
		switch {
		case c.unknown[p.node] != "":
			known[p] = c.onUnknownNode(p)
		case len(p.addresses) == 0 && p.DeletionTimestamp == nil && w.assumed == nil:
			why := c.why.Unready(p.Pod)
			known[p] = because(Unreached, "Pod %s %s", p.name, why)
			known[p].key, known[p].subject = "Pod "+why, p.name
		case len(p.addresses) > 0 && l.dialled.Protocol != "":
			running = append(running, p)
			for _, ip := range p.addresses {
				to = append(to, p.at(ip, l.dialled))
			}
		}
	}
	if len(known)+len(running) == 0 {
		return
	}
	c.lines, w.lines = append(c.lines, l), append(w.lines, l)
	c.fromInside(l, dialling{to: to, near: w.clients, dial: func(from *pod) *outcome {
		o := &outcome{}
		for _, p := range pods {
			if known[p] != nil {
				o.count(known[p], lang.Probe{}, "", p.weight)
			}
		}
		for _, p := range running {
			switch {
			case p != from:
				c.connect(o, from, p, l)
			case p.weight > 1: // no policy tells its replicas apart, or two would be simulated
				o.count(nil, lang.Probe{}, "", p.weight-1)
			}
		}
		return o
	}})
	if w.elsewhere {
		return
	}
	c.fromAbsent(l, to)
	if !l.undeclared {
		c.atHostPorts(l, running)
	}
	for _, x := range c.outsiders(c.asked.networks[w.name]) {
		if x.client != c.anybody && !w.pods[0].kind.hostNetwork {
			l.add(x.client, c.fromNetwork(x, to, c.isComputed(l)))
		}
	}
}

// at returns a port at one address of a Pod.
func (p *pod) at(ip netip.Addr, port policy.PortRange) destination {
	return destination{end{addr: ip, pod: p}, port.First, port.Protocol}
}

// isComputed reports whether the sets alone give the facts of a line. No process is known to listen on its port, so
// a packet would show no more. If something has happened to the switches, only packets can tell.
func (c *cluster) isComputed(l *line) bool {
	return l.undeclared && c.alike() || !slices.Contains(policy.Protocols, l.dialled.Protocol)
}

// connect adds the connections to the port of a line, in each family that both Pods have.
func (c *cluster) connect(o *outcome, from, to *pod, l *line) {
	before := o.tried
	for _, ip := range to.addresses {
		switch d := to.at(ip, l.dialled); {
		case !from.hasFamily(ip):
		case c.isComputed(l):
			c.compute(o, c.linkOf(from, d))
		default:
			a := c.dialPod(sim.Flow{From: from.source}, c.address(from), d)
			a.from = from
			c.record(o, a)
		}
	}
	if o.tried == before {
		o.add(because(Unreached, "%s and %s have no addresses of the same family", from.of.id, to.of.id),
			lang.Probe{}, "")
	}
}

// dialPod makes one connection to a Pod. If nothing says that a process listens on the port, a refusal by the Pod
// counts as an answer: the network has let the connection through.
func (c *cluster) dialPod(f sim.Flow, from lang.Address, d destination) attempt {
	to := d.pod
	f.To, f.Port, f.Proto = d.addr, d.port, kube.ProtocolNumber(d.protocol)
	a := attempt{flow: f, to: d, probe: lang.Probe{From: from,
		To: podTarget(c.address(to), f.Port, d.protocol), Flow: lang.FlowOptions{Family: family(f.To, to.addresses)}}}
	if f.Next != nil {
		a.probe.Flow.Next = ref(f.Next)
	}
	for _, a.Branch = range c.dial(f) {
		if a.Verdict != sim.OK && (a.Verdict != sim.Reject || a.At != d.at() || serves(to, f.Port, d.protocol)) {
			where := f.From.Name
			if f.From.Node != nil {
				where = f.From.Node.Name()
			}
			a.why = cmp.Or(c.stopped(f, a.Branch), c.byTrace("from "+where+" to "+to.name, a.probe, a.Verdict))
			break
		}
	}
	return a
}

// fromNetwork connects to Pods from outside the cluster, as where the network has routes to them.
func (c *cluster) fromNetwork(x outsider, to []destination, computed bool) *outcome {
	o := &outcome{}
	for _, d := range to {
		switch f, from, ok := x.flow(c, d.addr); {
		case !ok, d.pod.kind.pooled:
		case computed:
			c.compute(o, link{from: end{standsFor: x.source(d.addr)}, to: d})
		default:
			f.Next = c.world.Node(d.pod.node)
			a := c.dialPod(f, from, d)
			a.source = x.source(d.addr)
			c.record(o, a)
		}
	}
	return o
}
