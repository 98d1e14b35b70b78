// Package paths sends packets through a simulation to find out where connections go, and combines that with the policy
// verdicts of package judge into facts.Facts. A verdict covers every Pod of a client and every endpoint of a target:
// each endpoint that a switch could choose is tested, so the result does not depend on the seed. Start with Survey.
//
// Terms:
//   - To dial is to simulate one connection, on every branch that it can take.
//   - A branch is one possible path of a connection, such as the path to one endpoint of a Service.
//   - A class is a group of client Pods that policies treat alike, so that only a few of them are dialled from.
//   - A survey dials every target from every client.
//   - A made-up address was chosen by the simulation, because the input does not give the real one.
//   - A difference is a flow or group that is wrong on a real node, and is reproduced in the simulated switch.
//
// Package facts defines targets, lines, outcomes, causes and doubts. Package model defines clients, regions, assumed
// Pods and absent classes.
package paths

import (
	"fmt"
	"net/netip"
	"sync"

	"towtank/agent/config"
	"towtank/internal/try/expect"
	"towtank/internal/try/facts"
	"towtank/internal/try/judge"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/scenarios/judge/explain"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/netpol"
)

// maxTraced limits how many failed connections are traced to find their reason, because each trace walks the whole
// cluster.
const maxTraced = 100

// tracedCause returns an explanation for the failed connection b, for use when the API objects do not explain the
// failure. Failures with the same key argument and the same verdict share one explanation in the output.
//
// The explanation's text is computed on first use, by tracing a packet through the simulation. The argument probe is
// the scenario step that sends this packet. After maxTraced traces, the text only names the connection and its verdict.
//
// Nothing is traced if a policy denied the connection, and the NetworkPolicies of the Pod's namespace may be too large
// for a node to accept. The text then names the size limit as the likely cause.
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

// Options configures a Dialler.
type Options struct {
	// Plan is the plan from which the cluster was built. It is nil for the cluster of a scenario, where anything may
	// have happened to a node or a Pod. In that case no Pod represents others, and no Pods are assumed.
	Plan *plan.Plan
	// Namespace, if set, is the only namespace whose Pods and Services are tested.
	Namespace string
	// Expect, if set, adds the ports, networks and domain names of a file of expectations to the targets.
	Expect *expect.Expectations
}

// Dialler simulates connections in one cluster, and collects their outcomes in Facts.
type Dialler struct {
	// Plan may be nil. Cluster and Zones describe the simulated cluster, and Facts is the result.
	Plan    *plan.Plan
	Cluster *model.Cluster
	Zones   *names.Zones
	Facts   *facts.Facts

	Expect *expect.Expectations
	// Judge computes the verdicts of policies without packets.
	Judge *judge.Judge
	scope *surveyScope
	Err   error // the first error of the simulator itself

	live      *runner.Live
	World     *sim.World
	explainer *explain.Cluster
	Nodes     []*sim.Node // the nodes that can be dialled
	sources   map[*model.Pod]*sim.Source
	// Outside is the external host on the network of the nodes. internet is a host that has an address in each region.
	// Either may be nil.
	Outside, internet *sim.External
	dns               *resolver          // nil until a name is looked up
	differences       []*plan.Difference // the deviations of real nodes that the simulated nodes reproduce
	examples          map[*model.AbsentClass]*model.Pod
	servedBy          map[*model.Workload][]facts.Part // the Services that lead to a workload
	scratch           []*facts.Outcome

	// SeenNames are the domain names in a recording. SeenOtherDNS is set if the recording shows a DNS server other than
	// the usual one.
	SeenNames    []names.SeenName
	SeenOtherDNS bool
	// Listening has the ports on which Pods are known to listen, even if they do not declare them.
	Listening map[Listener]bool

	// shared caches the branches to the current target, while all clients are known to take the same path to it.
	shared map[sharedFlow][]sim.Branch
	// traced counts the traces for tracedCause. tracing is set if only a single connection is examined, as in Doubt.
	traced  int
	tracing bool
	// overruled is set if a made-up address decided the result of a packet, so that it was corrected. podsByAddress is
	// set if a connection between Pods is allowed only by a rule for networks.
	overruled, podsByAddress bool
}

// New returns a Dialler for the given running simulation.
func New(live *runner.Live, o Options) *Dialler {
	w := live.World()
	c := &Dialler{Plan: o.Plan, Facts: &facts.Facts{}, Expect: o.Expect, scope: &surveyScope{}, live: live, World: w,
		differences: simulatedDifferences(o.Plan), examples: map[*model.AbsentClass]*model.Pod{}}
	from := model.Source{Plan: o.Plan, Namespace: o.Namespace, API: w.Kube, Assumed: map[string]*model.AssumedPod{},
		Families: [2]bool{w.Options().V4, w.Options().V6}, ServiceNetworks: w.Options().ServiceCIDRs,
		Enforces: w.Options().NetworkPolicy == config.PolicyEnforce || (o.Plan != nil && o.Plan.SwitchesIgnorePolicies)}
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

// Read rebuilds the Dialler's model of the cluster from the given source. Callers must call Read again after they add
// Pods or namespaces to the simulation.
func (c *Dialler) Read(from model.Source) {
	c.Cluster = model.Read(from)
	c.Cluster.ExceptCIDRs = c.World.Options().ExceptCIDRs
	c.Zones = names.FindZones(c.Cluster)
	c.Facts.Cluster = c.Cluster
	c.Facts.Zones = c.Zones
	c.Judge = judge.New(c.Zones)
	c.sources = map[*model.Pod]*sim.Source{}
	c.Nodes = nil
	options := c.World.Options()
	c.Facts.AgentConfig = &options.Settings
	c.explainer = c.explainerOf(c.Cluster)
	c.scratch = make([]*facts.Outcome, len(c.Cluster.EveryPod)+1)
	for _, name := range c.Cluster.NodeNames {
		c.Nodes = append(c.Nodes, c.World.Node(name))
	}
}

// sourceOf returns the simulator's packet source for p, or nil if p cannot send packets.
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

// Listener identifies a port on which a workload listens. The field Workload holds the workload's name.
type Listener struct {
	Workload string
	Port     policy.PortRange
}

// NeedsSwitches reports whether the simulated switches must enforce the policies, because computing the verdicts from
// the rules is not enough. That is the case if the NetworkPolicies of a namespace may be too large for a node to
// accept, if an egress rule has domain names, or if a Pod uses TCP for DNS.
func (c *Dialler) NeedsSwitches() bool {
	return len(c.Cluster.OverBudget)+len(c.Cluster.ToDomains) > 0 || c.Plan.UsesTCPForDNS
}

// explainerOf returns an explainer for the given objects, with the settings of the simulated agents.
func (c *Dialler) explainerOf(objects explain.Objects) *explain.Cluster {
	return &explain.Cluster{Settings: *c.Facts.AgentConfig, Objects: objects}
}
