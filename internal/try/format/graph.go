package format

import (
	"cmp"
	"strings"

	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/internal/try/gate"
	"towtank/internal/try/model"
	"towtank/lib/lists"
)

// Map shows the connections as a graph, for the web page and for diagrams.
type Map struct {
	Nodes []Node `json:"nodes"`
	Edges []Edge `json:"edges"`
	// Compared is set if the map comes from a comparison with an earlier input, even if nothing differs.
	Compared bool `json:"compared,omitempty"`
}

// Node is a vertex of a Map. It is a workload, the outside, the API server, an ingress controller, or a Service or
// route without backends.
type Node struct {
	// ID is "NAMESPACE/NAME" for a workload.
	ID        string `json:"id"`
	Name      string `json:"name"`
	Namespace string `json:"namespace,omitempty"`
	// Kind is "workload", "outside", "api-server" or "ingress". Only a workload has a namespace.
	Kind string `json:"kind"`
	// Assumed is set for a workload that is not in the input.
	Assumed bool `json:"assumed,omitempty"`
	// Anyone is set for the assumed Pod that has no labels, and is in a namespace without labels.
	Anyone bool `json:"anyone,omitempty"`
	// Address is the node's address in a probe step, as client or target. It is "" if no packet can be sent from or to
	// the node.
	Address string `json:"address,omitempty"`
	// Ports lists the ports that were tested, in the syntax of a probe step: "8080/tcp".
	Ports []string `json:"ports,omitempty"`
	// Change is Lost or Gained if only one of two compared inputs has this node.
	Change string `json:"change,omitempty"`
}

// Edge is an edge of a Map. It represents the connections from one Node to another that no policy blocks. In a
// comparison of two clusters, it may also represent connections that were lost.
type Edge struct {
	// From is the ID of a node. It is "*" for every workload of the input, and "NAMESPACE/*" for those of a namespace.
	From  string   `json:"from"`
	To    string   `json:"to"`
	Ports []string `json:"ports"`
	// Verdict is Reached, Unreached or Unknown. A lost connection may also be Blocked or None.
	Verdict facts.Verdict `json:"verdict"`
	// Change is Lost, Gained or Unsure if two inputs are compared and differ here.
	Change  string   `json:"change,omitempty"`
	Reasons []string `json:"reasons,omitempty"`
	// Probe is an example of these connections, in the newer cluster. Its From is always set.
	Probe *Probe `json:"probe,omitempty"`
}

// These constants are values of Node.Kind. ingressID is also the Node.ID of the ingress controller.
const (
	workloadNode = "workload"
	ingressID    = "ingress"
)

// mapBuilder holds the state for building a Map.
type mapBuilder struct {
	*view
	Map
	hasNode map[string]bool
	// arrowsByKey groups the arrows by target node and kind of change. keys lists its keys in insertion order.
	arrowsByKey map[arrowKey][]arrow
	keys        []arrowKey
}

type arrowKey struct {
	to, change string
	// routed is set for the arrows of routes, whose client is the controller.
	routed bool
}

// graph builds the Map, which shows the connections as a graph. Each entry of the parameter "arrows" is a target with
// its clients. The parameter "changes" lists the differences from an older cluster, and is nil if there is no
// comparison. Connections that are lost, gained or now unknown get separate edges.
func (c *view) graph(arrows []arrow, changes []gate.Change) *Map {
	m := &mapBuilder{view: c, Map: Map{Nodes: []Node{}, Edges: []Edge{}}, hasNode: map[string]bool{},
		arrowsByKey: map[arrowKey][]arrow{}}
	for _, w := range c.Workloads {
		if w.Rank() == 0 {
			m.addWorkload(w)
		}
	}
	changed := map[arrowKey]map[string]bitset.Set{}
	var newClients bitset.Set
	for _, change := range changes {
		what, a := change.What, arrow{line: change.Line, label: labelOf(change.Line)}
		if what == gate.Broken || what == gate.Address || what == gate.Rerouted {
			continue
		}
		a.clients[fullyReached] = change.Clients
		if what == gate.Gained && change.NewClients {
			newClients = newClients.Or(change.Clients)
		}
		m.addArrow(a, what, func(key arrowKey, a *arrow) {
			key.change = ""
			if changed[key] == nil {
				changed[key] = map[string]bitset.Set{}
			}
			changed[key][a.label] = changed[key][a.label].Or(change.Clients)
		})
	}
	for _, a := range arrows {
		m.addArrow(a, "", func(key arrowKey, a *arrow) {
			for w := range a.clients {
				a.clients[w] = a.clients[w].Without(changed[key][a.label]).Without(newClients)
			}
		})
	}
	for _, key := range m.keys {
		m.addEdges(key)
	}
	return &m.Map
}

