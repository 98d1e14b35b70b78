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

// Workload is a group of Pods that is reported as one client and one target: the Pods of one controller, or Pods
// without an owner that have the same labels.
type Workload struct {
	ID string // the kind and the name, as in "Deployment default/web"
	// Name identifies the workload across compared clusters, even if its kind changes, as in "default/web".
	Name    string
	Assumed *AssumedPod
	// Elsewhere is set if the workload is outside the tested namespace. Only its connections to and from that namespace
	// count.
	Elsewhere bool
	Pods      []*Pod
	// Clients are the Pods that can open connections.
	Clients []*Pod
	Client  *Client // nil if no Pod can dial
}

// Pod is a Pod of the simulation that has not terminated, with the details that tests of connections need.
type Pod struct {
	*corev1.Pod // nil for a node that acts as the client because no Pod can
	Index       int
	Key         string
	Of          *Workload
	Node        string
	Addresses   []netip.Addr
	Ports       []kube.PodPort
	Address     lang.Address // as a scenario names it
	Network     Network
	// Input is the description of the Pod in the input, or else the description of its controller.
	Input *plan.Workload
	// Weight is the number of real Pods that this Pod represents. InputAddresses are the Pod's addresses according to
	// the input, if any.
	Weight         int
	InputAddresses []netip.Addr
	Placement      Placement

	// View is the Pod as policies see it, or nil for a hostNetwork Pod.
	View *policy.Pod
	// PeerOf are the egress rules that select the Pod as a peer.
	PeerOf []*EgressRule
}

// Network holds the properties of a Pod that affect the path of its packets, apart from which node the Pod runs on. The
// field Pooled is set if the Pod has an address from an IPPool, outside the Pod CIDRs of its node. The fields V4 and v6
// are set if the Pod has an address of that IP family.
type Network struct{ HostNetwork, Pooled, V4, v6 bool }

// Plain reports whether the Pod gets its addresses from the Pod CIDRs of its node.
func (k Network) Plain() bool { return !k.HostNetwork && !k.Pooled }

// findPods reads the Pods that have not terminated, and groups them into workloads by their controller. Pods without a
// controller form one workload if they have the same namespace and the same non-empty labels.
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
		id := c.InputID(p.Object())
		assumed := c.Assumed[p.Key]
		group := id
		if id == "Pod "+p.Key && len(o.Labels) > 0 && assumed == nil {
			group = fmt.Sprint(o.Namespace, o.Spec.HostNetwork, labels.Set(o.Labels), c.OtherLabels[p.Key])
		}
		if byGroup[group] == nil {
			w := newWorkload(id, assumed, named)
			w.Elsewhere = assumed == nil && !c.TestsNamespace(o.Namespace)
			byGroup[group] = w
			if !w.Elsewhere || c.Across {
				c.Workloads = append(c.Workloads, w)
			}
		}
		c.Pods[p.Key] = p
		c.EveryPod = append(c.EveryPod, p)
		p.Of = byGroup[group]
		p.Of.Pods = append(p.Of.Pods, p)
	}
	slices.SortStableFunc(c.Workloads, func(a, b *Workload) int { return cmp.Compare(a.Rank(), b.Rank()) })
	if c.Plan != nil {
		c.copyInputToPods()
	}
}

// newWorkload returns a Workload that has no Pods yet. The argument id names the workload's object, as in "Deployment
// shop/web". The argument assumedPod is nil, unless the workload is an invented Pod that the input manifests do not
// contain. In that case the workload's ID and name come from assumedPod instead of id.
//
// newWorkload adds the workload's name to the set usedNames. If the object's name is already in that set, the
// workload's name gets the object's kind as a suffix, as in "shop/web.deployment".
func newWorkload(id string, assumedPod *AssumedPod, usedNames map[string]bool) *Workload {
	kind, name, _ := strings.Cut(id, " ")
	switch {
	case assumedPod != nil:
		id, name = assumedPod.Title+" (assumed)", assumedPod.ID()
	case usedNames[name]:
		name += "." + strings.ToLower(kind)
	}
	usedNames[name] = true
	return &Workload{ID: id, Name: name, Assumed: assumedPod}
}

// Rank returns a key for sorting workloads. It is 0 for a workload that is in the input manifests and in a namespace
// that is being tested. It is 1 for a workload of any other namespace, and for a Pod that was added to the simulation
// although the input lacks it.
func (w *Workload) Rank() int {
	if w.Assumed != nil || w.Elsewhere {
		return 1
	}
	return 0
}

