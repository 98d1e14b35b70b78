package main

import (
	"io"
	"maps"
	"slices"
	"time"

	received "towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
)

// tank runs scenarios with kube-proxy on every node, and holds the results of the latest run.
type tank struct {
	// alone is set if the nodes run kube-proxy without the agent.
	alone bool
	// wanted is a known bug that fails the run. Other known bugs are only recorded in seen.
	wanted bug
	seen   map[bug]bool
	checks int       // the number of connections and UDP flows checked
	events io.Writer // receives the event log, if set
}

// run runs the scenario f with kube-proxy on every node. It has the signature of a fuzz.Backend.
func (t *tank) run(f *lang.File, o runner.Options, obs runner.Observer) (runner.End, error) {
	t.seen, t.checks = map[bug]bool{}, 0
	j := &judge{Observer: obs, tank: t, proxies: map[*sim.Node]*kubeProxy{}, flows: map[*sim.Stream]*flowHistory{},
		owners: map[socket]*owners{}, failuresAtSettle: map[*kubeProxy]int{}, filterFlushed: map[string]bool{}}
	o.LogTo = t.events
	hook := o.Hook
	o.Hook = func(w *sim.World) {
		j.world = w
		w.SetProgram(sim.Program{
			Name: "kube-proxy", Alone: t.alone, Start: j.start,
			Kinds: []kube.Kind{kube.KindService, kube.KindEndpointSlice, kube.KindNode},
		})
		j.received = received.New(w)
		j.denials = newDenialChecker(w, j.received)
		if hook != nil {
			hook(w)
		}
	}
	if t.alone {
		o.NoInvariants = true
		o.NoEnd = true
		o.CheckProbes = false
	}
	return runner.Run(f, o, j)
}

// judge is a runner.Observer that checks connections and UDP flows through kube-proxy after each "settle" step, in
// which a scenario waits for pending work to finish.
type judge struct {
	runner.Observer
	*tank
	world     *sim.World
	received  *received.Cluster
	denials   *denialChecker
	proxies   map[*sim.Node]*kubeProxy
	flows     map[*sim.Stream]*flowHistory
	owners    map[socket]*owners
	line      int
	dialCount int
	flushed   bool // the scenario has flushed a nat table
	flushedAt time.Duration
	// filterFlushed is the set of nodes, by name, whose filter table the scenario has flushed.
	filterFlushed map[string]bool
	// failuresAtSettle holds each kube-proxy's count of failed writes at the last settle step at which all nodes were
	// quiet.
	failuresAtSettle map[*kubeProxy]int
}

// routesToEverywhere returns the commands that give a node a route to every address, which kube-proxy needs and
// simulated nodes lack. The routes lead to a router that drops everything. Each covers half of the addresses, because
// an agent would probe the router of a default route, and count its node as unhealthy.
func routesToEverywhere(v6 bool) []string {
	if v6 {
		return []string{
			"ip -6 neigh replace fd00:18::1 lladdr 02:00:00:00:00:01 dev eth0 nud permanent",
			"ip -6 route replace ::/1 via fd00:18::1 dev eth0",
			"ip -6 route replace 8000::/1 via fd00:18::1 dev eth0",
		}
	}
	return []string{
		"ip neigh replace 172.18.0.1 lladdr 02:00:00:00:00:01 dev eth0 nud permanent",
		"ip route replace 0.0.0.0/1 via 172.18.0.1 dev eth0",
		"ip route replace 128.0.0.0/1 via 172.18.0.1 dev eth0",
	}
}

// start starts kube-proxy in the process p, and returns its handler for watch events.
func (j *judge) start(p *sim.Process) (func(kube.Event), error) {
	for _, v6 := range []bool{false, true} {
		if !p.Node.Transport(v6).IsValid() {
			continue
		}
		for _, command := range routesToEverywhere(v6) {
			if _, err := p.Node.Netns().Exec(command); err != nil {
				return nil, err
			}
		}
	}
	k, err := start(p)
	if err != nil {
		return nil, err
	}
	j.proxies[p.Node] = k
	return k.handle, nil
}

func (j *judge) Step(s runner.Step) {
	j.Observer.Step(s)
	if j.world == nil || s.Outcome != runner.Pass {
		return
	}
	j.line = s.Line
	j.updateFlowHistories()
	step, _ := lang.ParseStep(s.Text)
	switch host, _ := step.(lang.Host); host.Text {
	case flushNAT:
		j.flushed, j.flushedAt = true, j.world.Now()
	case "iptables -t filter -F", "ip6tables -t filter -F":
		j.filterFlushed[host.Node.Name] = true
	}
	if _, settled := step.(lang.Settle); !settled || !j.world.NetworkSettled() || j.world.Lossy() {
		return
	}
	unquiet := slices.DeleteFunc(slices.Clone(j.world.Nodes()), j.quiet)
	switch {
	// the flush also removed the node's masquerade rule, so skip the other checks
	case j.flushed && len(unquiet) == 0:
		j.checkNATRestored()
	case !j.flushed:
		j.checkConnections(unquiet)
		if len(unquiet) == 0 {
			j.checkFlows()
		}
	}
}

// quiet reports whether node n is up to date and undisturbed. Its kube-proxy, and its agent if it has one, must have
// applied the current API objects. The node must also reach all external hosts and all running nodes.
func (j *judge) quiet(n *sim.Node) bool {
	w := j.world
	if p := n.Process(); p == nil || !p.Quiet() {
		return false
	}
	if !j.alone && (n.Unquiet() != "" || !n.Idle()) {
		return false
	}
	for _, other := range w.Nodes() {
		if other.Up() && !w.Reachable(n.Name(), other.Name()) {
			return false
		}
	}
	for _, x := range w.Externals() {
		if !w.Reachable(n.Name(), x.Name()) {
			return false
		}
	}
	return !slices.ContainsFunc(j.proxies[n].proxiers, func(x *proxier) bool { return x.syncScheduled || x.retrying })
}

// report handles a failed check on node n. The argument b is the known kube-proxy bug that explains the failure, or
// empty if there is none. The failure fails the run, as a violation of invariant 5, in these cases:
//   - No known bug explains it.
//   - The flag -find names the bug.
//   - fixedBugs lists the bug.
//
// Any other failure is only recorded as an occurrence of its bug.
func (j *judge) report(b bug, n *sim.Node, detail string) {
	if b != unknown {
		j.seen[b] = true
		if b != j.wanted && !slices.Contains(fixedBugs, b) {
			return
		}
		detail = string(b) + "\n" + detail
	}
	j.Observer.Invariant(runner.Invariant{ID: 5, Node: n.Name(), After: j.line, Detail: detail})
}

func (t *tank) bugs() []bug { return slices.Sorted(maps.Keys(t.seen)) }

// bug is a known bug of kube-proxy. e2e/kubeproxy/README.md describes each.
type bug string

const (
	unknown         bug = ""
	deletedService  bug = "udp-deleted-service"
	failedSync      bug = "udp-failed-sync"
	scaledToZero    bug = "udp-scaled-to-zero"
	emptyNodePort   bug = "udp-empty-node-port"
	lateAddress     bug = "udp-late-address"
	emptyAtStart    bug = "udp-empty-at-start"
	natFlush        bug = "nat-flush"
	failedFirstSync bug = "failed-first-sync"
)

var allBugs = []bug{deletedService, failedSync, scaledToZero, emptyNodePort, lateAddress, emptyAtStart, natFlush,
	failedFirstSync}
