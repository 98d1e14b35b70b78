package egress

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/internal/concern"
	"towtank/agent/internal/handover"
	"towtank/internal/plugin/unit"
)

// situation is where the address of an Egress is, as one node sees it. Every node sees one, and at most one node has
// something to say of it. If an Egress has several addresses, they are on one node, or nowhere.
//
//	situation    what the node sees                                   what it writes into the status
//	heldHere     it has the address, and all that belongs to it       its name and the address
//	blockedHere  it is to have the address, and something prevents it what that is
//	comingHere   the address is on the node, the rest is on its way   nothing yet
//	refusedHere  it could not hold it, and another node is to         nothing: the other one will
//	freedHere    what it said was in the way is not any more          takes that back
//	noNode       no node of the pool can have it                      that, if it is the spokesman
//	leftHere     the status names it, and it is not to have it        takes its name back
//	otherFamily  Pods have no addresses of the family             that, if it is the spokesman
//	noAddress    the Egress has lost its address                      takes the address back, if it is the spokesman
//	nowhere      no node says that it has the static address          that, if it is the spokesman, after a while
//	silentNode   the node with the static address does not answer     that, if it is the spokesman, after a while
//	elsewhere    anything else                                        nothing
//
// The spokesman is the one node that speaks for what belongs to no node. Where nodes see different members, there can
// be two.
//
// Nodes that cannot hear each other see different things. Say, n1 and n2 are cut from each other, but not from the API.
// Each takes the other for dead and holds 172.18.0.50:
//
//  1. n1 writes "on n1".
//  2. n2 reads that, has the address itself, and writes "on n2".
//  3. n1 reads that. It has said what it sees, and nothing has changed for it since: it leaves the status as it is.
//     Without this rule the two would write without a pause. It speaks again after a minute: n2 may be gone by then.
//  4. They hear each other again. For both the members have changed, so that each may speak once more, and only one of
//     them is to have the address now.
type situation int

const (
	elsewhere situation = iota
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
	silentNode
)

// sight is what a node knows of the addresses of an Egress when it decides what to write into its status.
type sight struct {
	eg, base *v1beta1.Egress
	ips      []netip.Addr // that the Egress gives its Pods
	// place is the node that is to have those from pools, "" if none can.
	place  string
	pooled bool
	// notUsed names addresses of a family that Pods do not have.
	notUsed string
	// problem is why one of them is not realised here, "" if nothing is in the way.
	problem string
	// blockedNode is the node that reports in the status why it cannot hold the address; "" if none does.
	blockedNode string
	// spoken is set if this node has written what it sees, and nothing has changed for it since.
	spoken bool
	said   situation // when it wrote last
	// contradicted is set if it has spoken, and another node has written since that it has the address.
	contradicted bool
	// blockedElsewhere is set if blockedNode is another node, and is alive or has overwritten this one. This node then
	// leaves that report alone: if both reported why they cannot hold the address, they would overwrite each other for
	// ever.
	blockedElsewhere bool
}

// sightOf gathers what this node knows. eg is the Egress as the watch told it; base is the newest version known, which
// may be the answer to this node's own last write.
func (w *statuses) sightOf(eg, base *v1beta1.Egress) sight {
	me := w.Cfg.NodeName
	s := sight{eg: eg, base: base, blockedNode: inTheWayOf(base)}
	s.ips, s.notUsed = w.given.Get(eg.Name), notUsed(w.View, eg)
	for i, ip := range poolIPs(w.View, eg) {
		if node := w.nodes.Get(ip); i == 0 {
			s.place = node
			s.pooled = true
		} else if node != s.place {
			s.place = "" // another Egress has one of them elsewhere
		}
	}
	for _, ip := range s.ips {
		if w.isOurs(ip) && s.problem == "" {
			s.problem = w.problems.Get(ip)
		}
	}
	s.spoken, s.said = w.spoken(eg.Name), w.memoryOf(eg.Name).said.where
	s.contradicted = base.Status.EgressNode != "" && base.Status.EgressNode != me && s.spoken
	s.contradicted = s.contradicted || (s.pooled && w.lagsBehind(base.Status.EgressNode, w.EgressNodes.Get(eg.Name)))
	s.blockedElsewhere = s.blockedNode != "" && s.blockedNode != me &&
		(s.spoken || w.IsAlive(s.blockedNode))
	return s
}

