// Package facts says what becomes of the connections of each client to each port of each target. Package paths
// finds the facts, and the gate, the checks and all formats read them.
package facts

import (
	"slices"

	"towtank/internal/try/bitset"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
)

// Facts is what becomes of the connections of each client to each port of each target. Everything that is printed is
// a view of them, and what a change does is their difference.
type Facts struct {
	*model.Cluster
	*names.Zones
	Clients    []*model.Client
	ClientByID map[string]*model.Client
	// Anybody is the client outside the cluster that no rule tells from others. It is nil if there is no such host.
	Anybody *model.Client
	// Exposed has the workloads to which a Service, a route or a host port leads from outside.
	Exposed map[*model.Workload]bool

	Lines   []*Line
	LinesOf map[*model.Workload][]*Line
	ByID    map[string]*Line
	// ServiceAt has the Services by namespace and name.
	ServiceAt map[string]*Service
	Regions   []*model.Region
	Domains   []*names.Domain
	// HasPolicies is set if this cluster has policies, or the one that it is compared with.
	HasPolicies bool

	// Needs are the Services and hosts that containers are configured to dial.
	Needs []Need
	// General are the causes that belong to no line, such as those of Egresses.
	General []*Cause
	Lookups Lookups
	// Disagreements are the connections for which the switches contradict the sets.
	Disagreements []string
	// NotAssumed is how many Pods that policies name had no room in the simulation.
	NotAssumed  int
	Assumptions []string
	// Setup are the steps that have added to the cluster of the plan, and Files are those that they apply.
	Setup []lang.Step
	Files []lang.Manifest
}

// Need is a Service or an outside host that a workload is configured to dial.
type Need struct {
	plan.Need
	From *model.Workload
	// To is nil for a host. Lines are those of its ports that the workload may mean.
	To    *Service
	Lines []*Line
}

// Lookups says what keeps the workloads that have rules with domain names from getting answers.
type Lookups struct {
	// Untrusted says why the agents may ignore the answers that a workload gets.
	Untrusted map[*model.Workload]*Cause
	OnlyUDP   []*model.Workload
	// CutOff is set if the cluster's DNS may not reach the servers that know the names outside the cluster.
	CutOff *Cause
}

// AddLine adds the facts about a port of a target.
func (f *Facts) AddLine(l *Line) {
	f.Lines = append(f.Lines, l)
	f.ByID[l.ID] = l
	if l.Workload != nil {
		f.LinesOf[l.Workload] = append(f.LinesOf[l.Workload], l)
	}
}

// AddClient gives a client the next index.
func (f *Facts) AddClient(c *model.Client) *model.Client {
	c.Index = len(f.Clients)
	f.Clients = append(f.Clients, c)
	f.ClientByID[c.ID] = c
	return c
}

// TargetKind says what a target is.
type TargetKind int

const (
	ToService TargetKind = iota
	ToRoute              // an Ingress, or a route of the Gateway API
	ToWebhook            // a Service as the API server calls it
	ToPods
	ToAPIServer
	ToOutside
)

// Line is the facts about one port of one target.
type Line struct {
	Kind TargetKind
	// Target names it for people, and Object is what it is of, if anything. The id names target and port in a way that
	// stays the same in another cluster.
	Target, Object, ID string
	// Name is the namespace and name of a Service, a route or a webhook.
	Name string
	// Port is the zero value if the target has no ports, or for those that no rule names. Then dialled is the one that
	// stands for them.
	Port, Dialled policy.PortRange
	Workload      *model.Workload // of toPods
	Region        *model.Region   // of toOutside, unless no policy cuts the world into regions
	Domain        *names.Domain   // of toOutside, if it is dialled by a name
	// IsAPI is set for a line of toOutside that has only an address and a port of the API server.
	IsAPI bool
	// Undeclared is set for ports on which no process is known to listen. They have no row in the table. Unmentioned
	// is set too, unless a rule or an expectation names these ports for the workload and covers no declared one.
	// Ruled is set if any rule that applies names the ports, and Admitted if an ingress rule allows them.
	Undeclared, Unmentioned, Ruled, Admitted bool
	// IsRest is set if the workload declares no ports, and has other lines for those that rules name.
	IsRest bool
	// Optional is set if an allow line without a port does not need these ports.
	Optional bool
	// To is where the connections of Pods arrive.
	To []model.Destination
	// Backends are where a Service or a route leads. Of Pods, services are the lines of the Services that lead there.
	Backends []Backend
	Services []*Line

	// Leads has the same by request. A Service has one.
	Leads []Lead
	// Groups are disjoint. There is no fact about a client that is in none.
	Groups []Group

	// Needing are the clients that are configured to dial it.
	Needing bitset.Set

	Related []string // objects that decide who reaches it
	Doors   []string // where the manifests say that it is reached from outside
}

