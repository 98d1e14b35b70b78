package model

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// Workload is Pods that have one row, and one column.
type Workload struct {
	ID string // Deployment default/web
	// Name is the same in another cluster, even if the kind changes: default/web.
	Name    string
	Assumed *Neighbour
	// Elsewhere is set if it is not in the namespace that is tested. Then only its connections with that one count.
	Elsewhere bool
	Pods      []*Pod
	Clients   []*Pod
	Client    *Client // nil if no Pod can dial
}

type Pod struct {
	*corev1.Pod // nil for a node that dials as there is no Pod
	Index       int
	Key         string
	Of          *Workload
	Node        string
	Addresses   []netip.Addr
	Ports       []kube.PodPort
	Address     lang.Address // as a scenario names it
	Network     Network
	// Input is what the input says about the Pod, or else about its controller.
	Input *plan.Workload
	// Weight is how many Pods it stands for, and Given has the addresses that it has in the input.
	Weight    int
	Given     []netip.Addr
	Placement Placement

	// View is the Pod as policies see it, or nil if it uses its node's network. Entries are the egress rules that
	// select it as a peer.
	View    *policy.Pod
	Entries []*ExitRule
}

// Network is what, besides its node, makes a Pod fare otherwise than others in the cluster.
type Network struct{ HostNetwork, Pooled, V4, v6 bool }

// Plain reports whether a Pod has an address of its node's Pod network.
func (k Network) Plain() bool { return !k.HostNetwork && !k.Pooled }

// findPods sorts the Pods into workloads: by what made them, and those that nothing made by their labels.
func (c *Cluster) findPods() {
	byGroup := map[string]*Workload{}
	named := map[string]bool{}
	for _, object := range c.API.List(kube.KindPod) {
		o := object.(*corev1.Pod)
		if o.Status.Phase == corev1.PodSucceeded || o.Status.Phase == corev1.PodFailed {
			continue
		}
		p := &Pod{Pod: o, Index: len(c.EveryPod), Key: Key(o), Node: o.Spec.NodeName, Ports: kube.ServedPorts(o),
			Network: Network{HostNetwork: o.Spec.HostNetwork}, Weight: 1}
		p.Input = c.Plan.Workload("Pod "+p.Key, p.Object())
		p.Address = lang.Address{Kind: lang.AddrPod, Namespace: o.Namespace, Name: o.Name}
		for _, text := range o.Status.PodIPs {
			if ip, err := netip.ParseAddr(text.IP); err == nil {
				p.addAddress(ip, c.machineOf[p.Node])
				if !o.Spec.HostNetwork {
					c.PodAt[ip] = p
					continue
				}
				for _, q := range p.Ports {
					c.OnHost[HostPort{netip.AddrPortFrom(ip, q.Port), q.Protocol}] = true
				}
			}
		}
		id := c.GivenAs(p.Object())
		assumed := c.Assumed[p.Key]
		group := id
		if id == "Pod "+p.Key && len(o.Labels) > 0 && assumed == nil {
			group = fmt.Sprint(o.Namespace, o.Spec.HostNetwork, labels.Set(o.Labels), c.OtherLabels[p.Key])
		}
		if byGroup[group] == nil {
			w := newWorkload(id, assumed, named)
			w.Elsewhere = assumed == nil && !c.Tried(o.Namespace)
			byGroup[group] = w
			if !w.Elsewhere || c.Across {
				c.Workloads = append(c.Workloads, w)
			}
		}
		c.Pods[p.Key], p.Of, c.EveryPod = p, byGroup[group], append(c.EveryPod, p)
		p.Of.Pods = append(p.Of.Pods, p)
	}
	slices.SortStableFunc(c.Workloads, func(a, b *Workload) int { return cmp.Compare(a.Rank(), b.Rank()) })
	if c.Plan != nil {
		c.copyInputToPods()
	}
}

func newWorkload(id string, assumed *Neighbour, named map[string]bool) *Workload {
	kind, name, _ := strings.Cut(id, " ")
	switch {
	case assumed != nil:
		id, name = assumed.Title+" (assumed)", assumed.ID()
	case named[name]:
		name += "." + strings.ToLower(kind)
	}
	named[name] = true
	return &Workload{ID: id, Name: name, Assumed: assumed}
}