// labelOf returns the label for an edge to the target port l. The label is the port, or a text such as "10.0.0.0/8 on
// 443" if the target is an outside network.
func labelOf(l *facts.Line) string {
	if l.Region != nil && l.Region.Network.Bits() > 0 {
		return strings.TrimSuffix(l.Region.String()+" on "+l.Port.Short(), " on ")
	}
	return l.Port.Short()
}

func (m *mapBuilder) addNode(n Node) string {
	if !m.hasNode[n.ID] {
		m.hasNode[n.ID], m.Nodes = true, append(m.Nodes, n)
	}
	return n.ID
}

// addWorkload adds a Node for the workload w to the map, unless the map already has one, and returns the Node's ID. The
// workload may belong to the older of two compared clusters.
func (m *mapBuilder) addWorkload(w *model.Workload) string {
	if m.hasNode[w.Name] {
		return w.Name
	}
	n := Node{ID: w.Name, Name: w.Name[strings.LastIndexByte(w.Name, '/')+1:], Kind: workloadNode,
		Assumed: w.Assumed != nil, Anyone: w.IsOtherNamespacePod()}
	if len(w.Pods) > 0 {
		n.Namespace = w.Pods[0].Namespace
	}
	if len(w.Clients) > 0 && m.ClientByID[w.Name] == w.Client {
		n.Address = w.Clients[0].Address.String()
	} else if w.Name == model.DNSID {
		n.Address = w.Pods[0].Address.String()
	}
	for _, l := range m.LinesOf[w] {
		if l.Dialled.Protocol != "" && !l.Undeclared {
			n.Ports = append(n.Ports, l.Dialled.String())
		}
	}
	return m.addNode(n)
}

func (m *mapBuilder) outsideNode() string {
	return m.addNode(Node{ID: model.OutsideID, Name: "outside", Kind: model.OutsideID, Address: m.OutsideName,
		Ports: []string{"8080/tcp"}})
}

func (m *mapBuilder) apiNode() string {
	return m.addNode(Node{ID: model.APIServerID, Name: facts.APITarget, Kind: model.APIServerID})
}

// addArrow adds the target of a (a target with its clients) to the graph as a Node. It stores a copy of a in
// m.arrowsByKey, from which addEdges later draws the edges. If the target is a Service or a route with backends, each
// backend workload gets a Node and a copy instead. addArrow does nothing if a has no clients.
//
// The parameter "change" tells how these connections differ from an older cluster, such as gate.Lost, or is "". The
// function "adjust" may modify each copy before it is stored.
func (m *mapBuilder) addArrow(a arrow, change string, adjust func(arrowKey, *arrow)) {
	l := a.line
	file := func(to, label string) {
		key := arrowKey{to, change, l.Kind == facts.ToRoute}
		b := a
		b.label = label
		adjust(key, &b)
		if m.arrowsByKey[key] == nil {
			m.keys = append(m.keys, key)
		}
		m.arrowsByKey[key] = append(m.arrowsByKey[key], b)
	}
	switch {
	case a.empty():
	case l.Domain != nil:
		file(m.outsideNode(), strings.TrimSuffix(l.Target+" on "+a.label, " on "))
	case l.Kind == facts.ToOutside:
		file(m.outsideNode(), a.label)
	case l.Kind == facts.ToAPIServer:
		file(m.apiNode(), "")
	case l.Kind == facts.ToPods:
		file(m.addWorkload(l.Workload), a.label)
	case len(l.Backends) == 0:
		kind, _, _ := strings.Cut(l.Object, " ")
		namespace, name, _ := strings.Cut(l.Name, "/")
		file(m.addNode(Node{ID: l.Object, Name: kind + " " + name, Namespace: namespace, Kind: workloadNode}), a.label)
	default:
		for _, b := range l.Backends {
			file(m.addWorkload(b.Of), b.Port.Short())
		}
	}
}

