package addresses

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/addresses/handover"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/concern"
	"towtank/agent/unit"
)

// assignmentState is one node's view of where the address of an Egress is. The state decides what that node writes to
// the Egress's status. Normally at most one node writes. If an Egress has several addresses, they are all on one node,
// or nowhere.
//
//	state            meaning for this node                               what this node writes
//	heldHere         it has the address, fully configured                its name and the address
//	blockedHere      it should hold the address, but cannot              the error
//	comingHere       it has the address, but is still setting it up      nothing yet
//	refusedHere      it failed to hold the address; another takes over   nothing: the other node will
//	freedHere        the error that it reported no longer applies        it removes the error
//	noNode           no node of the pool can hold the address            the reporter writes why
//	leftHere         it is named in the status, but is not the holder    it removes its name
//	otherFamily      Pods have no addresses of the IP family             the reporter writes why
//	noAddress        the Egress has lost its address                     the reporter removes the address
//	nowhere          no node reports having the static address           the reporter writes why, after a delay
//	unreachableNode  the holder of the static address does not answer    the reporter writes why, after a delay
//	elsewhere        anything else                                       nothing
//
// The reporter is the node elected to write the status when no node holds the address (see state.View.Spokesman). If
// nodes see different members, there can be two reporters.
//
// Partitioned nodes compute different states. Suppose that n1 and n2 cannot reach each other, but both reach the API
// server. Each treats the other as dead and holds 172.18.0.50:
//
//  1. n1 writes "on n1".
//  2. n2 reads that status, has the address itself, and writes "on n2".
//  3. n1 reads that status and leaves it alone, because nothing else has changed since its own write. Without this
//     rule the two would write in a tight loop. n1 writes again after a minute, because n2 may be gone by then.
//  4. The partition heals. The membership changes for both nodes, so each may write once more, and only one of
//     them should hold the address now.
type assignmentState int

const (
	elsewhere assignmentState = iota
	heldHere
	blockedHere
	comingHere
	refusedHere
	freedHere
	noNode
	leftHere
	otherFamily
	noAddress
	nowhere
	unreachableNode
)

// statusInput is the information from which a node decides what to write into the status of an Egress.
type statusInput struct {
	eg, base *v1beta1.Egress
	ips      []netip.Addr // the source addresses of the Egress's Pods
	// assignedNode is the node that holds the pool addresses or is expected to take them, or "" if no node can.
	assignedNode string
	pooled       bool
	// notUsed describes the addresses of an IP family that Pods do not have.
	notUsed string
	// problem is the reason why one of ips is not realised on this node, or "" if there is none.
	problem string
	// blockedNode is the node that reports in the status why it cannot hold the address; "" if none does.
	blockedNode string
	// wroteThisEpoch is set if this node has already written the status in the current epoch.
	wroteThisEpoch bool
	lastWritten    assignmentState // the state at this node's last write
	// contradicted is set if the status names another holder although this node has written in this epoch, or if the
	// watch lags behind such a status (see lagsBehind).
	contradicted bool
	// blockedElsewhere is set if blockedNode is another node, and is alive or has overwritten this one. This node then
	// leaves that report alone: if both reported why they cannot hold the address, they would overwrite each other for
	// ever.
	blockedElsewhere bool
}

// statusInputOf gathers the information from which this node decides what to write into the status of an Egress. The
// argument eg is the Egress as the watch delivered it. The argument newest is the newest known version, which may be
// the response to this node's last write.
func (w *statusUpdater) statusInputOf(eg, newest *v1beta1.Egress) statusInput {
	me := w.Cfg.NodeName
	s := statusInput{eg: eg, base: newest, blockedNode: blockedNodeOf(newest)}
	s.ips, s.notUsed = w.ipsByEgress.Get(eg.Name), notUsed(w.View, eg)
	for i, ip := range poolIPs(w.View, eg) {
		if node := w.assignedNode.Get(ip); i == 0 {
			s.assignedNode = node
			s.pooled = true
		} else if node != s.assignedNode {
			s.assignedNode = "" // another Egress has one of them elsewhere
		}
	}
	for _, ip := range s.ips {
		if (s.assignedNode == me || w.isOurs(ip)) && s.problem == "" {
			s.problem = w.refusals.problems.Get(ip)
		}
	}
	s.wroteThisEpoch, s.lastWritten = w.wroteThisEpoch(eg.Name), w.historyOf(eg.Name).lastWrite.state
	s.contradicted = newest.Status.EgressNode != "" && newest.Status.EgressNode != me && s.wroteThisEpoch
	s.contradicted = s.contradicted || (s.pooled && w.lagsBehind(newest.Status.EgressNode, w.EgressNodes.Get(eg.Name)))
	s.blockedElsewhere = s.blockedNode != "" && s.blockedNode != me &&
		(s.wroteThisEpoch || w.IsAlive(s.blockedNode))
	return s
}

