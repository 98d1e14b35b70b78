package addresses

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/agent/addresses/ownership"
	"towtank/agent/boundary"
	"towtank/agent/state"
)

// ranking orders the nodes that could hold one group of addresses, by how suitable they are. It reads the state of a
// node only when that node matters. An address that has a good holder is therefore not reconsidered whenever another
// node of its pool changes.
type ranking struct {
	*view
	*group
	// restricted is set if a Service's traffic policy allows only the nodes in allowed.
	restricted bool
	allowed    []string
	// anchor is the node that has the addresses that the Egress shares with older Egresses, or "". It wins all ties.
	anchor string
	// incumbent is the node that wins all other ties, or "".
	incumbent string
	// ownBid and hasOwnRoom replace what the API and the claims say about this node.
	ownBid     boundary.Grade
	hasOwnRoom bool
}

func (v *view) newRanking(g *group) *ranking {
	r := &ranking{view: v, group: g}
	r.restrictToEndpoints()
	for _, ip := range g.shared {
		r.anchor = cmp.Or(v.claimHolder.Get(ip), v.assignedNode.Get(ip), r.anchor)
	}
	return r
}

// restrictToEndpoints sets r.restricted and r.allowed, so that a Service with externalTrafficPolicy Local gets its
// address on a node with an endpoint. Each Service that shares the address, oldest first, narrows the allowed nodes. A
// Service that would leave no node is ignored, so that it cannot take the address from the others. If all Services are
// ignored, no node is allowed.
func (r *ranking) restrictToEndpoints() {
	services := r.servicesOf(r.group)
	isServed := len(services) == 0
	for _, name := range services {
		nodes, isLocal := r.View.EndpointNodes(name)
		if !isLocal {
			isServed = true
			continue
		}
		if r.restricted {
			nodes = r.allowed
		}
		nodes = slices.DeleteFunc(slices.Clone(nodes), func(node string) bool {
			return !r.isSelected(r.egress, node) || r.contactWith(node) == ownership.Gone
		})
		if left := r.Balancing(name, nodes); len(left) > 0 {
			isServed = true
			r.restricted = true
			r.allowed = left
		}
	}
	r.restricted = r.restricted || !isServed
}

// hasEndpoints reports whether the named node has the endpoints that externalTrafficPolicy Local requires of the
// address's holder. It is true for every node if that policy does not apply.
func (r *ranking) hasEndpoints(node string) bool {
	return !r.restricted || slices.Contains(r.allowed, node)
}

// contactWith returns how well this node is in touch with the named node, according to the gossip and that node's Node
// object. It returns ownership.Nobody for the name "".
func (v *view) contactWith(node string) ownership.Contact {
	if node == "" {
		return ownership.Nobody
	}
	if node == v.Cfg.NodeName {
		return ownership.Self
	}
	m := v.member(node)
	switch {
	case m.Readiness == boundary.Unable:
		return ownership.Gone
	case (m.Silent || m.Forwarding) && v.isShuttingDown(node):
		return ownership.Gone // Its switch stops together with its agent, although the machine still answers pings.
	case (m.Silent || m.Forwarding || m.Unreachable) && v.isOutOfService(node):
		return ownership.Gone
	case m.Silent, m.Forwarding:
		return ownership.Silent
	case m.Alive && (m.Readiness == boundary.Ready || v.isImpaired(node)):
		return ownership.Heard
	case m.Alive:
		return ownership.Lagging
	case m.Unreachable && v.hasLiveKubelet(node):
		return ownership.Silent // The fault is probably on this side.
	}
	return ownership.Gone
}

func (v *view) isShuttingDown(node string) bool {
	traits := v.NodeTraits.Get(node)
	return traits != nil && traits.ShuttingDown
}

func (v *view) isOutOfService(node string) bool {
	traits := v.NodeTraits.Get(node)
	return traits != nil && traits.OutOfService
}

func (v *view) hasLiveKubelet(node string) bool {
	traits := v.NodeTraits.Get(node)
	return traits != nil && !traits.Unreported && !traits.ShuttingDown
}

