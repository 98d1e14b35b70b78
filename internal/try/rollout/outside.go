package rollout

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/serviceip"
	"towtank/internal/try/finding"
	"towtank/lib/lists"
	"towtank/scenarios/runner/balancer"
	"towtank/scenarios/runner/lbstream"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// Outside says how the traffic from outside the cluster to one LoadBalancer Service was tested.
type Outside struct {
	Service string `json:"service"`
	// Balancer is the preset through which the Service was tested. If it is empty, NotTested gives the reason.
	Balancer  string `json:"balancer,omitempty"`
	NotTested string `json:"notTested,omitempty"`
	// DrainPause is how many seconds the new Pods must have been ready before the next node is drained. The simulated
	// drains wait for minReadySeconds instead, which real drains do not.
	DrainPause int `json:"drainPauseSeconds,omitempty"`
}

// errFailsAlready marks a Service that loses connections from outside before any Pod is replaced.
var errFailsAlready = errors.New("fails from outside without a rollout")

// findBalancers sets the balancer of each Service that a cloud's load balancer serves, and lists those Services in the
// report. given is the balancer that the user has named, or nil.
func (r *runner) findBalancers(given *balancer.Spec) {
	var services []*service
	for _, w := range r.workloads {
		for _, svc := range w.services {
			isBalanced := svc.Spec.Type == corev1.ServiceTypeLoadBalancer && svc.Annotations[serviceip.PoolAnnotation] == ""
			if isBalanced && !slices.Contains(services, svc) {
				services = append(services, svc)
			}
		}
	}
	if given != nil && len(services) == 0 {
		r.warnings = append(r.warnings, finding.Finding{
			Check: finding.BalancerUnused,
			Text: "--balancer has no effect, because no Service with ready Pods has the type LoadBalancer and no " +
				"ExternalIPPool. Traffic from outside was not tested.",
		})
	}
	for _, svc := range services {
		outside := Outside{Service: svc.key()}
		var invalid *balancer.FieldError
		switch err := r.setBalancer(svc, given); {
		case err == nil:
			outside.Balancer = svc.balancer.Name
			outside.DrainPause = svc.drainPause()
			r.assumeBalancer(svc)
		case errors.Is(err, balancer.ErrPodTargets):
			outside.NotTested = "its load balancer sends to Pod IPs"
		case errors.Is(err, errFailsAlready) && errors.As(err, &invalid):
			outside.NotTested = "it fails even without a rollout"
			r.reportField(svc, invalid)
		case errors.As(err, &invalid):
			outside.NotTested = "its load balancer cannot be modelled (" + err.Error() + ")"
			if given != nil { // the user has asked for this test
				r.reportField(svc, invalid)
			}
		default:
			outside.NotTested = err.Error()
		}
		r.report.Outside = append(r.report.Outside, outside)
	}
}

// reportField adds a finding for a field of the Service that prevents the test from outside.
func (r *runner) reportField(svc *service, invalid *balancer.FieldError) {
	r.addFinding(Finding{
		Service: svc.key(),
		Kind:    NotTested,
		During:  Start,
		Object:  "Service " + svc.key(),
		Field:   invalid.Field,
		Reason:  invalid.Err.Error(),
	})
}

// fieldOf returns the field of the Service that has caused the loss, or "".
func fieldOf(loss lbstream.Loss) string {
	if loss.Annotation == "" {
		return ""
	}
	return balancer.AnnotationField(loss.Annotation)
}

