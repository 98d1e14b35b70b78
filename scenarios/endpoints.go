package scenarios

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

// branches are the ways that one connection can take.
type branches struct {
	flow sim.Flow
	all  []sim.Branch
}

// branchesOf returns the ways of a connection. There are none if it has only one, or if the backend cannot try them.
func (r *Runner) branchesOf(to lang.Target, f Flow) (branches, error) {
	tank, simulated := r.tank.(simulator)
	if !simulated || !tank.CanPeek() || f.SPort != 0 || !f.To.IsValid() || !r.mayBalance(to) {
		return branches{}, nil
	}
	flow, err := tank.flow(f)
	if err != nil {
		return branches{}, err
	}
	all, err := tank.Branches(flow)
	if len(all) < 2 {
		all = nil
	}
	return branches{flow, all}, err
}

// mayBalance reports whether a target can be a Service. A node's port can be a node port, and any address a ClusterIP.
func (r *Runner) mayBalance(to lang.Target) bool {
	_, isPod := r.meant(to.Address).Pod()
	return !isPod
}

// pins reports whether a connection to a target would decide the endpoint of later ones.
func (r *Runner) pins(to lang.Target) bool {
	if !to.IsService() {
		return false
	}
	svc, err := r.service(to.Address)
	return err == nil && svc.Spec.SessionAffinity == corev1.ServiceAffinityClientIP
}

// judgeBranches fails a step if one of the ways does not meet the expectation, and reports whether it did.
func (r *Runner) judgeBranches(s *Step, p lang.Probe, f Flow, b branches) bool {
	e := *p.Expect
	e.SameAs = nil // that is about the choice itself
	var failed []sim.Branch
	var first string
	for _, branch := range b.all {
		why := r.compare(&e, branch.Result)
		listed := slices.ContainsFunc(e.Backends, func(w lang.Endpoint) bool { return r.isBackend(w, branch.Result) })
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
	if !s.Partly && s.Outcome == Fail && !r.pins(p.To) {
		return false // the connection that was made says as much, and explaining it binds no client
	}
	res, way := r.retrace(b, failed[0])
	verdicts := s.Got.Verdicts
	s.Got = gotOf([]sim.Result{res})
	s.Trace = way
	s.Got.Verdicts = verdicts
	s.Outcome = Fail
	s.Detail = fmt.Sprintf("at endpoint %s: %s (%d of %d endpoints fail the expectation)", r.endpointOf(failed[0]),
		first, len(failed), len(b.all))
	s.Why = r.why(p.From, p.To, p.Expect, f, res, way)
	return true
}

// retrace makes the connection of a branch again, and returns its path.
func (r *Runner) retrace(b branches, branch sim.Branch) (res sim.Result, way []TraceLine) {
	res = branch.Result
	way = r.tank.Traced(func() {
		if again, err := r.tank.(simulator).Retrace(b.flow, branch); err == nil {
			res = again
		}
	})
	return res, way
}

// endpointOf names the endpoint that a branch was sent to.
func (r *Runner) endpointOf(b sim.Branch) string {
	if !b.Endpoint.IsValid() {
		return "(unknown)"
	}
	if b.Backend != "" {
		return fmt.Sprintf("%s (%s)", b.Backend, b.Endpoint)
	}
	for _, o := range r.list(kube.KindPod) {
		pod := o.(*corev1.Pod)
		has := slices.Contains(pod.Status.PodIPs, corev1.PodIP{IP: b.Endpoint.Addr().String()})
		if has && !pod.Spec.HostNetwork && pod.Status.Phase == corev1.PodRunning {
			return fmt.Sprintf("%s/%s (%s)", pod.Namespace, pod.Name, b.Endpoint)
		}
	}
	return b.Endpoint.String()
}

// lostNow returns a connection of a probe that is not answered at this moment. It is zero if all are.
func (r *Runner) lostNow(p lang.Probe) Sent {
	live := &Live{r}
	f, _, err := live.flow(p)
	if err != nil {
		return Sent{}
	}
	b, _ := r.branchesOf(p.To, f) // without them, one connection is tried
	if i := slices.IndexFunc(b.all, func(b sim.Branch) bool { return b.Verdict != sim.OK }); i >= 0 {
		res, way := r.retrace(b, b.all[i])
		return r.describe(p.From, p.To, f, res, way)
	}
	if sent, err := live.Try(p); err == nil && sent.Result.Verdict != sim.OK {
		return sent
	}
	return Sent{}
}