// baseGrade returns how suitable the named node is for the addresses, without regard to its failures or its load. The
// result is GradeBarred if the node may not hold them, GradeImpaired or GradeCordoned if it is shutting down or
// cordoned, and otherwise GradeReady.
func (r *ranking) baseGrade(node string) boundary.Grade {
	isInUse := func(ip netip.Addr) bool { return r.OwnAddress(ip, node) != "" }
	switch {
	case !r.isSelected(r.egress, node), r.NodeTraits.Get(node).Windows():
		return boundary.GradeBarred
	case !r.hasEndpoints(node):
		return boundary.GradeBarred
	case r.capacity(node) < len(r.ips), slices.ContainsFunc(r.ips, isInUse):
		return boundary.GradeBarred
	case r.isShuttingDown(node):
		return boundary.GradeImpaired
	case r.IsCordoned(node):
		return boundary.GradeCordoned
	}
	return boundary.GradeReady
}

// gradeOf returns how suitable another node is for the addresses. The result is that of baseGrade, unless the node may
// hold the addresses and has a Node/NAME condition in the Egress's status. That condition reports an address that was
// added by hand (GradePresent), or a failure to configure one (GradeRefused).
func (r *ranking) gradeOf(node string) boundary.Grade {
	grade := r.baseGrade(node)
	reported, _ := nodeRank(r.egress.Status.Conditions, r.ips, node)
	switch {
	case grade == boundary.GradeBarred:
	case reported == rankPresent:
		return boundary.GradePresent
	case reported == rankRefused:
		return boundary.GradeRefused
	}
	return grade
}

// candidate is a node that could take a group of addresses.
type candidate struct {
	node     string
	bid      boundary.Grade
	isSilent bool
	// refusedAt is when the node reported that it failed to configure the address, if it did.
	refusedAt time.Time
	// isWithoutCard is set if the node has no network card for the addresses, although another node of the pool has
	// one.
	isWithoutCard bool
}

// candidateOf describes the named node as a candidate to take the addresses. It returns false if the node is down,
// cannot forward, or may not hold them. It does not check how much of the node's capacity is in use.
func (r *ranking) candidateOf(node string) (candidate, bool) {
	c := candidate{node: node}
	contact := r.contactWith(node)
	if contact == ownership.Gone || !r.IsAlive(node) || r.cannotForward(node) {
		return c, false
	}
	switch contact {
	case ownership.Self:
		c.bid = r.ownBid
	case ownership.Heard:
		c.bid = r.gradeOf(node)
	default:
		c.bid = max(r.gradeOf(node), boundary.GradeUnsure)
	}
	if c.bid != boundary.GradePresent {
		path := r.announcedPath(r.group, node)
		c.isWithoutCard = path == ownership.Missing
		if c.isWithoutCard || (path == ownership.Failing && contact == ownership.Heard) {
			c.bid = max(c.bid, boundary.GradeImpaired)
		}
	}
	c.isSilent = contact == ownership.Silent
	_, c.refusedAt = nodeRank(r.egress.Status.Conditions, r.ips, node)
	if contact == ownership.Self && c.bid == boundary.GradeRefused {
		c.refusedAt = r.refusals.since.Get(r.ips[0])
	}
	return c, c.bid != boundary.GradeBarred
}

// candidates yields the nodes that could take the addresses, whether or not they have spare capacity. The node with the
// best grade (candidate.bid) comes first. Among equal grades, nodes without the addresses' card come last, and before
// them the nodes from which no gossip arrives. Among nodes that have failed to configure the addresses, the oldest
// failure comes first, because that node may have recovered. The order of inTieOrder decides the rest.
func (r *ranking) candidates() iter.Seq[candidate] {
	return func(yield func(candidate) bool) {
		var worse []candidate
		for node := range r.inTieOrder() {
			c, ok := r.candidateOf(node)
			switch {
			case !ok:
			case c.bid > boundary.GradeReady:
				worse = append(worse, c)
			case !yield(c):
				return
			}
		}
		slices.SortStableFunc(worse, compareCandidates)
		slices.Values(worse)(yield)
	}
}

func compareCandidates(a, b candidate) int {
	switch {
	case a.bid != b.bid:
		return cmp.Compare(a.bid, b.bid)
	case a.isWithoutCard && !b.isWithoutCard:
		return 1
	case b.isWithoutCard && !a.isWithoutCard:
		return -1
	case a.isSilent && !b.isSilent:
		return 1
	case b.isSilent && !a.isSilent:
		return -1
	}
	return a.refusedAt.Compare(b.refusedAt)
}

