package addresses

import (
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/datapath"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/sim"
)

var (
	zoneReturns = invariant.NewExemption(invariant.Exemption{
		Name: "zone-returns", Kind: invariant.Limit, Doc: "reference/egress.md#one-pool-for-each-zone",
		Scenario: "judge/testdata/zone-returns", Mutant: 2804,
		Accepts:      "A Pod has changed from an address in another zone to one in its own zone.",
		NotGenerated: "Few seeds open a connection while the Pod's zone has no holder.",
	})
	addressReturns = invariant.NewExemption(invariant.Exemption{
		Name: "address-returns", Kind: invariant.Limit, Doc: "reference/egress.md#one-pool-for-each-zone",
		Scenario: "judge/testdata/address-returns", Mutant: 2804,
		Accepts: "A Pod has changed to an address of its Egress that a node has configured since the connection " +
			"last worked. Both addresses are in the Pod's zone, or neither is.",
		NotGenerated: "In few seeds does a Pod have a choice between two addresses.",
	})

	noResetCheck = invariant.Allow(resetRule, invariant.When(zoneReturns, reset.podChangedToItsZone),
		invariant.When(addressReturns, reset.podChangedToReturnedAddress))
)

// reset describes a TCP connection that was reset, and the node that held the connection's Egress IP.
type reset struct {
	cluster *history.Cluster
	datapath.OpenConnection
	holder *sim.Node
	to     netip.Addr // the destination of the reset, which is the source that the server has seen
	// moved is set if a node has configured the address in the field "to" since the connection last worked.
	moved bool
}

// maxFollowDelay is how long Pods on other nodes may take to start using an Egress IP after a node has configured it.
const maxFollowDelay = 2 * time.Second

// movedSince reports whether some node has configured the address ip since the connection from the given client last
// worked. It also returns true if the address was configured up to maxFollowDelay before that time, because Pods may
// need that long to start using the address.
func (c *Owners) movedSince(ip netip.Addr, client netip.AddrPort) bool {
	// An address works as soon as it is added, which is before the event that updates configuredAt.
	isJustAdded := func(node string) bool {
		n := c.world.Node(node)
		return n.AgentRuns() && len(n.Told().Addresses[ip]) == 0
	}
	if slices.ContainsFunc(c.world.Holders(ip), isJustAdded) {
		return true
	}
	configured, known := c.configuredAt[ip]
	active, seen := c.lastActive[client]
	return known && seen && configured+maxFollowDelay > active
}

// addressChange records whether a Pod's old and new Egress IP are each held by a node in the Pod's zone.
type addressChange struct{ fromOwnZone, toOwnZone bool }

// change returns true if the reset connection r has switched to another IP of its Pod's Egress, and some node holds
// that IP. The addressChange then states whether the old IP and the new IP are held in the Pod's own topology zone.
func (r reset) change() (addressChange, bool) {
	pod := r.cluster.SourceAt(r.OrigSrc.Addr())
	if pod == nil {
		return addressChange{}, false
	}
	view := r.cluster.View(pod.Node)
	inZone := func(node string) bool {
		a, b := view.Nodes[node], view.Nodes[pod.Node.Name()]
		return a != nil && b != nil && a.Labels[corev1.LabelTopologyZone] == b.Labels[corev1.LabelTopologyZone]
	}
	old := r.holder.Name()
	holders := r.cluster.World.Holders(r.to)
	changed := view.Nodes[old] != nil && r.to != r.ReplyDst.Addr() && len(holders) > 0 &&
		slices.Contains(view.LeavesFor(pod.Pod, r.ReplySrc.Addr()).IPs, r.to)
	return addressChange{fromOwnZone: inZone(old), toOwnZone: slices.ContainsFunc(holders, inZone)}, changed
}

func (r reset) podChangedToItsZone() bool {
	c, changed := r.change()
	return changed && !c.fromOwnZone && c.toOwnZone
}

func (r reset) podChangedToReturnedAddress() bool {
	c, changed := r.change()
	return changed && c.fromOwnZone == c.toOwnZone && r.moved
}
