package runner

import (
	"cmp"
	"net/netip"

	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// checkStandby reports a step that names a standby of a pool, and powers it off.
func (x *subjects) checkStandby(ref lang.NodeRef) {
	if ref.Owner.IsValid() || x.resolver.keptNodes[ref.Name] != "" {
		x.standbys.KnowsHolder = true
	}
	var candidacies []netip.Addr
	x.tank.API(func(k *kube.Cluster) { candidacies = subject.Candidacies(k, ref.Name) })
	x.Lacks(x.standbys.PowerOff(ref.Name, candidacies, x.tank.Holders))
}

// checkReadiness reports a pod-ready step for a running Pod that already has that readiness.
func (x *subjects) checkReadiness(st lang.PodReady) {
	pod := x.resolver.pod(st.Pod.String())
	if pod == nil || pod.Status.PodIP == "" {
		return
	}
	if subject.IsReady(pod) == st.Ready {
		x.Lacks(subject.Unchanged.Textf("the Pod %s already had this readiness", st.Pod))
	}
}

// checkAction reports what the backend's conditions cannot tell about an action.
func (x *subjects) checkAction(step lang.Step, id subject.Step) {
	if id.Text == x.lastText && setsValue(step) {
		x.Lacks(subject.Unchanged.Textf("the step before has already done the same"))
	}
	x.lastText = id.Text
	switch st := step.(type) {
	case lang.Label:
		x.standbys.Labelled(st.Node.Name)
	case lang.Host:
		x.firstHostCommand = cmp.Or(x.firstHostCommand, id)
	case lang.HostAddress:
		x.firstHostCommand = cmp.Or(x.firstHostCommand, id)
		x.history.AddAddresses(st.IP)
	case lang.ConntrackFill:
		if x.fileOpts.Datapath != lang.Kernel {
			before := x.losses
			f := subject.TableNotUsed.Textf("no connection was lost, and the userspace datapath has a table of its own")
			x.Later(f.Unless(func() bool { return x.losses > before }))
		}
	case lang.PodReady:
		return // the backend writes the status itself; see checkReadiness
	case lang.Apply:
		if st.Expect != nil {
			return // the step checks the API server's answer
		}
	}
	if x.writesAPI && !x.changedAPI {
		x.Lacks(subject.Unchanged.Textf("no object changed"))
	}
}

func (s simulator) FaultHits(name string) []int {
	if n := s.node(name); n != nil {
		return n.FaultHits()
	}
	return nil
}

func (x *subjects) countFaults() {
	x.conditions.CountFaults(x.tank.FaultHits)
}

// excusedLoss reports a lost connection that the invariants have accepted only because of a host command.
func (x *subjects) excusedLoss(hasChecks bool) (f subject.Finding) {
	tank, isSimulated := x.tank.(simulator)
	if !isSimulated || tank.checker == nil {
		return subject.Finding{}
	}
	if losses := tank.checker.TypedCommandLosses(); len(losses) > 0 && !hasChecks {
		f = subject.LossExcused.Textf("a host command ends the connection %s, and the file has no expectation",
			losses[0].Connection)
	}
	return f
}
