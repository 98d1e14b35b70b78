//go:build linux

package netns

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/config"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/reference"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
	"towtank/sim/packet"
	"towtank/sim/underlay"
)

// referenceOptions converts scenario options to the options of the reference model.
func referenceOptions(o lang.Options) *reference.Options {
	r := history.ReferenceOptions(&o.Settings, o.IPv4(), o.IPv6())
	r.Machines = []netip.Prefix{netip.MustParsePrefix("172.18.0.0/16"), netip.MustParsePrefix("fd00:18::/64")}
	return r
}

// viewOf returns the reference model's input for the named node, built from the current API objects in k. The result
// has no Services or EndpointSlices; withServices adds them. aliveNodes names the nodes whose agents are alive, and nil
// means all nodes. The caller must have exclusive access to k.
func (c *cluster) viewOf(k *kube.Cluster, node string, aliveNodes []string) *reference.View {
	v := &reference.View{
		Node: node, Options: c.reference, Services: map[string]*corev1.Service{},
		Slices: map[string]map[string]*discoveryv1.EndpointSlice{},
		Nodes:  map[string]*corev1.Node{}, Pods: map[string]*corev1.Pod{}, Namespaces: map[string]*corev1.Namespace{},
		Egresses: map[string]*v1beta1.Egress{}, IPPools: map[string]*v1beta1.IPPool{},
		Pools: map[string]*v1beta1.ExternalIPPool{}, Alive: aliveNodes,
	}
	for _, x := range k.List(kube.KindNode) {
		n := x.(*corev1.Node)
		v.Nodes[n.Name] = n
		if aliveNodes == nil {
			v.Alive = append(v.Alive, n.Name)
		}
	}
	for _, x := range k.List(kube.KindPod) {
		if p := x.(*corev1.Pod); p.Spec.NodeName == node {
			v.Pods[p.Namespace+"/"+p.Name] = p
		}
	}
	for _, x := range k.List(kube.KindNamespace) {
		n := x.(*corev1.Namespace)
		v.Namespaces[n.Name] = n
	}
	for _, x := range k.List(kube.KindEgress) {
		e := x.(*v1beta1.Egress)
		v.Egresses[e.Name] = e
	}
	for _, x := range k.List(kube.KindExternalIPPool) {
		p := x.(*v1beta1.ExternalIPPool)
		v.Pools[p.Name] = p
	}
	for _, x := range k.List(kube.KindIPPool) {
		p := x.(*v1beta1.IPPool)
		v.IPPools[p.Name] = p
	}
	if c.opts.Membership == config.MembershipGroups {
		v.Groups = map[string]*v1beta1.EgressGroup{}
		for _, x := range k.List(kube.KindEgressGroup) {
			g := x.(*v1beta1.EgressGroup)
			v.Groups[g.Name] = g
		}
	}
	return v
}

// withServices adds all Services and EndpointSlices in k to v, and returns v.
func withServices(k *kube.Cluster, v *reference.View) *reference.View {
	for _, x := range k.List(kube.KindService) {
		s := x.(*corev1.Service)
		v.Services[s.Namespace+"/"+s.Name] = s
	}
	for _, x := range k.List(kube.KindEndpointSlice) {
		s := x.(*discoveryv1.EndpointSlice)
		of := s.Namespace + "/" + s.Labels[discoveryv1.LabelServiceName]
		if v.Slices[of] == nil {
			v.Slices[of] = map[string]*discoveryv1.EndpointSlice{}
		}
		v.Slices[of][s.Namespace+"/"+s.Name] = s
	}
	return v
}

// podFamily identifies a Pod and an IP family.
type podFamily struct {
	pod string
	v6  bool
}

// egressSources tracks the source addresses with which each Pod's new connections may leave the cluster. The test
// cannot see which version of the API objects an agent has applied. So it allows the addresses of every version since
// the cluster last settled with no node disturbed by a fault.
type egressSources struct {
	c     *cluster
	state string // API version and live nodes at the last updateEgressSources; guarded by the API server's lock
	mu    sync.Mutex
	// allowed has the Egress IPs of each Pod, and the Pod's own addresses with noSNAT.
	allowed map[podFamily]map[netip.Addr]bool
	// transport has the addresses of the Pod's node, for each Pod that may leave without an Egress.
	transport   map[podFamily][]netip.Addr
	hostsByNode map[string]hostSources
	// podIPs has the last known address of each Pod.
	podIPs map[podFamily]netip.Addr
}

