package paths

import (
	"cmp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/datapath/modes"
	"towtank/internal/try/facts"
	"towtank/internal/try/judge"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

func protoName(protocol corev1.Protocol) string { return strings.ToLower(string(protocol)) }

func podTarget(a lang.Address, port uint16, protocol corev1.Protocol) lang.Target {
	return lang.Target{Address: a, Port: port, Proto: protoName(protocol)}
}

// listeners returns the ports that p declares. For a hostNetwork Pod, it omits the tunnel port and the agents' gossip
// port, which only nodes use.
func (c *Dialler) listeners(p *model.Pod) (out []policy.PortRange) {
	tunnel := map[string]uint16{modes.TunnelGeneve: 6081, modes.TunnelVXLAN: 4789}[c.World.Options().TunnelType]
	for _, q := range p.Ports {
		isForNodes := q.Port == gossipPort || (q.Protocol == corev1.ProtocolUDP && q.Port == tunnel)
		if !p.Network.HostNetwork || !isForNodes {
			out = append(out, policy.Port(q.Port, q.Protocol))
		}
	}
	return out
}

const gossipPort = 10351

// addWorkloadLines tests the connections to the Pods of workload w, and adds the results to c.Facts. These ports get
// results:
//   - each port that the Pods declare;
//   - each other port range that a policy rule or the user's expectations name for the workload, unless servesWithin
//     excludes the range or the workload uses hostNetwork;
//   - all remaining ports, if the ports on which the workload listens are unknown, or if c.scope.everyPort is set.
func (c *Dialler) addWorkloadLines(w *model.Workload) {
	var declared []policy.PortRange
	having := map[policy.PortRange][]*model.Pod{}
	for _, p := range w.Pods {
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
		c.addPodLine(&facts.Line{Workload: w, Port: port, Dialled: port}, having[port])
	}
	// An assumed Pod declares only the ports that rules give by name.
	onHost := w.Pods[0].Network.HostNetwork
	guessed := !onHost && (len(declared) == 0 || (w.Assumed != nil && !w.IsIdle()))
	if onHost && len(declared) == 0 {
		c.addPodLine(&facts.Line{Workload: w}, w.Pods)
	}
	listed := slices.Concat(c.scope.namedPorts[w.Name], c.scope.declaredPorts[w.Name])
	isListed := policy.PortsOf(listed...)
	isRuled := policy.PortsOf(c.scope.rulePorts[w.Name]...)
	pieces, other := policy.Partition(slices.Concat(listed, c.scope.rulePorts[w.Name]))
	// If a workload declares no ports, a port that no rule names represents the port that it may really use.
	_, usual := policy.Partition(listed)
	var undeclared []*facts.Line
	named := false
	rules := w.IngressRules()
	for _, piece := range pieces {
		l := &facts.Line{Workload: w, Port: piece, Dialled: policy.Port(piece.First, piece.Protocol)}
		l.Ruled = isRuled.Has(piece.First, piece.Protocol)
		l.Admitted = slices.ContainsFunc(rules, func(r *policy.Rule) bool {
			return r.Action == policy.Allow && len(r.Ports) > 0 && r.HasPort(piece.First, piece.Protocol, nil)
		})
		switch shown := !onHost && isListed.Has(piece.First, piece.Protocol); {
		case having[piece] != nil:
		case shown && guessed:
			named = true
			c.addPodLine(l, w.Pods)
		default:
			l.Optional = !guessed || w.Name == model.DNSID || !piece.Has(usual.First, usual.Protocol)
			l.Unmentioned = !shown || c.servesWithin(w, piece)
			undeclared = append(undeclared, l)
		}
	}
	switch l := (&facts.Line{Workload: w, Dialled: other}); {
	case other.Protocol == "":
	case guessed && w.Name != model.DNSID:
		l.IsRest, l.Optional = named, isRuled.Has(usual.First, usual.Protocol)
		c.addPodLine(l, w.Pods)
	default:
		l.Unmentioned = true
		l.Optional = true
		undeclared = slices.Insert(undeclared, 0, l)
	}
	for _, l := range undeclared {
		l.Undeclared = true
		if !l.Unmentioned || c.scope.everyPort {
			c.addPodLine(l, w.Pods)
		}
	}
}

// servesWithin reports whether the port range in the argument piece can be left out when undeclared ports of workload w
// are reported. That is true in two cases:
//   - The workload declares piece as a container port.
//   - Every range that contains piece, and that a policy rule or the user's expectations name, also contains a declared
//     port. For example, if a rule allows 8000-9000 and the workload declares 8080, the rest of that range is not worth
//     reporting.
func (c *Dialler) servesWithin(w *model.Workload, piece policy.PortRange) bool {
	declared := c.scope.declaredPorts[w.Name]
	if slices.Contains(declared, piece) {
		return true
	}
	return !slices.ContainsFunc(c.scope.namedPorts[w.Name], func(named policy.PortRange) bool {
		return named.Has(piece.First, piece.Protocol) &&
			!slices.ContainsFunc(declared, func(d policy.PortRange) bool { return named.Has(d.First, d.Protocol) })
	})
}

// addPodLine tests the connections from all clients to one port of the given Pods. The caller sets the Pods' workload
// in l.Workload, and the port in l.Port and l.Dialled. addPodLine stores the outcomes in l, and adds l to c.Facts.
//
// It adds nothing if no Pod can be tested and there is no reason to report for that, such as a Pod that failed to
// start.
func (c *Dialler) addPodLine(l *facts.Line, pods []*model.Pod) {
	w := l.Workload
	l.Kind = facts.ToPods
	l.Target = "Pods of " + w.ID
	l.Object = w.ID
	l.ID = "Pods of " + w.Name + " " + l.Port.String()
	if l.Undeclared {
		l.ID += " undeclared"
	}
	if w.IsIdle() {
		l.ID += " idle" // a different ID, so that scaling to zero shows as a loss
	}
	l.Related = w.Objects()
	if w.Assumed != nil {
		l.Target = w.ID
		l.Object = ""
	}
	known := map[*model.Pod]*facts.Cause{} // the results that are known without dialling
	var running []*model.Pod
	var to []model.Destination
	for _, p := range pods {
		switch {
		case c.Cluster.Unknown[p.Node] != "":
			known[p] = c.onUnknownNode(p)
		case len(p.Addresses) == 0 && p.DeletionTimestamp == nil && w.Assumed == nil:
			why := c.explainer.Unready(p.Pod).Text
			known[p] = facts.Because(facts.Unreached, "Pod %s %s", p.Key, why)
			known[p].Key, known[p].Subject = "Pod "+why, p.Key
		case len(p.Addresses) > 0 && l.Dialled.Protocol != "":
			running = append(running, p)
			for _, ip := range p.Addresses {
				to = append(to, p.At(ip, l.Dialled))
			}
		}
	}
	if len(known)+len(running) == 0 {
		return
	}
	for _, part := range c.servedBy[w] {
		if b := part.Backend; b.Port.Protocol == "" || b.Port == l.Port {
			l.Services = append(l.Services, part.Line)
		}
	}
	c.Facts.AddLine(l)
	c.dialFromPods(l, dialSpec{to: to, targetPods: w.Clients, dial: func(from *model.Pod) *facts.Outcome {
		o := &facts.Outcome{}
		for _, p := range pods {
			if known[p] != nil {
				o.Count(known[p], lang.Probe{}, "", p.Weight)
			}
		}
		for _, p := range running {
			switch {
			case p != from:
				c.Connect(o, from, p, l)
			case p.Weight > 1: // no policy distinguishes its replicas, or two would be simulated
				o.Count(nil, lang.Probe{}, "", p.Weight-1)
			}
		}
		return o
	}})
	if w.Elsewhere {
		return
	}
	c.addAbsentClients(l)
	if !l.Undeclared {
		c.dialHostPorts(l, running)
	}
	c.fromNetworks(l)
}

// fromNetworks tests whether clients outside the cluster could reach a workload's Pod IPs directly, if they had a route
// to those IPs. The argument l names the workload and the port, and receives the outcomes.
//
// A hostNetwork workload treats all outside clients alike, so no connection is tested for it (see copyOutsideOutcome).
func (c *Dialler) fromNetworks(l *facts.Line) {
	if l.Workload.Pods[0].Network.HostNetwork {
		c.copyOutsideOutcome(l)
		return
	}
	for _, x := range c.outsideClients(slices.Concat(c.scope.networks[l.Workload.Name], c.Expect.NetworksTo(l))) {
		if x.Client != c.Facts.OutsideClient {
			l.Add(x.Client, c.fromNetwork(x, l.To, c.isComputed(l)))
		} else if routed := c.Facts.ClientByID[model.RoutedID]; routed != nil {
			l.Add(routed, c.fromNetwork(x, l.To, true))
		}
	}
}

// copyOutsideOutcome gives specific outside networks the same outcome as an arbitrary host outside the cluster. It is
// meant for targets that treat all outside clients alike. The argument l holds the results for such a target, and
// receives the copies. The networks are those that the user's expectations name as clients of the target.
func (c *Dialler) copyOutsideOutcome(l *facts.Line) {
	for _, x := range c.outsideClients(c.Expect.NetworksTo(l)) {
		if x.Client != c.Facts.OutsideClient {
			l.Add(x.Client, l.Of(c.Facts.OutsideClient))
		}
	}
}

// isComputed reports whether connections to the target that l describes are evaluated from the policies, without
// sending packets. That is true in two cases:
//   - The protocol has no ports.
//   - No container declares the port, so a packet would show nothing more. This case does not apply if the simulated
//     nodes may behave differently from each other (see nodesAreUniform).
func (c *Dialler) isComputed(l *facts.Line) bool {
	return (l.Undeclared && c.nodesAreUniform()) || !slices.Contains(policy.Protocols, l.Dialled.Protocol)
}

// Connect tests the connections from clientPod to serverPod, and adds the results to the outcome o. The argument l
// describes the target, and l.Dialled is the port to test. Connect tests each IP family that both Pods have. If the
// Pods have no family in common, it adds a failure.
func (c *Dialler) Connect(o *facts.Outcome, clientPod, serverPod *model.Pod, l *facts.Line) {
	before := o.Tried
	for _, ip := range serverPod.Addresses {
		switch d := serverPod.At(ip, l.Dialled); {
		case !clientPod.HasFamily(ip):
		case c.isComputed(l):
			c.Compute(o, c.Judge.LinkOf(clientPod, d))
		default:
			a := c.dialPod(sim.Flow{From: c.sourceOf(clientPod)}, clientPod.Address, d)
			a.from = clientPod
			c.Record(o, a)
		}
	}
	if o.Tried == before {
		o.Add(facts.Because(facts.Unreached, "%s and %s have no addresses of the same family",
			clientPod.Of.ID, serverPod.Of.ID), lang.Probe{}, "")
	}
}

// dialPod simulates one connection from the source of flow f to the destination Pod. The argument probeSource names
// that source in the scenario language. If the Pod does not declare the port, a refusal by the Pod counts as success,
// because the network has let the connection through.
func (c *Dialler) dialPod(f sim.Flow, probeSource lang.Address, d model.Destination) attempt {
	to := d.Pod
	f.To = d.Addr
	f.Port = d.Port
	f.Proto = kube.ProtocolNumber(d.Protocol)
	probe := lang.Probe{From: probeSource, To: podTarget(to.Address, f.Port, d.Protocol)}
	probe.Flow.Family = familyOption(f.To, to.Addresses)
	a := attempt{flow: f, to: d, probe: probe}
	if f.Next != nil {
		a.probe.Flow.Next = Ref(f.Next)
	}
	for _, a.Branch = range c.dial(f) {
		if a.Verdict != sim.OK && (a.Verdict != sim.Reject || a.At != d.At() || model.Serves(to, f.Port, d.Protocol)) {
			where := f.From.Name
			if f.From.Node != nil {
				where = f.From.Node.Name()
			}
			a.cause = cmp.Or(c.dropCause(f, a.Branch), c.tracedCause("from "+where+" to "+to.Key, a.probe, a.Branch))
			break
		}
	}
	return a
}

// fromNetwork returns the outcome of connections from the outside client x directly to the given Pod IPs, as if the
// client's network had routes to those IPs. If computeOnly is true, it evaluates the policies without sending packets.
func (c *Dialler) fromNetwork(x outsideClient, to []model.Destination, computeOnly bool) *facts.Outcome {
	o := &facts.Outcome{}
	for _, d := range to {
		switch f, from, ok := x.flow(c, d.Addr); {
		case !ok, d.Pod.Network.Pooled:
		case computeOnly:
			c.Compute(o, judge.Link{From: model.End{StandsFor: x.source(d.Addr)}, To: d})
		default:
			f.Next = c.World.Node(d.Pod.Node)
			a := c.dialPod(f, from, d)
			a.source = x.source(d.Addr)
			c.Record(o, a)
		}
	}
	return o
}