// classify returns this node's view of where the address of an Egress is. If several states apply, it returns the first
// one in the table that documents assignmentState.
func (w *statusUpdater) classify(s *statusInput) assignmentState {
	me := w.Cfg.NodeName
	named := s.base.Status.EgressNode
	elsewhereToo := func(ip netip.Addr) bool { return !w.isLocal(ip) }
	// If there are several addresses, some may be here for another Egress while the rest are nowhere.
	together := !s.pooled || s.assignedNode == me
	local := together && len(s.ips) > 0 && !slices.ContainsFunc(s.ips, elsewhereToo)
	blocked := s.problem != ""
	// A problem on this node is irrelevant if another node holds the address or should hold it.
	mine := named == "" || named == me
	if s.pooled {
		mine = s.assignedNode == me
	}
	switch {
	case together && w.holds(s.ips):
		return heldHere
	case blocked && mine:
		return blockedHere
	case local && !blocked:
		return comingHere
	case s.blockedNode == me:
		rank, _ := nodeRank(s.base.Status.Conditions, s.ips, me)
		if s.pooled && s.assignedNode != "" && rank == rankRefused {
			return refusedHere
		}
		return freedHere
	case s.pooled && s.assignedNode == "" && w.isReporter(s.eg):
		return noNode
	case named == me && (!s.pooled || s.assignedNode != me):
		return leftHere
	case s.pooled:
		return elsewhere
	}
	return w.classifyUnpooled(s)
}

// classifyUnpooled is the part of classify for an Egress that has no pool address, and whose status does not name this
// node. It returns the failure that this node should report, or elsewhere if there is none or another node is the
// reporter.
func (w *statusUpdater) classifyUnpooled(s *statusInput) assignmentState {
	named := s.base.Status.EgressNode
	hasAddress := len(s.ips) > 0
	switch {
	case !hasAddress && s.notUsed != "" && w.isReporter(s.eg):
		return otherFamily
	case !hasAddress && mentionsAddress(s.base) && w.isReporter(s.eg):
		return noAddress
	case hasAddress && (named == "" || w.isGone(named)) && !s.blockedElsewhere && w.isReporter(s.eg):
		return nowhere
	case named != "" && !w.IsAlive(named) && w.isReporter(s.eg):
		return unreachableNode
	}
	return elsewhere
}

// isReporter reports whether this node is elected to write the status of eg when no node holds its address.
func (w *statusUpdater) isReporter(eg *v1beta1.Egress) bool {
	return w.Spokesman(eg.Name) == w.Cfg.NodeName
}

// noAddressMessage is the message of the condition IPAssigned when an Egress has lost its address.
const noAddressMessage = "there is no address to assign"

// mentionsAddress reports whether the status of eg still has an address, or an IPAssigned condition with a message
// other than noAddressMessage.
func mentionsAddress(eg *v1beta1.Egress) bool {
	return eg.Status.EgressIP != "" ||
		(hasAssignedCondition(eg) && assignedCondition(&eg.Status).Message != noAddressMessage)
}

// isGone reports whether a node has left the cluster for good: it has no Node object, and is not a live gossip member.
func (w *statusUpdater) isGone(node string) bool { return !w.Nodes.Has(node) && !w.IsAlive(node) }

// holds reports whether all the given addresses are fully configured on this node. It is false for an empty list. It is
// also false while the last connections of an address are being copied from the previous node. That node may remove the
// address as soon as a claim or the Egress status names this node.
func (w *statusUpdater) holds(ips []netip.Addr) bool {
	lacks := func(ip netip.Addr) bool {
		return !w.isUp(ip) || w.handovers.Phase(ip) == handover.Completing || w.roles.Get(ip).isUnconfirmed
	}
	return len(ips) > 0 && !slices.ContainsFunc(ips, lacks)
}

func (w *statusUpdater) isUp(ip netip.Addr) bool {
	return w.isLocal(ip) && w.marks.of(ip) != 0 && concern.Settled(w.env, unit.EgressIP.Of(ip))
}

// shouldSkipWrite reports whether this node should leave the status of the Egress unchanged in the given state. It is
// true while this node is still setting the Egress IP up, or has left that address to another node after a failure.
// Depending on the state, it is also true for a write that would repeat this node's last report, or would start a fight
// over another node's report.
func (s *statusInput) shouldSkipWrite(where assignmentState) bool {
	switch where {
	case comingHere, refusedHere:
		return true
	case heldHere:
		return s.contradicted
	case blockedHere:
		return s.contradicted || s.blockedElsewhere
	}
	return where.isWrittenByReporter() && (s.contradicted || s.blockedElsewhere || s.alreadyReported(where))
}

// alreadyReported reports whether this node's last status write was for the given state, and the condition IPAssigned
// is still False. The condition may be another node's by now. Only a write in the current epoch counts, that is, since
// the last event that may have moved an address.
func (s *statusInput) alreadyReported(where assignmentState) bool {
	return s.wroteThisEpoch && s.lastWritten == where &&
		assignedCondition(&s.base.Status).Status == corev1.ConditionFalse
}

// isWrittenByReporter reports whether this is one of the failure states noNode, otherFamily, nowhere and
// unreachableNode. In these states, the node that is elected to report on the Egress writes why the Egress IP is not
// assigned.
func (where assignmentState) isWrittenByReporter() bool {
	switch where {
	case noNode, otherFamily, nowhere, unreachableNode:
		return true
	}
	return false
}
