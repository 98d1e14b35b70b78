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

	"towtank/internal/try/model"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/scenarios/lang"
)

// Service wraps a Kubernetes Service together with its EndpointSlices and the results of the connections to it.
type Service struct {
	*corev1.Service
	ID     string
	Slices []*discoveryv1.EndpointSlice
	Ports  []*ServicePort
	Lines  []*Line // none if it is not tested
}

// ServicePort is a port of a Service, with its usable endpoints.
type ServicePort struct {
	*Service
	Port  *corev1.ServicePort
	Index int
	Pods  []*model.Pod
	At    map[netip.AddrPort]*model.Pod // the endpoints; the value is nil if the endpoint is not a Pod
	On    map[string]bool               // the names of the nodes that have an endpoint
	// Hinted is set if an endpoint has topology hints.
	Hinted  bool
	Nested  bool   // an endpoint is not a Pod, and may forward the connection
	Foreign *Cause // set if an endpoint cannot be simulated
	// Beyond is an endpoint outside the simulation, if that is the reason in Foreign.
	Beyond netip.AddrPort
	Within int // the number of endpoints that can be simulated
	// Declared is an endpoint Pod that declares its ports, as opposed to Pods that are only assumed to listen. It may
	// be nil.
	Declared *model.Pod
	// Unready is set if, in a real cluster, none of the Pods would become ready, or that is uncertain.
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

// Routing returns where the Service port sends connections: to backend workloads, and to the addresses of endpoints
// that are not Pods.
func (sp *ServicePort) Routing() Routing {
	lead := Routing{Backends: sp.Backends()}
	for _, d := range sp.Destinations() {
		if d.Pod == nil {
			lead.Others = append(lead.Others, d.At().String())
		}
	}
	return lead
}

// IsUsable reports whether endpoint e can receive traffic: it is ready, or it is terminating but still serving.
func IsUsable(e discoveryv1.Endpoint) bool {
	return ptr.Deref(e.Conditions.Ready, true) ||
		(ptr.Deref(e.Conditions.Serving, true) && ptr.Deref(e.Conditions.Terminating, false))
}

// IsNameOnly reports whether the Service is only a DNS name as far as Towtank is concerned, because it has no ClusterIP
// that Towtank implements. That is the case for a headless Service, an ExternalName Service, and a Service that another
// proxy implements. The result is always false for a Service that was not tested.
func (svc *Service) IsNameOnly() bool { return len(svc.Lines) == 1 && svc.Lines[0].Port.Protocol == "" }

// Needed returns the connection results that apply to a client which uses the given port of the Service svc. Port 0
// means all declared ports. If Towtank implements no ClusterIP for the Service, as when it is headless, Needed returns
// the results for the Pods behind the Service instead.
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

// Local reports whether the Service has externalTrafficPolicy Local.
func (sp *ServicePort) Local() bool {
	return sp.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
}

// NotLocal returns the cause for a connection that fails because the Service's traffic policy is Local, and the given
// node has no endpoint. The text names externalTrafficPolicy if isExternal is true, and otherwise
// internalTrafficPolicy.
func (sp *ServicePort) NotLocal(node string, isExternal bool) *Cause {
	policy := "internalTrafficPolicy"
	if isExternal {
		policy = "externalTrafficPolicy"
	}
	return &Cause{Verdict: Unreached, Key: sp.ID + policy, Subject: node, Text: func() string {
		return fmt.Sprintf("%s has %s: Local, and %s has no endpoint of its own; the endpoints are on %s", sp.ID,
			policy,
			node, lists.Summarize(slices.Sorted(maps.Keys(sp.On))))
	}}
}

// Target returns the Service port as the target of a probe (a test connection) in a scenario. The argument kind selects
// the Service's address, such as the ClusterIP or the node port.
func (sp *ServicePort) Target(kind lang.AddressKind) lang.Target {
	return lang.Target{Address: lang.Address{Kind: kind, Namespace: sp.Namespace, Name: sp.Name},
		Port: uint16(sp.Port.Port), Proto: strings.ToLower(string(sp.Port.Protocol))}
}