// copyInputToPods sets three fields of each Pod from the input manifests: what determines the Pod's node (Placement),
// the Pod's real addresses (InputAddresses), and how many real Pods it represents (Weight).
func (c *Cluster) copyInputToPods() {
	last := map[*plan.Workload]*Pod{}
	for _, p := range c.EveryPod {
		last[p.Input] = p
		p.Placement = c.placementOf(p)
		p.InputAddresses = p.Input.Addresses
		if p.Network.HostNetwork {
			p.InputAddresses = nil
			if p.Placement == Placed || p.Placement == onEveryNode {
				p.InputAddresses = c.Plan.NodeAddresses[p.Node]
			}
		}
	}
	for w, p := range last {
		p.Weight += w.Folded
	}
}

// addAddress adds the given IP to the Pod's addresses, and updates p.Network. The argument node is the Pod's node, and
// may be nil.
func (p *Pod) addAddress(ip netip.Addr, node *Machine) {
	p.Addresses = append(p.Addresses, ip)
	p.Network.V4, p.Network.v6 = p.Network.V4 || ip.Is4(), p.Network.v6 || ip.Is6()
	if node != nil && !p.Network.HostNetwork {
		p.Network.Pooled = p.Network.Pooled ||
			!slices.ContainsFunc(node.PodNetworks, func(n netip.Prefix) bool { return n.Contains(ip) })
	}
}

// HasFamily reports whether p has an address in the IP family of ip.
func (p *Pod) HasFamily(ip netip.Addr) bool {
	return (ip.Is4() && p.Network.V4) || (ip.Is6() && p.Network.v6)
}

// Object returns the ID of the controller of p, such as "StatefulSet shop/db", or the ID of p itself if it has none.
func (p *Pod) Object() string {
	if ref := metav1.GetControllerOf(p.Pod); ref != nil {
		return ref.Kind + " " + p.Namespace + "/" + ref.Name
	}
	return "Pod " + p.Key
}

// Objects returns the object IDs under which the input manifests may describe the workload: its own ID, such as
// "Deployment shop/web", and the IDs of its Pods.
func (w *Workload) Objects() []string {
	out := []string{w.ID}
	for _, p := range w.Pods {
		out = append(out, "Pod "+p.Key)
	}
	return out
}

// The labels that Kubernetes puts on each Pod of a StatefulSet.
const (
	PodNameLabel  = "statefulset.kubernetes.io/pod-name"
	PodIndexLabel = "apps.kubernetes.io/pod-index"
)

// OwnResolver returns the DNS servers that the Pod spec of workload w configures. The second result reports whether the
// workload uses its own DNS servers instead of the cluster's DNS. Only the first Pod in w.Clients is checked.
func (c *Cluster) OwnResolver(w *Workload) (servers []netip.Addr, own bool) {
	return w.Clients[0].Input.Resolvers, w.Clients[0].Input.OwnResolver
}

// Serves reports whether Pod p declares a container port with the given number and protocol. The Pod is then assumed to
// listen on that port.
func Serves(p *Pod, port uint16, protocol corev1.Protocol) bool {
	return slices.ContainsFunc(p.Ports,
		func(q kube.PodPort) bool { return q.Port == port && q.Protocol == protocol })
}

// PodOf returns the Pod behind the endpoint e, or nil. It normally finds the Pod by the endpoint's IP. If that IP
// belongs to a node, as for a hostNetwork Pod, PodOf uses the endpoint's targetRef.
func (c *Cluster) PodOf(e *discoveryv1.Endpoint) *Pod {
	ips := Addresses(e.Addresses) // Kubernetes uses only the first address
	if len(ips) == 0 {
		return nil
	}
	if r := e.TargetRef; r != nil && c.Pods[r.Namespace+"/"+r.Name] != nil && c.NodeNameAt[ips[0]] != "" {
		return c.Pods[r.Namespace+"/"+r.Name]
	}
	return c.PodAt[ips[0]]
}

// Addresses parses texts as IP addresses, and skips those that are invalid.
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

// HostAliases returns the addresses that the hostAliases of p define for host.
func (c *Cluster) HostAliases(p *Pod, host string) []netip.Addr {
	return p.Input.HostAliases[host]
}

// IsReady reports whether a Pod is ready and not terminating.
func IsReady(p *corev1.Pod) bool {
	return p.DeletionTimestamp == nil && slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}
