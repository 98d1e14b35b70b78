package tracing

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/serviceip"
	"towtank/internal/lib/escape"
	"towtank/sim"
)

// compareHolders reports if the simulation has an Egress or a Service on other nodes than its real status. The
// argument id names the object. With a real cluster, or if a real holder is down, the verdict is then unknown. The
// argument works is as for checkEgress.
func (x *preparation) compareHolders(id string, simulated, real *v1beta1.EgressStatus, works bool) {
	holders := slices.Sorted(slices.Values(real.Holders()))
	chosen := slices.Sorted(slices.Values(simulated.Holders()))
	isUnassignedInBoth := len(chosen) == 0 && !real.Assigned() // the status may still name the last holder
	if slices.Equal(holders, chosen) || isUnassignedInBoth {
		return
	}
	names := func(nodes []string) string { return escape.Line(cmp.Or(strings.Join(nodes, ", "), "no node")) }
	switch {
	case x.plan.Real.IsSet() || slices.ContainsFunc(holders, x.isOff):
		x.Nodes = append(x.Nodes, holders...)
		x.Unknown = fmt.Sprintf("in the cluster, %s is on %s, but the simulated agents put it on %s", id,
			names(holders), names(chosen))
	case works && len(holders) > 0:
		x.note("In the cluster, %s is on %s, so its packets pass through there. The simulation chose %s.",
			id, names(holders), names(chosen))
	}
}

func (x *preparation) isOff(node string) bool {
	n := x.world.Node(node)
	return n != nil && !n.Up()
}

// checkLoadBalancer sets x.Unknown if the connection f goes to a load-balancer IP from a pool, and the real status of
// the Service has another address or holder than the simulation.
func (x *preparation) checkLoadBalancer(f sim.Flow) {
	target := frontendAt(x.world, f)
	if target.kind != loadBalancerIP {
		return
	}
	key := target.service.Namespace + "/" + target.service.Name
	status := x.plan.ServiceStatuses[key]
	simulated := serviceip.Egress(target.service, serviceip.Agent)
	if status == nil || simulated == nil {
		return
	}
	inCluster := *target.service
	inCluster.Status = *status
	real := serviceip.Egress(&inCluster, serviceip.Agent)
	id := "Service " + key
	cause := ""
	if problem, found := problemOf(&real.Status, ""); found {
		cause = fmt.Sprintf("; it reports %s: %s", problem.Reason, problem.Message)
	}
	holder := nodeAt(x.world, f)
	switch {
	case real.Spec.EgressIP != simulated.Spec.EgressIP:
		x.Unknown = escape.Line(fmt.Sprintf("in the cluster, %s has %s, but the simulation gave it %s%s", id,
			cmp.Or(real.Spec.EgressIP, "no load-balancer IP"), f.To, cause))
	case f.From.Ext == nil || f.Next != nil: // the connection does not go to the holder
	case real.Status.Assigned():
		x.compareHolders(id, &simulated.Status, &real.Status, true)
	case holder == nil || holder.Up(): // otherwise the simulation drops the connection too
		x.Unknown = escape.Line(fmt.Sprintf("in the cluster, no node holds the address of %s%s", id, cause))
	}
}
