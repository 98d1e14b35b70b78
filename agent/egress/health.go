package egress

import (
	"net/netip"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/tables"
)

// dependency is something that this node needs in order to serve a pool address. The API server has no hop.
type dependency struct {
	kind dependencyKind
	hop  nextHop
}

type dependencyKind int

const (
	apiDependency dependencyKind = iota
	linkDependency
	routerDependency
)

// dependencyKinds describes the loss of each kind of dependency.
var dependencyKinds = [...]struct {
	// holderDelay is how long a holder keeps its grade without the dependency. It exceeds the time by which two nodes may
	// differ in noticing the same fault.
	holderDelay time.Duration
	// probation is how long a candidate holds back after the dependency has returned.
	probation time.Duration
	// readiness is what the node announces by gossip, and loss completes a sentence about the node.
	readiness boundary.Readiness
	loss      string
}{
	apiDependency:    {45 * time.Second, 80 * time.Second, boundary.Stale, "has lost the API server"},
	linkDependency:   {2 * time.Second, time.Minute, boundary.NoLink, "has lost its link"},
	routerDependency: {2 * time.Second, time.Minute, boundary.NoRouter, "has lost its router"},
}

// stage is the state of one dependency. A candidate loses its grade sooner than a holder does, and regains it later. A
// fault that all nodes share therefore moves no address, and a flapping link moves it at most once.
//
//	working ──▶ failing ──holderDelay──▶ failed
//	   ▲         │   ▲                     │
//	   │         ▼   │                     │
//	   └─────── onProbation ◀──────────────┘
type stage int

const (
	working stage = iota
	// onProbation means that the dependency has just returned. That affects the node only as a candidate.
	onProbation
	// failing means that the dependency was just lost. That affects the node only as a candidate.
	failing
	// failed means that the loss also lowers the grade in the node's claims.
	failed
)

// health tracks the stage of each dependency. With releaseUnhealthy off, all dependencies count as working.
type health struct {
	env *tables.Env
	// stages has the dependencies that are not working. timers has the timer that ends the stage of a dependency.
	stages reads.Mutable[dependency, stage]
	timers map[dependency]boundary.Timer
}

func newHealth(env *tables.Env) *health {
	s := state.Of(env)
	h := &health{env: env, stages: reads.NewTable[dependency, stage](s.Graph), timers: map[dependency]boundary.Timer{}}
	if env.Cfg.ReleaseUnhealthy {
		s.Graph.Rule(func() { h.observe(dependency{kind: apiDependency}, state.IsStale(s.View)) })
		s.Graph.Rule(func() { s.Impairment.Set(h.impairment()) })
	}
	return h
}

// observe records whether the dependency dep is lost at present.
func (h *health) observe(dep dependency, isLost bool) {
	wasLost := h.stages.Peek(dep) >= failing
	switch {
	case isLost && !wasLost:
		h.enter(dep, failing)
	case wasLost && !isLost:
		h.enter(dep, onProbation)
	}
}

// enter sets the stage of the dependency dep, and starts the timer for the next stage.
func (h *health) enter(dep dependency, now stage) {
	if timer := h.timers[dep]; timer != nil {
		timer.Stop()
		delete(h.timers, dep)
	}
	h.log(dep, now)
	h.stages.Put(dep, now, now != working)
	schedule := func(delay time.Duration, next stage) {
		h.timers[dep] = h.env.Clock.AfterFunc(delay, boundary.Background, func() { h.enter(dep, next) })
	}
	switch now {
	case failing:
		schedule(dependencyKinds[dep.kind].holderDelay, failed)
	case onProbation:
		schedule(dependencyKinds[dep.kind].probation, working)
	}
}

// log reports that the dependency dep is about to enter or leave the stage failed.
func (h *health) log(dep dependency, next stage) {
	switch {
	case next == failed:
		h.env.Log.Info("Offering pool addresses to healthy nodes", "reason", "the node "+dep.loss())
	case next == onProbation && h.stages.Peek(dep) == failed:
		h.env.Log.Info("Serving pool addresses again", "fault", "the node "+dep.loss(),
			"probation", dependencyKinds[dep.kind].probation)
	}
}

// loss completes a sentence about a node that lacks the dependency, as in "has lost its link eth1".
func (dep dependency) loss() string {
	text := dependencyKinds[dep.kind].loss
	switch {
	case dep.kind == linkDependency:
		return text + " " + dep.hop.card
	case dep.kind == routerDependency && !dep.hop.router.IsUnspecified():
		return text + " " + dep.hop.router.String()
	}
	return text
}

// impairment returns the readiness with which this node announces that any link or router is not working. It returns
// boundary.Ready if all of them work.
func (h *health) impairment() boundary.Readiness {
	readiness := boundary.Ready
	for dep := range h.stages.All() { //determinism:ignore a link takes precedence in any order
		switch dep.kind {
		case linkDependency:
			return boundary.NoLink
		case routerDependency:
			readiness = boundary.NoRouter
		}
	}
	return readiness
}

// worstHop examines the links and routers that the addresses ips need, and returns the one in the worst stage. If a
// link and a router are in the same stage, it returns the link, because a lost link explains a silent router.
func (v *view) worstHop(ips []netip.Addr) (worst dependency, worstStage stage) {
	if v.health.stages.Len() == 0 {
		return worst, working
	}
	for _, ip := range ips {
		use, isUsed := v.hopUses.Lookup(ip)
		if !isUsed {
			continue
		}
		for _, dep := range []dependency{{linkDependency, use.hop}, {routerDependency, use.hop}} {
			if s := v.health.stages.Get(dep); s > worstStage {
				worst = dep
				worstStage = s
			}
		}
	}
	return worst, worstStage
}

// apiStage returns the stage of this node's connection to the API server.
func (v *view) apiStage() stage { return v.health.stages.Get(dependency{kind: apiDependency}) }

// announcedLoss returns the kind of dependency that the named node lacks, according to its readiness in the gossip.
func (v *view) announcedLoss(node string) (kind dependencyKind, isLost bool) {
	readiness := v.member(node).Readiness
	for kind := range dependencyKinds {
		if v.Cfg.ReleaseUnhealthy && dependencyKinds[kind].readiness == readiness {
			return dependencyKind(kind), true
		}
	}
	return 0, false
}

// isImpaired reports whether the named node announces that it lacks a link or a router, or is on probation for one. The
// announcement does not say which addresses that concerns.
func (v *view) isImpaired(node string) bool {
	readiness := v.member(node).Readiness
	return readiness == boundary.NoLink || readiness == boundary.NoRouter
}
