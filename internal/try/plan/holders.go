package plan

import (
	"maps"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/addresses/addresshealth"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/config/settings"
	"towtank/agent/serviceip"
	"towtank/internal/try/plan/untyped"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// The node that holds an address from an ExternalIPPool depends on the cluster's history, which a simulation lacks. An
// agent prefers the node that the status names for an address that has no holder yet. So the simulated Egresses and
// Services are created with that part of their real status.

// readHolders fills in p.holderStatuses. It must run before clean removes the statuses.
func (p *Plan) readHolders() {
	if p.rollout {
		return
	}
	p.holderStatuses = map[*untyped.Object]untyped.Fields{}
	for _, o := range p.kept {
		var status untyped.Fields
		if o.Is(kube.KindEgress) && (o.Live || o.LiveSpec != nil) {
			status = p.egressHolderStatus(o)
		} else if o.Is(kube.KindService) && o.Live {
			status = p.serviceHolderStatus(o)
		}
		if status != nil {
			p.holderStatuses[o] = status
		}
	}
}

// egressHolderStatus returns the part of an Egress's status that names the holders of its pool addresses, or nil.
func (p *Plan) egressHolderStatus(egress *untyped.Object) untyped.Fields {
	isFromPool := func(a v1beta1.EgressAddress) bool { return a.Pool != "" }
	holders := untyped.DecodeAs[v1beta1.EgressStatus](egress.Map("status")).Holders()
	if !slices.ContainsFunc(addressesIn(egress.Map("spec")), isFromPool) || !slices.ContainsFunc(holders, p.hasNode) {
		return nil
	}
	status := withConditions(egress.Map("status"), v1beta1.AddressCondition)
	status.KeepOnly("egressIP", "egressIPs", "egressNode", "conditions")
	return status
}

// serviceHolderStatus returns the part of a Service's status that has its pool address and the holder, or nil.
func (p *Plan) serviceHolderStatus(service *untyped.Object) untyped.Fields {
	pool := service.Text("metadata", "annotations", serviceip.PoolAnnotation)
	status := withConditions(service.Map("status"), string(v1beta1.IPAllocated))
	if p.byID["ExternalIPPool "+pool] == nil || status["conditions"] == nil {
		return nil
	}
	return status
}

// keepServiceStatuses fills in p.ServiceStatuses, under the same condition as keepEgressStatuses.
func (p *Plan) keepServiceStatuses() {
	if p.changesPlacement() {
		return
	}
	p.ServiceStatuses = map[string]*corev1.ServiceStatus{}
	for _, o := range p.kept {
		if !o.Is(kube.KindService) || !o.Live {
			continue
		}
		pool := o.Text("metadata", "annotations", serviceip.PoolAnnotation)
		if p.byID["ExternalIPPool "+pool] == nil || (o.Map("status") == nil && !p.Real.IsSet()) {
			continue
		}
		status := untyped.DecodeAs[corev1.ServiceStatus](o.Map("status"))
		isFromAntrea := len(status.LoadBalancer.Ingress) > 0 && len(status.Conditions) == 0 // it names no holder
		if p.Real.IsSet() || !isFromAntrea {
			p.ServiceStatuses[o.Key()] = status
		}
	}
}

// splitOffUnallocated separates from the list the Egresses and Services for which no controller of the real cluster has
// allocated an address. The scenario applies them without a controller, which would make addresses up.
func (p *Plan) splitOffUnallocated(list []*untyped.Object) (unallocated, others []*untyped.Object) {
	for _, o := range list {
		if p.Real.IsSet() && p.realHealth(o).Reason == addresshealth.ReasonNoAddress {
			unallocated = append(unallocated, o)
		} else {
			others = append(others, o)
		}
	}
	return unallocated, others
}

// realHealth returns the health of the object's address in the cluster that it comes from. It returns the zero value
// unless the object is an Egress or a Service whose status was kept.
func (p *Plan) realHealth(o *untyped.Object) addresshealth.Health {
	if eg := p.RealEgresses[o.Name]; eg != nil && o.Is(kube.KindEgress) {
		return addresshealth.Of(eg)
	}
	status := p.ServiceStatuses[o.Key()]
	if status == nil || !o.Is(kube.KindService) {
		return addresshealth.Health{}
	}
	svc := untyped.DecodeAs[corev1.Service](o.Fields)
	svc.Status = *status
	health, _ := addresshealth.OfService(svc)
	return health
}

// withConditions returns a copy of a status with only the true conditions whose type begins with the given prefix.
func withConditions(status untyped.Fields, typePrefix string) untyped.Fields {
	var conditions []any
	for _, c := range status.Maps("conditions") {
		if strings.HasPrefix(c.Text("type"), typePrefix) && c.Text("status") == "True" {
			conditions = append(conditions, map[string]any(c))
		}
	}
	status = maps.Clone(status)
	delete(status, "conditions")
	if conditions != nil {
		status["conditions"] = conditions
	}
	return status
}

func (p *Plan) hasNode(name string) bool {
	return slices.ContainsFunc(p.nodes, func(n *node) bool { return n.name == name })
}

// keepHolders puts p.holderStatuses into the simulated objects. It changes copies, so that p.Objects has no statuses to
// compare. It also turns failback off, unless the input changes a pool or a Node: whatever keeps an address from its
// preferred node in the cluster, such as a lost router, is not simulated.
func (p *Plan) keepHolders() {
	for _, o := range p.kept {
		if status := p.holderStatuses[o]; status != nil {
			o.Fields = maps.Clone(o.Fields)
			o.Fields["status"] = map[string]any(status)
		}
	}
	if len(p.holderStatuses) > 0 && !p.changesPlacement() {
		p.setOption(settings.Lookup("failback"), false)
	}
}

// changesPlacement reports whether the input has a pool or a Node that does not come from a cluster.
func (p *Plan) changesPlacement() bool {
	isChange := func(o *untyped.Object) bool { return o.Is(kube.KindExternalIPPool, kube.KindNode) && !o.Live }
	return slices.ContainsFunc(p.all, isChange)
}

// findDownNodes fills in p.Down. A dump has no word from the agents, so there only the Node's Ready condition counts.
// It must run before clean removes the statuses.
func (p *Plan) findDownNodes() {
	if p.Real.IsSet() || !p.Real.KeepOutages {
		p.Down = p.Real.Down
		return
	}
	for _, n := range p.nodes {
		if n.object == nil || !n.object.Live {
			continue
		}
		if down, isDown := Unreported(n.name, untyped.DecodeAs[corev1.NodeStatus](n.object.Map("status"))); isDown {
			p.Down = append(p.Down, down)
		}
	}
}

// Unreported returns the named node as a DownNode, and true, if its status shows that its kubelet has stopped
// reporting.
func Unreported(name string, status *corev1.NodeStatus) (DownNode, bool) {
	isUnknown := func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionUnknown
	}
	down := DownNode{Name: name, Evidence: "its kubelet has stopped reporting"}
	return down, slices.ContainsFunc(status.Conditions, isUnknown)
}

// powerOffSteps returns the steps that power off the nodes in p.Down, and let the other agents notice that. The
// argument is the scenario's option memberTimeout.
func (p *Plan) powerOffSteps(memberTimeout time.Duration) (steps []lang.Step) {
	const margin = 5 * time.Second // for the gossip to spread
	for _, down := range p.Down {
		if p.hasNode(down.Name) {
			steps = append(steps, lang.NodeDown{Node: lang.NodeRef{Name: down.Name}})
		}
	}
	if steps == nil {
		return nil
	}
	return append(steps, lang.Advance{Duration: memberTimeout + margin}, lang.Settle{})
}
