package kubelet

import (
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/sim/kube"
)

// This file runs the processes of a Pod, as kube.LifeOf and kube.StopsOf describe them:
//
//	starting ──▶ listening ──▶ exited ──▶ the Pod has succeeded or failed
//	    ▲            │            │
//	    └────────────│── backoff ─┘
//	                 └── deleted: each container stops after its preStop hook ──▶ the Pod is removed

// The bounds of the restart backoff for containers that keep exiting, as in Kubernetes.
const (
	initialRestartBackoff = 10 * time.Second
	maxRestartBackoff     = 5 * time.Minute
)

// processState is the state of a Pod's processes since its network came up.
type processState struct {
	timers            []*processTimer
	restartBackoff    time.Duration
	terminating       bool
	awaitingAvailable bool // a timer is waiting for minReadySeconds
}

type processTimer struct {
	boundary.Timer
	awaited bool
}

// Busy reports whether the simulation should wait for a change in the lifecycle of any Pod. That is the case while a
// Pod is terminating. It is also the case while a Pod that has never restarted is waiting to start listening, or to
// become ready or available. Busy is always false if RealTime is set.
func (k *Kubelet[N]) Busy() bool { return k.awaitedTimers > 0 }

// after starts a timer for the Pod r that calls the function f once the duration d has passed. timerName describes the
// timer. The timer is cancelled if the Pod's processes stop first.
//
// If the flag awaited is set, Busy reports true while the timer is pending. The flag has no effect if k.RealTime is
// set.
func (k *Kubelet[N]) after(r *podState[N], d time.Duration, awaited bool, timerName string, f func()) {
	awaited = awaited && !k.RealTime
	t := &processTimer{awaited: awaited}
	start := k.shell.Later
	if awaited {
		start = k.shell.After
		k.awaitedTimers++
	}
	r.processes.timers = append(r.processes.timers, t)
	t.Timer = start(d, timerName+" "+r.key, func() {
		if i := slices.Index(r.processes.timers, t); i >= 0 {
			r.processes.timers = slices.Delete(r.processes.timers, i, i+1)
			k.release(t)
			f()
		}
	})
}

func (k *Kubelet[N]) release(t *processTimer) {
	if t.awaited {
		k.awaitedTimers--
	}
}

// cancelProcessTimers stops the given Pod's pending lifecycle timers, such as those for listening, readiness, exit and
// restart.
func (k *Kubelet[N]) cancelProcessTimers(r *podState[N]) {
	for _, t := range r.processes.timers {
		t.Stop()
		k.release(t)
	}
	r.processes.timers = nil
	r.processes.awaitingAvailable = false
}

// run starts the processes of a Pod whose network is ready, and reports the Pod's status. It sets timers for the
// moments at which the Pod starts listening, becomes ready and exits. The Pod is reported as ready only if the function
// mayBeReady returns true.
//
// Busy counts the timers for listening and readiness, but only on the first start and not after a restart.
func (k *Kubelet[N]) run(r *podState[N], ips []netip.Addr, mayBeReady func() bool) {
	object := k.Pod(r.key)
	if object == nil {
		return
	}
	l := kube.LifeOf(object)
	first := r.processes.restartBackoff == 0
	ports := r.ports
	for _, p := range kube.LifeProblems("metadata", object.Annotations) {
		k.recordKubeletWarning(r.node, r.key, "InvalidAnnotation", p.Field+": "+p.Text)
	}
	if l.ListensAfter > 0 {
		ports.gap = &Gap{Kind: Starting, Pod: r.key, After: l.ListensAfter, Stop: firstStop(object)}
		k.after(r, l.ListensAfter, first, "listen", func() { ports.gap = nil })
	} else {
		ports.gap = nil
	}
	k.reportStatus(r.key, ips, mayBeReady() && l.ReadyAfter == 0 && l.NeverReady == "")
	if l.NeverReady != "" {
		k.recordKubeletWarning(r.node, r.key, "Unhealthy", l.NeverReady)
	} else if l.ReadyAfter > 0 {
		k.after(r, l.ReadyAfter, first, "ready", func() { k.reportStatus(r.key, ips, mayBeReady()) })
	}
	if l.Exits {
		k.after(r, l.RunsFor, false, "exit", func() {
			k.exit(r, object, l, func() { k.run(r, ips, mayBeReady) })
		})
	}
}

