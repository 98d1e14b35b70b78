package paths

import (
	"maps"
	"slices"

	"towtank/internal/app/try/facts"
	"towtank/internal/app/try/judge"
	"towtank/internal/app/try/model"
	"towtank/internal/app/try/policy"
)

// absentPod returns the cached example Pod of class a.
func (c *Dialler) absentPod(a *model.AbsentClass) *model.Pod {
	if c.examples[a] == nil {
		c.examples[a] = c.Cluster.ExampleOf(a)
	}
	return c.examples[a]
}

// absentOutcome computes the outcome of links, the connections of class a, from the policies, without sending packets.
func (c *Dialler) absentOutcome(a *model.AbsentClass, links []judge.Link) *facts.Outcome {
	if a.Unbounded {
		return facts.Only(c.Judge.CachedDoubt("ClusterNetworkPolicies tell more than %d kinds of Pods apart, "+
			"and not all were tested",
			model.MaxClasses))
	}
	o := &facts.Outcome{}
	for _, k := range links {
		c.Compute(o, k)
	}
	return o
}

// addAbsentClients adds outcomes to l for clients that are not in the input: the classes of Pods that the ingress rules
// of its workload distinguish, and Pods without labels in the namespaces that a "deny" expectation names.
func (c *Dialler) addAbsentClients(l *facts.Line) {
	add := func(a *model.AbsentClass) *facts.Outcome {
		p := c.absentPod(a)
		var links []judge.Link
		for _, d := range l.To {
			links = append(links, judge.Link{Client: p, From: model.End{Addr: d.Addr, Pod: p}, To: d})
		}
		o := c.absentOutcome(a, links)
		if from := c.absentClient(a); from != nil && l.Of(from) == nil {
			l.Add(from, o)
		}
		return o
	}
	if classes := c.scope.absent.Clients[l.Workload.Name]; len(classes) != 1 || !classes[0].IsAssumed {
		open := map[*model.AbsentClass]bool{}
		for _, a := range classes {
			c.absentClient(a) // expectations may name the class, even if it gets no outcome
			open[a] = open[a.Wider] || add(a).MayPass()
		}
	}
	for _, namespace := range c.Expect.DeniedTo(l, c.Cluster.NamespaceOrder) {
		if a := c.scope.absent.Unlabelled[namespace]; a != nil && l.Workload.HasIngressPolicy() {
			add(a)
		}
	}
}

// absentClient returns the Client for class a, and creates it on first use. It returns nil if an assumed Pod already
// represents the class.
func (c *Dialler) absentClient(a *model.AbsentClass) *model.Client {
	if a.IsAssumed {
		return nil
	}
	w := c.absentPod(a).Of
	if w.Client == nil {
		w.Client = c.Facts.AddClient(&model.Client{Kind: model.FromAbsent, ID: a.ID, Title: a.Title, Workload: w})
	}
	return w.Client
}

// addAbsentServers adds Lines for the classes of absent Pods that egress rules distinguish as targets. Such Pods may
// listen on any port.
func (c *Dialler) addAbsentServers() {
	for _, a := range c.scope.absent.Servers {
		p := c.absentPod(a)
		for _, x := range c.Cluster.ToPods {
			if x.Matches(policy.Endpoint{Pod: p.View}) == policy.Yes {
				p.PeerOf = append(p.PeerOf, x)
			}
		}
		// Many policies allow DNS by these labels alone, and mean the cluster's DNS.
		if a.IsAssumed || maps.Equal(a.Example.Labels, model.DNSLabels) {
			continue
		}
		var ports []policy.PortRange
		for _, r := range c.scope.absent.EgressRules {
			if r.Matches(policy.Endpoint{Pod: p.View}) == policy.Yes {
				ports = append(ports, p.ResolveNamedPorts(r.Ports)...)
			}
		}
		ports = append(ports, c.scope.absent.AnyPorts...)
		ruled := policy.PortsOf(ports...)
		pieces, other := policy.Partition(slices.Concat(ports, c.Expect.PortsTo(p.Of)))
		if other.Protocol != "" {
			c.addAbsentLine(&facts.Line{Workload: p.Of, Dialled: other})
		}
		for _, piece := range pieces {
			c.addAbsentLine(&facts.Line{Workload: p.Of, Port: piece, Dialled: policy.Port(piece.First, piece.Protocol),
				Ruled: ruled.Has(piece.First, piece.Protocol)})
		}
	}
}

// addAbsentLine adds l, whose target is a class of absent Pods, and computes its outcomes. A client that may already
// reach a wider class gets no outcome.
func (c *Dialler) addAbsentLine(l *facts.Line) {
	w := l.Workload
	a := w.Assumed.Class
	l.Kind = facts.ToPods
	l.Target = w.ID
	l.ID = w.Name + " " + l.Port.String()
	l.Undeclared = true
	l.Optional = true
	c.Facts.AddLine(l)
	at := func(a *model.AbsentClass, family int) model.Destination {
		return c.absentPod(a).At(model.DocumentationAddrs[family], l.Dialled) // only the family of the address counts
	}
	reaches := func(from *model.Pod, a *model.AbsentClass) *facts.Outcome {
		var links []judge.Link
		for _, ip := range from.Addresses {
			links = append(links, c.Judge.LinkOf(from, at(a, policy.Family(ip))))
		}
		return c.absentOutcome(a, links)
	}
	spec := dialSpec{dial: func(from *model.Pod) *facts.Outcome {
		for wider := a.Wider; wider != nil; wider = wider.Wider {
			if reaches(from, wider).MayPass() {
				return &facts.Outcome{}
			}
		}
		return reaches(from, a)
	}}
	for class := a; class != nil; class = class.Wider {
		spec.to = append(spec.to, at(class, 0), at(class, 1))
	}
	c.dialFromPods(l, spec)
}
