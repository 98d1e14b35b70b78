package addresses

import (
	"net/netip"
	"slices"

	"towtank/agent/addresses/ownership"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
)

// This file tells a decision which dependencies this node lacks, and which the other nodes announce that they lack.

// worstOnPath examines the links, cards and routers that the addresses ips need on this node, and returns the one in
// the worst stage. Among equal stages, it returns the one that explains the others.
func (v *view) worstOnPath(ips []netip.Addr) (worst dependency, worstStage ownership.Stage) {
	if v.health.stages.Len() == 0 {
		return worst, ownership.Working
	}
	consider := func(dep dependency) {
		if s := v.health.stages.Get(dep); s > worstStage {
			worst = dep
			worstStage = s
		}
	}
	for _, ip := range ips {
		if use, isUsed := v.pathUses.Lookup(ip); isUsed {
			for _, kind := range pathKinds {
				consider(dependency{kind, use.path})
			}
		}
	}
	return worst, worstStage
}

// addFaults sets the stages in the situation s of the group's addresses.
func (d *decider) addFaults(s *ownership.Situation) {
	if d.View.IsStale() {
		s.API = ownership.Failing
	}
	if s.Grade == boundary.GradePresent {
		return // The agent cannot remove the address, so a successor would only be a second holder.
	}
	s.API = max(s.API, d.health.stageOf(apiDependency))
	s.Switch = d.health.stageOf(switchDependency)
	_, s.Path = d.worstOnPath(d.group.ips)
	if d.lacksCard(d.group, d.Cfg.NodeName) {
		s.Path = ownership.Missing
	}
	if _, isLost := d.announcedLoss(d.claim.Holder); !isLost || !d.first.startProbation.isRunning() {
		return
	}
	switch {
	case d.claim.Grade >= boundary.GradeImpaired:
		s.Path = max(s.Path, ownership.OnProbation)
	case d.claim.Grade == boundary.GradeUnsure:
		s.API = max(s.API, ownership.OnProbation)
	}
}

// restoreProbation puts this node on probation for the group's addresses if another node holds them and has a fault.
// It is called at the first decision, when the agent cannot know whether its node has shared that fault until now.
func (d *decider) restoreProbation() {
	if kind, isLost := d.announcedLoss(d.claim.Holder); isLost && d.claim.Holder != d.Cfg.NodeName {
		d.start(&d.first.startProbation, d.group.ips[0], dependencyKinds[kind].probation, boundary.Background)
	}
}

// announcedLoss returns the kind of dependency that the named node lacks, according to its readiness in the gossip.
// That does not show a lost switch, because an agent that is starting announces the same.
func (v *view) announcedLoss(node string) (kind dependencyKind, isLost bool) {
	readiness := v.member(node).Readiness
	for _, kind := range []dependencyKind{linkDependency, routerDependency, apiDependency} {
		if dependencyKinds[kind].readiness == readiness {
			return kind, true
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

// announcedPath returns what all nodes know of the named node's path for the addresses of the group g; see
// ownership.Named.
func (v *view) announcedPath(g *group, node string) ownership.Stage {
	switch {
	case v.lacksCard(g, node):
		return ownership.Missing
	case v.isImpaired(node):
		return ownership.Failing
	}
	return ownership.Working
}

// announcedBid returns the grade by which the other nodes rank this node as a candidate in the situation s, apart from
// its announcedPath. All nodes must use the same order, or several would take a free address at once.
func (d *decider) announcedBid(s ownership.Situation) boundary.Grade {
	grade := s.Grade
	if s.API.IsLost() || s.Restarting {
		grade = max(grade, boundary.GradeUnsure)
	}
	if d.hasRefused() {
		grade = max(grade, boundary.GradeRefused) // The other nodes rank it by its condition.
	}
	if grade != boundary.GradePresent && d.isImpaired(d.Cfg.NodeName) {
		grade = max(grade, boundary.GradeImpaired)
	}
	return grade
}

// faultOf names the dependency that the named node lacks for the addresses ips, as in "its router". It returns "" if
// the node lacks none.
func (v *view) faultOf(node string, ips []netip.Addr) string {
	if node == v.Cfg.NodeName {
		if v.health.stageOf(switchDependency) == ownership.Failed {
			return dependencyKinds[switchDependency].noun
		}
		if dep, stage := v.worstOnPath(ips); stage == ownership.Failed {
			return dep.noun()
		}
		if v.health.stageOf(apiDependency) == ownership.Failed {
			return dependencyKinds[apiDependency].noun
		}
		return ""
	}
	if kind, isLost := v.announcedLoss(node); isLost {
		return dependencyKinds[kind].noun
	}
	isOffered := func(ip netip.Addr) bool {
		claim := v.Claims.Get(ip)
		return claim.Holder == node && claim.Grade == boundary.GradeBarred
	}
	if v.member(node).Readiness == dependencyKinds[switchDependency].readiness && slices.ContainsFunc(ips, isOffered) {
		return dependencyKinds[switchDependency].noun
	}
	return ""
}

// faultObstacle reports that this node has lost the link, the card or the router of one of the addresses ips.
func (v *view) faultObstacle(ips []netip.Addr) obstacle {
	dep, stage := v.worstOnPath(ips)
	if stage != ownership.Failed || slices.ContainsFunc(ips, v.isUnmanaged) {
		return obstacle{}
	}
	reason := v1beta1.ReasonNoLink
	if dep.kind == routerDependency {
		reason = v1beta1.ReasonNoRouter
	}
	return obstacle{reason, "node " + v.Cfg.NodeName + " has lost " + dep.noun()}
}
