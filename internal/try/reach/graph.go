package reach

import (
	"cmp"
	"strings"
)

// Map is the connections as a graph, for the page and for diagrams.
type Map struct {
	Nodes []Node `json:"nodes"`
	Edges []Edge `json:"edges"`
	// Compared is set if the map shows what differs from an earlier input, even if nothing does.
	Compared bool `json:"compared,omitempty"`
}

// Node is a workload, or a neighbour of the cluster's workloads.
type Node struct {
	// ID is "NAMESPACE/NAME" for a workload.
	ID        string `json:"id"`
	Name      string `json:"name"`
	Namespace string `json:"namespace,omitempty"`
	// Kind is "workload", "outside", "api-server" or "ingress". Only a workload has a namespace.
	Kind string `json:"kind"`
	// Assumed is set for a workload that is not in the input.
	Assumed bool `json:"assumed,omitempty"`
	// Address names it in a probe, as the client or as the target; "" if no packet can be sent from it or to it.
	Address string `json:"address,omitempty"`
	// Ports are those at which it is dialled, as a probe writes them: "8080/tcp".
	Ports []string `json:"ports,omitempty"`
	// Change is Lost or Gained if only one of two inputs has it.
	Change string `json:"change,omitempty"`
}

// Edge is the connections from one node to another that no policy blocks, or that a change has lost.
type Edge struct {
	// From is the ID of a node. It is "*" for every workload of the input, and "NAMESPACE/*" for those of a namespace.
	From  string   `json:"from"`
	To    string   `json:"to"`
	Ports []string `json:"ports"`
	// Verdict is Reached, Unreached or Unknown. A lost connection may also be Blocked or None.
	Verdict Verdict `json:"verdict"`
	// Change is Lost, Gained or Unsure if two inputs are compared and differ here.
	Change  string   `json:"change,omitempty"`
	Reasons []string `json:"reasons,omitempty"`
	// Probe is one of the connections, in the newer cluster. Its From is always set.
	Probe *Probe `json:"probe,omitempty"`
}

// The kinds of nodes, and the IDs of those that are no workloads.
const (
	workloadNode = "workload"
	ingressID    = "ingress"
)

// mapping is a map while it is drawn.
type mapping struct {
	*cluster
	Map
	has map[string]bool
	// bundles has the arrows of each pair of a target and a change, in the order of keys.
	bundles map[bundleKey][]arrow
	keys    []bundleKey
}

type bundleKey struct {
	to, change string
	// routed is set for the arrows of routes, whose client is the controller.
	routed bool
}

// graph draws some arrows, and the changes that led to them.
func (c *cluster) graph(arrows []arrow, changes []Change) *Map {
	m := &mapping{cluster: c, Map: Map{Nodes: []Node{}, Edges: []Edge{}}, has: map[string]bool{},
		bundles: map[bundleKey][]arrow{}}
	for _, w := range c.workloads {
		if w.rank() == 0 {
			m.workload(w)
		}
	}
	changed := map[bundleKey]map[string]set{}
	var fresh set
	for _, change := range changes {
		what, a := change.What, arrow{line: change.line, label: change.line.label()}
		if what == Broken || what == Address {
			continue
		}
		a.clients[wholly] = change.clients
		if what == Gained && change.newClients {
			fresh = fresh.or(change.clients)
		}
		m.add(a, what, func(key bundleKey, a *arrow) {
			if key.change = ""; changed[key] == nil {
				changed[key] = map[string]set{}
			}
			changed[key][a.label] = changed[key][a.label].or(change.clients)
		})
	}
	for _, a := range arrows {
		m.add(a, "", func(key bundleKey, a *arrow) {
			for w := range a.clients {
				a.clients[w] = a.clients[w].without(changed[key][a.label]).without(fresh)
			}
		})
	}
	for _, key := range m.keys {
		m.edges(key)
	}
	return &m.Map
}

// label names the port of a line, and its network, on an edge.
func (l *line) label() string {
	if l.region != nil && l.region.network.Bits() > 0 {
		return strings.TrimSuffix(l.region.String()+" on "+l.port.Short(), " on ")
	}
	return l.port.Short()
}

func (m *mapping) node(n Node) string {
	if !m.has[n.ID] {
		m.has[n.ID], m.Nodes = true, append(m.Nodes, n)
	}
	return n.ID
}

// workload adds the node of a workload, which may be one that only the earlier input has.
func (m *mapping) workload(w *workload) string {
	if m.has[w.name] {
		return w.name
	}
	n := Node{ID: w.name, Name: w.name[strings.LastIndexByte(w.name, '/')+1:], Kind: workloadNode,
		Assumed: w.assumed != nil}
	if len(w.pods) > 0 {
		n.Namespace = w.pods[0].Namespace
	}
	if len(w.clients) > 0 && m.clientByID[w.name] == w.client {
		n.Address = m.address(w.clients[0]).String()
	} else if w.name == dnsID {
		n.Address = m.address(w.pods[0]).String()
	}
	for _, l := range w.lines {
		if l.dialled.Protocol != "" && !l.undeclared {
			n.Ports = append(n.Ports, l.dialled.String())
		}
	}
	return m.node(n)
}

