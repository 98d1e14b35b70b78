package paths

import (
	"maps"
	"slices"

	"towtank/internal/try/facts"
	"towtank/internal/try/judge"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
)

// absentPod returns the Pod that represents the given class of Pods which the input manifests do not contain. The
// result is cached.
func (c *Dialler) absentPod(a *model.AbsentClass) *model.Pod {
	if c.examples[a] == nil {
		c.examples[a] = c.Cluster.ExampleOf(a)
	}
	return c.examples[a]
}

// absentOutcome returns the combined policy verdict for the connections in links, without sending packets. One end of
// each connection is a Pod of class a, a set of Pods that the input manifests do not contain.
//
// If class a is the placeholder for all classes beyond the limit model.MaxClasses, nothing is evaluated and the verdict
// is Unknown.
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

// addAbsentClients computes whether Pods that the input manifests do not contain could reach one port of a workload.
// The argument l names the workload and the port, and receives the outcomes.
//
// Such Pods are grouped into classes by the workload's ingress rules, and each class is one client. If the workload has
// an ingress policy, a Pod without labels is also tested for each namespace from which the user expects connections to
// be denied.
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

// absentClient returns the Client that represents class a, a set of Pods that the input manifests do not contain. It
// creates the Client on first use. It returns nil if the simulation already runs a Pod that represents the class.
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

// addAbsentServers computes which clients could reach Pods that the input manifests do not contain, and adds the
// results to c.Facts. Such Pods are grouped into classes by the egress rules, and each class is one target. All ports
// are tested, because such Pods may listen on any port.
//
// A class is skipped if the simulation already runs a Pod for it, or if it has exactly the labels of the cluster's DNS.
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

// addAbsentLine computes which clients could reach one port of a class of Pods that the input manifests do not contain.
// The argument l names the class and the port. addAbsentLine stores the outcomes in l, and adds l to c.Facts.
//
// A client gets no outcome if it may already reach a wider class that includes this class.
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
