package format

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
)

// Connection lists the clients that policies allow to reach one port of a target.
type Connection struct {
	// To names the target, as in "shop/cart:7070", "Service shop/web:80" or "outside:443".
	To string `json:"to"`
	// Services lists the Services that lead to the target under another name or port.
	Services []string `json:"services,omitempty"`
	// From lists the clients whose connections all succeed. For the clients in Partly only some succeed, and for those
	// in Unknown the result is not known.
	From    []string `json:"from"`
	Partly  []string `json:"partly,omitempty"`
	Unknown []string `json:"unknown,omitempty"`

	outside bool
	// open is set for a target in the cluster that every workload can reach, and that no outside client reaches.
	open bool
}

// String formats the target and its clients, as in "cart:7070 ← checkout, frontend".
func (c Connection) String() string {
	parts := []string{strings.Join(c.From, ", ")}
	if len(c.Partly) > 0 {
		parts = append(parts, "in part: "+strings.Join(c.Partly, ", "))
	}
	if len(c.Unknown) > 0 {
		parts = append(parts, "not known: "+strings.Join(c.Unknown, ", "))
	}
	text := c.To
	if len(c.Services) > 0 {
		text += " (Service " + strings.Join(c.Services, ", ") + ")"
	}
	return text + " ← " + cmp.Or(strings.TrimPrefix(strings.Join(parts, "; "), "; "), "nobody")
}

// maxOpenLines limits the output of allowedLines. If more than this number of targets are open to every workload, they
// share one line of text.
const maxOpenLines = 20

// allowedLines returns a line of text for each connection. If more than maxOpenLines targets are open to every
// workload, these targets share one line, so that they do not hide the restricted targets.
func allowedLines(all []Connection) (lines []string) {
	var open []string
	for _, c := range all {
		if c.open {
			open = append(open, c.To)
		}
	}
	for _, c := range all {
		if !c.open || len(open) <= maxOpenLines {
			lines = append(lines, c.String())
		}
	}
	if len(open) > maxOpenLines {
		lines = append(lines, fmt.Sprintf("%d ports ← every workload: %s; --json lists them", len(open),
			lists.Summarize(open)))
	}
	return lines
}

// isOpen reports whether the target of the given arrow is open to all workloads, and only inside the cluster. The
// target must have no ingress policy, must be fully reached by all other tested workloads, and must not be exposed to
// outside clients.
func (c *view) isOpen(a arrow) bool {
	others := c.Given
	if self := a.line.Self(); self != nil {
		others = others.Without(bitset.Of(self.Index))
	}
	reachedByAll := a.clients[fullyReached].Contains(others) &&
		a.clients[partlyReached].Empty() && a.clients[maybeReached].Empty()
	return reachedByAll && a.line.Of(c.OutsideClient) == nil && !a.line.Workload.HasIngressPolicy()
}

// reachability classifies how well a client reaches a target: fully, partly, possibly, or not at all.
type reachability int

const (
	fullyReached reachability = iota
	partlyReached
	maybeReached
	notReached
	numReachabilities
)

// reachabilityOf returns whether the connections with the outcome o reach their target fully, partly, possibly or not
// at all. The boolean result tells whether the output should list the client for that target. It is false if policies
// block all the connections, or if none was tested.
func reachabilityOf(o *facts.Outcome) (reachability, bool) {
	switch verdict := o.Verdict(); verdict {
	case facts.Unreached:
		return notReached, true
	case facts.Unknown:
		return maybeReached, true
	case facts.Blocked:
		return partlyReached, o.Passed
	default:
		return fullyReached, verdict == facts.Reached
	}
}

// arrow holds the clients of one target, grouped by how well they reach it. The target is a port in the cluster, or a
// set of outside addresses and ports. Table.Connections and Table.Map are both built from arrows.
type arrow struct {
	line *facts.Line
	// label names the port, and the network if the target is outside.
	label   string
	clients [numReachabilities]bitset.Set
}

func arrowOf(l *facts.Line, label string) arrow {
	a := arrow{line: l, label: label}
	for _, g := range l.Groups {
		if w, ok := reachabilityOf(g.Outcome); ok {
			a.clients[w] = a.clients[w].Or(g.Clients)
		}
	}
	return a
}

func (a *arrow) keepClients(clients bitset.Set) {
	for w := range a.clients {
		a.clients[w] = a.clients[w].And(clients)
	}
}

func (a *arrow) empty() bool {
	return !slices.ContainsFunc(a.clients[:], func(s bitset.Set) bool { return !s.Empty() })
}