// exit handles the exit of a Pod's processes, and reports the exit to the API. If the Pod should restart, restartFunc
// is called after a backoff. If not, the sandbox is torn down. The Pod's restartPolicy decides, but a Pod that has
// exceeded its activeDeadlineSeconds never restarts. If the Pod object is gone or has a final phase, exit only stops
// the Pod.
func (k *Kubelet[N]) exit(r *podState[N], object *corev1.Pod, l kube.Life, restartFunc func()) {
	now := k.Pod(r.key)
	if now == nil || now.Status.Phase == corev1.PodSucceeded || now.Status.Phase == corev1.PodFailed {
		k.stop(r) // the Pod is gone or already has a final phase, which must stay
		return
	}
	policy := object.Spec.RestartPolicy
	exit := kube.Exit{Code: l.ExitCode, Overdue: l.Overdue}
	exit.Restarts = !l.Overdue &&
		(policy == corev1.RestartPolicyAlways || (policy == corev1.RestartPolicyOnFailure && l.ExitCode != 0))
	k.cancelProcessTimers(r)
	k.closePorts(r.ports, &Gap{Kind: Exited, Pod: r.key, After: l.RunsFor})
	if exit.Restarts {
		r.processes.restartBackoff = min(max(2*r.processes.restartBackoff, initialRestartBackoff), maxRestartBackoff)
		k.after(r, r.processes.restartBackoff, false, "restart", func() {
			k.shell.API(func(c *kube.Cluster) { _ = c.SetPodRestarted(object.Namespace, object.Name) })
			restartFunc()
		})
	} else {
		k.stop(r)
	}
	// An error means that the Pod was deleted meanwhile.
	k.shell.API(func(c *kube.Cluster) { _ = c.SetPodExited(object.Namespace, object.Name, exit) })
}

// terminate gracefully stops a deleted Pod. It stops each container at the time that kube.StopsOf gives, and then
// removes the Pod from the API. A Pod whose processes are not running is removed at once.
func (k *Kubelet[N]) terminate(r *podState[N], object *corev1.Pod) {
	if r.processes.terminating {
		return
	}
	remove := func() {
		if now := k.Pod(r.key); now != nil && now.UID == object.UID {
			k.shell.API(func(c *kube.Cluster) { _ = c.RemovePod(object.Namespace, object.Name) })
		}
	}
	ports := r.ports
	if ports == nil || r.starting || (ports.gap != nil && ports.gap.Kind == Exited) {
		remove()
		return
	}
	k.cancelProcessTimers(r)
	r.processes.terminating = true
	for _, s := range kube.StopsOf(object) {
		k.after(r, s.After, true, "stop "+s.Container.Name+" of", func() {
			ports.stop(&Gap{Kind: Stopped, Pod: r.key, After: s.After, Stop: s})
			k.shell.PortsClosed()
		})
	}
	k.after(r, kube.Lingers(object), true, "remove", func() {
		if r.sandbox != nil {
			k.shell.StopServers(r.sandbox, Served(object))
		}
		remove()
	})
}

// awaitAvailable sets a timer for the moment at which a ready Pod has been ready for minReadySeconds. The timer reruns
// the controller of the Pod's workload, so that the Pod is counted as available.
func (k *Kubelet[N]) awaitAvailable(r *podState[N], object *corev1.Pod) {
	if r.processes.awaitingAvailable || len(object.OwnerReferences) == 0 {
		return
	}
	var wait time.Duration
	k.shell.API(func(c *kube.Cluster) { wait = c.AvailableAfter(object) })
	if wait == 0 {
		return
	}
	r.processes.awaitingAvailable = true
	k.after(r, wait, r.processes.restartBackoff == 0, "available", func() {
		r.processes.awaitingAvailable = false
		k.shell.API(func(c *kube.Cluster) { c.Recount(object) })
		k.Look(r.key) // the Pod may have been unready in between
	})
}

// killProcesses cancels the lifecycle timers of a Pod, and stops the Pod's processes immediately. The Pod's ports stay
// open if its node cannot reach the API server, because such a node would not learn of a deletion.
func (k *Kubelet[N]) killProcesses(r *podState[N]) {
	k.cancelProcessTimers(r)
	r.processes = processState{}
	if p := r.ports; p != nil {
		// A node that is cut off from the API server does not learn of a deletion, so its processes keep running.
		if _, _, online := k.shell.Node(r.node); online && (p.gap == nil || p.gap.Kind != Exited) {
			for _, s := range p.stops {
				s.After = 0
				p.stop(&Gap{Kind: Stopped, Pod: r.key, Stop: s})
			}
			k.shell.PortsClosed()
		}
		r.ports = nil
	}
}

func (k *Kubelet[N]) closePorts(p *portState, gap *Gap) {
	p.gap = gap
	k.shell.PortsClosed()
}

func firstStop(object *corev1.Pod) kube.Stop {
	if stops := kube.StopsOf(object); len(stops) > 0 {
		return stops[0]
	}
	return kube.Stop{}
}
