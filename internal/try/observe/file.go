package observe

import (
	"slices"

	"towtank/agent/tables"
	"towtank/internal/ground/plain"
	"towtank/internal/plugin/seen"
)

// File joins the counts in the answers of nodes. It lists every node of the cluster, also one that has no answer.
func File(o *Objects, answers []Answer, f *Filter) seen.File {
	file := seen.File{Filter: f.String(), APIServer: o.apiServer}
	for _, n := range o.nodes {
		file.Nodes = append(file.Nodes, seen.Node{Name: n.Name, Unread: "it has no agent, or was not asked",
			Addresses: tables.NodeAddresses(n), PodCIDRs: tables.NodePodCIDRs(n)})
	}
	var counts []seen.Count
	for _, a := range answers {
		i := slices.IndexFunc(file.Nodes, func(n seen.Node) bool { return n.Name == a.Node })
		if i < 0 {
			i, file.Nodes = len(file.Nodes), append(file.Nodes, seen.Node{Name: a.Node})
		}
		n, p := &file.Nodes[i], a.Page
		if a.Err != nil {
			n.Unread = plain.Line(a.Err.Error())
			continue
		}
		n.Unread, n.Seconds, n.Lost = "", p.Seconds, p.Lost+p.Forgotten
		if !p.Since.IsZero() {
			n.Since, n.Until = p.Since, p.Now
		}
		counts = append(counts, p.Counts...)
	}
	file.Connections = slices.DeleteFunc(seen.Join(counts, o.Name), func(c seen.Count) bool { return !f.Selects(&c.Edge) })
	file.Workloads = o.workloads(file.Connections)
	return file
}
