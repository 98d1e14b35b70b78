package kube

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"towtank/sim/packet"

	corev1 "k8s.io/api/core/v1"
	apiequality "k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/utils/ptr"
)

// PodPort is a port that a container of a Pod declares or listens on.
type PodPort struct {
	Name     string
	Port     uint16
	Protocol corev1.Protocol
}

// ProtocolNumber returns the IP protocol number of a port's protocol; "" is TCP.
func ProtocolNumber(p corev1.Protocol) uint8 {
	switch p {
	case corev1.ProtocolUDP:
		return packet.ProtoUDP
	case corev1.ProtocolSCTP:
		return packet.ProtoSCTP
	}
	return packet.ProtoTCP
}

// PodConfig describes a Pod to create.
type PodConfig struct {
	Namespace, Name string
	// Node is the node to run on. If it is empty, the scheduler picks one.
	Node        string
	Labels      map[string]string
	Ports       []PodPort
	HostNetwork bool
}

// CreatePod creates a Pod with one container. The Pod has no address and is not ready until its kubelet calls SetPodIPs
// and SetPodReady.
func (c *Cluster) CreatePod(p PodConfig) error {
	defer c.finishWrite()
	container := corev1.Container{Name: "main", Image: "main"}
	for _, port := range p.Ports {
		container.Ports = append(container.Ports,
			corev1.ContainerPort{Name: port.Name, ContainerPort: int32(port.Port), Protocol: port.Protocol})
	}
	pod := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: p.Namespace, Name: p.Name, Labels: maps.Clone(p.Labels)},
		Spec: corev1.PodSpec{NodeName: p.Node, HostNetwork: p.HostNetwork,
			Containers: []corev1.Container{container}},
	}
	_, err := c.create(kindByName[KindPod], pod)
	return err
}

// BindPod assigns a Pod to a node, as a scheduler does. It fails if the Pod is already bound to another node.
func (c *Cluster) BindPod(namespace, name, node string) error {
	defer c.finishWrite()
	pod, ok := get[*corev1.Pod](c, KindPod, namespace+"/"+name)
	switch {
	case !ok:
		return c.tables[KindPod].info.notFound(name)
	case pod.Spec.NodeName == node:
		return nil
	case pod.Spec.NodeName != "":
		return fmt.Errorf("bind Pod %s/%s to %s: it is on node %s", namespace, name, node, pod.Spec.NodeName)
	}
	if _, ok := c.tables[KindNode].objects[node]; !ok {
		return c.tables[KindNode].info.notFound(node)
	}
	c.bind(namespace+"/"+name, node)
	return nil
}

// changePodStatus calls the function f on a copy of a stored Pod, and stores the copy if its status has changed. The
// function f must modify only the status. changePodStatus is faster than the general helper mutate, because it neither
// deep-copies nor compares the spec.
func (c *Cluster) changePodStatus(namespace, name string, f func(*corev1.Pod)) error {
	old, ok := get[*corev1.Pod](c, KindPod, namespace+"/"+name)
	if !ok {
		return c.tables[KindPod].info.notFound(name)
	}
	pod := *old
	old.Status.DeepCopyInto(&pod.Status)
	f(&pod)
	if !apiequality.Semantic.DeepEqual(&old.Status, &pod.Status) {
		c.store(c.tables[KindPod], old, &pod)
	}
	return nil
}

// SetPodIPs sets the IP addresses of a Pod. If ips is empty, the phase becomes Pending. If ips is not empty, the phase
// becomes Running, and SetPodIPs also fills in the host IPs and a missing start time.
func (c *Cluster) SetPodIPs(namespace, name string, ips []netip.Addr) error {
	defer c.finishWrite()
	return c.changePodStatus(namespace, name, func(p *corev1.Pod) {
		p.Status.PodIP = ""
		p.Status.PodIPs = nil
		for i, ip := range ips {
			if i == 0 {
				p.Status.PodIP = ip.String()
			}
			p.Status.PodIPs = append(p.Status.PodIPs, corev1.PodIP{IP: ip.String()})
		}
		p.Status.Phase = corev1.PodRunning
		if len(ips) == 0 {
			p.Status.Phase = corev1.PodPending
		}
		if p.Status.StartTime == nil && len(ips) > 0 {
			p.Status.StartTime = new(c.now())
		}
		if node, ok := get[*corev1.Node](c, KindNode, p.Spec.NodeName); ok && len(ips) > 0 {
			p.Status.HostIP = ""
			p.Status.HostIPs = nil
			for _, a := range node.Status.Addresses {
				if a.Type != corev1.NodeInternalIP {
					continue
				}
				if p.Status.HostIP == "" {
					p.Status.HostIP = a.Address
				}
				p.Status.HostIPs = append(p.Status.HostIPs, corev1.HostIP{IP: a.Address})
			}
		}
	})
}

// SetPodReady sets the conditions Ready and ContainersReady of a Pod. If the Cluster mirrors a real cluster, Ready
// becomes true only if the Pod's readiness gates have passed.
func (c *Cluster) SetPodReady(namespace, name string, ready bool) error {
	defer c.finishWrite()
	return c.changePodStatus(namespace, name, func(p *corev1.Pod) {
		setPodCondition(p, corev1.ContainersReady, ready, c.now())
		setPodCondition(p, corev1.PodReady, ready && (c.following == nil || readinessGatesPassed(p)), c.now())
	})
}

