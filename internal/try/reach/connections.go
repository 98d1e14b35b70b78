package reach

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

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

// way says how a client gets to a target.
type way int

const (
	wholly way = iota
	partly
	perhaps
	failing
	ways
)

// way returns how the connections of an outcome get through, and reports whether that is worth an arrow.
func (o *outcome) way() (way, bool) {
	switch verdict := o.verdict(); verdict {
	case Unreached:
		return failing, true
	case Unknown:
		return perhaps, true
	case Blocked:
		return partly, o.passed
	default:
		return wholly, verdict == Reached
	}
}

// arrow is the clients of one port of a target, or of a part of the world outside.
type arrow struct {
	line *line
	// label names the port, and the network if the target is outside.
	label   string
	clients [ways]set
}

func (l *line) arrow(label string) arrow {
	a := arrow{line: l, label: label}
	for _, g := range l.groups {
		if w, ok := g.way(); ok {
			a.clients[w] = a.clients[w].or(g.clients)
		}
	}
	return a
}

func (a *arrow) keep(clients set) {
	for w := range a.clients {
		a.clients[w] = a.clients[w].and(clients)
	}
}

func (a *arrow) empty() bool {
	return !slices.ContainsFunc(a.clients[:], func(s set) bool { return !s.empty() })
}

// arrows sums up the facts. What Pods get at a Service is left to the lines of its workloads, unless it fails there.
// What assumed Pods get is told only of the input's workloads.
func (c *cluster) arrows() (out []arrow) {
	var pods, everybody set
	for _, from := range c.clients {
		if from.kind == fromAbsent && !from.isElsewhere() {
			continue
		}
		if everybody.add(from.index); from.workload != nil {
			pods.add(from.index)
		}
	}
	var outside []*line
	for _, l := range c.lines {
		a := l.arrow(l.port.Short())
		a.keep(everybody)
		switch {
		case l.undeclared, l.domain != nil:
			continue
		case l.kind == toOutside:
			outside = append(outside, l)
			continue
		case l.isElsewhere():
			a.clients[failing] = nil
		case l.kind == toPods && l.workload.assumed == nil:
			if l.port.Protocol == "" && l.workload.named {
				a.label = "other ports"
			}
		case l.kind == toPods && l.workload.isGuarded():
		case l.kind == toPods, l.kind == toAPIServer:
			a.keep(c.given)
		case len(l.backends) > 0:
			broken := a.clients[failing].and(c.given)
			a.keep(everybody.without(pods))
			a.clients[failing] = a.clients[failing].or(broken)
		default:
			a.keep(everybody.without(pods).or(c.given))
		}
		if l.kind == toPods && l.isTested() || l.kind == toAPIServer || !a.empty() {
			out = append(out, a)
		}
	}
	return slices.Concat(out, c.arrowsToDomains(), c.arrowsOut(outside))
}

// arrowsOut sums up the lines of the world outside. A client is listed as generally as is true: under all of the
// outside, under a port of every address, under all ports of a network, or under one port of a network.
func (c *cluster) arrowsOut(lines []*line) (out []arrow) {
	if len(lines) == 0 {
		return nil
	}
	left := make([]arrow, len(lines))
	byRegion, byPort := map[*region][]int{}, map[policy.PortRange][]int{}
	var all []int
	for i, l := range lines {
		left[i] = l.arrow("")
		left[i].keep(c.given)
		all, byRegion[l.region] = append(all, i), append(byRegion[l.region], i)
		byPort[l.port] = append(byPort[l.port], i)
	}
	whole := slices.Clone(left)
	// take makes an arrow of the clients that all of some lines have, and that are not listed for each of them yet.
	take := func(indexes []int, label string) {
		a := whole[indexes[len(indexes)-1]]
		a.label = label
		for w := range a.clients {
			var unlisted set
			for _, i := range indexes {
				a.clients[w], unlisted = a.clients[w].and(whole[i].clients[w]), unlisted.or(left[i].clients[w])
			}
			a.clients[w] = a.clients[w].and(unlisted)
			for _, i := range indexes {
				left[i].clients[w] = left[i].clients[w].without(a.clients[w])
			}
		}
		if !a.empty() || label == "" {
			out = append(out, a)
		}
	}
	take(all, "")
	where := func(r *region) string {
		switch {
		case r.network.Bits() > 0:
			return r.String()
		case len(byRegion) == 1:
			return ""
		}
		return c.rest(r)
	}
	for i, l := range lines {
		if same := byPort[l.port]; l.port.Protocol != "" && len(same) == len(byRegion) && same[0] == i {
			take(same, l.port.Short())
		}
	}
	for i, l := range lines {
		if same := byRegion[l.region]; l.region != nil && len(byRegion) > 1 && same[0] == i {
			take(same, where(l.region))
		}
	}
	for i, l := range lines {
		if l.region != nil && len(lines) > 1 {
			take([]int{i}, strings.TrimPrefix(where(l.region)+" on "+cmp.Or(l.port.Short(), "other ports"), " on "))
		}
	}
	return out
}