// setBalancer sets svc.balancer, if each port of the Service works through that balancer before the rollout.
func (r *runner) setBalancer(svc *service, given *balancer.Spec) error {
	spec, isKnown := balancer.Detect(svc.Service)
	if given != nil {
		spec = *given
	} else if !isKnown {
		return errors.New("its load balancer is unknown. Name it with --balancer")
	}
	b, err := spec.For(svc.Service)
	if err != nil {
		return err
	}
	if b.ChecksOtherPort(svc.Service) && r.mayListenOnNode(svc, b.Port) {
		err := fmt.Errorf("a Pod may answer the check on port %d of its node, and no container runs here", b.Port)
		return &balancer.FieldError{Field: balancer.AnnotationField(b.CheckAnnotation), Err: err}
	}
	// A real cluster usually has more nodes than the simulated one, and with Local a node without a Pod drops its share.
	if slices.ContainsFunc(svc.workloads, (*workload).canMove) && svc.keepsTrafficLocal() {
		b.FailsOpen = false
	}
	for i, port := range svc.Spec.Ports {
		field := fmt.Sprintf("spec.ports[%d]", i)
		if port.NodePort == 0 {
			return &balancer.FieldError{Field: field, Err: errors.New("the port has no node port")}
		}
		if losses := r.dialPortFromOutside(svc, b, port).Stop().Losses; len(losses) > 0 {
			err := fmt.Errorf("port %d %w: %s", port.Port, errFailsAlready, losses[0])
			return &balancer.FieldError{Field: cmp.Or(fieldOf(losses[0]), field), Err: err}
		}
	}
	svc.balancer = &b
	return nil
}

// mayListenOnNode reports whether a Pod of the Service may serve the given port on the address of its node.
func (r *runner) mayListenOnNode(svc *service, port uint16) bool {
	isHostPort := func(p corev1.ContainerPort) bool { return p.HostPort == int32(port) }
	hasHostPort := func(c corev1.Container) bool { return slices.ContainsFunc(c.Ports, isHostPort) }
	mayListen := func(pod *corev1.Pod) bool {
		return pod.Spec.HostNetwork || slices.ContainsFunc(pod.Spec.Containers, hasHostPort)
	}
	hasListener := func(w *workload) bool { return slices.ContainsFunc(r.podsOf(w), mayListen) }
	return slices.ContainsFunc(svc.workloads, hasListener)
}

// sharesNodes reports whether two Pods of the workload are on one node.
func (r *runner) sharesNodes(w *workload) bool {
	pods := r.podsOf(w)
	nodes := map[string]bool{}
	for _, pod := range pods {
		nodes[pod.Spec.NodeName] = true
	}
	return len(nodes) < len(pods)
}

func (r *runner) assumeBalancer(svc *service) {
	b := svc.balancer
	r.report.Assumed = lists.Union(r.report.Assumed,
		fmt.Sprintf("the load balancer of %s is %s, which removes a node within %s and accepts one within %s. "+
			"Real balancers can take longer", svc.key(), b.Name, b.Notice(balancer.Refused), b.Acceptance()))
}

// drainPause returns the value of Outside.DrainPause for a Service with a balancer. A drain evicts no Pod of a DaemonSet.
func (s *service) drainPause() int {
	if !s.keepsTrafficLocal() || !slices.ContainsFunc(s.workloads, (*workload).canMove) {
		return 0
	}
	return s.balancer.Minimums().MinReady
}

// keepsTrafficLocal reports whether a node sends the Service's traffic from outside only to its own Pods.
func (s *service) keepsTrafficLocal() bool {
	return s.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal
}

// canMove reports whether a new Pod of the workload may start on another node than the Pod that it replaces.
func (w *workload) canMove() bool { return w.kind != kube.KindDaemonSet }

// mayOutrunBalancer reports whether it matters to a balancer on which nodes the workload's new Pods start.
func (w *workload) mayOutrunBalancer() bool {
	return w.canMove() && slices.ContainsFunc(w.services, func(svc *service) bool {
		return svc.balancer != nil && svc.keepsTrafficLocal()
	})
}

// cordonNodesOf cordons the nodes that have a Pod of the workload, so that its new Pods start on nodes that no balancer
// has accepted yet. That is the worst case, and the usual one in a cluster that is larger than the simulated one.
func (r *runner) cordonNodesOf(w *workload) error {
	pods := r.podsOf(w)
	return r.cordon(func(node string) bool {
		return slices.ContainsFunc(pods, func(pod *corev1.Pod) bool { return pod.Spec.NodeName == node })
	})
}

