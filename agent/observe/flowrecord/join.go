package flowrecord

import (
	"cmp"
	"net/netip"
	"slices"
	"time"
)

// Namer is a function that looks up which Pod or node had an IP address at a given time. If that is unknown, the
// returned End names neither a Pod nor a node.
type Namer func(address netip.Addr, at time.Time) End

// maxClockSkew is the tolerated difference between the clocks of two nodes.
const maxClockSkew = time.Minute

// overlap reports whether the time ranges (First to Last) of two connection counts overlap, or are at most maxClockSkew
// apart.
func overlap(a, b *Count) bool {
	return a.First.Sub(b.Last) <= maxClockSkew && b.First.Sub(a.Last) <= maxClockSkew
}

// Join merges the connection counts of all nodes into one count for each client workload, server workload, port,
// Service and verdict. The result is sorted.
//
// A connection between two nodes is counted on both. The server's node determines the verdict and identifies the
// server, while the client's node identifies the client and the Service. If no node has identified the Pod or node
// behind an address, Join looks the address up with namer, which may be nil.
func Join(counts []Count, namer Namer) []Count {
	type pair struct {
		client, server netip.Addr
		protocol       string
		port           uint16
	}
	atServer := map[pair][]*Count{}
	var fromServers, others []*Count
	pairOf := func(c *Count) pair { return pair{c.Client.Address, c.Server.Address, c.Protocol, c.Port} }
	for i := range counts {
		c := &counts[i]
		if c.Server.IsPod() && c.Server.Node == c.Node && c.Client.Node != c.Node {
			atServer[pairOf(c)] = append(atServer[pairOf(c)], c)
			fromServers = append(fromServers, c)
		} else {
			others = append(others, c)
		}
	}
	sum := totals{namer: namer, index: map[Count]int{}}
	halves := map[*Count][]*Count{}
	for _, c := range others {
		matched := false
		for _, s := range atServer[pairOf(c)] {
			if c.Verdict.Delivered() && c.Node != s.Node && overlap(c, s) {
				halves[s] = append(halves[s], c)
				matched = true
			}
		}
		if !matched {
			sum.add(*c)
		}
	}
	for _, s := range fromServers {
		if len(halves[s]) == 0 {
			sum.add(*s)
		}
		for _, c := range halves[s] {
			sum.add(mergeCounts(c, s, len(halves[s]) == 1))
		}
	}
	slices.SortFunc(sum.list, compare)
	return sum.list
}

// mergeCounts combines two counts of the same connections into one. The parameter client is the count from the client's
// node, and the parameter server is the count from the server's node.
//
// isSoleClient is true if the server's count matches no other client's count. The result then has the server's number
// of connections. Otherwise this client's share is unknown, and the result has the smaller of the two numbers.
func mergeCounts(client, server *Count, isSoleClient bool) Count {
	both := *server
	if client.Client.Node != "" || client.Client.IsPod() {
		both.Client = client.Client
	}
	if client.Service != "" {
		both.Service = client.Service
		both.ServicePort = client.ServicePort
		both.Entry = client.Entry
	}
	if client.Verdict == Audited && server.Verdict == Allowed {
		both.Verdict = Audited
	}
	if !isSoleClient {
		both.Count = min(client.Count, server.Count)
	}
	return both
}

// totals adds up connection counts, treating all Pods of a workload as one client or server.
type totals struct {
	namer Namer
	list  []Count
	index map[Count]int // positions in list, keyed by a Count with only Edge and Local set
}

func (t *totals) add(c Count) {
	key := Count{Edge: c.Edge}
	key.Client, key.Server = t.resolveEnd(c.Client, c.First), t.resolveEnd(c.Server, c.First)
	// Do not use the namer's result for the client here. Only the agent can distinguish its own node from a client that
	// kube-proxy has masqueraded.
	fromOwnNode := c.Client.IsNode() && key.Server.IsPod() && c.Client.Node == key.Server.Node
	key.Local = c.Local || fromOwnNode
	key.Client, key.Server = key.Client.workload(), key.Server.workload()
	i, known := t.index[key]
	if !known {
		i = len(t.list)
		t.index[key] = i
		t.list = append(t.list, key)
	}
	t.list[i].Add(c.Count, c.First, c.Last)
}

// resolveEnd identifies a client or server e of which only the IP address is known. It returns the Pod or node that had
// the address at the given time, according to t.namer. If e is already identified, or nothing is found, it returns e
// unchanged.
func (t *totals) resolveEnd(e End, at time.Time) End {
	if e.IsPod() || e.IsNode() || !e.Address.IsValid() || t.namer == nil {
		return e
	}
	found := t.namer(e.Address, at)
	if !found.IsPod() && !found.IsNode() {
		return e
	}
	found.Address = e.Address
	return found
}

// workload returns the client or server e without its Pod name, address and node, so that all Pods of a workload
// compare equal. If e is not a Pod, it is returned unchanged.
func (e End) workload() End {
	switch {
	case !e.IsPod():
		return e
	case e.Workload == "":
		return End{Namespace: e.Namespace, Kind: "Pod", Workload: e.Pod}
	}
	return End{Namespace: e.Namespace, Kind: e.Kind, Workload: e.Workload}
}

func compare(a, b Count) int {
	ends := func(a, b End) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Workload, b.Workload),
			cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Node, b.Node), a.Address.Compare(b.Address),
			cmp.Compare(a.Name, b.Name))
	}
	remote := func(c Count) int {
		if c.Local {
			return 0
		}
		return 1
	}
	return cmp.Or(ends(a.Client, b.Client), ends(a.Server, b.Server), cmp.Compare(a.Protocol, b.Protocol),
		cmp.Compare(a.Port, b.Port), cmp.Compare(a.Service, b.Service), cmp.Compare(a.ServicePort, b.ServicePort),
		cmp.Compare(a.Verdict, b.Verdict), a.Entry.Compare(b.Entry), remote(a)-remote(b))
}