// situation returns the first one in the order of the table that is true.
func (w *statuses) situation(s *sight) situation {
	me := w.Cfg.NodeName
	named := s.base.Status.EgressNode
	elsewhereToo := func(ip netip.Addr) bool { return !w.isLocal(ip) }
	// Of several addresses some may be here for another Egress, and the others nowhere.
	together := !s.pooled || s.place == me
	local := together && len(s.ips) > 0 && !slices.ContainsFunc(s.ips, elsewhereToo)
	blocked := s.problem != ""
	// Where another node has the address, or is to have it, a problem with it here matters to nobody.
	mine := named == "" || named == me
	if s.pooled {
		mine = s.place == me
	}
	spokesman := func() bool { return w.Spokesman(s.eg.Name) == me }
	switch {
	case together && w.holds(s.ips):
		return heldHere
	case blocked && mine:
		return blockedHere
	case local && !blocked:
		return comingHere
	case s.blockedNode == me:
		rank, _ := standing(s.base.Status.Conditions, s.ips, me)
		if s.pooled && s.place != "" && rank == rankRefused {
			return refusedHere
		}
		return freedHere
	case s.pooled && s.place == "" && spokesman():
		return noNode
	case named == me && (!s.pooled || s.place != me):
		return leftHere
	case len(s.ips) == 0 && !s.pooled && s.notUsed != "" && spokesman():
		return otherFamily
	case len(s.ips) == 0 && !s.pooled && tellsOfAddress(s.base) && spokesman():
		return noAddress
	case len(s.ips) > 0 && !s.pooled && (named == "" || w.isGone(named)) && !s.blockedElsewhere && spokesman():
		return nowhere
	case !s.pooled && named != "" && !w.IsAlive(named) && spokesman():
		return silentNode
	}
	return elsewhere
}

// withoutAddress is the message of the condition IPAssigned when an Egress has lost its address.
const withoutAddress = "there is no address to assign"

// tellsOfAddress reports whether a status still names an address, its holder, or why it has none.
func tellsOfAddress(eg *v1beta1.Egress) bool {
	return eg.Status.EgressIP != "" || (hasCondition(eg) && assigned(&eg.Status).Message != withoutAddress)
}

// isGone reports whether a node has left the cluster for good.
func (w *statuses) isGone(node string) bool { return !w.Nodes.Has(node) && !w.IsAlive(node) }

// holds reports whether this node has addresses, and all that belongs to them. That includes the last connections of
// the old holder, which removes an address as soon as the status names this node.
func (w *statuses) holds(ips []netip.Addr) bool {
	lacks := func(ip netip.Addr) bool { return !w.isUp(ip) || w.handovers.Phase(ip) == handover.Completing }
	return len(ips) > 0 && !slices.ContainsFunc(ips, lacks)
}

func (w *statuses) isUp(ip netip.Addr) bool {
	return w.isLocal(ip) && w.marks.of(ip) != 0 && concern.Settled(w.env, unit.EgressIP.Of(ip))
}

// silent reports whether the node leaves the status as it is, although the situation is its business.
func (s *sight) silent(where situation) bool {
	switch where {
	case comingHere, refusedHere:
		return true
	case heldHere:
		return s.contradicted
	case blockedHere:
		return s.contradicted || s.blockedElsewhere
	}
	return where.bySpokesman() && (s.contradicted || s.blockedElsewhere || s.denied(where))
}

// denied reports whether this node has said the same already, and some explanation stands: its own, or that of another
// spokesman.
func (s *sight) denied(where situation) bool {
	return s.spoken && s.said == where && assigned(&s.base.Status).Status == corev1.ConditionFalse
}

// bySpokesman reports whether the spokesman says why an address is nowhere.
func (where situation) bySpokesman() bool {
	switch where {
	case noNode, otherFamily, nowhere, silentNode:
		return true
	}
	return false
}
