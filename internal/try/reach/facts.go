package reach

import (
	"slices"

	"towtank/internal/try/policy"
)

// facts is what becomes of the connections of each client to each port of each target. Everything that is printed is
// a view of them, and what a change does is their difference.
type facts struct {
	clients    []*client
	clientByID map[string]*client
	lines      []*line
	byID       map[string]*line
	nodeIDs    map[string]bool
	// given are the clients that are workloads of the input.
	given set
	// ofAbsent are the clients that are classes of absent Pods.
	ofAbsent set
	// anybody is the client outside the cluster that no rule tells from others. It is nil if there is no such host.
	anybody *client
}

// clientKind says what a client is.
type clientKind int

const (
	fromWorkload  clientKind = iota
	fromAssumed              // a Pod that is not in the input
	fromElsewhere            // a workload of another namespace than the one that is tested
	fromOutside              // everybody outside the cluster whom no rule names
	fromNetwork              // a network outside that a rule names
	fromAPIServer
	fromAbsent // all Pods of a class that selectors describe; see absent.go
)

// client is a workload, or somebody who dials and is no Pod.
type client struct {
	index int
	kind  clientKind
	// id is the same in two clusters, and names it in a file of expectations. The title is for people.
	id, title string
	workload  *workload
	region    *region
	related   []string // objects that decide what it reaches
}

func (f *facts) addClient(c *client) *client {
	c.index, f.clients, f.clientByID[c.id] = len(f.clients), append(f.clients, c), c
	if c.kind == fromWorkload {
		f.given.add(c.index)
	}
	return c
}

// targetKind says what a target is.
type targetKind int

const (
	toService targetKind = iota
	toRoute              // an Ingress, or a route of the Gateway API
	toWebhook            // a Service as the API server calls it
	toPods
	toAPIServer
	toOutside
)

// line is the facts about one port of one target.
type line struct {
	kind targetKind
	// target names it for people, and object is what it is of, if anything. The id names target and port in a way that
	// stays the same in another cluster.
	target, object, id string
	// name is the namespace and name of a Service, a route or a webhook.
	name string
	// port is the zero value if the target has no ports, or for those that no rule names. Then dialled is the one that
	// stands for them.
	port, dialled policy.PortRange
	workload      *workload // of toPods
	region        *region   // of toOutside, unless no policy cuts the world into regions
	domain        *domain   // of toOutside, if it is dialled by a name
	// isAPI is set for a line of toOutside that has only an address and a port of the API server.
	isAPI bool
	// undeclared is set for ports on which no process is known to listen. They have no row in the table. unmentioned
	// is set too, unless a rule or an expectation names these ports for the workload and covers no declared one.
	// ruled is set if any rule that applies has the ports.
	undeclared, unmentioned, ruled bool
	// optional is set if an allow line without a port does not need these ports.
	optional bool
	// backends are where a Service or a route leads. Of Pods, services are the lines of the Services that lead there.
	backends []backend
	services []*line

	// groups are disjoint. There is no fact about a client that is in none.
	groups []group

	// needing are the clients that are configured to dial it.
	needing set

	related []string // objects that decide who reaches it
	doors   []string // where the manifests say that it is reached from outside
}

// backend is a port of a workload. The zero port is any.
type backend struct {
	of   *workload
	port policy.PortRange
}

// group is the clients whose connections have one outcome.
type group struct {
	clients set
	*outcome
}

func (l *line) add(c *client, o *outcome) {
	if o == nil || o.tried == 0 {
		return
	}
	for i := len(l.groups) - 1; i >= max(0, len(l.groups)-recentGroups); i-- {
		if l.groups[i].outcome == o {
			l.groups[i].clients.add(c.index)
			return
		}
	}
	l.groups = append(l.groups, group{setOf(c.index), o})
}

// recentGroups is how far back a line looks for a group with the same outcome.
const recentGroups = 64

// of returns the fact about a client, or nil.
func (l *line) of(c *client) *outcome {
	if l != nil && c != nil {
		for _, g := range l.groups {
			if g.clients.has(c.index) {
				return g.outcome
			}
		}
	}
	return nil
}

// where returns the clients whose outcome is of some kind.
func (l *line) where(is func(*outcome) bool) (out set) {
	for _, g := range l.groups {
		if is(g.outcome) {
			out = out.or(g.clients)
		}
	}
	return out
}

// spread returns the outcomes of a line by the index of the client.
func (f *facts) spread(l *line, into []*outcome) []*outcome {
	into = slices.Grow(into[:0], len(f.clients))[:len(f.clients)]
	clear(into)
	if l != nil {
		for _, g := range l.groups {
			for i := range g.clients.all() {
				into[i] = g.outcome
			}
		}
	}
	return into
}

// isTested reports whether the target of a line is a Service or a workload that is tested for its own sake.
func (l *line) isTested() bool {
	return l.kind == toService || l.kind == toPods && l.workload.rank() == 0
}

// isElsewhere reports whether the target of a line is in another namespace than the one that is tested.
func (l *line) isElsewhere() bool { return l.workload != nil && l.workload.elsewhere }

// self returns the client that is the target itself, or nil.
func (l *line) self() *client {
	if l.workload == nil {
		return nil
	}
	return l.workload.client
}

// detail says which part of its target a line is about, to follow the target's name.
func (l *line) detail() (text string) {
	if l.region != nil && l.region.network.Bits() > 0 {
		text = " at " + l.region.String()
	} else if l.region != nil && l.region.addr.Is6() {
		text = " by IPv6"
	}
	switch {
	case l.kind == toService:
	case l.port.Protocol != "":
		text += " on " + l.port.String()
	case l.region != nil && len(l.region.ports) > 0, l.workload != nil && (l.workload.named || l.undeclared):
		text += " on other ports"
	}
	return text
}

// crowd is a set of clients in few words.
type crowd struct {
	// all is set if it has every workload of the input, and namespaces are those of which it has every workload. The
	// target does not have to be among them.
	all        bool
	namespaces []string
	others     []*client
}

// fewWorkloads is up to how many workloads are listed by name, even if they are all that there are.
const fewWorkloads = 2

// crowdOf sums up clients that dial a target, which may be one of them.
func (c *cluster) crowdOf(clients set, target *client) (out crowd) {
	with := clients
	if target != nil {
		with = clients.or(setOf(target.index))
	}
	covers := func(s set) bool { return s.without(with).empty() && s.and(clients).len() > fewWorkloads }
	if out.all = covers(c.given); out.all {
		clients = clients.without(c.given)
	}
	for _, namespace := range c.namespaceOrder {
		if members := c.inNamespace[namespace]; !out.all && covers(members) {
			out.namespaces, clients = append(out.namespaces, namespace), clients.without(members)
		}
	}
	for i := range clients.all() {
		out.others = append(out.others, c.clients[i])
	}
	return out
}

func (f *facts) lineByID() map[string]*line {
	if f.byID == nil {
		f.byID = map[string]*line{}
		for _, l := range f.lines {
			f.byID[l.id] = l
		}
	}
	return f.byID
}
