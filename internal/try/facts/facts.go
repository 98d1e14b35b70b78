// Package facts holds the results of towtank try: the outcome of the connections from each client to each port of each
// target. Package paths produces them, and the gate, the checks and all output formats read them. Start with Facts,
// Line and Outcome.
//
// Terms:
//   - A target receives connections. It is a Service, a route, a webhook, the Pods of a workload, the API server, or an
//     address or name outside the cluster.
//   - A line has the results of all clients for one port, or port range, of one target. It is usually one row of the
//     table that towtank try prints.
//   - An outcome sums up the connections from some clients to the target of a line.
//   - A verdict is the conclusion from an outcome, such as reached or blocked.
//   - A cause is a sentence that explains a verdict. It is printed as a numbered footnote.
//   - A doubt is a cause that says why a real cluster may give another result than the simulation.
//   - The facts are all lines of one cluster.
//
// Package model defines workloads, clients and regions.
package facts

import (
	"slices"

	"towtank/agent/config"
	"towtank/internal/try/bitset"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/plan"
	"towtank/internal/try/plan/needs"
	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
)

// Facts holds the results for one cluster: the outcome of the connections from each client to each port of each target.
// All output of towtank try is derived from Facts. The effect of a change to the manifests is the difference between
// two Facts values.
type Facts struct {
	*model.Cluster
	*names.Zones
	Clients    []*model.Client
	ClientByID map[string]*model.Client
	// OutsideClient is the client that represents all outside hosts which no rule names. It is nil if the simulation
	// has no external host.
	OutsideClient *model.Client
	// AgentConfig has the settings of the simulated agents.
	AgentConfig *config.Settings
	// Exposed has the workloads that are exposed outside the cluster by a Service, a route or a host port.
	Exposed map[*model.Workload]bool

	Lines   []*Line
	LinesOf map[*model.Workload][]*Line
	ByID    map[string]*Line
	// ServiceAt has the Services by namespace and name.
	ServiceAt map[string]*Service
	Regions   []*model.Region
	Domains   []*names.Domain
	// HasPolicies is set if this cluster or the other cluster of a comparison has network policies.
	HasPolicies bool

	// Needs are the Services and hosts that containers are configured to connect to.
	Needs []Need
	// General are the causes that belong to no Line, such as problems of Egresses.
	General []*Cause
	Lookups Lookups
	// Disagreements are the connections for which the simulated switches contradict the computed verdict.
	Disagreements []string
	// NotAssumed is the number of assumed Pods that could not be added to the simulation.
	NotAssumed  int
	Assumptions []string
	// Setup are the scenario steps that were run on top of the plan's cluster. Files are the manifests that they apply.
	Setup []lang.Step
	Files []lang.Manifest
}

// Need is a Service or an outside host that a workload is configured to connect to.
type Need struct {
	needs.Need
	From *model.Workload
	// To is nil for an outside host. Lines are the ports of the target that the workload may be using.
	To    *Service
	Lines []*Line
}

// Lookups lists the DNS problems that can affect workloads whose egress rules have domain names.
type Lookups struct {
	// Untrusted has, for each workload, the reason why the agents may ignore the DNS answers that it receives, or nil.
	Untrusted map[*model.Workload]*Cause
	// OnlyUDP are the workloads whose DNS queries are allowed over UDP but blocked over TCP.
	OnlyUDP []*model.Workload
	// UpstreamDoubt is set if policies may keep the cluster's DNS from reaching its upstream servers.
	UpstreamDoubt *Cause
}

// AddLine appends the given Line to f.Lines. It also indexes the Line by its ID and, if the target is a workload, by
// that workload.
func (f *Facts) AddLine(l *Line) {
	f.Lines = append(f.Lines, l)
	f.ByID[l.ID] = l
	if l.Workload != nil {
		f.LinesOf[l.Workload] = append(f.LinesOf[l.Workload], l)
	}
}

// AddClient appends client c to f.Clients and indexes it by ID. It sets c.Index to the position in f.Clients, and
// returns c.
func (f *Facts) AddClient(c *model.Client) *model.Client {
	c.Index = len(f.Clients)
	f.Clients = append(f.Clients, c)
	f.ClientByID[c.ID] = c
	return c
}

// TargetKind tells what kind of target a connection goes to, such as a Service, a route or the Pods of a workload.
type TargetKind int

// The kinds of targets.
const (
	ToService TargetKind = iota
	ToRoute              // an Ingress, or a route of the Gateway API
	ToWebhook            // a Service as the API server calls it
	ToPods
	ToAPIServer
	ToOutside
)

