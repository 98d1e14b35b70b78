package facts

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"

	"towtank/internal/try/lists"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
)

// Service is a Service with its EndpointSlices.
type Service struct {
	*corev1.Service
	ID     string
	Slices []*discoveryv1.EndpointSlice
	Ports  []*ServicePort
	Lines  []*Line // none if it is not tested
}

// ServicePort is a port of a Service, with the endpoints that connections may be led to.
type ServicePort struct {
	*Service
	Port    *corev1.ServicePort
	Index   int
	Pods    []*model.Pod
	At      map[netip.AddrPort]*model.Pod // nil if it is no Pod
	On      map[string]bool               // nodes
	Hinted  bool
	Nested  bool   // an endpoint is no Pod, and may lead on
	Foreign *Cause // set if an endpoint is beyond the simulation
	Beyond  netip.AddrPort
	Within  int // how many are not
	// Declared is a Pod that declares its port, where others are only taken to listen.
	Declared *model.Pod
	// Unready is set if none of its Pods would be ready in a cluster, or may not be.
	Unready *Cause
}

// Destinations returns the endpoints of a Service port, in a fixed order.
func (sp *ServicePort) Destinations() (out []model.Destination) {
	for _, at := range slices.SortedFunc(maps.Keys(sp.At), netip.AddrPort.Compare) {
		out = append(out, model.Destination{End: model.End{Addr: at.Addr(), Pod: sp.At[at]}, Port: at.Port(),
			Protocol: sp.Port.Protocol})
	}
	return out
}

// Backends returns the workloads that a Service port leads to.
func (sp *ServicePort) Backends() (out []Backend) {
	for _, d := range sp.Destinations() {
		if d.Pod != nil {
			out = lists.Union(out, Backend{d.Pod.Of, policy.Port(d.Port, d.Protocol)})
		}
	}
	return out
}

// Lead returns where a Service port leads.
func (sp *ServicePort) Lead() Lead {
	lead := Lead{Backends: sp.Backends()}
	for _, d := range sp.Destinations() {
		if d.Pod == nil {
			lead.Others = append(lead.Others, d.At().String())
		}
	}
	return lead
}

func Usable(e discoveryv1.Endpoint) bool {
	return ptr.Deref(e.Conditions.Ready, true) ||
		(ptr.Deref(e.Conditions.Serving, true) && ptr.Deref(e.Conditions.Terminating, false))
}

// IsNameOnly reports whether a Service has no address that the simulated agents serve.
func (svc *Service) IsNameOnly() bool { return len(svc.Lines) == 1 && svc.Lines[0].Port.Protocol == "" }

// Needed returns the lines that a client of a Service uses if it dials a port, or any for 0. The name of a headless
// Service leads to the Pods themselves.
func (f *Facts) Needed(svc *Service, port int) (out []*Line) {
	lines := svc.Lines
	if len(lines) == 1 && lines[0].Port.Protocol == "" {
		lines = nil
		for _, b := range svc.Lines[0].Backends {
			lines = append(lines, f.LinesOf[b.Of]...)
		}
	}
	for _, l := range lines {
		isPort := int(l.Port.First) <= port && port <= int(l.Port.Last) && !l.Unmentioned
		if (port == 0 && !l.Undeclared) || (port != 0 && isPort) {
			out = append(out, l)
		}
	}
	return out
}

func (sp *ServicePort) Local() bool {
	return sp.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
}

// NotLocal is the cause where the policy Local leaves a node without an endpoint.
func (sp *ServicePort) NotLocal(node string, outside bool) *Cause {
	policy := "internalTrafficPolicy"
	if outside {
		policy = "externalTrafficPolicy"
	}
	return &Cause{Verdict: Unreached, Key: sp.ID + policy, Subject: node, Text: func() string {
		return fmt.Sprintf("%s has %s: Local, and %s has no endpoint of its own; the endpoints are on %s", sp.ID,
			policy,
			node, lists.Some(slices.Sorted(maps.Keys(sp.On))))
	}}
}

func (sp *ServicePort) Target(kind lang.AddressKind) lang.Target {
	return lang.Target{Address: lang.Address{Kind: kind, Namespace: sp.Namespace, Name: sp.Name},
		Port: uint16(sp.Port.Port), Proto: strings.ToLower(string(sp.Port.Protocol))}
}
