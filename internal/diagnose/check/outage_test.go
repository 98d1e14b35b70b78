package check

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/netip"
	"path"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	. "github.com/onsi/gomega"
	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/serviceip"
	"towtank/internal/peer"
)

// answers is an API server that replies by the last element of the path. It has nothing else.
type answers map[string]func(*http.Request) any

func (a answers) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var answer any = struct{}{}
	if reply := a[path.Base(r.URL.Path)]; reply != nil {
		answer = reply(r)
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(answer)
}

func renewedLease() *coordinationv1.Lease {
	return &coordinationv1.Lease{
		Spec: coordinationv1.LeaseSpec{HolderIdentity: new("c-1"), RenewTime: new(metav1.NowMicro())},
	}
}

// A Lease that looks fresh is no evidence, because its controller may just have died.
func TestAControllerMustRenewItsLease(t *testing.T) {
	g := NewWithT(t)
	c := clusterAt(t, answers{controllerName: func(*http.Request) any { return renewedLease() }})
	g.Expect(c.controllerChecks(t.Context(), healthy(), time.Hour)[0].Line()).To(Equal("✓ Controller: c-1 leads"))

	last := renewedLease()
	c = clusterAt(t, answers{controllerName: func(*http.Request) any { return last }})
	g.Expect(c.controllerChecks(t.Context(), healthy(), minLeaseWatch+2*time.Second)[0].Line()).
		To(MatchRegexp("^✗ Controller: no controller has renewed .* towtank-controller has no Pod$"))
}

func TestAControllerIsNotBlamedWithoutEvidence(t *testing.T) {
	g := NewWithT(t)
	last := renewedLease()
	c := clusterAt(t, answers{controllerName: func(*http.Request) any { return last }})
	g.Expect(c.controllerChecks(t.Context(), healthy(), time.Second)[0].Line()).
		To(MatchRegexp(`^\? Controller: .*--timeout`))

	c = clusterAt(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusInternalServerError)
	}))
	g.Expect(c.controllerChecks(t.Context(), healthy(), time.Second)[0].Line()).
		To(HavePrefix("? Controller: its Lease was not read"))
}

// Right after an installation, no agent has recorded an Event yet.
func TestCheckWaitsForTheFirstEventsAboutInterfaces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := NewWithT(t)
		f := healthy()
		f.agents["n1"].Spec.Containers = []corev1.Container{{Image: "towtank:0.10.0"}}
		f.agents["n2"].Spec.Containers = []corev1.Container{{Image: "towtank:0.8.0"}}
		began := time.Now()
		f.agents["n2"].Status.Conditions[0].LastTransitionTime = metav1.NewTime(began)

		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		g.Expect(f.awaitInterfaceEvents(short)).
			To(ConsistOf(HaveField("Line()", MatchRegexp(`^\? .* on n2 .*just started`))))
		g.Expect(f.awaitInterfaceEvents(t.Context())).To(BeEmpty())
		g.Expect(time.Since(began)).To(Equal(firstEventDelay))

		f.agents["n1"].Spec.Containers[0].Image = "towtank:0.7.0"
		g.Expect(f.awaitInterfaceEvents(t.Context())).
			To(ConsistOf(HaveField("Line()", MatchRegexp(`^\? .* on n1 .*older than 0.8`))))
	})
}

// clusterPolicyList returns a reply with the given number of ClusterNetworkPolicies.
func clusterPolicyList(count int) func(*http.Request) any {
	items := []any{}
	for range count {
		items = append(items, map[string]any{"kind": "ClusterNetworkPolicy"})
	}
	return func(*http.Request) any { return map[string]any{"kind": "ClusterNetworkPolicyList", "items": items} }
}

func TestAClusterNetworkPolicyMayCloseALoadBalancer(t *testing.T) {
	c := clusterAt(t, answers{"clusternetworkpolicies": clusterPolicyList(1)})
	g := NewWithT(t)
	g.Expect(c.clusterPolicies(t.Context())).To(HaveLen(1))
	g.Expect(c.mayHavePolicies(t.Context(), "shop")).To(BeTrue())
}

