package tracing

import (
	"fmt"
	"slices"
	"strings"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/serviceip"
	"towtank/internal/app/try/paths"
	"towtank/internal/lib/escape"
	"towtank/scenarios"
	"towtank/sim"
	"towtank/sim/packet"
)

// checkGateway sets x.Unknown if the connection sent may have failed only because the simulation lacks the router that
// the subnetInfo of a pool names, and reports whether it did. The argument e is the Egress or the load balancer that
// the connection uses, and id names it.
func (x *preparation) checkGateway(id string, e *v1beta1.Egress, sent scenarios.Sent) bool {
	holders := e.Status.Holders()
	if x.plan == nil || len(holders) == 0 || slices.ContainsFunc(holders, x.isOff) || !x.isLostInNetwork(sent) {
		return false
	}
	for _, a := range e.Spec.Addresses() {
		if gateway := paths.GatewayOfPool(x.world, a.Pool); gateway != "" {
			x.Unknown = escape.Line(fmt.Sprintf("%s has the address %s on %s, and its gateway %s is not simulated",
				id, a.IP, strings.Join(holders, ", "), gateway))
			return true
		}
	}
	return false
}

// checkReplyGateway calls checkGateway if the connection f comes from outside to a load-balancer IP of a pool.
func (x *preparation) checkReplyGateway(f sim.Flow) {
	target := frontendAt(x.world, f)
	if target.kind != loadBalancerIP || f.From.Ext == nil {
		return
	}
	balancer := serviceip.Egress(target.service, serviceip.Agent)
	if sent, err := x.live.Try(x.probe); err == nil && balancer != nil && sent.Result.Arrived {
		x.checkGateway("Service "+balancer.Name, balancer, sent)
	}
}

// isLostInNetwork reports whether the connection got no answer, although no switch dropped it and its client runs.
func (x *preparation) isLostInNetwork(sent scenarios.Sent) bool {
	isSwitchDrop := func(l scenarios.TraceLine) bool {
		switch l.Event.(type) {
		case packet.Matched, packet.Missed:
			return l.Drop
		}
		return false
	}
	if f, err := x.live.Flow(x.probe); err != nil || (f.From.Node != nil && !f.From.Node.Up()) {
		return false
	}
	return sent.Result.Verdict == sim.Drop && sent.Result.Denied == nil && !slices.ContainsFunc(sent.Way, isSwitchDrop)
}
