package runner

import (
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

// One connection to a Service reaches one endpoint, which the seed picks. So that no expectation passes by luck, the
// simulator also tries every other endpoint that the connection could have been sent to.

// flowBranches holds the possible results of one connection to a Service. There is one result, called a branch, for
// each endpoint that the connection can be sent to.
type flowBranches struct {
	flow sim.Flow
	all  []sim.Branch
}

// branchesOf tries the connection f once with each Service endpoint that it can be sent to, and returns one result
// (branch) per endpoint. It returns no branches if there are fewer than two endpoints, if f has a fixed source port, or
// if the backend cannot try endpoints individually.
func (r *Runner) branchesOf(to lang.Target, f Flow) (flowBranches, error) {
	tank, simulated := r.tank.(simulator)
	if !simulated || !tank.CanPeek() || f.SPort != 0 || !f.To.IsValid() || !r.mayBeService(to) {
		return flowBranches{}, nil
	}
	flow, err := tank.flow(f)
	if err != nil {
		return flowBranches{}, err
	}
	all, err := tank.Branches(flow)
	if len(all) < 2 {
		all = nil
	}
	return flowBranches{flow, all}, err
}

// mayBeService reports whether the target could be a Service, which is true of everything except a Pod. A node's port
// can be a NodePort, and any address can be a ClusterIP.
func (r *Runner) mayBeService(to lang.Target) bool {
	_, isPod := r.resolver.disambiguate(to.Address).Pod()
	return !isPod
}

// hasSessionAffinity reports whether the target is a Service with ClientIP affinity, where one connection determines
// the endpoint of later connections.
func (r *Runner) hasSessionAffinity(to lang.Target) bool {
	if !to.IsService() {
		return false
	}
	svc, err := r.resolver.service(to.Address)
	return err == nil && svc.Spec.SessionAffinity == corev1.ServiceAffinityClientIP
}

// checkBranches compares the expectation of probe p with every branch in b. A branch is the probe's result for one
// endpoint of the Service. If a branch fails, checkBranches marks the step s as failed, stores an explanation in s, and
// returns true.
//
// There is one exception: the probe itself and all branches have failed, and the Service has no session affinity. Then
// checkBranches returns false, and the caller explains the probe's own failure.
func (r *Runner) checkBranches(s *Step, p lang.Probe, f Flow, b flowBranches) bool {
	e := *p.Expect
	e.SameAs = nil // same-as is about which endpoint is chosen, so it does not apply to each branch
	var failed []sim.Branch
	var first string
	for _, branch := range b.all {
		why := r.matcher.compare(&e, branch.Result)
		listed := slices.ContainsFunc(e.Backends, func(w lang.Endpoint) bool {
			return r.matcher.isBackend(w, branch.Result)
		})
		if why == "" && len(e.Backends) > 0 && !listed {
			why = "it is not in the set"
		}
		if why == "" {
			continue
		}
		failed = append(failed, branch)
		if len(failed) == 1 {
			first = why
		}
	}
	if len(failed) == 0 {
		return false
	}
	s.Partly = len(failed) < len(b.all)
	if !s.Partly && s.Outcome == Fail && !r.hasSessionAffinity(p.To) {
		return false // the actual connection shows the same failure, and tracing it creates no affinity
	}
	res, trace := r.retrace(b, failed[0])
	verdicts := s.Got.Verdicts
	s.Got = gotOf([]sim.Result{res})
	s.Trace = trace
	s.Got.Verdicts = verdicts
	s.Outcome = Fail
	s.Detail = fmt.Sprintf("at endpoint %s: %s (%d of %d endpoints fail the expectation)", r.endpointOf(failed[0]),
		first, len(failed), len(b.all))
	s.setReason(r.explainer.explainConnection(p.From, p.To, p.Expect, f, res, trace))
	return true
}

// retrace repeats the connection b.flow to the Service endpoint of the given branch, and returns the result and the
// packet trace.
func (r *Runner) retrace(b flowBranches, branch sim.Branch) (res sim.Result, trace []TraceLine) {
	res = branch.Result
	trace = r.tank.Traced(func() {
		if again, err := r.tank.(simulator).Retrace(b.flow, branch); err == nil {
			res = again
		}
	})
	return res, trace
}

// endpointOf formats the Service endpoint that the trial connection b was sent to, for messages. The text has the
// endpoint's address, and its name if that is known.
func (r *Runner) endpointOf(b sim.Branch) string {
	if !b.Endpoint.IsValid() {
		return "(unknown)"
	}
	if b.Backend != "" {
		return fmt.Sprintf("%s (%s)", b.Backend, b.Endpoint)
	}
	for _, o := range r.resolver.list(kube.KindPod) {
		pod := o.(*corev1.Pod)
		has := slices.Contains(pod.Status.PodIPs, corev1.PodIP{IP: b.Endpoint.Addr().String()})
		if has && !pod.Spec.HostNetwork && pod.Status.Phase == corev1.PodRunning {
			return fmt.Sprintf("%s/%s (%s)", pod.Namespace, pod.Name, b.Endpoint)
		}
	}
	return b.Endpoint.String()
}

// findLostConnection tries the connection of probe p with each possible Service endpoint, and returns the first attempt
// whose verdict is not ok. It returns the zero Sent if there is no such attempt.
func (r *Runner) findLostConnection(p lang.Probe) Sent {
	live := &Live{r}
	f, _, err := live.flow(p)
	if err != nil {
		return Sent{}
	}
	b, _ := r.branchesOf(p.To, f) // without branches, a single connection is tried below
	if i := slices.IndexFunc(b.all, func(b sim.Branch) bool { return b.Verdict != sim.OK }); i >= 0 {
		res, trace := r.retrace(b, b.all[i])
		return r.newSent(p.From, p.To, f, res, trace)
	}
	if sent, err := live.Try(p); err == nil && sent.Result.Verdict != sim.OK {
		return sent
	}
	return Sent{}
}