func TestCheckWaitsForAKubeletButNotForAStoppedNode(t *testing.T) {
	g := NewWithT(t)
	var lists atomic.Int32
	c := clusterAt(t, answers{"nodes": func(*http.Request) any {
		lists.Add(1)
		return corev1.NodeList{Items: healthy().nodes}
	}})
	f := healthy()
	f.nodes[0].Status.Conditions[0].Status = corev1.ConditionUnknown
	c.awaitNodes(t.Context(), f, time.Hour)
	g.Expect(lists.Load()).To(BeZero())
	f.nodes[0].Status.Conditions[0].Status = corev1.ConditionFalse
	c.awaitNodes(t.Context(), f, time.Hour)
	g.Expect(f.nodeProblem("n1")).To(BeEmpty())
}

func TestACrashingAgentIsQuoted(t *testing.T) {
	f := healthy()
	exit := &corev1.ContainerStateTerminated{ExitCode: 1, Message: "starting\ntowtank-agent: unknown field mtuu\n"}
	f.agents["n1"].Status = corev1.PodStatus{ContainerStatuses: []corev1.ContainerStatus{{
		Name:                 "agent",
		State:                corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "CrashLoopBackOff"}},
		LastTerminationState: corev1.ContainerState{Terminated: exit},
	}}}
	NewWithT(t).Expect(f.nodeProblem("n1")).To(HaveSuffix("agent failed: towtank-agent: unknown field mtuu"))
}

func TestAnEgressWithoutItsRouterFails(t *testing.T) {
	eg := &v1beta1.Egress{Status: v1beta1.EgressStatus{EgressNode: "n1", Conditions: []v1beta1.EgressCondition{
		{Type: v1beta1.IPAssigned, Status: corev1.ConditionTrue, Warning: v1beta1.ReasonNoRouter},
	}}}
	NewWithT(t).Expect(egressCheck(eg, nil).Line()).To(MatchRegexp("^✗ .*NoRouter"))
}

// A stopped node uses up the time of a run, before the Egresses are tested.
func TestATimeOutIsNotReportedInTheWordsOfClientGo(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	f := healthy()
	f.egress = []v1beta1.Egress{{Status: v1beta1.EgressStatus{EgressIP: "192.0.2.5", EgressNode: "n1"}}}
	s := &testNamespace{cluster: clusterAt(t, answers{})}
	_, err := s.probeEgresses(ctx, nil, f, &probe{})
	NewWithT(t).Expect(err).To(MatchError(errTimeUp))
}

func TestPodsWithoutAnInterfaceAreListed(t *testing.T) {
	event := func(uid types.UID, eventType, reason string, age time.Duration) corev1.Event {
		return corev1.Event{
			InvolvedObject: corev1.ObjectReference{Namespace: "shop", UID: uid},
			Source:         corev1.EventSource{Component: "towtank-agent"},
			Type:           eventType, Reason: reason, LastTimestamp: metav1.NewTime(time.Now().Add(-age)),
		}
	}
	events := map[string][]corev1.Event{
		"reason=NoInterface": {
			event("broken", "Warning", "NoInterface", time.Second),
			event("repaired", "Warning", "NoInterface", time.Minute),
			event("deleted", "Warning", "NoInterface", time.Second),
			event("old", "Warning", "NoInterface", time.Hour),
		},
		"reason=NoInterfaceResolved": {event("repaired", "Normal", "NoInterfaceResolved", time.Second)},
	}
	var pods corev1.PodList
	for _, name := range []string{"broken", "repaired", "old", "sound"} {
		pods.Items = append(pods.Items, corev1.Pod{
			ObjectMeta: metav1.ObjectMeta{Name: name, UID: types.UID(name)},
			Spec:       corev1.PodSpec{NodeName: "n1"},
			Status:     corev1.PodStatus{Phase: corev1.PodRunning, PodIP: "10.10.1.2"},
		})
	}
	c := clusterAt(t, answers{
		"events": func(r *http.Request) any { return corev1.EventList{Items: events[r.FormValue("fieldSelector")]} },
		"pods":   func(*http.Request) any { return pods },
	})
	NewWithT(t).Expect(c.interfaceChecks(t.Context(), time.Hour)).To(ConsistOf(
		WithTransform(Check.Line, HavePrefix("✗ Interfaces: a running Pod has no interface on n1 (shop/broken): "))))
}

