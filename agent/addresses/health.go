package addresses

import (
	"time"

	"towtank/agent/addresses/ownership"
	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/reads"
)

// dependency is something that this node needs in order to serve a pool address. The API server and the switch have no
// path, because all addresses need them.
type dependency struct {
	kind dependencyKind
	path path
}

type dependencyKind int

// The loss of one dependency explains that of the later ones. For example, a router is silent if the link is down.
const (
	switchDependency dependencyKind = iota
	linkDependency
	cardDependency // the card's own address
	routerDependency
	apiDependency
)

// dependencyKinds describes the loss of each kind of dependency.
var dependencyKinds = [...]struct {
	// holderDelay is how long a holder keeps its grade without the dependency. It exceeds the time by which two nodes
	// may differ in noticing the same fault, and the time of an ordinary restart of Open vSwitch.
	holderDelay time.Duration
	// probation is how long a node remains a worse candidate for addresses after it has regained the dependency.
	probation time.Duration
	// readiness is the state that the node announces by gossip when it has lost the dependency.
	readiness boundary.Readiness
	// label is the kind's value in the label of a metric. noun names it in a sentence, after "has lost".
	label, noun string
}{
	switchDependency: {4 * time.Second, 0, boundary.Recovering, "switch", "Open vSwitch"},
	linkDependency:   {2 * time.Second, time.Minute, boundary.NoLink, "link", "its link"},
	cardDependency:   {2 * time.Second, time.Minute, boundary.NoLink, "card", "the address of its card"},
	routerDependency: {2 * time.Second, time.Minute, boundary.NoRouter, "router", "its router"},
	apiDependency:    {45 * time.Second, 80 * time.Second, boundary.Stale, "apiserver", "the API server"},
}

// health tracks the ownership.Stage of each dependency.
type health struct {
	env *concern.Env
	// stages has the dependencies that are not working. timers has the timer that ends the stage of a dependency.
	stages reads.Mutable[dependency, ownership.Stage]
	timers map[dependency]boundary.Timer
}

func newHealth(env *concern.Env) *health {
	s := env.State
	h := &health{
		env:    env,
		stages: reads.NewTable[dependency, ownership.Stage](s.Graph),
		timers: map[dependency]boundary.Timer{},
	}
	s.Graph.Rule(func() { h.observe(dependency{kind: apiDependency}, s.View.IsStale()) })
	s.Graph.Rule(func() { s.Impairment.Set(h.impairment()) })
	s.LostDependencies = h.countFailed
	return h
}

// observe records whether the dependency dep is lost at present.
func (h *health) observe(dep dependency, isLost bool) {
	switch {
	case isLost == h.stages.Peek(dep).IsLost():
	case isLost:
		h.enter(dep, ownership.Failing)
	case dependencyKinds[dep.kind].probation > 0:
		h.enter(dep, ownership.OnProbation)
	default:
		h.enter(dep, ownership.Working)
	}
}

// enter sets the stage of the dependency dep, and starts the timer for the next stage.
func (h *health) enter(dep dependency, now ownership.Stage) {
	if timer := h.timers[dep]; timer != nil {
		timer.Stop()
		delete(h.timers, dep)
	}
	h.log(dep, now)
	h.stages.Put(dep, now, now != ownership.Working)
	schedule := func(delay time.Duration, class boundary.TimerClass, next ownership.Stage) {
		h.timers[dep] = h.env.Clock.AfterFunc(delay, class, func() { h.enter(dep, next) })
	}
	switch kind := dependencyKinds[dep.kind]; {
	case now == ownership.Failing && dep.kind == cardDependency:
		// Removing an address is a change of the node's configuration, and the agent is not idle until it has followed.
		schedule(kind.holderDelay, boundary.Work, ownership.Failed)
	case now == ownership.Failing:
		schedule(kind.holderDelay, boundary.Background, ownership.Failed)
	case now == ownership.OnProbation:
		schedule(kind.probation, boundary.Background, ownership.Working)
	}
}

// log reports that the dependency dep is about to enter or leave the stage Failed.
func (h *health) log(dep dependency, next ownership.Stage) {
	switch {
	case next == ownership.Failed:
		h.env.Log.Info("Offering pool addresses to healthy nodes", "reason", "the node has lost "+dep.noun())
	case h.stages.Peek(dep) == ownership.Failed && (next == ownership.OnProbation || dep.path == path{}):
		h.env.Log.Info("Serving pool addresses again", "fault", "the node has lost "+dep.noun(),
			"probation", dependencyKinds[dep.kind].probation)
	}
}

// countFailed returns the number of dependencies in the stage Failed, by the label of their kind.
func (h *health) countFailed() map[string]int {
	counts := map[string]int{}
	for _, kind := range dependencyKinds {
		counts[kind.label] = 0
	}
	for dep, stage := range h.stages.All() {
		if stage == ownership.Failed {
			counts[dependencyKinds[dep.kind].label]++
		}
	}
	return counts
}

// noun names the dependency in a sentence about its node, as in "its link eth1".
func (dep dependency) noun() string {
	text := dependencyKinds[dep.kind].noun
	switch {
	case dep.kind == linkDependency, dep.kind == cardDependency:
		return text + " " + dep.path.card
	case dep.kind == routerDependency && !dep.path.router.IsUnspecified():
		return text + " " + dep.path.router.String()
	}
	return text
}

// impairment returns the readiness with which this node announces that any link, card or router is not working. It
// returns boundary.Ready if all of them work.
func (h *health) impairment() boundary.Readiness {
	readiness := boundary.Ready
	for dep := range h.stages.All() { //determinism:ignore a link takes precedence in any order
		switch dependencyKinds[dep.kind].readiness {
		case boundary.NoLink:
			return boundary.NoLink
		case boundary.NoRouter:
			readiness = boundary.NoRouter
		}
	}
	return readiness
}

// stageOf returns the stage of the API server or of the switch.
func (h *health) stageOf(kind dependencyKind) ownership.Stage {
	return h.stages.Get(dependency{kind: kind})
}