// Line holds the results for one port, or port range, of one target: the outcome of the connections from each client. A
// Line is usually shown as one row of the result table.
type Line struct {
	Kind TargetKind
	// Target is the display name. Object is the ID of the Kubernetes object behind the target, if any. ID identifies
	// the target and port across compared clusters.
	Target, Object, ID string
	// Name is the namespace and name of a Service, a route or a webhook.
	Name string
	// Port is the zero value if the target has no ports, or if the Line covers all ports that no rule names. Dialled is
	// the single port that is tested to represent Port.
	Port, Dialled policy.PortRange
	Workload      *model.Workload // for ToPods
	Region        *model.Region   // for ToOutside, if the outside is divided into regions
	Domain        *names.Domain   // for ToOutside, if the target is a domain name
	// IsAPI is set for a ToOutside Line that covers exactly one address and port of the API server.
	IsAPI bool
	// Undeclared is set for ports on which no process is known to listen. Such a Line has no row in the table.
	//
	// Unmentioned is set for undeclared ports that are not worth reporting. They are worth reporting only if a rule or
	// an expectation names them for the workload, in a range that contains no declared port.
	//
	// Ruled is set if any applicable rule names the ports. Admitted is set if an ingress rule names and allows them.
	Undeclared, Unmentioned, Ruled, Admitted bool
	// IsRest is set for the remaining ports of a workload that declares no ports, if the ports that rules name have
	// Lines of their own.
	IsRest bool
	// Optional is set if an "allow" expectation without a port does not require these ports to be open.
	Optional bool
	// To are the destinations at which the connections from Pods arrive.
	To []model.Destination
	// Backends are the workloads behind a Service or a route. For a ToPods Line, Services are the Lines of the Services
	// that lead to it.
	Backends []Backend
	Services []*Line

	// Routings has the backends for each kind of request, such as each host and path of a route. A Service has one
	// entry.
	Routings []Routing
	// Groups have disjoint sets of clients. A client that is in no group has no outcome for this Line.
	Groups []Group

	// Needing are the clients whose containers are configured to connect to this target and port.
	Needing bitset.Set

	Related   []string // the objects that affect which clients reach the target
	Exposures []string // the outside addresses and ports at which the manifests expose the target
}

// Backend is a port of a workload behind a Service or a route. The zero Port means any port.
type Backend struct {
	Of   *model.Workload
	Port policy.PortRange
}

// Routing describes where a Service or a route sends the requests that satisfy Match.
type Routing struct {
	plan.Match
	Backends []Backend
	// Others are the destinations that are not Pods of the input: hosts, addresses, and Services without such Pods.
	Others []string
}

// Group is a set of clients that have the same outcome.
type Group struct {
	Clients bitset.Set
	*Outcome
}

// Add records o as the outcome of the connections from client c to the target port that l describes. It does nothing if
// o is nil or if o.Tried is 0.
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

// recentGroups limits the search in Line.Add for a group of clients that already has the same outcome. Only this many
// of the most recently added groups are searched. If none matches, Line.Add starts a new group.
const recentGroups = 64

// Of returns the outcome of the connections from client c to the Line's target, or nil if none is recorded. Both the
// receiver and c may be nil.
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

// Where returns the indexes of the clients whose outcome satisfies the given predicate.
func (l *Line) Where(predicate func(*Outcome) bool) (out bitset.Set) {
	for _, g := range l.Groups {
		if predicate(g.Outcome) {
			out = out.Or(g.Clients)
		}
	}
	return out
}

// OutcomesByClient returns the outcome of each client for the target of Line l, as a slice that is indexed by
// Client.Index. An entry is nil if the client has no outcome, and all entries are nil if l is nil. The result
// overwrites and reuses the memory of the given buffer.
func (f *Facts) OutcomesByClient(l *Line, buffer []*Outcome) []*Outcome {
	buffer = slices.Grow(buffer[:0], len(f.Clients))[:len(f.Clients)]
	clear(buffer)
	if l != nil {
		for _, g := range l.Groups {
			for i := range g.Clients.All() {
				buffer[i] = g.Outcome
			}
		}
	}
	return buffer
}

// IsTested reports whether the target of l is one of the main subjects of the test: a Service, or a workload that is in
// the manifests and in a tested namespace. It is false for all other targets, such as routes, outside addresses, and
// Pods that Towtank has added to the simulation itself.
func (l *Line) IsTested() bool {
	return l.Kind == ToService || (l.Kind == ToPods && l.Workload.Rank() == 0)
}

// IsElsewhere reports whether the test is limited to one namespace, and the target of l is a workload in another
// namespace.
func (l *Line) IsElsewhere() bool { return l.Workload != nil && l.Workload.Elsewhere }

// IsEntryFor reports whether the target of l counts as a way into the cluster for client c. Such a client is not a Pod,
// and needs no route to Pod IPs. The result is true if c is one of these:
//   - the API server;
//   - the client that represents arbitrary hosts outside the cluster;
//   - an outside network that a policy rule names, but only if the target is a Service.
func (l *Line) IsEntryFor(c *model.Client) bool {
	return c.Kind == model.FromOutside || c.Kind == model.FromAPIServer ||
		(c.Kind == model.FromNetwork && l.Kind == ToService)
}

// Self returns the Client that represents the target workload of l, so that callers can recognise connections from a
// workload to itself. It returns nil if the target is not a workload, or if none of its Pods can open connections.
func (l *Line) Self() *model.Client {
	if l.Workload == nil {
		return nil
	}
	return l.Workload.Client
}

// IsPortGuessed reports whether the Line's port is only a guess, because nothing in the input manifests shows that a
// process listens on that port.
func (l *Line) IsPortGuessed() bool {
	return l.Undeclared || (l.Workload != nil && l.Workload.Assumed == nil && l.Port.Protocol == "" &&
		l.Dialled.Protocol != "")
}

// Part narrows a Line (the results for one port of a target) to one backend of a Service, a route or a webhook. If
// Backend is nil, the Part stands for the whole Line.
type Part struct {
	*Line
	Backend *Backend
}

// Parts returns one Part for each backend (a port of a workload) of the Service, route or webhook that is the target of
// l. If the target has no backends, Parts returns a single Part with a nil Backend.
func (l *Line) Parts() (out []Part) {
	for i := range l.Backends {
		out = append(out, Part{l, &l.Backends[i]})
	}
	if out == nil {
		return []Part{{Line: l}}
	}
	return out
}

// These texts name three things in the output: any target outside the cluster, the API server, and the source address
// of a Pod whose traffic is masqueraded by its node.
const (
	OutsideTarget = "outside the cluster"
	APITarget     = "API server"
	NodesAddress  = "its node's address"
)