// addEdges adds the edges that lead to the Node key.to of the graph. Their clients and ports come from
// m.arrowsByKey[key]. Clients that have the same result on the same ports are added together, so that they can share an
// edge.
func (m *mapBuilder) addEdges(key arrowKey) {
	arrows := m.arrowsByKey[key]
	verdicts := [numReachabilities]facts.Verdict{
		fullyReached:  facts.Reached,
		partlyReached: facts.Reached,
		maybeReached:  facts.Unknown,
		notReached:    facts.Unreached,
	}
	for w, verdict := range verdicts {
		var all bitset.Set
		for _, a := range arrows {
			all = all.Or(a.clients[w])
		}
		if all.Empty() {
			continue
		}
		classes := []bitset.Set{all}
		for _, a := range arrows {
			classes = bitset.Refine(classes, a.clients[w])
		}
		for _, class := range classes {
			e := Edge{To: key.to, Ports: []string{}, Verdict: verdict, Change: key.change}
			var l *facts.Line
			for _, a := range arrows {
				if a.clients[w].Has(class.First()) {
					l = cmp.Or(l, m.currentLine(a.line))
					if a.label != "" {
						e.Ports = lists.Union(e.Ports, a.label)
					}
				}
			}
			m.addClientEdges(e, class, l, key.routed)
		}
	}
}

// currentLine returns the newer cluster's results for the target port l, which may come from either compared cluster.
// It returns nil if the newer cluster has no such port.
func (m *mapBuilder) currentLine(l *facts.Line) *facts.Line { return m.ByID[l.ID] }

// addClientEdges adds an edge to the graph from each of the given clients, using e as the template. If the clients
// include all workloads of a namespace or of the cluster, these workloads share one edge.
//
// l has the results for the target port, from which each edge gets its example connection and its reasons. isRoute is
// true if the target is an Ingress or a Gateway API route. Clients outside the cluster are then drawn as the ingress
// controller.
func (m *mapBuilder) addClientEdges(e Edge, clients bitset.Set, l *facts.Line, isRoute bool) {
	self := m.ClientByID[e.To]
	if self != nil && self.Workload != nil {
		if clients.Has(self.Index) && e.Change == "" && e.Verdict == facts.Reached {
			clients = clients.Without(bitset.Of(self.Index)) // omit the edge between a workload's own replicas
		}
	} else {
		self = nil
	}
	add := func(from string, example *model.Client) {
		e, o := e, l.Of(example)
		e.From, e.Probe = from, probeOf(o)
		if e.Probe != nil && o.Anyone && example.Workload != nil {
			e.Probe.From = example.Workload.Clients[0].Address.String()
		}
		if e.Change != "" {
			e.Verdict = o.Verdict()
		}
		if e.Verdict != facts.Reached || o.Verdict() == facts.Blocked {
			e.Reasons = facts.Explain(o.Why(example))
		}
		m.Edges = append(m.Edges, e)
	}
	group := m.GroupOf(clients, self)
	if group.All {
		add("*", m.Clients[clients.And(m.Given).First()])
	}
	for _, namespace := range group.Namespaces {
		add(namespace+"/*", m.Clients[clients.And(m.InNamespace[namespace]).First()])
	}
	drawn := map[string]bool{}
	for _, from := range group.Others {
		var id string
		switch {
		case from.Kind == model.FromAssumed && group.All && !from.Workload.IsOtherNamespacePod() && e.Change == "":
			continue
		case from.Workload != nil:
			id = m.addWorkload(from.Workload)
		case from.Kind == model.FromAPIServer:
			id = m.apiNode()
		case isRoute:
			id = m.addNode(Node{ID: ingressID, Name: "ingress", Kind: ingressID})
		default:
			id = m.outsideNode()
		}
		if !drawn[id] {
			drawn[id] = true
			add(id, from)
		}
	}
}

// markNodes marks the workloads on the map that only one of two compared clusters has. It sets Node.Change to Gained
// for a new workload, and to Lost for a removed one.
func (m *Map) markNodes(before, after *facts.Facts) {
	idsOf := func(f *facts.Facts) map[string]bool {
		ids := map[string]bool{}
		for _, w := range f.Workloads {
			ids[w.Name] = !w.IsIdle()
		}
		for _, l := range f.Lines {
			ids[l.Object] = true
		}
		return ids
	}
	was := idsOf(before)
	is := idsOf(after)
	for i := range m.Nodes {
		switch n := &m.Nodes[i]; {
		case n.Kind != workloadNode || was[n.ID] == is[n.ID]:
		case is[n.ID]:
			n.Change = gate.Gained
		default:
			n.Change = gate.Lost
		}
	}
}
