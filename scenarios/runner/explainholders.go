package runner

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/scenarios/judge/explain"
	"towtank/scenarios/judge/failure"
	"towtank/sim"
	"towtank/sim/kube"
)

// explainHolders explains why the address ip is configured on the nodes that have it now, and not on other nodes.
func (ex *explainer) explainHolders(ip netip.Addr) (why failure.Reason) {
	held := ex.describeHolders(ip)
	ex.tank.API(func(k *kube.Cluster) { why = (&explain.Cluster{Objects: k}).WhyHeld(held) })
	return ex.addUnsettledNote(why)
}

// graceNote returns a sentence if agentGrace delays the failover of an address of the Egress, and otherwise "".
func (ex *explainer) graceNote(eg *v1beta1.Egress) string {
	for _, text := range eg.IPs() {
		if ip, err := netip.ParseAddr(text); err == nil {
			if note := ex.describeHolders(ip).GraceNote(); note != "" {
				return note
			}
		}
	}
	return ""
}

// describeHolders returns the nodes that have the address ip. In the simulator, it adds the faults of all nodes.
func (ex *explainer) describeHolders(ip netip.Addr) explain.Held {
	held := explain.Held{IP: ip, By: ex.tank.Holders(ip), Failback: ex.fileOpts.Failback, Faults: map[string]string{}}
	tank, isSimulated := ex.tank.(simulator)
	if !isSimulated {
		return held
	}
	for _, n := range tank.World.Nodes() {
		held.Faults[n.Name()] = faultOf(tank.World, n)
		if !n.AgentRuns() {
			held.WithoutAgent = append(held.WithoutAgent, n.Name())
		}
	}
	if len(held.By) == 1 {
		held.Grace = graceOf(tank.World, held.By[0], ip)
	}
	return held
}

// graceOf returns the setting agentGrace if it makes a running agent leave the address ip with the named node, whose
// own agent is down. Otherwise it returns zero.
func graceOf(w *sim.World, holder string, ip netip.Addr) time.Duration {
	if w.Node(holder).AgentRuns() {
		return 0
	}
	for _, n := range w.Nodes() {
		if !n.AgentRuns() {
			continue
		}
		members := n.Members()
		isClaimed := slices.ContainsFunc(members.Claims, func(c boundary.Claim) bool { return c.IP == ip })
		if isClaimed && slices.Contains(members.Forwarding, holder) {
			return w.Options().AgentGrace
		}
	}
	return 0
}

// faultOf describes why node n is not a healthy candidate for an address, even if its agent runs. It returns "" if the
// node has no such fault.
func faultOf(w *sim.World, n *sim.Node) string {
	running := 0
	reached := 0
	for _, other := range w.Nodes() {
		if other.Up() {
			running++
		}
		if other.Up() && (other == n || w.Reachable(n.Name(), other.Name())) {
			reached++
		}
	}
	switch {
	case !n.SwitchUp():
		return "has no running Open vSwitch"
	case reached == 1 && running > 1:
		return "is cut off from all other nodes"
	case 2*reached < running:
		return "is cut off from most nodes"
	case !n.Online():
		return "cannot reach the API server"
	}
	return ""
}
