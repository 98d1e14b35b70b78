//go:build linux

package netns

import (
	"errors"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/e2e/machine/space"
	"towtank/internal/peer"
	"towtank/scenarios/runner"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
	"towtank/sim/packet"
)

// This file starts and stops the servers that stand in for the processes of Pods.

// serve starts a server on each of the given ports in namespace s. The servers identify themselves in their replies by
// the given Pod name. If the name is "", serve stops the servers on those ports instead.
func (c *cluster) serve(s *space.Space, pod string, ports []kube.PodPort) error {
	for _, p := range ports {
		port := peer.Port{Proto: packet.ProtoName(kube.ProtocolNumber(p.Protocol)), Port: p.Port, Name: pod,
			ZoneFile: c.zoneFile()}
		do := s.Peer.Serve
		switch {
		case p.Protocol == corev1.ProtocolSCTP && !onKernel():
			continue // SCTP is only available with the kernel datapath
		case pod == "":
			do = s.Peer.Stop
		}
		if err := sendRequest(s.Proc, func() error { return do(port) }); err != nil {
			return fmt.Errorf("%s: %w", pod, err)
		}
	}
	return nil
}

func (k *containers) Serve(node, pod string, ports []kube.PodPort) {
	m := k.c.machine(node)
	if m == nil {
		return
	}
	s := m.netns()
	if s == nil {
		return
	}
	k.c.recordProblem(k.c.serve(s, pod, ports))
	if pod == "" {
		k.c.recordProblem(listenOnNode(s, node))
	}
}

// followServices makes the Pod in sandbox s listen on the target ports of the Services that select it now, unless the
// Pod declares its own ports. The caller must hold the kubelet's lock.
func (k *containers) followServices(s *sandbox) {
	sp := s.Net.spaceIfReady()
	if sp == nil || s.Net.serversStopped {
		return
	}
	pod := k.kubelet.Pod(s.Pod)
	if pod == nil || pod.UID != s.UID || kube.DeclaresPorts(&pod.Spec) {
		return
	}
	wanted := kubelet.Served(pod)
	k.API(func(c *kube.Cluster) { wanted = append(wanted, c.TargetedPorts(pod)...) })
	k.c.recordProblem(k.c.serve(sp, "", withoutPorts(s.Net.openPorts, wanted)))
	k.c.recordProblem(k.c.serve(sp, s.Pod, withoutPorts(wanted, s.Net.openPorts)))
	s.Net.openPorts = wanted
}

// withoutPorts returns the elements of ports that are not in excluded.
func withoutPorts(ports, excluded []kube.PodPort) []kube.PodPort {
	return slices.DeleteFunc(slices.Clone(ports), func(p kube.PodPort) bool { return slices.Contains(excluded, p) })
}

// StopServers stops all servers in sandbox s. The kubelet calls it when the containers of a deleted Pod have stopped.
func (k *containers) StopServers(s *sandbox, _ []kube.PodPort) {
	k.c.recordProblem(k.closePorts(s))
}

// closePorts stops all servers in sandbox s for good. The caller must hold the kubelet's lock.
func (k *containers) closePorts(s *sandbox) error {
	sp := s.Net.spaceIfReady()
	if sp == nil {
		return nil
	}
	s.Net.serversStopped = true
	return k.c.serve(sp, "", s.Net.openPorts)
}

// endServers stops the servers of a Pod but keeps its network, so connections to its ports are refused.
func (k *containers) endServers(key string) error {
	var errs []error
	k.do(func(l *kubelet.Kubelet[*podNetns]) {
		for _, s := range l.EndServers(key) {
			errs = append(errs, k.closePorts(s))
		}
	})
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	return nil
}

// ListensOnDemand implements kubelet.Shell.
func (*containers) ListensOnDemand() bool { return false }

// PortsClosed implements kubelet.Shell. Real streams notice a closed port by themselves.
func (*containers) PortsClosed() {}
