package observe

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"

	"towtank/agent/observe/flowrecord"
)

// These constants limit the size of a Graph, so that a port scan cannot make the web page unusable.
const (
	maxEdges      = 2000
	maxEdgeLabels = 32 // ports of one edge, and likewise its reasons
)

// Graph aggregates observed connections into the vertices and edges that the web page draws; see
// internal/view/page/js/graph.js. It is safe for concurrent use.
type Graph struct {
	mu        sync.Mutex
	output    graphJSON
	hasVertex map[string]bool
	edges     map[edgeKey]*edge
}

// graphJSON is the form in which a Graph is sent to the web page.
type graphJSON struct {
	Nodes []vertex `json:"nodes"`
	Edges []*edge  `json:"edges"`
	// Lost counts the connections that the nodes did not record, or that were left out because of maxEdges.
	Lost   uint64   `json:"lost"`
	Unread []string `json:"unread"`
}

type vertex struct {
	ID        string `json:"id"`
	Name      string `json:"name"`
	Namespace string `json:"namespace,omitempty"`
	Kind      string `json:"kind"`
}

type edgeKey struct {
	From    string `json:"from"`
	To      string `json:"to"`
	Verdict string `json:"verdict"`
}

type edge struct {
	edgeKey
	Ports   []string `json:"ports"`
	Reasons []string `json:"reasons,omitempty"`
	Count   uint64   `json:"count"`
}

// AddRecord adds the single connection r to the graph.
func (g *Graph) AddRecord(r *flowrecord.Record) {
	why := ""
	if r.Policy != "" {
		why = fmt.Sprintf("%s (%s)", r.Policy, r.Direction)
	}
	g.Add(flowrecord.Count{Edge: r.Edge, Count: 1}, why)
}

// Add adds the c.Count connections that c describes to the graph. The graph has one edge for each combination of
// client, server and verdict (such as allowed or denied). If a new edge is needed and the graph already has maxEdges
// edges, Add only adds c.Count to the graph's total of lost connections.
//
// The parameter policy describes the network policy that decided the verdict, and may be empty.
func (g *Graph) Add(c flowrecord.Count, policy string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.edges == nil {
		g.edges = map[edgeKey]*edge{}
		g.hasVertex = map[string]bool{}
	}
	from := vertexOf(c.Client)
	to := vertexOf(c.Server)
	port := c.Port
	if namespace, name, _ := strings.Cut(c.Service, "/"); c.Service == flowrecord.APIService {
		to = vertex{ID: "api-server", Name: "API server", Kind: "api-server"}
	} else if c.Verdict == flowrecord.Rejected && name != "" {
		to = vertex{"Service " + c.Service, "Service " + name, namespace, "workload"}
		port = c.ServicePort
	}
	label := strings.ToLower(c.Protocol)
	if port != 0 {
		label = fmt.Sprintf("%d/%s", port, label)
	}
	if to.Kind == "outside" && c.Server.Address.IsValid() {
		label = cmp.Or(c.Server.Name, c.Server.Address.String()) + " on " + label
	}
	key := edgeKey{from.ID, to.ID, string(c.Verdict)}
	if c.Verdict == flowrecord.Allowed {
		key.Verdict = "reached"
	}
	e := g.edges[key]
	if e == nil && len(g.edges) == maxEdges {
		g.output.Lost += c.Count
		return
	} else if e == nil {
		e = &edge{edgeKey: key}
		g.edges[key] = e
		g.output.Edges = append(g.output.Edges, e)
	}
	for _, v := range []vertex{from, to} {
		if !g.hasVertex[v.ID] {
			g.hasVertex[v.ID] = true
			g.output.Nodes = append(g.output.Nodes, v)
		}
	}
	e.Count += c.Count
	e.Ports = appendLabel(e.Ports, label)
	e.Reasons = appendLabel(e.Reasons, policy)
}

// appendLabel appends text to list, unless text is empty or a duplicate, or list already has maxEdgeLabels entries.
func appendLabel(list []string, text string) []string {
	if text == "" || len(list) == maxEdgeLabels || slices.Contains(list, text) {
		return list
	}
	return append(list, text)
}

// vertexOf returns the vertex for a client or server. A Pod maps to its workload. All nodes share one vertex, and all
// other addresses share another.
func vertexOf(e flowrecord.End) vertex {
	switch name := cmp.Or(e.Workload, e.Pod); {
	case e.IsPod():
		return vertex{e.Namespace + "/" + name, name, e.Namespace, "workload"}
	case e.IsNode():
		return vertex{ID: "nodes", Name: "nodes", Kind: "nodes"}
	}
	return vertex{ID: "outside", Name: "outside", Kind: "outside"}
}

// AddNodeStatus records in the graph whether the node a.Node could be read. It also adds a.Lost, the number of that
// node's connection records that were missed, to the graph's total of lost connections.
func (g *Graph) AddNodeStatus(a Answer) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.output.Lost += a.Lost
	g.output.Unread = slices.DeleteFunc(g.output.Unread, func(node string) bool { return node == a.Node })
	if a.Err != nil {
		g.output.Unread = append(g.output.Unread, a.Node)
	}
}

// JSON returns the current graph in the JSON form that the web page reads.
func (g *Graph) JSON() []byte {
	g.mu.Lock()
	defer g.mu.Unlock()
	data, _ := json.Marshal(g.output) // it is plain data
	return data
}