func TestLoadBalancers(t *testing.T) {
	type service = corev1.Service
	unchanged := func(*service) {}
	pending := func(s *service) { s.Status = corev1.ServiceStatus{} }
	unheld := func(s *service) {
		s.Spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyLocal
		s.Status.LoadBalancer.Ingress[0].Hostname = ""
		s.Status.Conditions[1] = metav1.Condition{Type: "IPAssigned", Status: "False", Reason: "AssignmentError"}
	}
	for want, c := range map[string]struct {
		change            func(*service)
		fromHere, fromPod bool // whether the address answers these clients
	}{
		"^✓ .*shop/web answers this machine at 192.0.2.5:80": {unchanged, true, true},
		"^! .*does not answer this machine .* answers Pods":  {unchanged, false, true},
		"^✗ .*does not answer this machine .* or Pod/n1":     {unchanged, false, false},
		"^✗ .*shop/web is <pending>: NoAddress":              {pending, true, true},

		"^✗ .*shop/web: NoRouter": {func(s *service) { s.Status.Conditions[1].Reason = "NoRouter" }, true, true},
		"^! .*no ready endpoint":  {func(s *service) { s.Name = "idle" }, false, false},
		"^. .*only TCP ports":     {func(s *service) { s.Spec.Ports[0].Protocol = "UDP" }, true, true},
		"^✗ .*AssignmentError":    {unheld, false, false},
		"^! .*NoEndpoints": {
			func(s *service) {
				unheld(s)
				s.Name = "idle"
			}, false, false,
		},
		"^! .*may intend": {
			func(s *service) { s.Spec.LoadBalancerSourceRanges = []string{"198.51.100.0/24"} }, false, false,
		},
		"^! .*<pending>; for an address from a pool": {
			func(s *service) {
				pending(s)
				s.Annotations = nil
			}, true, true,
		},
	} {
		svc := service{ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "web"}}
		svc.Annotations = map[string]string{serviceip.PoolAnnotation: "pool"}
		svc.Spec.Type = corev1.ServiceTypeLoadBalancer
		svc.Spec.Ports = []corev1.ServicePort{{Protocol: corev1.ProtocolTCP, Port: 80}}
		svc.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "192.0.2.5", Hostname: "n1"}}
		svc.Status.Conditions = []metav1.Condition{
			{Type: "IPAllocated", Status: "True", Reason: "Allocated"},
			{Type: "IPAssigned", Status: "True", Reason: "Assigned"},
		}
		c.change(&svc)
		f := healthy()
		f.balancers = []service{svc}
		f.nodesByService["shop/web"] = []string{"n1"}
		api := clusterAt(t, answers{"clusternetworkpolicies": clusterPolicyList(0)})
		api.connectFromHere = func(context.Context, netip.AddrPort) error {
			return map[bool]error{false: errors.New("timeout")}[c.fromHere]
		}
		verdict := map[bool]peer.Verdict{true: peer.OK, false: peer.Drop}[c.fromPod]
		dial := dialFunc(func() peer.Result { return peer.Result{Verdict: verdict} })
		clients := []*client{{name: "Pod/n1", inPodNetwork: true, peer: dial}}
		NewWithT(t).Expect(api.loadBalancerChecks(t.Context(), f, clients)).
			To(ConsistOf(WithTransform(Check.Line, MatchRegexp(want))))
	}
}
