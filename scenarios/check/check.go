// Package check holds the invariants that every scenario is checked against without writing them: what
// must be true of a world after it settled, after every effect of an agent, and at the end of a file.
package check

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"towtank/agent/config"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/host"
	"towtank/sim/kube"
)

// Result is what became of one check. Only failures are returned.
type Result struct {
	ID     int    // of the invariant, 1 to 17
	Node   string // "" if it is about no single node
	OK     bool
	Detail string
	// Want is what the reference model expects of a probe, as a scenario writes it; see Probed.
	Want string
	// Flow is the connection that did not fare as it should, nil if the check was not about one.
	Flow *sim.Flow
}

// String returns the result in one line.
func (r Result) String() string {
	where := ""
	if r.Node != "" {
		where = " on " + r.Node
	}
	return fmt.Sprintf("invariant %d%s: %s", r.ID, where, r.Detail)
}

// Checker checks the invariants of one world: those that hold everywhere, and those for which one has to look into a
// simulator. It is for one goroutine, as the world is.
type Checker struct {
	Common
	w        *sim.World
	opts     *reference.Options
	nodes    map[string]*seen
	turn     int      // rotates through what there is to try
	pods     []string // that ran podsAge calls of anyPod ago
	podsAge  int
	credit   int // see affordsTrial
	dialled  int
	restarts int    // how many agents may still be restarted dry in this check
	last     moment // of the last AfterSettle

	histories map[string]*history // by node
	badFrames BadFrames
	pending   []Result // found between two calls
	trace     uint64   // of the exchange that sent is about
	sent      []sent
	departed  map[podFamily]*departed
	ways      map[way]*sim.Node // by which node exchanges without an end of their own left since nodes were quiet last
	balancers map[string]bool   // external hosts that have been load balancers since all nodes were quiet

	everPooled map[string]bool // addresses that an IPPool has ever given to a Pod

	exchanges map[exchangeKey]exchange

	policing
	answering
	delays
	recording
	moves
}

// seen is what the checker remembers of a node.
type seen struct {
	state    nodeVersion // as of the last comparison
	dry      cause       // as of the last dry restart
	foreign  []string
	hand     int
	known    bool // state, foreign and hand are set
	effects  int  // as of the last step
	facts    int  // events of links, addresses and ports that the agent heard of, and writes of a sim.Program
	health   health
	program  programs
	commands int // typed on the node when it was last seen to forward
}

// nodeVersion changes whenever something happens that could change what is on a node, or what its agent knows of that.
type nodeVersion struct{ life, effects, hand, facts, pending int }

// cause has the versions of everything that could make a restart of the agent write something.
type cause struct {
	nodeVersion
	version uint64
	alive   string
}

// moment changes whenever anything happens in the world.
type moment struct {
	events  uint64
	hand    int
	unquiet string // why each node is not quiet: one that is again has not heard yet what it missed
	set     bool
}

// New returns a checker of a world, which from then on tells it of frames and events.
func New(w *sim.World) *Checker {
	c := &Checker{
		w: w, opts: optionsOf(w), nodes: map[string]*seen{}, histories: map[string]*history{}, badFrames: BadFrames{},
		departed: map[podFamily]*departed{}, ways: map[way]*sim.Node{}, balancers: map[string]bool{},
	}
	c.Cluster = simulated{c}
	c.everPooled = map[string]bool{}
	c.policing = policing{enforced: w.Options().NetworkPolicy == config.PolicyEnforce,
		states: map[*sim.Node]*policyStates{}, leaked: map[string]bool{}, everExternal: map[Target]bool{},
		everLeft: map[netip.Addr]bool{}}
	w.OnFrame, w.BeforeTold, w.OnArrival = c.frame, c.beforeTold, c.arrived
	c.answering = answering{received: map[*host.Netns]received{}, everTrusted: map[netip.Addr]bool{},
		calmAtSettle: map[*sim.Node]bool{}}
	c.delays = delays{podEdits: map[string]int{}, baselines: map[*sim.Node]baseline{},
		starts: map[*sim.Node]agentStart{}}
	w.OnAnswer, w.OnQuery = c.answered, c.queried
	c.switchLost = map[*sim.Node]time.Duration{}
	w.Kube.AddObserver(c.objectChanged)
	w.OnProgramWrite, w.BeforeEffect = c.programWrites, c.beforeEffect
	w.OnUnauthenticated = c.unauthenticated
	return c
}

