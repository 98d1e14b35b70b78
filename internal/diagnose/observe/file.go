package observe

import (
	"slices"
	"time"

	"towtank/agent/observe/flowrecord"
	"towtank/agent/state"
	"towtank/lib/escape"
)

// File returns one flowrecord.File with the connection counts from all the nodes' answers. It keeps only the
// connections that match the filter f. The cluster's API objects o supply the nodes, the workloads, and names for IP
// addresses. The file lists every node of the cluster, and gives the reason for each node that was not read.
func File(o *Objects, answers []Answer, f *Filter) flowrecord.File {
	file := flowrecord.File{Filter: f.String(), APIServer: o.apiServer}
	for _, n := range o.nodes {
		file.Nodes = append(file.Nodes, flowrecord.Node{Name: n.Name, Unread: "it has no agent, or was not asked",
			Addresses: state.NodeOf(n).Addresses, PodCIDRs: state.NodeOf(n).PodCIDRs})
	}
	var counts []flowrecord.Count
	for _, a := range answers {
		i := slices.IndexFunc(file.Nodes, func(n flowrecord.Node) bool { return n.Name == a.Node })
		if i < 0 {
			i = len(file.Nodes)
			file.Nodes = append(file.Nodes, flowrecord.Node{Name: a.Node})
		}
		n := &file.Nodes[i]
		p := a.Page
		if a.Err != nil {
			n.Unread = escape.Line(a.Err.Error())
			continue
		}
		n.Unread = ""
		n.Seconds = p.Seconds
		n.Lost = p.Lost + p.Forgotten
		if !p.Since.IsZero() {
			n.Since = p.Since
			n.Until = p.Now
		}
		counts = append(counts, p.Counts...)
	}
	unwanted := func(c flowrecord.Count) bool { return !f.Selects(&c.Edge) }
	file.Connections = slices.DeleteFunc(flowrecord.Join(counts, o.Name), unwanted)
	file.Workloads = o.workloads(file.Connections)
	return file
}

// During returns the connections that each node counted during one period, whose duration is the parameter length. The
// parameters atStart and atEnd are the nodes' answers at the start and at the end of the period.
//
// During subtracts the counters in atStart from those in atEnd. It keeps a counter from atEnd unchanged if the counter
// may have been reset, as after a restart of the agent. If an agent restarted or paused recording during the period,
// Page.Seconds in its result is less than the length of the period.
func During(atStart, atEnd []Answer, length time.Duration) []Answer {
	atEnd = slices.Clone(atEnd)
	for i, a := range atEnd {
		if a.Err != nil {
			continue
		}
		p := *a.Page
		p.Since = p.Now.Add(-length)
		atEnd[i].Page = &p
		j := slices.IndexFunc(atStart, func(f Answer) bool {
			return f.Node == a.Node && f.Err == nil && f.Page.Started.Equal(p.Started)
		})
		if j < 0 {
			continue
		}
		before := atStart[j].Page
		counted := map[flowrecord.Edge]uint64{}
		p.Seconds -= before.Seconds
		p.Lost -= before.Lost
		p.Forgotten -= before.Forgotten
		for _, c := range before.Counts {
			counted[c.Edge] = c.Count
		}
		p.Counts = nil
		for _, c := range a.Page.Counts {
			if p.Forgotten == 0 { // otherwise the count may have restarted from zero
				c.Count -= counted[c.Edge]
			}
			if c.Count > 0 {
				p.Counts = append(p.Counts, c)
			}
		}
	}
	return atEnd
}
