package tank

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// defaultPort is the port that a probe uses if it names none, and its target is not a Service.
var defaultPort = lang.PortProto{Port: 8080, Proto: lang.ProtoTCP}

// resolvedProbe is a parsed Connection, with the target port filled in if it could be inferred.
type resolvedProbe struct {
	lang.Probe
	// ambiguousPort is set if the test named no port, and the target has several ports, none of which is defaultPort.
	// It is the error to report if there is no reply. It stays nil if policies deny all those ports, and for a svc/,
	// lb/ or nodeport/ target.
	ambiguousPort error
}

// resolve parses the connection into a probe. If the connection names no port, and the target does not listen on
// defaultPort, resolve tries to fill one in. It picks the target's only port, or the first port if policies deny all of
// them.
//
// It leaves svc/, lb/ and nodeport/ targets unchanged, because the scenario runner resolves the ports of Services.
func (c Connection) resolve() (resolvedProbe, error) {
	line, err := parseLine("probe " + c.String())
	if err != nil {
		return resolvedProbe{}, err
	}
	d := resolvedProbe{Probe: line.Step.(lang.Probe)}
	if d.To.Port != 0 || d.To.Proto != "" || d.To.IsService() {
		return d, nil
	}
	switch ports := c.k.portsOf(d.To.Address); {
	case len(ports) == 0 || slices.Contains(ports, defaultPort):
	case len(ports) == 1:
		d.To.Port = ports[0].Port
		d.To.Proto = ports[0].Proto
	case c.k.deniesAll(d.Probe, ports):
		d.To.Port = ports[0].Port
		d.To.Proto = ports[0].Proto
	default:
		d.ambiguousPort = fmt.Errorf("%s has the ports %v: name one of them, as in %s", d.To, ports,
			lang.Target{Address: d.To.Address, Port: ports[0].Port, Proto: ports[0].Proto})
	}
	return d, nil
}

// warnIfUnknownPort is called for a probe p that got no reply. It logs a warning if the probe's port is not among the
// known ports of its target. Testing such a port is allowed, but it is often a typo.
func (k *Tank) warnIfUnknownPort(p lang.Probe) {
	k.t.Helper()
	ports := k.portsOf(p.To.Address)
	dialled := lang.PortProto{Port: p.To.Port, Proto: cmp.Or(p.To.Proto, lang.ProtoTCP)}
	isDialled := func(port lang.PortProto) bool {
		anyProtocol := p.To.Proto == "" && p.To.IsService()
		return port == dialled || (anyProtocol && port.Port == dialled.Port)
	}
	if len(ports) > 0 && dialled.Port != 0 && !slices.ContainsFunc(ports, isDialled) {
		k.t.Logf("tank: warning: %s cannot reply, because its target has only the ports %v.", p.To, ports)
	}
}

// deniesAll reports whether policies certainly deny the connection p at every endpoint, on each of the ports.
func (k *Tank) deniesAll(p lang.Probe, ports []lang.PortProto) bool {
	k.lock.Lock()
	defer k.lock.Unlock()
	for _, port := range ports {
		p.To.Port = port.Port
		p.To.Proto = port.Proto
		if d, err := k.live.Denial(p); err != nil || d.Sure == 0 || d.Sure < d.Endpoints {
			return false
		}
	}
	return true
}

// portsOf returns the ports of the Pod, Service or external host that has the given address. It returns nil if the
// ports are unknown.
func (k *Tank) portsOf(a lang.Address) []lang.PortProto {
	k.lock.Lock()
	defer k.lock.Unlock()
	ips, err := k.live.Addresses(a)
	if err != nil || len(ips) == 0 {
		return nil // the probe step reports the error
	}
	for _, m := range k.live.Machines() {
		if slices.Contains(m.Addrs, ips[0]) && a.Kind != lang.AddrPod { // a Pod may use its node's network
			return k.externalHostPorts(m.Name)
		}
	}
	var ports []kube.PodPort
	k.live.API(func(c *kube.Cluster) {
		for _, o := range c.List(kube.KindPod) {
			pod := o.(*corev1.Pod)
			isTarget := pod.Namespace == a.Namespace && pod.Name == a.Name
			if a.Kind != lang.AddrPod {
				isTarget = pod.Status.Phase == corev1.PodRunning && slices.Contains(podAddresses(pod), ips[0].String())
			}
			if isTarget && kube.DeclaresPorts(&pod.Spec) {
				ports = declaredPorts(pod)
			} else if isTarget {
				ports = c.TargetedPorts(pod) // the ports of probes and of a mesh are not the application's
			}
		}
		for _, o := range c.List(kube.KindService) {
			if svc := o.(*corev1.Service); slices.Contains(serviceAddresses(svc), ips[0].String()) {
				for _, p := range svc.Spec.Ports {
					ports = append(ports, kube.PodPort{Port: uint16(p.Port), Protocol: p.Protocol})
				}
			}
		}
	})
	var out []lang.PortProto
	for _, p := range ports {
		port := lang.PortProto{Port: p.Port, Proto: strings.ToLower(string(p.Protocol))}
		if !slices.Contains(out, port) {
			out = append(out, port)
		}
	}
	return out
}

// externalHostPorts returns the ports that the test has configured for the named external host. The caller must hold
// k.lock.
func (k *Tank) externalHostPorts(name string) []lang.PortProto {
	for _, line := range k.file.Lines {
		if x, is := line.Step.(lang.External); is && x.Name == name {
			return x.Serve
		}
	}
	return nil
}

// declaredPorts returns the ports that a Pod's containers declare, or use in probes such as a readiness probe.
func declaredPorts(pod *corev1.Pod) (ports []kube.PodPort) {
	for _, c := range kube.Running(&pod.Spec) {
		ports = append(ports, kube.ContainerPorts(c)...)
	}
	return ports
}

func podAddresses(pod *corev1.Pod) (out []string) {
	for _, ip := range pod.Status.PodIPs {
		out = append(out, ip.IP)
	}
	return out
}

func serviceAddresses(svc *corev1.Service) []string {
	out := slices.Concat(svc.Spec.ClusterIPs, svc.Spec.ExternalIPs)
	for _, in := range svc.Status.LoadBalancer.Ingress {
		out = append(out, in.IP)
	}
	return out
}