// Count returns how many checks were made so far: a check is one invariant on one node, or one packet.
func (c *Checker) Count() int { return c.count }

func (c *Checker) of(n *sim.Node) *seen {
	s := c.nodes[n.Name()]
	if s == nil {
		s = &seen{}
		c.nodes[n.Name()] = s
	}
	return s
}

// AfterSettle checks invariants 9 and 10 on all nodes, and 1, 2, 3, 5, 8, 11 and 12 on quiet ones. Where nothing
// happened since the last call, nothing is checked again.
func (c *Checker) AfterSettle() []Result {
	c.followDelays(true)
	out := c.noticed()
	now := c.moment()
	if now == c.last {
		return out
	}
	c.last = now
	clear(c.ways)
	if c.restarts == 0 {
		c.restarts = restartsPerSettle
	}
	nodes, pods := c.w.Nodes(), c.podAddresses()
	c.turn++
	for i := range nodes {
		// Another node is the first each time: it is the one whose agent is restarted dry.
		n := nodes[(i+c.turn)%len(nodes)]
		c.healthy(n, true)
		c.followAnswers(n)
		c.calmAtSettle[n] = calm(n)
		if c.calmAtSettle[n] {
			c.noteBaseline(n, now.hand)
		}
		if n.Unquiet() != "" {
			continue
		}
		out = append(out, c.state(n)...)
		out = append(out, c.kept(n, pods)...)
	}
	c.restarts = 0
	c.noteBalancers()
	c.noteMachines()
	out = append(out, c.Common.AfterSettle()...)
	out = append(out, c.withoutSwitch()...)
	c.noteTenures()
	out = append(out, c.egress()...)
	out = append(out, c.services()...)
	out = append(out, c.tenants()...)
	c.tryPolicies(trialsPerSettle, nil)
	return append(out, c.noticed()...)
}

func (c *Checker) moment() moment {
	now := moment{events: c.w.Events(), set: true}
	for _, n := range c.w.Nodes() {
		now.hand += n.HandVersion()
		now.unquiet += n.Unquiet() + "\n"
	}
	return now
}

// noticed returns what was found between calls, and by the packets of this one.
func (c *Checker) noticed() []Result {
	out := c.pending
	c.pending = nil
	return out
}

// restartsPerSettle is how many agents are restarted dry after a settle: that is what costs most. At the
// end all of them are.
const restartsPerSettle = 1

// maxNamed is how many differences one failure names.
const maxNamed = 5

// listed joins the first of many lines.
func listed(lines []string) string {
	if len(lines) > maxNamed {
		lines = append(lines[:maxNamed:maxNamed], fmt.Sprintf("… and %d more", len(lines)-maxNamed))
	}
	return strings.Join(lines, "\n  ")
}

// simulated is a simulated world as a Cluster.
type simulated struct{ c *Checker }

func (s simulated) API(f func(k *kube.Cluster)) { f(s.c.w.Kube) }

func (s simulated) Told(node string) *reference.View { return s.c.view(s.c.w.Node(node)) }

func (s simulated) Holders(ip netip.Addr) []string { return s.c.w.Holders(ip) }

func (s simulated) State() []NodeState {
	var out []NodeState
	for _, n := range s.c.w.Nodes() {
		out = append(out, NodeState{Name: n.Name(), Unquiet: n.Unquiet(), UnquietHost: n.UnquietHost(), Off: !n.Up()})
	}
	return out
}

func (s simulated) MembersSettled() bool { return s.c.w.GossipSettled() }

func (s simulated) GroupsKept() bool { return s.c.byGroup() && s.c.w.Controller().Unquiet() == "" }
