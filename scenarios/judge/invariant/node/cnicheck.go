package node

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/agent/boundary"
	"towtank/scenarios/judge/invariant"
	"towtank/sim"
	"towtank/sim/host"
	"towtank/sim/kubelet"
)

var cniCheckRule = invariant.NewRule(10, "cni-check",
	"CNI CHECK succeeds if the switch runs and the interface is as its ADD has reported it, and fails otherwise.")

// attachmentState determines which answer a CNI CHECK must get. The checker computes it when the request arrives and
// again at the reply, because the container's interface or the node may change in between.
type attachmentState struct {
	// defect is the reason why the CHECK must fail, such as "Open vSwitch is down". It is "" if the interface is
	// intact.
	defect string
	// settled is set if the node has no fault and no unfinished work. Only then must an intact interface pass the
	// CHECK.
	settled bool
}

// watchCNICheck arranges for the reply to the CNI CHECK req to be judged. The agent of node n is about to receive req.
func (c *Checker) watchCNICheck(n *sim.Node, req *boundary.CNIRequest) {
	before := c.attachmentState(n, req)
	life := n.Life()
	send := req.Reply
	req.Reply = func(reply boundary.CNIReply) {
		before.settled = before.settled && n.Life() == life && n.AgentRuns() && !n.Faulty() && n.Informed()
		c.judge.Record(cniCheckRule, c.judgeCNICheck(n, req, before, reply.Err))
		send(reply)
	}
}

// judgeCNICheck checks the agent's answer to req, which is the error err or nil. before is the state at the request.
func (c *Checker) judgeCNICheck(
	n *sim.Node, req *boundary.CNIRequest, before attachmentState, err *boundary.CNIError,
) invariant.Verdict {
	defect := c.attachmentState(n, req).defect
	mustFail := defect != ""
	call := fmt.Sprintf("CNI CHECK of %s in container %s", req.Ifname, req.ContainerID)
	switch {
	case mustFail != (before.defect != ""):
		return invariant.NotJudged(invariant.Unsettled) // The agent may have looked before or after the change.
	case mustFail == (err != nil):
		return invariant.Decide(nil)
	case mustFail && !n.Informed():
		return invariant.NotJudged(invariant.Unsettled) // The defect may be newer than what the agent has read.
	case mustFail:
		return invariant.Decide(invariant.Failf(n.Name(), "%s succeeds, though %s", call, defect))
	case !before.settled:
		return invariant.NotJudged(invariant.Unsettled)
	case !c.isInUse(n, req):
		return invariant.NotJudged(invariant.NoExpectation) // Another plugin's interface outlasts the agent's part.
	case !c.cluster.Trusted(n) || c.world.Tampered(req.PodNamespace+"/"+req.PodName):
		return invariant.NotJudged(invariant.TypedCommand) // A command can break more than the checker examines.
	}
	return invariant.Decide(invariant.Failf(n.Name(), "%s fails, though the interface is intact: %s", call, err.Msg))
}

func (c *Checker) attachmentState(n *sim.Node, req *boundary.CNIRequest) attachmentState {
	state := attachmentState{settled: c.cluster.Settled(n)}
	switch container := c.containerOf(n, req); {
	case n.Told().SwitchDown:
		state.defect = "Open vSwitch is down"
	case container == nil || req.PrevResult == nil:
		state.defect = "the container is not attached"
	default:
		state.defect = linkDefect(container.Net, req.Ifname, req.PrevResult)
	}
	return state
}

// containerOf returns the container on node n that req names, or nil.
func (c *Checker) containerOf(n *sim.Node, req *boundary.CNIRequest) *kubelet.Sandbox[*host.Netns] {
	for _, s := range c.world.Containers() {
		if s.Node == n.Name() && s.ID == req.ContainerID {
			return s
		}
	}
	return nil
}

// isInUse reports whether the Pod of req exists, and the runtime has not begun to remove its container.
func (c *Checker) isInUse(n *sim.Node, req *boundary.CNIRequest) bool {
	return n.Told().Pods[req.PodNamespace+"/"+req.PodName] != nil && c.containerOf(n, req).Runs()
}

// outsideAddresses has an IPv4 and an IPv6 address that a Pod can reach only by a default route.
var outsideAddresses = []netip.Addr{netip.MustParseAddr("198.51.100.254"), netip.MustParseAddr("2001:db8:ffff::fe")}

// linkDefect describes how the interface ifname in a container differs from the result of its CNI ADD. It returns "" if
// they agree.
func linkDefect(container *host.Netns, ifname string, result *boundary.CNIResult) string {
	link := container.Link(ifname)
	switch {
	case link == nil:
		return "the interface is gone"
	case !link.Up():
		return "the interface is down"
	case link.MAC().String() != result.MAC:
		return "the interface has another MAC address"
	}
	for _, address := range result.IPs {
		if !slices.ContainsFunc(link.Addresses(), func(p netip.Prefix) bool { return p.Addr() == address.Addr() }) {
			return "the interface has lost its address " + address.String()
		}
	}
	for _, outside := range outsideAddresses {
		hasGateway := slices.ContainsFunc(result.Gateways, func(g netip.Addr) bool { return g.Is6() == outside.Is6() })
		if ifname == boundary.FirstInterface && hasGateway && !container.SourceTo(outside).IsValid() {
			return "the container has lost its default route"
		}
	}
	return ""
}
