package egress

import (
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/internal/ownership"
)

// addFaults describes in the situation s which dependencies this node lacks for the group's addresses, or has only just
// regained.
func (d *decider) addFaults(s *ownership.Situation) {
	if s.Grade == boundary.GradePresent {
		return // The agent cannot remove the address, so a successor would only be a second holder.
	}
	switch d.apiStage() {
	case failed:
		s.Fault = boundary.GradeUnsure
	case onProbation:
		s.Recovered = boundary.GradeUnsure
	}
	_, hopStage := d.worstHop(d.group.ips)
	s.Impaired = hopStage != working
	if hopStage == failed {
		s.Fault = boundary.GradeImpaired
	}
	if _, isLost := d.announcedLoss(d.claim.Holder); isLost && d.first.startProbation.isRunning() {
		s.Recovered = max(s.Recovered, min(d.claim.Grade, boundary.GradeImpaired))
	}
}

// restoreProbation puts this node on probation for the group's addresses if another node holds them and has a fault.
// It is called at the first decision, when the agent cannot know whether its node has shared that fault until now.
func (d *decider) restoreProbation() {
	if kind, isLost := d.announcedLoss(d.claim.Holder); isLost && d.claim.Holder != d.Cfg.NodeName {
		d.start(&d.first.startProbation, d.group.ips[0], dependencyKinds[kind].probation, boundary.Background)
	}
}

// announcedBid returns the grade by which the other nodes rank this node as a candidate in the situation s. All nodes
// must use the same order, or several would take a free address at once.
func (d *decider) announcedBid(s ownership.Situation) boundary.Grade {
	grade := s.Grade
	if s.Stale || s.Restarting {
		grade = max(grade, boundary.GradeUnsure)
	}
	if d.hasRefused() {
		grade = max(grade, boundary.GradeRefused) // The other nodes rank it by its condition.
	}
	return d.withImpairment(grade, d.Cfg.NodeName)
}

// withImpairment returns the given grade of the named candidate, lowered if that node announces a lost link or router.
func (v *view) withImpairment(grade boundary.Grade, node string) boundary.Grade {
	if grade != boundary.GradePresent && v.isImpaired(node) {
		return max(grade, boundary.GradeImpaired)
	}
	return grade
}

// faultOf completes a sentence about the dependency that the named node lacks for the addresses ips, as in "has lost its
// router". It returns "" if the node lacks none.
func (v *view) faultOf(node string, ips []netip.Addr) string {
	if node != v.Cfg.NodeName {
		if kind, isLost := v.announcedLoss(node); isLost {
			return dependencyKinds[kind].loss
		}
		return ""
	}
	if dep, hopStage := v.worstHop(ips); hopStage == failed {
		return dep.loss()
	}
	if v.apiStage() == failed {
		return dependencyKinds[apiDependency].loss
	}
	return ""
}

// faultObstacle reports that this node has lost the link or the router of one of the addresses ips.
func (v *view) faultObstacle(ips []netip.Addr) obstacle {
	dep, hopStage := v.worstHop(ips)
	if hopStage != failed || slices.ContainsFunc(ips, v.isUnmanaged) {
		return obstacle{}
	}
	reason := v1beta1.ReasonNoRouter
	if dep.kind == linkDependency {
		reason = v1beta1.ReasonNoLink
	}
	return obstacle{reason, "node " + v.Cfg.NodeName + " " + dep.loss()}
}