// rest names the region of the addresses of one family that no rule names.
func (c *cluster) rest(r *region) string {
	var named []string
	var last netip.Prefix
	for _, other := range c.regions {
		if other != r && other.addr.Is6() == r.addr.Is6() && !last.Contains(other.addr) {
			named, last = append(named, other.String()), other.network
		}
	}
	family := map[bool]string{false: "IPv4", true: "IPv6"}[r.addr.Is6()]
	switch {
	case len(named) == 0:
		return "all " + family + " addresses"
	case len(named) > mostRepeated:
		return family + " addresses that no rule names"
	}
	return "other than " + strings.Join(named, " and ")
}

// connections lists the arrows by which connections get through, and then the addresses with which Pods leave.
func (c *cluster) connections(arrows []arrow) []Connection {
	out := []Connection{}
	for _, a := range arrows {
		l := a.line
		if a.clients[wholly].empty() && a.clients[partly].empty() && a.clients[perhaps].empty() &&
			(l.kind == toService || l.kind == toRoute || !a.clients[failing].empty()) {
			continue
		}
		conn := Connection{To: l.target, From: append([]string{}, c.names(a.clients[wholly], l)...),
			Partly: c.names(a.clients[partly], l), Unknown: c.names(a.clients[perhaps], l),
			outside: l.kind == toOutside}
		switch w := l.workload; {
		case l.domain != nil && strings.Contains(a.label, " "):
			conn.To = l.target + ", " + a.label
		case l.domain != nil:
			conn.To = strings.TrimSuffix(l.target+":"+a.label, ":")
		case l.kind == toOutside && a.label != "" && strings.ContainsAny(a.label, ".: "):
			conn.To = "outside, " + a.label
		case l.kind == toOutside:
			conn.To = strings.TrimSuffix("outside:"+a.label, ":")
		case l.kind == toService:
			conn.To = "Service " + c.shortName(l.name, "") + ":" + a.label
		case w != nil:
			conn.To = c.shortName(w.name, "")
			if w.assumed != nil {
				conn.To = w.assumed.heading()
			}
			conn.To = strings.TrimSuffix(conn.To+":"+a.label, ":")
			for _, s := range l.services {
				if s.port.Protocol != "" && (s.name != w.name || s.port != l.port) {
					conn.Services = append(conn.Services, c.shortName(s.name, w.pods[0].Namespace)+":"+s.port.Short())
				}
			}
		}
		out = append(out, conn)
	}
	leaving := map[string]set{}
	for _, l := range c.lines {
		for _, g := range l.groups {
			if l.kind == toOutside && len(g.as) > 0 && g.seenAs() != nodesAddress && g.verdict() != Unknown {
				as := strings.Join(g.as, " or ")
				leaving[as] = leaving[as].or(g.clients.and(c.given))
			}
		}
	}
	for _, as := range sorted(leaving) {
		if !leaving[as].empty() {
			out = append(out, Connection{To: "outside, as " + as, From: c.names(leaving[as], &line{})})
		}
	}
	return out
}

// shortName leaves out a namespace if it is the only one, or the one that goes without saying.
func (c *cluster) shortName(name, namespace string) string {
	if len(c.namespaceOrder) == 1 {
		namespace = c.namespaceOrder[0]
	}
	return strings.TrimPrefix(name, namespace+"/")
}

// names lists the clients of a line. No name is left out, but a whole namespace, or every workload, has one name.
func (c *cluster) names(clients set, l *line) (out []string) {
	if clients.empty() {
		return nil
	}
	self, namespace, other := l.self(), "", ""
	if l.workload != nil {
		namespace = l.workload.pods[0].Namespace
	}
	if l.of(self) != nil && !clients.has(self.index) {
		other = "other "
	}
	crowd := c.crowdOf(clients, self)
	if crowd.all {
		out = append(out, "every "+other+"workload")
	}
	for _, name := range crowd.namespaces {
		if name == namespace {
			out = append(out, "every "+other+"workload in "+name)
		} else {
			out = append(out, "every workload in "+name)
		}
	}
	// Assumed Pods that get through only because any Pod does are not worth naming.
	open := slices.ContainsFunc(crowd.others, func(from *client) bool {
		return from.kind == fromAssumed && from.workload.assumed.name == strangerName
	})
	for _, from := range crowd.others {
		switch {
		case from.kind == fromAssumed && from.workload.assumed.name == strangerName:
			out = append(out, "Pods of other namespaces")
		case from.kind == fromAssumed && open && crowd.all:
		case from == self:
			out = append(out, "its own replicas")
		case from.kind == fromWorkload, from.kind == fromElsewhere:
			out = append(out, c.shortName(from.id, namespace))
		case from.kind == fromOutside && l.kind == toRoute:
			out = append(out, "its controller")
		case from.kind == fromOutside:
			out = append(out, "outside")
		default:
			out = append(out, from.title)
		}
	}
	return out
}
