package state

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/policies/rule"
	"towtank/agent/reads"
)

// HostPort is a hostPort of a Pod's container.
type HostPort struct {
	Proto  uint8
	Number uint16
	IP     netip.Addr // invalid: all addresses of the node
}

func (s *State) indexHostPorts() {
	s.View.HostPorts = reads.Index(s.Pods.Table, strings.Compare,
		func(key string, pod *corev1.Pod, add func(HostPort, string)) {
			if pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed {
				return
			}
			for _, c := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
				for _, p := range c.Ports {
					ip, _ := netip.ParseAddr(p.HostIP)
					if ip.IsUnspecified() {
						ip = netip.Addr{}
					}
					if p.HostPort != 0 {
						add(HostPort{rule.Protocol(p.Protocol), uint16(p.HostPort), ip}, key)
					}
				}
			}
		})
}
