package reach

import (
	"cmp"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/internal/try/policy"
)

func (w *workload) isAbsent() bool { return w != nil && w.assumed != nil && w.assumed.class != nil }

// absentPod returns the example of a class, with the policies that select it. It is not among the Pods of the cluster.
func (c *cluster) absentPod(a *absentClass) *pod {
	if w := c.absent[a]; w != nil {
		return w.pods[0]
	}
	view := a.example
	if has := c.namespaces[view.Namespace]; has != nil && a.selector == nil {
		view.NamespaceLabels = has
	}
	c.addForeign(&view)
	for _, p := range c.index.all {
		if p.Subject.Matches(&view) {
			view.Add(p)
		}
	}
	w := &workload{id: a.title, name: a.id, assumed: &neighbour{namespace: view.Namespace, labels: view.Labels,
		title: a.title, class: a}}
	object := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: view.Namespace, Labels: view.Labels}}
	w.pods = []*pod{{Pod: object, index: len(c.everyPod) + 1, name: a.id, of: w, view: &view, weight: 1}}
	c.absent[a] = w
	return w.pods[0]
}

// absentOutcome returns what the sets make of some links.
func (c *cluster) absentOutcome(a *absentClass, links []link) *outcome {
	if a.unbounded {
		return only(c.once("ClusterNetworkPolicies tell more than %d kinds of Pods apart, and not all were tested",
			maxClasses))
	}
	o := &outcome{}
	for _, k := range links {
		c.compute(o, k)
	}
	return o
}

// mayPass reports whether some connection of an outcome may get through.
func (o *outcome) mayPass() bool { return o.level() >= someWays || o.doubtful() }

// fromAbsent adds to a line the facts of the classes that its workload's rules tell apart.
func (c *cluster) fromAbsent(l *line, to []destination) {
	classes := c.asked.absentClients[l.workload.name]
	if len(classes) == 1 && classes[0].isAssumed {
		return
	}
	open := map[*absentClass]bool{}
	for _, a := range classes {
		from := c.absentClient(a)
		if open[a] = open[a.wider]; open[a] {
			continue
		}
		p := c.absentPod(a)
		var links []link
		for _, d := range to {
			links = append(links, link{client: p, from: end{addr: d.addr, pod: p}, to: d})
		}
		o := c.absentOutcome(a, links)
		if open[a] = o.mayPass(); from != nil {
			l.add(from, o)
		}
	}
}

// absentClient returns the client of a class, or nil if an assumed Pod stands for it.
func (c *cluster) absentClient(a *absentClass) *client {
	if a.isAssumed {
		return nil
	}
	w := c.absentPod(a).of
	if w.client == nil {
		w.client = c.addClient(&client{kind: fromAbsent, id: a.id, title: a.title, workload: w})
		c.ofAbsent.add(w.client.index)
	}
	return w.client
}

// toAbsent adds the lines of the classes that egress rules tell apart. Their Pods may listen on any port.
func (c *cluster) toAbsent() {
	for _, a := range c.asked.absentServers {
		p := c.absentPod(a)
		for _, x := range c.index.toPods {
			if x.Matches(policy.Endpoint{Pod: p.view}) == policy.Yes {
				p.entries = append(p.entries, x)
			}
		}
		// Many policies allow DNS by these labels alone, and mean the cluster's DNS.
		if a.isAssumed || maps.Equal(a.example.Labels, dnsLabels) {
			continue
		}
		var ports []policy.PortRange
		for _, r := range c.asked.exits {
			if r.Matches(policy.Endpoint{Pod: p.view}) == policy.Yes {
				ports = append(ports, p.declare(r.Ports)...)
			}
		}
		ruled := policy.PortsOf(ports...)
		pieces, other := policy.Partition(slices.Concat(ports, c.asked.anyPorts, c.Expect.portsTo(p.of)))
		if other.Protocol != "" {
			c.absentLine(&line{workload: p.of, dialled: other})
		}
		for _, piece := range pieces {
			c.absentLine(&line{workload: p.of, port: piece, dialled: policy.Port(piece.First, piece.Protocol),
				ruled: ruled.Has(piece.First, piece.Protocol)})
		}
	}
}

// declare gives an absent Pod a number for each port that a rule has by name, and returns all ports as numbers.
func (p *pod) declare(ports []policy.PortRange) (out []policy.PortRange) {
	for _, port := range ports {
		if port.Name != "" {
			i := slices.IndexFunc(p.view.Ports, func(has policy.PortRange) bool { return has.Name == port.Name })
			if i < 0 {
				i = len(p.view.Ports)
				has := policy.Port(uint16(firstNamedPort+i), cmp.Or(port.Protocol, corev1.ProtocolTCP))
				has.Name = port.Name
				p.view.Ports = append(p.view.Ports, has)
			}
			port = policy.Port(p.view.Ports[i].First, p.view.Ports[i].Protocol)
		}
		out = append(out, port)
	}
	return out
}

// absentLine has no fact about a client that may also reach the wider class.
func (c *cluster) absentLine(l *line) {
	w := l.workload
	a := w.assumed.class
	l.kind, l.target, l.id = toPods, w.id, w.name+" "+l.port.String()
	l.undeclared, l.optional = true, true
	c.lines, w.lines = append(c.lines, l), append(w.lines, l)
	at := func(a *absentClass, family int) destination {
		return c.absentPod(a).at(farAway[family], l.dialled) // only the family of the address counts
	}
	reaches := func(from *pod, a *absentClass) *outcome {
		var links []link
		for _, ip := range from.addresses {
			links = append(links, c.linkOf(from, at(a, policy.Family(ip))))
		}
		return c.absentOutcome(a, links)
	}
	q := dialling{dial: func(from *pod) *outcome {
		for wider := a.wider; wider != nil; wider = wider.wider {
			if reaches(from, wider).mayPass() {
				return &outcome{}
			}
		}
		return reaches(from, a)
	}}
	for class := a; class != nil; class = class.wider {
		q.to = append(q.to, at(class, 0), at(class, 1))
	}
	c.fromInside(l, q)
}

// isElsewhere reports whether a client is a class of absent Pods in no namespace of the input. The views leave out the
// other classes, because they name the workloads of those namespaces.
func (c *client) isElsewhere() bool {
	return c.kind == fromAbsent && c.workload.assumed.class.selector != nil
}
