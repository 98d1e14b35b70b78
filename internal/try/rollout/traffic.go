package rollout

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/utils/ptr"

	"towtank/agent/services/serviceproxy"
	"towtank/internal/try/model"
	"towtank/scenarios/runner/balancer"
	"towtank/scenarios/runner/lbstream"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
)

const (
	// dialInterval is the interval between two connections of a client. Clients also connect after every change.
	dialInterval = time.Second
	// maxClientNodes limits the number of nodes that connect to each Service.
	maxClientNodes = 3
)

type service struct {
	*corev1.Service
	workloads []*workload
	// balancer is nil unless the Service is also tested from outside, through a cloud's load balancer.
	balancer *balancer.Balancer
}

func (s *service) key() string { return s.Namespace + "/" + s.Name }

// hasClusterIP reports whether the Service has a ClusterIP, which means that it is not headless.
func (s *service) hasClusterIP() bool { return s.Spec.ClusterIP != corev1.ClusterIPNone }

func (s *service) hasLocalPolicy() bool {
	return ptr.Deref(s.Spec.InternalTrafficPolicy, "") == corev1.ServiceInternalTrafficPolicyLocal
}

// traffic sends connections to a set of Services and watches their endpoints, during one restart or one drain.
type traffic struct {
	r        *runner
	during   Phase
	services []*service
	streams  map[*service][]*sim.Stream
	// balanced has a stream through the Service's load balancer for each of its ports.
	balanced map[*service][]*lbstream.Stream
	// lostEndpoints holds the Services that had no ready endpoint at some moment.
	lostEndpoints map[*service]bool
	// sharesNodes holds the Services with a workload that had two Pods on one node when the traffic began.
	sharesNodes map[*service]bool
	// owners maps each Pod seen so far to its workload, because a finding may concern a Pod that is already deleted.
	owners map[string]*workload
}

// startTraffic starts sending connections to every port of the given Services, and starts watching their endpoints. The
// clients are on up to maxClientNodes nodes. A Service without a ready endpoint is skipped, and a headless Service is
// only watched.
//
// The parameter during is the test phase that the findings will name. drainedNode is the node that is being drained, or
// "". No connections are sent from that node.
func (r *runner) startTraffic(services []*service, during Phase, drainedNode string) *traffic {
	t := &traffic{
		r: r, during: during, streams: map[*service][]*sim.Stream{}, lostEndpoints: map[*service]bool{},
		owners: map[string]*workload{}, balanced: map[*service][]*lbstream.Stream{},
		sharesNodes: map[*service]bool{},
	}
	for _, svc := range services {
		// Skip a Service that an earlier drain left without endpoints. It was reported then.
		if t.hasEndpoint(svc) {
			t.services = append(t.services, svc)
			t.dial(svc, drainedNode)
			t.balanced[svc] = r.dialFromOutside(svc)
			t.sharesNodes[svc] = slices.ContainsFunc(svc.workloads, r.sharesNodes)
		}
	}
	r.world.AfterEffect = t.checkEndpoints
	return t
}

func (t *traffic) dial(svc *service, drained string) {
	ip, err := netip.ParseAddr(svc.Spec.ClusterIP)
	if err != nil {
		return // a headless Service is checked only for ready endpoints
	}
	w := t.r.world
	options := w.Options()
	if proxy := serviceproxy.Decide(&options.Settings, svc.Service); proxy.Proxy != serviceproxy.Agent {
		t.r.addFinding(Finding{
			Service: svc.key(),
			Kind:    NotTested,
			During:  Start,
			Object:  "Service " + svc.key(),
			Reason:  fmt.Sprintf("it %s, and only the agents are simulated", proxy),
		})
		return
	}
	var nodes []*sim.Node
	for _, n := range w.Nodes() {
		if n.Name() != drained && len(nodes) < maxClientNodes && (!svc.hasLocalPolicy() || t.runsOn(svc, n.Name())) {
			nodes = append(nodes, n)
		}
	}
	for i, port := range svc.Spec.Ports {
		for _, n := range nodes {
			from := w.NodeSource(n)
			proto := kube.ProtocolNumber(port.Protocol)
			flow := sim.Flow{From: from, To: ip, Port: uint16(port.Port), Proto: proto, EveryEndpoint: true}
			branches, err := w.Branches(flow)
			if err != nil || slices.ContainsFunc(branches, func(b sim.Branch) bool { return b.Verdict != sim.OK }) {
				t.r.addFinding(Finding{
					Service: svc.key(), Kind: NotTested, During: Start, Object: "Service " + svc.key(),
					Field:  fmt.Sprintf("spec.ports[%d]", i),
					Reason: fmt.Sprintf("port %d fails without a rollout. Run towtank try to see why", port.Port),
				})
				break
			}
			s := w.StartStream(svc.key(), flow, func() (*sim.Source, error) { return from, nil }, dialInterval, false)
			t.streams[svc] = append(t.streams[svc], s)
		}
	}
}

