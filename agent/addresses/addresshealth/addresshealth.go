// Package addresshealth decides from the status of an Egress, or of a Service with an address from an ExternalIPPool,
// whether its address works. The agent's metrics, towtank check, towtank trace and towtank get all use Of, so that they
// agree during an outage.
package addresshealth

import (
	"cmp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/serviceip"
)

// State says how well an address works. A higher State is worse.
type State int

const (
	// Working means that a node holds the address, and no node reports a problem.
	Working State = iota
	// Doubtful means that the address works only if the network has routes for it, which no agent can see.
	Doubtful
	// Degraded means that a node holds an address, but some Pods, addresses or standby nodes do not work.
	Degraded
	// Down means that no packet can use the address.
	Down
)

// String returns the State as the value of a metric's label.
func (s State) String() string { return [...]string{"working", "doubtful", "degraded", "down"}[s] }

// These reasons are for a status that has no condition about the problem, because nothing has written one.
const (
	ReasonNoAddress = "NoAddress" // the controller has not allocated the address
	ReasonNoHolder  = "NoHolder"  // no agent has taken the address
)

// ReasonNoEndpoints is the reason for a Service that no node may hold, because its externalTrafficPolicy is Local and
// it has no ready endpoint. That is no fault of the network: the workload may have been scaled to zero.
const ReasonNoEndpoints = "NoEndpoints"

// Health says whether an address works, or why not. The zero value means that it works.
type Health struct {
	State State
	// Reason is the reason or the warning of a condition, or a reason of this package. Message has the details.
	Reason, Message string
}

// String returns the reason and the message, as in "NoRouter: the address is on node n2; but …".
func (h Health) String() string { return h.Reason + ": " + h.Message }

// OfService is like Of for a Service. It returns false if the Service takes no address from a pool.
func OfService(svc *corev1.Service) (Health, bool) {
	eg := serviceip.Egress(svc, serviceip.Agent)
	if eg == nil {
		return Health{}, false
	}
	return Of(eg), true
}

// WithEndpoints is like OfService, but returns ReasonNoEndpoints if the lack of a ready endpoint explains why no node
// holds the address. The status of a Service does not show its endpoints.
func WithEndpoints(svc *corev1.Service, hasReadyEndpoint bool) (Health, bool) {
	eg := serviceip.Egress(svc, serviceip.Agent)
	if eg == nil {
		return Health{}, false
	}
	isLocal := svc.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
	isAllocated := eg.Spec.EgressIP != ""
	if isLocal && isAllocated && !hasReadyEndpoint && !eg.Status.Assigned() {
		return Health{Down, ReasonNoEndpoints, "externalTrafficPolicy is Local, and no endpoint is ready"}, true
	}
	return Of(eg), true
}

// Of returns the worst problem that the status of an Egress shows. The Egress may be a converted Service.
func Of(eg *v1beta1.Egress) Health {
	var worst Health
	for _, c := range eg.Status.Conditions {
		if state := stateOf(c, &eg.Status); state > worst.State {
			worst = Health{state, cmp.Or(c.Warning, c.Reason), c.Message}
		}
	}
	isUnallocated := func(a v1beta1.EgressAddress) bool { return a.IP == "" }
	switch {
	case worst.State == Down, len(eg.Status.Holders()) > 0:
		return worst
	case slices.ContainsFunc(eg.Spec.Addresses(), isUnallocated):
		return Health{Down, ReasonNoAddress, "towtank-controller has not allocated an address from the pool"}
	}
	return Health{Down, ReasonNoHolder, "no node has the address " + strings.Join(eg.IPs(), " and ")}
}

// stateOf returns the State that the condition c of the given status implies.
func stateOf(c v1beta1.EgressCondition, status *v1beta1.EgressStatus) State {
	switch {
	case c.Warning == v1beta1.ReasonOutsideSubnet:
		return Doubtful
	case c.Warning == v1beta1.ReasonNoTunnel:
		return Degraded
	case c.Warning != "":
		return Down
	case c.Status != corev1.ConditionFalse:
		return Working
	case len(status.Holders()) == 0, c.Type == v1beta1.IPAssigned && status.EgressNode != "":
		return Down
	}
	return Degraded
}