// inTieOrder yields nodes, each once, in the order that breaks ties between equally suitable ones. Nodes to which an
// address was added by hand come first, then r.anchor and r.incumbent. The other nodes that the Egress's pools select
// follow in the order of the rendezvous hash.
func (r *ranking) inTieOrder() iter.Seq[string] {
	return func(yield func(string) bool) {
		var first []string
		for _, node := range append(r.presentNodes(), r.anchor, r.incumbent) {
			if node == "" || slices.Contains(first, node) {
				continue
			}
			first = append(first, node)
			if !yield(node) {
				return
			}
		}
		for _, node := range preference(r.hashKey, r.selectedNodes(r.egress)) {
			if !slices.Contains(first, node) && !yield(node) {
				return
			}
		}
	}
}

// presentNodes returns the nodes to which one of the addresses was added by hand, in the order in which they win ties.
func (r *ranking) presentNodes() (nodes []string) {
	if r.ownBid == boundary.GradePresent {
		nodes = append(nodes, r.Cfg.NodeName)
	}
	for _, c := range r.egress.Status.Conditions {
		node := strings.TrimPrefix(string(c.Type), nodeCondition)
		reported, _ := nodeRank(r.egress.Status.Conditions, r.ips, node)
		if reported == rankPresent && node != r.Cfg.NodeName {
			nodes = append(nodes, node)
		}
	}
	nodes = preference(r.hashKey, nodes)
	if slices.Contains(nodes, r.incumbent) {
		nodes = slices.Insert(nodes, 0, r.incumbent)
	}
	return nodes
}

// withRoom yields the candidates that seem to have spare capacity for the addresses, the best first.
func (r *ranking) withRoom() iter.Seq[candidate] {
	return func(yield func(candidate) bool) {
		for c := range r.candidates() {
			hasRoom := r.hasOwnRoom
			if c.node != r.Cfg.NodeName {
				hasRoom = r.seemsToHaveRoom(c.node, r.group)
			}
			if hasRoom && !yield(c) {
				return
			}
		}
	}
}

// best returns the best candidate that seems to have spare capacity for the addresses, or else the zero candidate.
func (r *ranking) best() candidate {
	for c := range r.withRoom() {
		return c
	}
	return candidate{}
}

// hasAtMostAhead reports whether at most limit candidates with spare capacity rank above this node. The current holder,
// which the argument holder names, is not counted. The result is false if limit is negative.
func (r *ranking) hasAtMostAhead(limit int, holder string) bool {
	for c := range r.withRoom() {
		if limit < 0 || c.node == r.Cfg.NodeName {
			break
		}
		if c.node != holder {
			limit--
		}
	}
	return limit >= 0
}

// hasRefusedAhead reports whether a node that has failed to configure the addresses ranks above this node. It ignores
// nodes without spare capacity, and nodes from which no gossip arrives.
func (r *ranking) hasRefusedAhead() bool {
	for c := range r.withRoom() {
		if c.node == r.Cfg.NodeName {
			break
		}
		if c.bid == boundary.GradeRefused && !c.isSilent {
			return true
		}
	}
	return false
}

// hasOtherCandidate reports whether any other node could take the addresses, now or once it has spare capacity.
func (r *ranking) hasOtherCandidate() bool {
	for c := range r.candidates() {
		if c.node != r.Cfg.NodeName {
			return true
		}
	}
	return false
}

// winsTie reports whether the addresses should move from the node holder to the equally suitable node challenger. If
// one of the two is r.anchor, that node wins. Otherwise the addresses move only if failback is on and the rendezvous
// hash prefers challenger.
func (r *ranking) winsTie(challenger, holder string) bool {
	if r.anchor == challenger || r.anchor == holder {
		return r.anchor == challenger
	}
	return r.Cfg.Failback && preference(r.hashKey, []string{challenger, holder})[0] == challenger
}

// preference returns the nodes in the order of their rendezvous hash for an address, the most preferred first (highest
// random weight: Thaler and Ravishankar 1998). When a node dies, only its own addresses move.
func preference(ip netip.Addr, nodes []string) []string {
	type weighted struct {
		node   string
		weight uint64
	}
	key := ip.String()
	list := make([]weighted, len(nodes))
	for i, node := range nodes {
		list[i] = weighted{node, state.Weight(key, node)}
	}
	slices.SortFunc(list, func(a, b weighted) int {
		if a.weight != b.weight {
			return cmp.Compare(b.weight, a.weight)
		}
		return cmp.Compare(a.node, b.node)
	})
	sorted := make([]string, len(list))
	for i := range list {
		sorted[i] = list[i].node
	}
	return sorted
}
