package kubelet

import (
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/sim/kube"
)

// Served returns the ports on which a Pod listens whatever its Services are. sim/kube/listen.go has the rule.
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

// union appends the ports that a list does not have yet.
func union(list, more []kube.PodPort) []kube.PodPort {
	has := make(map[kube.PodPort]bool, len(list))
	for _, p := range list {
		p.Name = ""
		has[p] = true
	}
	for _, p := range more {
		if !has[p] {
			list = append(list, p)
			has[p] = true
		}
	}
	return list
}

// portState is where the processes of one Pod listen.
type portState struct {
	pod string
	// object is the Pod as it was last seen.
	object *corev1.Pod
	// listensOnTargetPorts is set if the Pod also listens on the target ports of its Services.
	listensOnTargetPorts bool
	// gap, if set, closes all ports.
	gap *Gap
	// stops has the containers, and stopped has those of them that have stopped, in that order.
	stops   []kube.Stop
	stopped []*Gap
	// serversEnded is set once a scenario has ended the servers.
	serversEnded bool
}

func newPortState(key string, object *corev1.Pod) *portState {
	if object == nil {
		return &portState{pod: key}
	}
	return &portState{pod: key, object: object, listensOnTargetPorts: !kube.DeclaresPorts(&object.Spec), stops: kube.StopsOf(object)}
}

func (p *portState) stop(g *Gap) { p.stopped = append(p.stopped, g) }

// keepServing keeps a Pod without a controller answering when its sandbox cannot be taken down. Scenarios use such Pods to
// test containers that are left behind.
func (p *portState) keepServing() {
	if p.object != nil && len(p.object.OwnerReferences) == 0 {
		p.stopped = nil
	}
}

// gapAt returns why a port of the Pod is closed, nil if it is open.
func (p *portState) gapAt(port kube.PodPort) *Gap {
	if p.gap == nil && len(p.stopped) == 0 {
		return nil
	}
	owner, known := kube.ContainerOf(p.stops, port) // a port that none has may be that of the first to stop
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

// serviceTargetPorts returns the ports on which a Pod listens because of its Services.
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

// portsToOpen returns the ports that a Shell opens in a new sandbox. A Watcher asks Listens about the target ports of
// Services. Any other Shell gets those of the Services that exist now.
func (k *Kubelet[N]) portsToOpen(p *portState, object *corev1.Pod) []kube.PodPort {
	if _, isWatcher := k.shell.(Watcher); isWatcher {
		return Served(object)
	}
	return union(Served(object), k.serviceTargetPorts(p))
}

// Listens reports whether a process in a sandbox listens on a port now. served says whether the port is one of Served.
// If the port is closed only at this moment of the Pod's life, the gap says why.
func (k *Kubelet[N]) Listens(s *Sandbox[N], port kube.PodPort, served bool) (bool, *Gap) {
	return k.listens(s.ports, port, served)
}

func (k *Kubelet[N]) listens(p *portState, port kube.PodPort, served bool) (bool, *Gap) {
	if p.serversEnded || (!served && !slices.Contains(k.serviceTargetPorts(p), port)) {
		return false, nil
	}
	gap := p.gapAt(port)
	return gap == nil, gap
}

// ListensOnHost is Listens for the Pods that use the network of a node. It returns the Pod that listens, or "".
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
