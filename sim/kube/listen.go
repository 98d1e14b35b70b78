package kube

import (
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/utils/ptr"
)

// This file defines which ports a Pod listens on. Because no real containers run, the ports are derived from the
// manifests:
//
//   - A container listens on the ports that it declares, and on the ports that its probes use.
//   - A Pod that declares no port also listens on the target ports of its Services, and on DefaultPorts.

// DefaultPorts returns the ports on which a simulated Pod listens if it declares no port: 8080 for TCP and UDP.
func DefaultPorts() []PodPort {
	return []PodPort{{Port: 8080, Protocol: corev1.ProtocolTCP}, {Port: 8080, Protocol: corev1.ProtocolUDP}}
}

// meshProxies are the names of the sidecars that service meshes inject. Their ports do not count as ports that the
// application declares.
var meshProxies = []string{"istio-proxy", "linkerd-proxy"}

// Running returns the long-running containers of a Pod: first the regular containers, then the sidecars.
func Running(spec *corev1.PodSpec) []*corev1.Container {
	var out []*corev1.Container
	for i := range spec.Containers {
		out = append(out, &spec.Containers[i])
	}
	for i := range spec.InitContainers {
		if c := &spec.InitContainers[i]; ptr.Deref(c.RestartPolicy, "") == corev1.ContainerRestartPolicyAlways {
			out = append(out, c)
		}
	}
	return out
}

// ContainerPorts returns the ports on which the simulated container c listens. These are its declared ports and the
// numeric ports of its probes, unless a probe names a host. If the container runs agnhost, the server of Kubernetes'
// e2e tests, that server's ports are included.
func ContainerPorts(c *corev1.Container) []PodPort {
	ports := agnhostPorts(c)
	for _, p := range c.Ports {
		protocol := p.Protocol
		if protocol == "" {
			protocol = corev1.ProtocolTCP
		}
		ports = append(ports, PodPort{Port: uint16(p.ContainerPort), Protocol: protocol})
	}
	probed := func(host string, port intstr.IntOrString) {
		if host == "" && port.Type == intstr.Int && port.IntVal > 0 && port.IntVal <= 65535 {
			ports = append(ports, PodPort{Port: uint16(port.IntVal), Protocol: corev1.ProtocolTCP})
		}
	}
	for _, probe := range []*corev1.Probe{c.ReadinessProbe, c.LivenessProbe, c.StartupProbe} {
		switch {
		case probe == nil:
		case probe.HTTPGet != nil:
			probed(probe.HTTPGet.Host, probe.HTTPGet.Port)
		case probe.TCPSocket != nil:
			probed(probe.TCPSocket.Host, probe.TCPSocket.Port)
		case probe.GRPC != nil:
			probed("", intstr.FromInt32(probe.GRPC.Port))
		}
	}
	return ports
}

// ContainerOf returns the entry of the slice containers whose container listens on the given port. It prefers a
// container that declares the port to a container that only uses the port, for example in a probe. It returns false if
// no container listens on the port.
func ContainerOf(containers []Stop, port PodPort) (owner Stop, ok bool) {
	for _, s := range containers {
		declared := corev1.Container{Ports: s.Container.Ports}
		if slices.Contains(ContainerPorts(&declared), port) {
			return s, true
		}
		if !ok && slices.Contains(ContainerPorts(s.Container), port) {
			owner = s
			ok = true
		}
	}
	return owner, ok
}

// DeclaresPorts reports whether any regular container or sidecar of a Pod declares a port. The ports of an agnhost
// server, which Kubernetes' e2e tests use, count as declared. Service mesh proxies are ignored.
func DeclaresPorts(spec *corev1.PodSpec) bool {
	return slices.ContainsFunc(Running(spec), func(c *corev1.Container) bool {
		return len(c.Ports)+len(agnhostPorts(c)) > 0 && !slices.Contains(meshProxies, c.Name)
	})
}

// TargetPorts returns the numeric target ports of a Service. It skips named target ports.
func TargetPorts(spec *corev1.ServiceSpec) []PodPort {
	var ports []PodPort
	for i := range spec.Ports {
		sp := &spec.Ports[i]
		if number, ok := targetPort(sp, func() map[PodPort]uint16 { return nil }); ok && number > 0 && number <= 65535 {
			protocol := sp.Protocol
			if protocol == "" {
				protocol = corev1.ProtocolTCP
			}
			ports = append(ports, PodPort{Port: uint16(number), Protocol: protocol})
		}
	}
	return ports
}

// TargetedPorts returns the numeric target ports of all Services that select the given Pod.
func (c *Cluster) TargetedPorts(pod *corev1.Pod) []PodPort {
	var ports []PodPort
	for _, label := range slices.Sorted(maps.Keys(pod.Labels)) {
		for _, key := range c.index.servicesByLabel[pod.Namespace+"/"+label+"="+pod.Labels[label]].sorted() {
			if svc, ok := get[*corev1.Service](c, KindService, key); ok && selects(svc, pod) {
				ports = append(ports, TargetPorts(&svc.Spec)...)
			}
		}
	}
	return ports
}

func selects(svc *corev1.Service, pod *corev1.Pod) bool {
	matches := true
	for k, v := range svc.Spec.Selector {
		matches = matches && hasLabel(pod.Labels, k, v)
	}
	return matches
}
