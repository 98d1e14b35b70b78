package kubelet

import (
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/sim/kube"
)

// Served returns the ports on which a Pod listens regardless of its Services. These include the ports that its
// containers declare or use for probes. A nil Pod, or a Pod that declares no port, gets kube.DefaultPorts. The full
// rules are in sim/kube/listen.go.
func Served(object *corev1.Pod) []kube.PodPort {
	if object == nil {
		return kube.DefaultPorts()
	}
	list := kube.ServedPorts(object)
	for _, c := range kube.Running(&object.Spec) {
		list = union(list, kube.ContainerPorts(c))
	}
	if !kube.DeclaresPorts(&object.Spec) {
		list = union(list, kube.DefaultPorts())
	}
	return list
}

// union appends the missing elements of extraPorts to the slice ports, and returns the result. Ports are compared by
// protocol and number. The caller must leave the names in extraPorts empty.
func union(ports, extraPorts []kube.PodPort) []kube.PodPort {
	has := make(map[kube.PodPort]bool, len(ports))
	for _, p := range ports {
		p.Name = ""
		has[p] = true
	}
	for _, p := range extraPorts {
		if !has[p] {
			ports = append(ports, p)
			has[p] = true
		}
	}
	return ports
}

// portState tracks which ports the processes of one Pod listen on.
type portState struct {
	pod string
	// object is the Pod as it was last seen.
	object *corev1.Pod
	// listensOnTargetPorts is set if the Pod declares no ports, and therefore also listens on the target ports of its
	// Services.
	listensOnTargetPorts bool
	// gap, if set, is the reason why all ports are closed.
	gap *Gap
	// stops has an entry for each container. stopped lists the containers that have stopped, in the order in which they
	// did.
	stops   []kube.Stop
	stopped []*Gap
	// serversEnded is set once a scenario has called EndServers.
	serversEnded bool
}

func newPortState(key string, object *corev1.Pod) *portState {
	if object == nil {
		return &portState{pod: key}
	}
	return &portState{
		pod:                  key,
		object:               object,
		listensOnTargetPorts: !kube.DeclaresPorts(&object.Spec),
		stops:                kube.StopsOf(object),
	}
}

func (p *portState) stop(g *Gap) { p.stopped = append(p.stopped, g) }

// keepServing reopens the ports of a Pod's stopped containers, but only if the Pod has no owner references. It is
// called when a CNI DEL for the Pod's sandbox has failed. Scenarios use such Pods to test leaked containers.
func (p *portState) keepServing() {
	if p.object != nil && len(p.object.OwnerReferences) == 0 {
		p.stopped = nil
	}
}

// gapAt returns the reason why the given port of the Pod is closed: its container is starting, stopped or exited. It
// returns nil if none of these applies.
func (p *portState) gapAt(port kube.PodPort) *Gap {
	if p.gap == nil && len(p.stopped) == 0 {
		return nil
	}
	// A port without a known owner closes when the first container stops.
	owner, known := kube.ContainerOf(p.stops, port)
	for _, g := range p.stopped {
		if !known || g.Stop.Field == owner.Field {
			return g
		}
	}
	if p.gap == nil || !known {
		return p.gap
	}
	g := *p.gap
	g.Stop = owner
	return &g
}

// serviceTargetPorts returns the target ports of the Services that select the Pod, or nil if the Pod declares its own
// ports.
func (k *Kubelet[N]) serviceTargetPorts(p *portState) (list []kube.PodPort) {
	if !p.listensOnTargetPorts {
		return nil
	}
	if now := k.Pod(p.pod); now != nil && now.UID == p.object.UID {
		p.object = now
	}
	k.shell.API(func(c *kube.Cluster) { list = c.TargetedPorts(p.object) })
	return list
}

// portsToOpen returns the ports on which servers should be started in a Pod's new sandbox. These are the ports from
// Served, plus the target ports of the Pod's current Services if the Pod declares no ports. The target ports are left
// out if the Shell listens on demand.
func (k *Kubelet[N]) portsToOpen(p *portState, object *corev1.Pod) []kube.PodPort {
	if k.shell.ListensOnDemand() {
		return Served(object)
	}
	return union(Served(object), k.serviceTargetPorts(p))
}

// Listens reports whether a process in the sandbox s is listening on the given port now. Set isServedPort if the
// function Served returns that port for the Pod. The returned Gap is nil unless the port is closed only because the Pod
// is starting, stopped or exited. The Gap then gives that reason.
func (k *Kubelet[N]) Listens(s *Sandbox[N], port kube.PodPort, isServedPort bool) (bool, *Gap) {
	return k.listens(s.ports, port, isServedPort)
}

func (k *Kubelet[N]) listens(p *portState, port kube.PodPort, served bool) (bool, *Gap) {
	if p.serversEnded || (!served && !slices.Contains(k.serviceTargetPorts(p), port)) {
		return false, nil
	}
	gap := p.gapAt(port)
	return gap == nil, gap
}

// ListensOnHost returns the namespace/name of the hostNetwork Pod that listens on the given port of a node, or "" if
// there is none. The returned Gap is nil unless the port is closed only because a Pod is starting, stopped or exited.
// The Gap then gives that reason.
func (k *Kubelet[N]) ListensOnHost(node string, port kube.PodPort) (pod string, gap *Gap) {
	for _, r := range k.hostPodsByNode[node] {
		served := slices.ContainsFunc(r.hostPorts, func(o kube.PodPort) bool {
			return o.Port == port.Port && o.Protocol == port.Protocol
		})
		if open, g := k.listens(r.ports, port, served); open {
			pod = r.key
		} else if g != nil {
			gap = g
		}
	}
	if pod != "" {
		return pod, nil
	}
	return "", gap
}