// endpoints returns the ready Pods of a Service.
func (t *traffic) endpoints(svc *service) (ready []*corev1.Pod) {
	selector := labels.SelectorFromValidatedSet(svc.Spec.Selector)
	for _, w := range svc.workloads {
		for _, pod := range t.r.podsOf(w) {
			t.owners[pod.Namespace+"/"+pod.Name] = w
			if model.IsReady(pod) && selector.Matches(labels.Set(pod.Labels)) {
				ready = append(ready, pod)
			}
		}
	}
	return ready
}

func (t *traffic) hasEndpoint(svc *service) bool { return len(t.endpoints(svc)) > 0 }

func (t *traffic) runsOn(svc *service, node string) bool {
	return slices.ContainsFunc(t.endpoints(svc), func(pod *corev1.Pod) bool { return pod.Spec.NodeName == node })
}

// checkEndpoints records the Services that have no ready endpoint now. It is called after each write by an agent. A new
// Pod cannot become ready without such a write, so no period without endpoints is missed.
func (t *traffic) checkEndpoints() {
	for _, svc := range t.services {
		if !t.hasEndpoint(svc) {
			t.lostEndpoints[svc] = true
		}
	}
}

func (t *traffic) settle() error {
	t.checkEndpoints()
	err := t.r.settle()
	t.checkEndpoints()
	return err
}

// stop stops sending connections. It then adds findings for lost connections, and for Services that had no ready
// endpoint at some time. If a problem is not traced to one Pod or to the Service's traffic policy, stop calls the
// function advice, which returns the Object, Field and Reason for the finding.
func (t *traffic) stop(advice func(*service) Finding) {
	t.r.world.AfterEffect = nil
	for _, svc := range t.services {
		var gaps []*kubelet.Gap
		lost := false
		for _, s := range t.streams[svc] {
			s.Stop()
			t.r.report.Connections += len(s.Beats)
			for _, b := range s.Beats {
				lost = lost || b.Verdict != sim.OK
				if b.Gap != nil {
					gaps = append(gaps, b.Gap)
				}
			}
		}
		add := func(f Finding, kind Kind) {
			f.Service = svc.key()
			f.Kind = kind
			f.During = t.during
			t.r.addFinding(f)
		}
		// This finding comes first, because it asks more of the same fields than those below.
		outsideLosses := t.stopFromOutside(svc)
		tooQuick, isTooQuick := t.explainTiming(svc, outsideLosses)
		if isTooQuick {
			add(tooQuick, LosesConnections)
		}
		for _, gap := range gaps {
			// If a Service has no ready endpoint, nodes use a terminating one until it stops. No preStop delay would
			// help then, so a container that already has a delay is not blamed.
			stoppedAfterDelay := gap.Kind == kubelet.Stopped && gap.After != 0
			mayLackEndpoints := t.lostEndpoints[svc] || svc.hasLocalPolicy()
			if !stoppedAfterDelay || !mayLackEndpoints {
				add(t.explain(gap, svc), LosesConnections)
			}
		}
		switch {
		case t.lostEndpoints[svc]:
			add(advice(svc), LosesEndpoints)
		case lost && svc.hasLocalPolicy():
			add(Finding{
				Object: "Service " + svc.key(), Field: "spec.internalTrafficPolicy",
				Reason: "with Local, a node's clients have no endpoint while that node has no ready Pod",
			}, LosesConnections)
		case lost && len(gaps) == 0:
			add(advice(svc), LosesConnections)
		case !lost && !isTooQuick && len(outsideLosses) > 0:
			loss := outsideLosses[0]
			f := Finding{Object: "Service " + svc.key(), Field: fieldOf(loss), Reason: "from outside, " + loss.String()}
			if loss.Cause == lbstream.SharedNode {
				w := ownerOf(loss.Pod)
				f.Object = w.id()
				f.Field = w.field("affinity")
			}
			add(f, LosesConnections)
		}
	}
}

// explain returns a Finding that says why a connection through the Service svc reached a Pod whose port was closed. The
// parameter gap identifies the Pod, and says whether its container was starting or had stopped. Only three fields of
// the Finding are set: Object and Field name the setting to change, and Reason has the explanation.
func (t *traffic) explain(gap *kubelet.Gap, svc *service) Finding {
	w := t.owners[gap.Pod]
	if w == nil {
		w = svc.workloads[0]
	}
	f := Finding{Object: w.id(), Reason: gap.Advice()}
	switch {
	case svc.Spec.PublishNotReadyAddresses:
		f.Object = "Service " + svc.key()
		f.Field = "spec.publishNotReadyAddresses"
		f.Reason = "it sends connections to Pods that are starting or terminating"
	case gap.Field() != "":
		f.Field = w.field(gap.Field())
	}
	return f
}
