package format

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/internal/try/lists"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/policy"
)

// Connection is the clients that no policy keeps from one port of a target.
type Connection struct {
	// To is as in "shop/cart:7070", "Service shop/web:80" or "outside:443".
	To string `json:"to"`
	// Services are those that lead there under another name or port.
	Services []string `json:"services,omitempty"`
	// From are the clients whose every connection gets through. Of those in Partly some do, and of those in Unknown
	// it is not known.
	From    []string `json:"from"`
	Partly  []string `json:"partly,omitempty"`
	Unknown []string `json:"unknown,omitempty"`

	outside bool
	// open is set for a target in the cluster that every workload reaches, and no client outside.
	open bool
}

// String returns a connection as in "cart:7070 ← checkout, frontend".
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

// maxOpenLines is up to how many targets that are open to every workload get a line each.
const maxOpenLines = 20

// allowedLines describes some connections. Many open targets would hide the others, so they share a line.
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
			lists.Some(open)))
	}
	return lines
}

func (c *view) isOpen(a arrow) bool {
	others := c.Given
	if self := a.line.Self(); self != nil {
		others = others.Without(bitset.Of(self.Index))
	}
	return a.clients[fullyReached].Contains(others) && a.clients[partlyReached].Empty() && a.clients[maybeReached].Empty() &&
		a.line.Of(c.Anybody) == nil && !a.line.Workload.IsGuarded()
}

// reachability says how a client gets to a target.
type reachability int

const (
	fullyReached reachability = iota
	partlyReached
	maybeReached
	notReached
	numReachabilities
)

// reachabilityOf returns how the connections of an outcome get through, and reports whether that is worth an arrow.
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

// arrow is the clients of one port of a target, or of a part of the world outside.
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

// arrows sums up the facts. What Pods get at a Service is left to the lines of its workloads, unless it fails there.
// What assumed Pods get is told only of the input's workloads.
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
		case l.Kind == facts.ToPods && l.Workload.IsGuarded():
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

// outsideArrows sums up the lines of the world outside. A client is listed as generally as is true: under all of the
// outside, under a port of every address, under all ports of a network, or under one port of a network.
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
	// take makes an arrow of the clients that all of some lines have, and that are not listed for each of them yet.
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

// remainderName names the region of the addresses of one family that no rule names.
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

// connections lists the arrows by which connections get through, and then the addresses with which Pods leave.
func (c *view) connections(arrows []arrow) []Connection {
	out := []Connection{}
	for _, a := range arrows {
		l := a.line
		if a.clients[fullyReached].Empty() && a.clients[partlyReached].Empty() && a.clients[maybeReached].Empty() &&
			(l.Kind == facts.ToService || l.Kind == facts.ToRoute || !a.clients[notReached].Empty()) {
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

// sourceAddresses lists the addresses of Egresses with which workloads leave. If an Egress names destinations, it lists
// the source for each region, also where that is the node's address.
func (c *view) sourceAddresses() (out []Connection) {
	leaving := map[string]bitset.Set{}
	byRegion := c.ExitNetworks() != nil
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
	for _, as := range lists.Sorted(leaving) {
		if !leaving[as].Empty() {
			out = append(out, Connection{To: "outside, " + as, From: c.Names(leaving[as], &facts.Line{})})
		}
	}
	return out
}

// arrowsToDomains sums up the lines of each name, as arrowsOut does for the rest of the outside.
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