// egressKinds are the kinds of API objects that affect a Pod's egress source address. Services are included because
// their addresses from pools use up the capacity of nodes.
var egressKinds = []kube.Kind{
	kube.KindEgress, kube.KindExternalIPPool, kube.KindEgressGroup, kube.KindNode, kube.KindPod, kube.KindNamespace,
	kube.KindService,
}

func newEgressSources(c *cluster) *egressSources {
	l := &egressSources{
		c:           c,
		allowed:     map[podFamily]map[netip.Addr]bool{},
		transport:   map[podFamily][]netip.Addr{},
		podIPs:      map[podFamily]netip.Addr{},
		hostsByNode: map[string]hostSources{},
	}
	c.api.Do(func(k *kube.Cluster) {
		k.AddObserver(func(e kube.Event) {
			if slices.Contains(egressKinds, e.Kind) {
				l.add(k, nil, false)
			}
		})
	})
	return l
}

// add computes each Pod's possible egress source addresses from the current API objects in k, and adds them to the
// allowed addresses. aliveNodes names the nodes whose agents are alive, and nil means all nodes. If the flag reset is
// true, the previously allowed addresses are dropped first.
func (l *egressSources) add(k *kube.Cluster, aliveNodes []string, reset bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if reset {
		clear(l.allowed)
		clear(l.transport)
	}
	for _, x := range k.List(kube.KindNode) {
		name := x.(*corev1.Node).Name
		v := withServices(k, l.c.viewOf(k, name, aliveNodes))
		for pod := range v.Pods {
			for _, v6 := range []bool{false, true} {
				l.addForPod(v, podFamily{pod, v6})
			}
		}
	}
}

func (l *egressSources) addForPod(v *reference.View, f podFamily) {
	set := l.allowed[f]
	if set == nil {
		set = map[netip.Addr]bool{}
		l.allowed[f] = set
	}
	a := v.Leaves(f.pod, f.v6)
	for _, ip := range a.IPs {
		set[ip] = true
	}
	if a.Plain || len(v.Options.ExceptCIDRs) > 0 {
		for _, own := range v.Pods[f.pod].Status.PodIPs {
			ip, err := netip.ParseAddr(own.IP)
			if err == nil && l.c.opts.NoSNAT {
				set[ip] = true
			}
			if err == nil && ip.Is6() == f.v6 {
				l.podIPs[f] = ip
			}
		}
		if n := v.Nodes[v.Node]; n != nil {
			for _, at := range underlay.Addresses(n) {
				if ip, err := netip.ParseAddr(at.Address); err == nil && at.Type == corev1.NodeInternalIP &&
					ip.Is6() == f.v6 && !slices.Contains(l.transport[f], ip) {
					l.transport[f] = append(l.transport[f], ip)
				}
			}
		}
	}
}

// allows reports whether the connection probe may leave the cluster in the frame p. If the frame's source address is
// not allowed, the second result lists the allowed addresses as text. An unknown Pod may use any address.
func (l *egressSources) allows(probe egressProbe, p *packet.Packet) (bool, string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f, own := probe.from, l.hostsByNode[probe.node]
	set := l.allowed[f]
	sources := slices.Collect(maps.Keys(set))
	if transport := l.transport[f]; transport != nil {
		sources = append(sources, own.plainSources(p, l.podIPs[f], transport, probe.exit)...)
	}
	if set == nil || slices.Contains(sources, p.Src) {
		return true, ""
	}
	var list []string
	for _, a := range sources {
		list = append(list, a.String())
	}
	slices.Sort(list)
	return false, fmt.Sprint(list)
}

// aliveNodes returns the names of the nodes whose agents are running and not paused.
func (c *cluster) aliveNodes() []string {
	out := []string{}
	for _, m := range c.nodes() {
		if m.agentRuns() {
			out = append(out, m.name)
		}
	}
	return out
}

// updateEgressSources computes the egress source addresses that Pods may use under the current API objects, and adds
// them to the allowed addresses in c.egressSources. If the flag reset is true, it first drops the addresses that were
// allowed before. Pass true only if all nodes have applied the current objects.
func (c *cluster) updateEgressSources(reset bool) {
	alive := c.aliveNodes()
	c.api.Do(func(k *kube.Cluster) {
		state := fmt.Sprint(k.Version(), alive)
		if !reset && state == c.egressSources.state {
			return // nothing has changed
		}
		c.egressSources.state = state
		c.egressSources.add(k, alive, reset)
		c.egressSources.add(k, nil, false)
	})
}
