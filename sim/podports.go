package sim

import (
	"errors"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/sim/host"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
	"towtank/sim/packet"
)

// For each packet, the kubelet decides whether a Pod listens on the port, because that depends on the Pod's lifecycle
// phase and on its Services.

func podPort(proto uint8, port uint16) kube.PodPort {
	switch proto {
	case packet.ProtoUDP:
		return kube.PodPort{Port: port, Protocol: corev1.ProtocolUDP}
	case packet.ProtoSCTP:
		return kube.PodPort{Port: port, Protocol: corev1.ProtocolSCTP}
	}
	return kube.PodPort{Port: port, Protocol: corev1.ProtocolTCP}
}

// podGate returns the host.Gate for the Pod of sandbox s. For each packet, the gate checks with the simulated kubelet
// whether the Pod listens on the destination port.
func (w *World) podGate(s *sandbox) host.Gate {
	return func(proto uint8, port uint16, listener host.Handler) host.Handler {
		open, gap := kubeletOf(w).Listens(s, podPort(proto, port), listener != nil)
		switch {
		case !open:
			w.traffic.recordClosedPort(gap)
			return nil
		case listener == nil:
			return w.traffic.server(s.Pod, proto, port)
		}
		return listener
	}
}

// nodeGate returns the host.Gate for node n. For each packet, the gate checks with the simulated kubelet whether a
// hostNetwork Pod listens on the destination port. Ports that belong to no such Pod keep their own listener.
func (w *World) nodeGate(n *Node) host.Gate {
	return func(proto uint8, port uint16, listener host.Handler) host.Handler {
		if proto == packet.ProtoUDP && port == n.tunnels.port() {
			return listener
		}
		switch pod, gap := kubeletOf(w).ListensOnHost(n.name, podPort(proto, port)); {
		case gap != nil:
			w.traffic.recordClosedPort(gap)
			return nil
		case listener == nil && pod != "":
			return w.traffic.server(pod, proto, port)
		}
		return listener
	}
}

// recordClosedPort records in the Result of the probe that is being sent why the Pod's port was closed. gap is the
// reason, such as a Pod that is still starting. It does nothing if gap is nil, or if the request has already reached a
// server.
func (t *traffic) recordClosedPort(gap *kubelet.Gap) {
	if f := t.cur; f != nil && gap != nil && !f.reached {
		f.result.setCause(CausePortClosed, gap.String())
		f.result.Gap = gap
	}
}

// Later implements kubelet.Shell. It runs f after d, on a background timer that Queue.Settle does not wait for.
func (c containerRuntime) Later(d time.Duration, what string, f func()) boundary.Timer {
	return c.w.queue.After(d, boundary.Background, "kubelet", what, f)
}

// PortsClosed implements kubelet.Shell. It makes the traffic streams with Flow.EveryEndpoint check at once whether
// the closed ports cause a loss.
func (c containerRuntime) PortsClosed() { c.w.checkStreamsForLoss() }

// maxPodWait bounds how long Settle waits for Pods to start and to terminate.
const maxPodWait = 6 * time.Hour

var errPodsBusy = errors.New("some Pods are still starting or terminating after " + maxPodWait.String())

// settleQueue runs events until no work is left, for at most the given virtual time. While Pods are starting or
// terminating, it extends the limit, by up to maxPodWait. A limit below settleGrace is never extended, because such a
// caller wants to see an unfinished state.
func (w *World) settleQueue(within time.Duration) error {
	for limit := w.Now() + maxPodWait; ; {
		waited := kubeletOf(w).Busy()
		if err := w.queue.Settle(within); err != nil {
			return err
		}
		if (!waited && !kubeletOf(w).Busy()) || within < settleGrace {
			return nil
		}
		if w.Now() > limit {
			return errPodsBusy
		}
		if kubeletOf(w).Busy() {
			// The next timer of a Pod is further away than within.
			if err := w.queue.Advance(time.Second); err != nil {
				return err
			}
		}
	}
}

// ListensOnDemand implements kubelet.Shell.
func (containerRuntime) ListensOnDemand() bool { return true }

// StopServers implements kubelet.Shell. A simulated Pod has no sockets to close.
func (containerRuntime) StopServers(*kubelet.Sandbox[*host.Netns], []kube.PodPort) {}
