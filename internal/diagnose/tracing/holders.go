package tracing

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/addresses/addresshealth"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/serviceip"
	"towtank/lib/escape"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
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
// the Service has another address or holder than the simulation, or shows that the address does not work.
func (x *preparation) checkLoadBalancer(f sim.Flow) {
	target := frontendAt(x.world, f)
	if target.kind != loadBalancerIP {
		return
	}
	real := x.realLoadBalancer(target.service)
	if real == nil {
		return
	}
	simulated := serviceip.Egress(target.service, serviceip.Agent)
	id := "Service " + real.Name
	health := addresshealth.Of(real)
	holder := nodeAt(x.world, f)
	isHeld := holder != nil && holder.Up()
	switch {
	case real.Spec.EgressIP != simulated.Spec.EgressIP:
		x.Unknown = escape.Line(fmt.Sprintf("in the cluster, %s has %s, but the simulation gave it %s", id,
			cmp.Or(real.Spec.EgressIP, "no load-balancer IP"), f.To))
	case f.From.Ext == nil || f.Next != nil: // the connection does not go to the holder
	case !isHeld && !x.connects(): // the simulation drops the connection too
		x.compareHolders(id, &simulated.Status, &real.Status, false)
	case !real.Status.Assigned():
		const format = "in the cluster, no node holds the address of %s; it reports %s"
		x.Unknown = escape.Line(fmt.Sprintf(format, id, health))
	case health.State == addresshealth.Down:
		x.Unknown = escape.Line(fmt.Sprintf("%s reports %s", id, health))
	case !isHeld:
		// The simulated client sends to any node if none answers for the address, which a real router does not.
		x.Unknown = escape.Line(fmt.Sprintf("no running node holds the address of %s", id))
	default:
		x.compareHolders(id, &simulated.Status, &real.Status, true)
	}
}

// connects reports whether the traced connection works in the simulation.
func (x *preparation) connects() bool {
	sent, err := x.live.Try(x.probe)
	return err == nil && sent.Result.Verdict == sim.OK
}

// checkPending sets x.Unknown and x.HasNoPath if the target is the load-balancer IP of a Service that has none in the
// real cluster.
func (x *preparation) checkPending() {
	to := x.probe.To
	svc := get[*corev1.Service](x.world, kube.KindService, to.Namespace, to.Name)
	if to.Kind != lang.AddrLB || svc == nil {
		return
	}
	if real := x.realLoadBalancer(svc); real != nil && real.Spec.EgressIP == "" {
		x.HasNoPath = true
		x.Unknown = escape.Line(fmt.Sprintf("in the cluster, Service %s has no load-balancer IP, and reports %s",
			real.Name, addresshealth.Of(real)))
	}
}

// realLoadBalancer returns the simulated Service as an Egress with the status that it has in the real cluster. It
// returns nil if that status is unknown, or the Service uses no pool.
func (x *preparation) realLoadBalancer(svc *corev1.Service) *v1beta1.Egress {
	status := x.plan.ServiceStatuses[svc.Namespace+"/"+svc.Name]
	if status == nil {
		return nil
	}
	inCluster := *svc
	inCluster.Status = *status
	return serviceip.Egress(&inCluster, serviceip.Agent)
}
