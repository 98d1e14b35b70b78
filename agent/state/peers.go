package state

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/policies/rule"
	"towtank/agent/selection"
)

// Peer has the fields of a Pod that network policies need.
type Peer struct {
	Labels      map[string]string
	Addresses   []netip.Addr
	Ports       []NamedPort
	Terminating bool
}

// NamedPort is a container port that has a name.
type NamedPort struct {
	Name   string
	Proto  uint8
	Number uint16
}

// applyPeer updates State.Peers with an event from a watch of peers. It stores a Pod that is on another node, has
// an address, and can be matched by selectors. It removes any other Pod from the table.
func (s *State) applyPeer(e boundary.ObjectEvent) {
	pod, _ := e.Object.(*corev1.Pod)
	if !selection.Selectable(pod) || pod.Spec.NodeName == s.View.Cfg.NodeName {
		s.Peers.Delete(e.Key)
		return
	}
	p := &Peer{Labels: pod.Labels, Addresses: statusAddresses(pod), Ports: NamedPorts(pod),
		Terminating: pod.DeletionTimestamp != nil}
	s.Peers.Put(e.Key, p, len(p.Addresses) > 0)
}

// statusAddresses returns the addresses in a Pod's status.
func statusAddresses(pod *corev1.Pod) (list []netip.Addr) {
	ips := pod.Status.PodIPs
	if len(ips) == 0 {
		ips = []corev1.PodIP{{IP: pod.Status.PodIP}}
	}
	for _, ip := range ips {
		if a, err := boundary.ParseAddr(ip.IP); err == nil {
			list = append(list, a)
		}
	}
	return list
}

// NamedPorts returns the named ports of a Pod's containers and sidecars, sorted by name.
func NamedPorts(pod *corev1.Pod) (list []NamedPort) {
	add := func(c *corev1.Container) {
		for _, p := range c.Ports {
			if proto := rule.Protocol(p.Protocol); p.Name != "" && proto != 0 {
				list = append(list, NamedPort{p.Name, proto, uint16(p.ContainerPort)})
			}
		}
	}
	for i := range pod.Spec.Containers {
		add(&pod.Spec.Containers[i])
	}
	for i := range pod.Spec.InitContainers {
		if c := &pod.Spec.InitContainers[i]; c.RestartPolicy != nil &&
			*c.RestartPolicy == corev1.ContainerRestartPolicyAlways {
			add(c)
		}
	}
	slices.SortStableFunc(list, func(a, b NamedPort) int { return strings.Compare(a.Name, b.Name) })
	return list
}