// Rank puts the workloads that are tested before their neighbours.
func (w *Workload) Rank() int {
	if w.Assumed != nil || w.Elsewhere {
		return 1
	}
	return 0
}

// copyInputToPods notes at each Pod what the input says of it.
func (c *Cluster) copyInputToPods() {
	last := map[*plan.Workload]*Pod{}
	for _, p := range c.EveryPod {
		last[p.Input] = p
		p.Placement = c.placementOf(p)
		p.Given = p.Input.Addresses
		if p.Network.HostNetwork {
			p.Given = nil
			if p.Placement == Placed || p.Placement == onEveryNode {
				p.Given = c.Plan.NodeAddresses[p.Node]
			}
		}
	}
	for w, p := range last {
		p.Weight += w.Folded
	}
}

func (p *Pod) addAddress(ip netip.Addr, on *Machine) {
	p.Addresses = append(p.Addresses, ip)
	p.Network.V4, p.Network.v6 = p.Network.V4 || ip.Is4(), p.Network.v6 || ip.Is6()
	if on != nil && !p.Network.HostNetwork {
		p.Network.Pooled = p.Network.Pooled ||
			!slices.ContainsFunc(on.PodNetworks, func(n netip.Prefix) bool { return n.Contains(ip) })
	}
}

func (p *Pod) HasFamily(ip netip.Addr) bool {
	return (ip.Is4() && p.Network.V4) || (ip.Is6() && p.Network.v6)
}

// Object is the controller of a Pod, or the Pod itself.
func (p *Pod) Object() string {
	if ref := metav1.GetControllerOf(p.Pod); ref != nil {
		return ref.Kind + " " + p.Namespace + "/" + ref.Name
	}
	return "Pod " + p.Key
}

// Objects returns those of the manifests that may describe a workload.
func (w *Workload) Objects() []string {
	out := []string{w.ID}
	for _, p := range w.Pods {
		out = append(out, "Pod "+p.Key)
	}
	return out
}

// PodNameLabel is on each Pod of a StatefulSet, and so is podIndexLabel.
const (
	PodNameLabel  = "statefulset.kubernetes.io/pod-name"
	PodIndexLabel = "apps.kubernetes.io/pod-index"
)

// OwnResolver reports whether a workload does not use the cluster's DNS.
func (c *Cluster) OwnResolver(w *Workload) (servers []netip.Addr, own bool) {
	return w.Clients[0].Input.Resolvers, w.Clients[0].Input.OwnResolver
}

func Serves(p *Pod, port uint16, protocol corev1.Protocol) bool {
	return slices.ContainsFunc(p.Ports,
		func(q kube.PodPort) bool { return q.Port == port && q.Protocol == protocol })
}

func (c *Cluster) PodOf(e *discoveryv1.Endpoint) *Pod {
	ips := Addresses(e.Addresses) // Kubernetes uses the first alone
	if len(ips) == 0 {
		return nil
	}
	if r := e.TargetRef; r != nil && c.Pods[r.Namespace+"/"+r.Name] != nil && c.NodeNameAt[ips[0]] != "" {
		return c.Pods[r.Namespace+"/"+r.Name]
	}
	return c.PodAt[ips[0]]
}

func Addresses(texts []string) (out []netip.Addr) {
	for _, text := range texts {
		if ip, err := netip.ParseAddr(text); err == nil {
			out = append(out, ip)
		}
	}
	return out
}

// Labels returns the labels that all Pods of a workload have.
func (w *Workload) Labels() labels.Set {
	common := labels.Merge(w.Pods[0].Labels, nil)
	for _, p := range w.Pods[1:] {
		maps.DeleteFunc(common, func(k, v string) bool { return p.Labels[k] != v || !labels.Set(p.Labels).Has(k) })
	}
	return common
}

// Pinned returns the addresses that the hostAliases of a Pod have for a name.
func (c *Cluster) Pinned(p *Pod, host string) []netip.Addr {
	return p.Input.HostAliases[host]
}

// IsReady reports whether a Pod is ready and not terminating.
func IsReady(p *corev1.Pod) bool {
	return p.DeletionTimestamp == nil && slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}