func (m *mapping) outsideNode() string {
	return m.node(Node{ID: outsideID, Name: "outside", Kind: outsideID, Address: m.t.Outside,
		Ports: []string{"8080/tcp"}})
}

func (m *mapping) apiNode() string {
	return m.node(Node{ID: apiServerID, Name: apiTarget, Kind: apiServerID})
}

// add files an arrow under the nodes that it ends at. The arrow of a Service or a route ends at its workloads.
func (m *mapping) add(a arrow, change string, adjust func(bundleKey, *arrow)) {
	l := a.line
	file := func(to, label string) {
		key, b := bundleKey{to, change, l.kind == toRoute}, a
		b.label = label
		adjust(key, &b)
		if m.bundles[key] == nil {
			m.keys = append(m.keys, key)
		}
		m.bundles[key] = append(m.bundles[key], b)
	}
	switch {
	case a.empty():
	case l.domain != nil:
		file(m.outsideNode(), strings.TrimSuffix(l.target+" on "+a.label, " on "))
	case l.kind == toOutside:
		file(m.outsideNode(), a.label)
	case l.kind == toAPIServer:
		file(m.apiNode(), "")
	case l.kind == toPods:
		file(m.workload(l.workload), a.label)
	case len(l.backends) == 0:
		kind, _, _ := strings.Cut(l.object, " ")
		namespace, name, _ := strings.Cut(l.name, "/")
		file(m.node(Node{ID: l.object, Name: kind + " " + name, Namespace: namespace, Kind: workloadNode}), a.label)
	default:
		for _, b := range l.backends {
			file(m.workload(b.of), b.port.Short())
		}
	}
}

// edges draws the arrows to one node. Clients that get to the same ports in the same way share an edge.
func (m *mapping) edges(key bundleKey) {
	arrows := m.bundles[key]
	for w, verdict := range [ways]Verdict{wholly: Reached, partly: Reached, perhaps: Unknown, failing: Unreached} {
		var all set
		for _, a := range arrows {
			all = all.or(a.clients[w])
		}
		if all.empty() {
			continue
		}
		classes := []set{all}
		for _, a := range arrows {
			classes = refine(classes, a.clients[w])
		}
		for _, class := range classes {
			e := Edge{To: key.to, Ports: []string{}, Verdict: verdict, Change: key.change}
			var l *line
			for _, a := range arrows {
				if a.clients[w].has(class.first()) {
					if l = cmp.Or(l, m.counterpart(a.line)); a.label != "" {
						e.Ports = union(e.Ports, a.label)
					}
				}
			}
			m.fan(e, class, l, key.routed)
		}
	}
}

// counterpart returns the line of this cluster that has the ID of a line, or nil.
func (m *mapping) counterpart(l *line) *line { return m.lineByID()[l.id] }

// fan adds an edge from each client, or from all of a namespace or of the cluster at once.
func (m *mapping) fan(e Edge, clients set, l *line, routed bool) {
	self := m.clientByID[e.To]
	if self != nil && self.workload != nil {
		if clients.has(self.index) && e.Change == "" && e.Verdict == Reached {
			clients = clients.without(setOf(self.index)) // that replicas reach each other goes without saying
		}
	} else {
		self = nil
	}
	add := func(from string, example *client) {
		e, o := e, l.of(example)
		if e.From, e.Probe = from, o.asProbe(); e.Probe != nil && o.anyone && example.workload != nil {
			e.Probe.From = m.address(example.workload.clients[0]).String()
		}
		if e.Change != "" {
			e.Verdict = o.verdict()
		}
		if e.Verdict != Reached || o.verdict() == Blocked {
			e.Reasons = m.explain(o.why(example))
		}
		m.Edges = append(m.Edges, e)
	}
	crowd := m.crowdOf(clients, self)
	if crowd.all {
		add("*", m.clients[clients.and(m.given).first()])
	}
	for _, namespace := range crowd.namespaces {
		add(namespace+"/*", m.clients[clients.and(m.inNamespace[namespace]).first()])
	}
	drawn := map[string]bool{}
	for _, from := range crowd.others {
		var id string
		switch {
		case from.kind == fromAssumed && crowd.all && from.workload.assumed.name != strangerName && e.Change == "":
			continue
		case from.workload != nil:
			id = m.workload(from.workload)
		case from.kind == fromAPIServer:
			id = m.apiNode()
		case routed:
			id = m.node(Node{ID: ingressID, Name: "ingress", Kind: ingressID})
		default:
			id = m.outsideNode()
		}
		if !drawn[id] {
			drawn[id] = true
			add(id, from)
		}
	}
}