// readinessGatesPassed reports whether the conditions of all readiness gates of the Pod are true. It is only used when
// the Cluster mirrors a real cluster, because only then can an external controller set these conditions.
func readinessGatesPassed(pod *corev1.Pod) bool {
	return !slices.ContainsFunc(pod.Spec.ReadinessGates, func(gate corev1.PodReadinessGate) bool {
		return !slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool {
			return c.Type == gate.ConditionType && c.Status == corev1.ConditionTrue
		})
	})
}

// SetPodCondition sets one condition in the status of a Pod, such as the agent's NetworkReady.
func (c *Cluster) SetPodCondition(namespace, name string, condition corev1.PodConditionType, status bool) error {
	defer c.finishWrite()
	return mutate(c, KindPod, namespace+"/"+name,
		func(p *corev1.Pod) { setPodCondition(p, condition, status, c.now()) })
}

// SetPodTerminating sets the deletion timestamp of a Pod. The Pod stays until the caller deletes it. If the parameter
// serving is false, the Pod also becomes unready.
func (c *Cluster) SetPodTerminating(namespace, name string, serving bool) error {
	defer c.finishWrite()
	return mutate(c, KindPod, namespace+"/"+name, func(p *corev1.Pod) {
		if p.DeletionTimestamp == nil {
			p.DeletionTimestamp = new(c.now())
			p.DeletionGracePeriodSeconds = p.Spec.TerminationGracePeriodSeconds
		}
		if !serving {
			setPodCondition(p, corev1.ContainersReady, false, c.now())
			setPodCondition(p, corev1.PodReady, false, c.now())
		}
	})
}

func setPodCondition(p *corev1.Pod, typ corev1.PodConditionType, status bool, now metav1.Time) {
	s := corev1.ConditionFalse
	if status {
		s = corev1.ConditionTrue
	}
	for i := range p.Status.Conditions {
		if cond := &p.Status.Conditions[i]; cond.Type == typ {
			if cond.Status != s {
				cond.Status = s
				cond.Reason = ""
				cond.Message = ""
				cond.LastTransitionTime = now
			}
			return
		}
	}
	p.Status.Conditions = append(p.Status.Conditions,
		corev1.PodCondition{Type: typ, Status: s, LastTransitionTime: now})
}

// ServedPorts returns the ports that the containers and sidecars of pod declare, in order and without duplicates.
func ServedPorts(pod *corev1.Pod) []PodPort {
	var out []PodPort
	seen := map[PodPort]bool{}
	add := func(containers []corev1.Container, sidecars bool) {
		for i := range containers {
			if sidecars && ptr.Deref(containers[i].RestartPolicy, "") != corev1.ContainerRestartPolicyAlways {
				continue
			}
			for _, p := range containers[i].Ports {
				protocol := p.Protocol
				if protocol == "" {
					protocol = corev1.ProtocolTCP
				}
				if port := (PodPort{p.Name, uint16(p.ContainerPort), protocol}); !seen[port] {
					out = append(out, port)
					seen[port] = true
				}
			}
		}
	}
	add(pod.Spec.Containers, false)
	add(pod.Spec.InitContainers, true)
	return out
}

// targetPort resolves the target port of the Service port sp to a number. If the target port is a name, it is looked up
// in the result of portsByName, which maps a Pod's port names and protocols to numbers. targetPort returns false if the
// Pod has no such port.
func targetPort(sp *corev1.ServicePort, portsByName func() map[PodPort]uint16) (int32, bool) {
	if sp.TargetPort.Type == intstr.Int {
		if sp.TargetPort.IntVal == 0 {
			return sp.Port, true
		}
		return sp.TargetPort.IntVal, true
	}
	port, ok := portsByName()[PodPort{Name: sp.TargetPort.StrVal, Protocol: sp.Protocol}]
	return int32(port), ok
}

// namedPorts returns a function that returns the Pod's port numbers, keyed by port name and protocol. The map is built
// on the first call.
func namedPorts(pod *corev1.Pod) func() map[PodPort]uint16 {
	var byName map[PodPort]uint16
	return func() map[PodPort]uint16 {
		if byName == nil {
			byName = map[PodPort]uint16{}
			for _, p := range slices.Backward(ServedPorts(pod)) {
				byName[PodPort{Name: p.Name, Protocol: p.Protocol}] = p.Port
			}
		}
		return byName
	}
}

// defaultPod fills in the API server's Pod defaults that matter to the simulation.
func defaultPod(pod *corev1.Pod) {
	defaultPodSpec(&pod.Spec)
	if pod.Status.Phase == "" {
		pod.Status.Phase = corev1.PodPending
	}
}

func defaultPodSpec(s *corev1.PodSpec) {
	if s.RestartPolicy == "" {
		s.RestartPolicy = corev1.RestartPolicyAlways
	}
	if s.DNSPolicy == "" {
		s.DNSPolicy = corev1.DNSClusterFirst
	}
	if s.TerminationGracePeriodSeconds == nil {
		s.TerminationGracePeriodSeconds = new(int64(corev1.DefaultTerminationGracePeriodSeconds))
	}
	if s.SchedulerName == "" {
		s.SchedulerName = corev1.DefaultSchedulerName
	}
	if s.ServiceAccountName == "" {
		s.ServiceAccountName = "default"
	}
	for _, list := range [][]corev1.Container{s.InitContainers, s.Containers} {
		for i := range list {
			for j := range list[i].Ports {
				p := &list[i].Ports[j]
				if p.Protocol == "" {
					p.Protocol = corev1.ProtocolTCP
				}
				if s.HostNetwork && p.HostPort == 0 {
					p.HostPort = p.ContainerPort
				}
			}
		}
	}
}
