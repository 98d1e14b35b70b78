// Package paths sends packets through a simulation to find where connections go, and joins that with the verdicts
// of package judge into facts. A verdict is about every Pod of a client and every endpoint of a target: each bucket
// that a switch could choose is dialled, so no seed decides. survey.go puts the steps together.
package paths

import (
	"fmt"
	"net/netip"
	"sync"

	"towtank/agent/config"
	"towtank/internal/netpol"
	"towtank/internal/try/expect"
	"towtank/internal/try/facts"
	"towtank/internal/try/judge"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/scenarios/reason"
	"towtank/sim"
)

// maxTraced is how many connections are followed to find a reason: that takes a walk over the whole cluster.
const maxTraced = 100

// tracedCause is the cause of a failure that the objects do not explain by themselves.
func (c *Dialler) tracedCause(key string, probe lang.Probe, b sim.Branch) *facts.Cause {
	got := b.Verdict
	if d := b.Denied; d != nil {
		subject := c.Cluster.PodAt[d.To.Addr()]
		if d.Direction == netpol.Egress {
			subject = c.Cluster.PodAt[d.From]
		}
		if c.Cluster.MayBeOverBudget(subject) {
			return facts.Because(facts.Unreached, "policies deny %s although a rule allows it: the NetworkPolicies of "+
				"namespace %s may be over their budget. The Event OverBudget confirms that",
				d.Direction, subject.Namespace)
		}
	}
	return &facts.Cause{Verdict: facts.Unreached, Key: key + " " + string(got), Text: sync.OnceValue(func() string {
		c.traced++
		if c.traced <= maxTraced {
			if sent, err := c.live.Try(probe); err == nil && sent.Why != "" {
				return sent.Why
			}
		}
		return fmt.Sprintf("%s -> %s: %s", probe.From, probe.To, got)
	})}
}

// Options says what the facts are about.
type Options struct {
	// Plan is what the cluster was built by. Without one it is that of a scenario, where anything may have happened to
	// a node or a Pod: none stands for another then, and no neighbours are assumed.
	Plan *plan.Plan
	// Namespace, if set, is the only one whose Pods and Services are tried.
	Namespace string
	// Expect, if set, has more ports, networks and names to dial.
	Expect *expect.Expectations
}

// Dialler sends packets through a simulation, and collects the facts.
type Dialler struct {
	// Plan may be nil. Cluster and Zones are what is dialled, and Facts is the result.
	Plan    *plan.Plan
	Cluster *model.Cluster
	Zones   *names.Zones
	Facts   *facts.Facts

	Expect *expect.Expectations
	Sets   *judge.Judge
	scope  *surveyScope
	Err    error // the first of the simulator itself

	live      *scenarios.Live
	World     *sim.World
	explainer *reason.Cluster
	Nodes     []*sim.Node // those that can be dialled
	sources   map[*model.Pod]*sim.Source
	// Outside is the host beside the nodes, and internet has an address in each region. Either may be nil.
	Outside, internet *sim.External
	dns               *resolver          // nil until a name is looked up
	differences       []*plan.Difference // of real nodes, that the simulated ones have
	examples          map[*model.AbsentClass]*model.Pod
	servedBy          map[*model.Workload][]facts.Part // the Services that lead to a workload
	scratch           []*facts.Outcome

	// SeenNames are those of a recording, and SeenOtherDNS is set if it shows another DNS server than the usual one.
	SeenNames    []names.SeenName
	SeenOtherDNS bool
	// Listening has the ports on which Pods are known to listen, even if they do not declare them.
	Listening map[Listener]bool

	// shared has the connections to the target that is being dialled, while all clients take the same path there.
	shared map[sharedFlow][]sim.Branch
	// traced counts the calls of byTrace. tracing is set if only one connection is of interest.
	traced  int
	tracing bool
	// overruled is set if a made-up address has decided the fate of a packet, and podsByAddress if a connection between
	// Pods is allowed by a network alone.
	overruled, podsByAddress bool
}

// New returns a dialler for a simulation.
func New(live *scenarios.Live, o Options) *Dialler {
	w := live.World()
	c := &Dialler{Plan: o.Plan, Facts: &facts.Facts{}, Expect: o.Expect, scope: &surveyScope{}, live: live, World: w,
		differences: simulatedDifferences(o.Plan), examples: map[*model.AbsentClass]*model.Pod{}}
	from := model.Source{Plan: o.Plan, Namespace: o.Namespace, API: w.Kube, Assumed: map[string]*model.Neighbour{},
		Families: [2]bool{w.Options().V4, w.Options().V6}, ServiceNetworks: w.Options().ServiceCIDRs,
		Enforces: w.Options().NetworkPolicy == config.PolicyEnforce || (o.Plan != nil && o.Plan.SetsAlone)}
	from.CanDial = func(name string) bool {
		_, err := w.PodSource(name)
		return err == nil
	}
	for _, n := range w.Nodes() {
		from.Machines = append(from.Machines, model.Machine{Name: n.Name(), PodNetworks: n.PodCIDRs(), IsUp: n.Up(),
			Addrs:   [2]netip.Addr{n.Transport(false), n.Transport(true)},
			Address: lang.Address{Kind: lang.AddrNode, Node: Ref(n)}})
	}
	if hosts := w.Externals(); len(hosts) > 0 {
		c.Outside, from.OutsideName = hosts[0], hosts[0].Name()
		from.OutsideAddrs = [2]netip.Addr{c.Outside.Addr(false), c.Outside.Addr(true)}
	}
	c.Read(from)
	return c
}

// Read takes the census. It must be called again whenever Pods or namespaces were added.
func (c *Dialler) Read(from model.Source) {
	c.Cluster = model.Read(from)
	c.Cluster.ExceptCIDRs = c.World.Options().ExceptCIDRs
	c.Zones = names.FindZones(c.Cluster)
	c.Facts.Cluster = c.Cluster
	c.Facts.Zones = c.Zones
	c.Sets = judge.New(c.Zones)
	c.sources = map[*model.Pod]*sim.Source{}
	c.Nodes = nil
	c.explainer = &reason.Cluster{Objects: c.Cluster, StrictEgress: c.World.Options().StrictEgress}
	c.scratch = make([]*facts.Outcome, len(c.Cluster.EveryPod)+1)
	for _, name := range c.Cluster.NodeNames {
		c.Nodes = append(c.Nodes, c.World.Node(name))
	}
}

// sourceOf returns where the packets of a Pod come from, or nil.
func (c *Dialler) sourceOf(p *model.Pod) *sim.Source {
	switch {
	case c.sources[p] != nil:
	case p.Pod == nil:
		c.sources[p] = c.World.NodeSource(c.World.Node(p.Node))
	default:
		c.sources[p], _ = c.World.PodSource(p.Key)
	}
	return c.sources[p]
}

func modelsOf(clusters []*Dialler) (out []*model.Cluster) {
	for _, c := range clusters {
		out = append(out, c.Cluster)
	}
	return out
}

// Listener is a port of a workload.
type Listener struct {
	Workload string
	Port     policy.PortRange
}

// NeedsSwitches reports whether the sets alone cannot tell what the policies do: a node may refuse their rules, or they
// depend on lookups.
func (c *Dialler) NeedsSwitches() bool {
	return len(c.Cluster.OverBudget)+len(c.Cluster.ToDomains) > 0 || c.Plan.AsksOverTCP
}