// Backend is a port of a workload. The zero port is any.
type Backend struct {
	Of   *model.Workload
	Port policy.PortRange
}

// Lead is where some requests of a Service or a route go.
type Lead struct {
	plan.Match
	Backends []Backend
	// Others names what it leads to besides the Pods of the input: hosts, addresses, and Services without such Pods.
	Others []string
}

// Group is the clients whose connections have one outcome.
type Group struct {
	Clients bitset.Set
	*Outcome
}

func (l *Line) Add(c *model.Client, o *Outcome) {
	if o == nil || o.Tried == 0 {
		return
	}
	for i := len(l.Groups) - 1; i >= max(0, len(l.Groups)-recentGroups); i-- {
		if l.Groups[i].Outcome == o {
			l.Groups[i].Clients.Add(c.Index)
			return
		}
	}
	l.Groups = append(l.Groups, Group{bitset.Of(c.Index), o})
}

// recentGroups is how far back a line looks for a group with the same outcome.
const recentGroups = 64

// Of returns the fact about a client, or nil.
func (l *Line) Of(c *model.Client) *Outcome {
	if l != nil && c != nil {
		for _, g := range l.Groups {
			if g.Clients.Has(c.Index) {
				return g.Outcome
			}
		}
	}
	return nil
}

// Where returns the clients whose outcome is of some kind.
func (l *Line) Where(is func(*Outcome) bool) (out bitset.Set) {
	for _, g := range l.Groups {
		if is(g.Outcome) {
			out = out.Or(g.Clients)
		}
	}
	return out
}

// Spread returns the outcomes of a line by the index of the client.
func (f *Facts) Spread(l *Line, into []*Outcome) []*Outcome {
	into = slices.Grow(into[:0], len(f.Clients))[:len(f.Clients)]
	clear(into)
	if l != nil {
		for _, g := range l.Groups {
			for i := range g.Clients.All() {
				into[i] = g.Outcome
			}
		}
	}
	return into
}

// IsTested reports whether the target of a line is a Service or a workload that is tested for its own sake.
func (l *Line) IsTested() bool {
	return l.Kind == ToService || (l.Kind == ToPods && l.Workload.Rank() == 0)
}

// IsElsewhere reports whether the target of a line is in another namespace than the one that is tested.
func (l *Line) IsElsewhere() bool { return l.Workload != nil && l.Workload.Elsewhere }

// IsEntryFor reports whether a client is no Pod, and needs no route to Pods to use the target of a line.
func (l *Line) IsEntryFor(c *model.Client) bool {
	return c.Kind == model.FromOutside || c.Kind == model.FromAPIServer ||
		(c.Kind == model.FromNetwork && l.Kind == ToService)
}

// Self returns the client that is the target itself, or nil.
func (l *Line) Self() *model.Client {
	if l.Workload == nil {
		return nil
	}
	return l.Workload.Client
}

// Guessed reports whether nothing says that a process listens on the port of a line.
func (l *Line) Guessed() bool {
	return l.Undeclared || (l.Workload != nil && l.Workload.Assumed == nil && l.Port.Protocol == "" &&
		l.Dialled.Protocol != "")
}

// Part is a line, or the connections of a Service, a route or a webhook to one of its backends.
type Part struct {
	*Line
	Backend *Backend
}

func (l *Line) Parts() (out []Part) {
	for i := range l.Backends {
		out = append(out, Part{l, &l.Backends[i]})
	}
	if out == nil {
		return []Part{{Line: l}}
	}
	return out
}

const (
	OutsideTarget = "outside the cluster"
	APITarget     = "API server"
	NodesAddress  = "its node's address"
)