// dialFromOutside starts a stream through the Service's balancer to each of its ports. It starts none if the Service
// has no balancer.
func (r *runner) dialFromOutside(svc *service) (streams []*lbstream.Stream) {
	if svc.balancer == nil {
		return nil
	}
	for _, port := range svc.Spec.Ports {
		streams = append(streams, r.dialPortFromOutside(svc, *svc.balancer, port))
	}
	return streams
}

// simulatedCluster adapts a World to lbstream.Cluster.
type simulatedCluster struct{ *sim.World }

func (c simulatedCluster) API(f func(*kube.Cluster)) { f(c.Kube) }

func (r *runner) dialPortFromOutside(svc *service, b balancer.Balancer, port corev1.ServicePort) *lbstream.Stream {
	w := r.world
	from := w.ExternalSource(w.Externals()[0]) // every plan has one
	start := func(d lbstream.Dial) lbstream.StopFunc {
		flow := sim.Flow{From: from, To: d.Addr, Port: d.CheckPort, Proto: packet.ProtoTCP, HTTP: d.HTTP}
		if d.CheckPort == 0 {
			flow.Port = uint16(port.NodePort)
			flow.Proto = kube.ProtocolNumber(port.Protocol)
			flow.EveryEndpoint = true
			flow.Unbound = svc.Spec.SessionAffinity == corev1.ServiceAffinityClientIP
		}
		s := w.StartStream(svc.key()+"/"+d.Node, flow, func() (*sim.Source, error) { return from, nil }, d.Every, false)
		return lbstream.Simulated(s, w.Node(d.Node))
	}
	stream := lbstream.Start(lbstream.Config{
		Cluster:  simulatedCluster{w},
		Balancer: b,
		Service:  svc.Service,
		Every:    dialInterval,
		Start:    start,
	})
	clusterIP, _ := netip.ParseAddr(svc.Spec.ClusterIP) // a LoadBalancer Service is never headless
	for _, n := range w.Nodes() {
		stream.AddNode(n.Name(), n.Transport(clusterIP.Is6()))
	}
	return stream
}

// stopFromOutside stops the streams through the Service's balancer, and returns their losses.
func (t *traffic) stopFromOutside(svc *service) (losses []lbstream.Loss) {
	for _, s := range t.balanced[svc] {
		result := s.Stop()
		t.r.report.Connections += len(result.Connections)
		losses = append(losses, result.Losses...)
	}
	return losses
}

// explainTiming returns a Finding if Pods were replaced faster than the Service's balancer could follow, and if a
// setting of their workload is below its minimum. It sets Object, Field, Reason and Minimums.
func (t *traffic) explainTiming(svc *service, losses []lbstream.Loss) (f Finding, found bool) {
	for _, cause := range []lbstream.Cause{lbstream.PodStopped, lbstream.NotAccepted} {
		for _, loss := range losses {
			if loss.Cause != cause || loss.Pod == nil {
				continue
			}
			m := svc.balancer.Minimums()
			w := ownerOf(loss.Pod)
			f = Finding{Object: w.id(), Minimums: &m}
			switch {
			case cause == lbstream.PodStopped:
				f.Field = w.field(loss.StopField())
			case cause == lbstream.NotAccepted && !t.lostEndpoints[svc] && w.kind != kube.KindPod:
				f.Field = "spec.minReadySeconds"
			default:
				continue
			}
			f.Reason = fmt.Sprintf("from outside, %s. Set at least: a preStop sleep of %d seconds, "+
				"terminationGracePeriodSeconds: %d, minReadySeconds: %d", loss.Why, m.PreStop, m.GracePeriod, m.MinReady)
			if t.sharesNodes[svc] {
				f.Reason += ". " + lbstream.SpreadAdvice
			}
			if loss.Stop.Hook == kube.UnknownHook {
				f.Reason += ". The present hook is assumed to take no time. If it keeps the server running, state for " +
					"how long in the annotation " + kube.StopAfterAnnotation + " of the Pod template, with a duration such as 15s"
			}
			return f, true
		}
	}
	return Finding{}, false
}