// arrows returns the targets that the output shows, each with its clients. Connections from Pods to a Service with
// backends are listed under the backend workloads. They are listed under the Service itself only if they fail for a
// reason other than a policy.
//
// Towtank adds Pods that the manifests lack to the simulation, in order to test policies. Such a Pod is listed as a
// client of only two kinds of targets: workloads of the manifests, and other added Pods that have an ingress policy.
func (c *view) arrows() (out []arrow) {
	var pods, everybody bitset.Set
	for _, from := range c.Clients {
		if (from.Kind == model.FromAbsent && !from.IsElsewhere()) || from.Kind == model.FromRouted {
			continue
		}
		everybody.Add(from.Index)
		if from.Workload != nil {
			pods.Add(from.Index)
		}
	}
	var outside []*facts.Line
	for _, l := range c.Lines {
		a := arrowOf(l, l.Port.Short())
		a.keepClients(everybody)
		switch {
		case l.Undeclared, l.Domain != nil:
			continue
		case l.Kind == facts.ToOutside:
			outside = append(outside, l)
			continue
		case l.IsElsewhere():
			a.clients[notReached] = nil
		case l.Kind == facts.ToPods && l.Workload.Assumed == nil:
			if l.IsRest {
				a.label = "other ports"
			}
		case l.Kind == facts.ToPods && l.Workload.HasIngressPolicy():
		case l.Kind == facts.ToPods, l.Kind == facts.ToAPIServer:
			a.keepClients(c.Given)
		case len(l.Backends) > 0:
			broken := a.clients[notReached].And(c.Given)
			a.keepClients(everybody.Without(pods))
			a.clients[notReached] = a.clients[notReached].Or(broken)
		default:
			a.keepClients(everybody.Without(pods).Or(c.Given))
		}
		if (l.Kind == facts.ToPods && l.IsTested()) || l.Kind == facts.ToAPIServer || !a.empty() {
			out = append(out, a)
		}
	}
	return slices.Concat(out, c.arrowsToDomains(), c.outsideArrows(outside))
}

// outsideArrows returns a short list of targets outside the cluster, each with its clients. The parameter "lines" has
// the results for each outside network and port. Each client is listed under the most general target for which its
// result is uniform. From general to specific, the targets are: everything outside, one port of every address, all
// ports of a network, and one port of a network.
func (c *view) outsideArrows(lines []*facts.Line) (out []arrow) {
	if len(lines) == 0 {
		return nil
	}
	left := make([]arrow, len(lines))
	byRegion := map[*model.Region][]int{}
	byPort := map[policy.PortRange][]int{}
	var all []int
	for i, l := range lines {
		left[i] = arrowOf(l, "")
		left[i].keepClients(c.Given)
		all = append(all, i)
		byRegion[l.Region] = append(byRegion[l.Region], i)
		byPort[l.Port] = append(byPort[l.Port], i)
	}
	whole := slices.Clone(left)
	// take adds an arrow for the clients that have the same reachability in all lines at indexes. It skips clients that
	// earlier arrows already list for all of these lines.
	take := func(indexes []int, label string) {
		a := whole[indexes[len(indexes)-1]]
		a.label = label
		for w := range a.clients {
			var unlisted bitset.Set
			for _, i := range indexes {
				a.clients[w], unlisted = a.clients[w].And(whole[i].clients[w]), unlisted.Or(left[i].clients[w])
			}
			a.clients[w] = a.clients[w].And(unlisted)
			for _, i := range indexes {
				left[i].clients[w] = left[i].clients[w].Without(a.clients[w])
			}
		}
		if !a.empty() || label == "" {
			out = append(out, a)
		}
	}
	take(all, "")
	where := func(r *model.Region) string {
		switch {
		case r.Network.Bits() > 0:
			return r.String()
		case len(byRegion) == 1:
			return ""
		}
		return c.remainderName(r)
	}
	for i, l := range lines {
		if same := byPort[l.Port]; l.Port.Protocol != "" && len(same) == len(byRegion) && same[0] == i {
			take(same, l.Port.Short())
		}
	}
	for i, l := range lines {
		if same := byRegion[l.Region]; l.Region != nil && len(byRegion) > 1 && same[0] == i {
			take(same, where(l.Region))
		}
	}
	for i, l := range lines {
		if l.Region != nil && len(lines) > 1 {
			take([]int{i}, strings.TrimPrefix(where(l.Region)+" on "+cmp.Or(l.Port.Short(), "other ports"), " on "))
		}
	}
	return out
}

// remainderName returns a label such as "other than 10.0.0.0/8" for the region r. The caller passes the catch-all
// region of an IP family, which has all outside addresses that no rule names.
func (c *view) remainderName(r *model.Region) string {
	var named []string
	var last netip.Prefix
	for _, other := range c.Regions {
		if other != r && other.Addr.Is6() == r.Addr.Is6() && !last.Contains(other.Addr) {
			named = append(named, other.String())
			last = other.Network
		}
	}
	family := map[bool]string{false: "IPv4", true: "IPv6"}[r.Addr.Is6()]
	switch {
	case len(named) == 0:
		return "all " + family + " addresses"
	case len(named) > maxUngrouped:
		return family + " addresses that no rule names"
	}
	return "other than " + strings.Join(named, " and ")
}

// connections returns the value for Table.Connections: one entry for each of the given arrows (a target with its
// clients), followed by the entries that show which workloads use which Egress IP.
//
// A target that no client reaches is omitted if it is a Service or a route, or if its connections fail for a reason
// other than a policy. Any other such target is listed without clients.
func (c *view) connections(arrows []arrow) []Connection {
	out := []Connection{}
	for _, a := range arrows {
		l := a.line
		noClient := a.clients[fullyReached].Empty() && a.clients[partlyReached].Empty() &&
			a.clients[maybeReached].Empty()
		if noClient && (l.Kind == facts.ToService || l.Kind == facts.ToRoute || !a.clients[notReached].Empty()) {
			continue
		}
		conn := Connection{To: l.Target, From: append([]string{}, c.Names(a.clients[fullyReached], l)...),
			Partly: c.Names(a.clients[partlyReached], l), Unknown: c.Names(a.clients[maybeReached], l),
			outside: l.Kind == facts.ToOutside}
		switch w := l.Workload; {
		case l.Domain != nil && strings.Contains(a.label, " "):
			conn.To = l.Target + ", " + a.label
		case l.Domain != nil:
			conn.To = strings.TrimSuffix(l.Target+":"+a.label, ":")
		case l.Kind == facts.ToOutside && a.label != "" && strings.ContainsAny(a.label, ".: "):
			conn.To = "outside, " + a.label
		case l.Kind == facts.ToOutside:
			conn.To = strings.TrimSuffix("outside:"+a.label, ":")
		case l.Kind == facts.ToService:
			conn.To = "Service " + c.ShortName(l.Name, "") + ":" + a.label
		case w != nil:
			conn.To, conn.open = c.ShortName(w.Name, ""), w.Assumed == nil && c.isOpen(a)
			if w.Assumed != nil {
				conn.To = w.Assumed.Heading()
			}
			conn.To = strings.TrimSuffix(conn.To+":"+a.label, ":")
			for _, s := range l.Services {
				if s.Port.Protocol != "" && (s.Name != w.Name || s.Port != l.Port) {
					conn.Services = append(conn.Services, c.ShortName(s.Name, w.Pods[0].Namespace)+":"+s.Port.Short())
				}
			}
		}
		out = append(out, conn)
	}
	return append(out, c.sourceAddresses()...)
}

// sourceAddresses returns an entry for each Egress IP that workloads use as their source address outside the cluster.
// The entry lists these workloads. If any Egress is limited to certain destinations, there are separate entries for
// each destination network, including those for which the source is the node's address.
func (c *view) sourceAddresses() (out []Connection) {
	leaving := map[string]bitset.Set{}
	byRegion := c.EgressNetworkRules() != nil
	for _, l := range c.Lines {
		for _, g := range l.Groups {
			if l.Kind != facts.ToOutside || len(g.Seen) == 0 || g.Verdict() == facts.Unknown {
				continue
			}
			as := "as " + strings.Join(g.As, " or ")
			if g.SeenAs() == facts.NodesAddress {
				as = "as the node"
			}
			switch {
			case byRegion && l.Region != nil && l.Region.Network.Bits() > 0:
				as = l.Region.String() + ", " + as
			case byRegion && l.Region != nil:
				as = c.remainderName(l.Region) + ", " + as
			case g.SeenAs() == facts.NodesAddress:
				continue
			}
			leaving[as] = leaving[as].Or(g.Clients.And(c.Given))
		}
	}
	for _, as := range lists.SortedKeys(leaving) {
		if !leaving[as].Empty() {
			out = append(out, Connection{To: "outside, " + as, From: c.Names(leaving[as], &facts.Line{})})
		}
	}
	return out
}

// arrowsToDomains returns the tested domain names as targets, each with its clients. The ports of a name are combined
// where a client has the same result on all of them.
func (c *view) arrowsToDomains() (out []arrow) {
	of := map[*names.Domain][]*facts.Line{}
	for _, l := range c.Lines {
		of[l.Domain] = append(of[l.Domain], l)
	}
	for _, d := range c.Domains {
		arrows := c.outsideArrows(of[d])
		if len(arrows) > 1 && arrows[0].empty() {
			arrows = arrows[1:]
		}
		out = append(out, arrows...)
	}
	return out
}
