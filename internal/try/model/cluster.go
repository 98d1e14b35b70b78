// Package model says what a cluster has: its workloads, the policies that select them, their real addresses, and
// the Pods and networks that policies name and the input lacks.
package model

import (
	"cmp"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/internal/netpol"
	"towtank/internal/try/bitset"
	"towtank/internal/try/lists"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

type HostPort struct {
	At       netip.AddrPort
	Protocol corev1.Protocol
}

func (c *Cluster) Tried(namespace string) bool { return c.Namespace == "" || namespace == c.Namespace }

func Key(o metav1.Object) string { return o.GetNamespace() + "/" + o.GetName() }

// GivenAs returns the object of the manifests that an object of the cluster is there for.
func (c *Cluster) GivenAs(id string) string {
	if c.Plan == nil {
		return id
	}
	return cmp.Or(c.Plan.GivenAs[id], id)
}

// Source is what a model is read from.
type Source struct {
	// Plan is nil for the cluster of a scenario. Namespace, if set, is the only one that is tested.
	Plan      *plan.Plan
	Namespace string
	API       API
	Machines  []Machine
	// OutsideName is that of the host beside the nodes, which has outsideAddrs. It is "" if there is none.
	OutsideName  string
	OutsideAddrs [2]netip.Addr
	// Families says whether the cluster has IPv4 and IPv6.
	Families        [2]bool
	ServiceNetworks []netip.Prefix
	Enforces        bool
	// CanDial reports whether a Pod, by namespace and name, can open connections.
	CanDial func(pod string) bool

	// Assumed are the Pods that are not in the input.
	Assumed map[string]*Neighbour
	// OtherLabels has the labels that Pods have in the cluster that this one is compared with. Pods without an owner
	// are one workload only if they are alike in both.
	OtherLabels map[string]labels.Set
	// Across is set if the workloads of other namespaces than the tested one are dialled, and dial.
	Across bool
}

// API is the Kubernetes API, as far as it is read.
type API interface {
	List(kind kube.Kind) []runtime.Object
	Events(kind kube.Kind, namespace, name string) []kube.RecordedEvent
}

// Machine is a simulated node. Its addresses are by family.
type Machine struct {
	Name        string
	Addrs       [2]netip.Addr
	PodNetworks []netip.Prefix
	IsUp        bool
	// Address names it in a probe.
	Address lang.Address
}

// Cluster is what a cluster has. Later stages only read it; it is taken again when Pods are added.
type Cluster struct {
	Source
	lists      map[kube.Kind][]runtime.Object
	Namespaces map[string]labels.Set
	Exits      []Exit
	// ExceptCIDRs is that setting of the agents.
	ExceptCIDRs []netip.Prefix
	// Policies is nil if there are none, or they are not enforced. It only words the reasons of verdicts.
	Policies *netpol.State

	Workloads []*Workload // those that are tested
	EveryPod  []*Pod      // by their index
	Pods      map[string]*Pod
	PodAt     map[netip.Addr]*Pod // but for those that use their node's network
	OnHost    map[HostPort]bool   // the ports that Pods on their nodes' networks declare

	NodeNames []string          // of the nodes that can be dialled
	Open      []string          // of those that take any Pod
	Unknown   map[string]string // by node: why nothing is known of it
	// NodeNameAt and GatewayOf have the name of a node by its address and by that of its gateway, from which it reaches
	// Pods.
	NodeNameAt, GatewayOf map[netip.Addr]string
	machineOf             map[string]*Machine
	nodeLabels            map[string]labels.Set

	// Dialling are the workloads that have a Pod that can dial, and Senders are these Pods.
	Dialling []*Workload
	Senders  []*Pod
	SenderAt map[int]*Pod
	Kinds    []bitset.Set // of the senders
	// Given are the clients that are workloads of the input, and InNamespace has them by namespace.
	Given          bitset.Set
	InNamespace    map[string]bitset.Set
	NamespaceOrder []string
	// OfAssumed and OfElsewhere are the other clients, by their kinds.
	OfAssumed, OfElsewhere bitset.Set

	realAddresses
	policyIndex
}

// Read takes the census of a cluster, and reads its policies.
func Read(from Source) *Cluster {
	c := &Cluster{Source: from, lists: map[kube.Kind][]runtime.Object{}, Namespaces: map[string]labels.Set{},
		Pods: map[string]*Pod{}, PodAt: map[netip.Addr]*Pod{}, OnHost: map[HostPort]bool{},
		Unknown: map[string]string{}, SenderAt: map[int]*Pod{}, InNamespace: map[string]bitset.Set{},
		NodeNameAt: map[netip.Addr]string{}, GatewayOf: map[netip.Addr]string{}, machineOf: map[string]*Machine{},
		nodeLabels: map[string]labels.Set{}}
	for _, o := range List[*corev1.Namespace](c, kube.KindNamespace) {
		c.Namespaces[o.Name] = labels.Merge(o.Labels, nil)
	}
	if c.Enforces {
		c.Policies = netpol.Read(c.API)
	}
	c.List(kube.KindService) // a DNS Service that is assumed later is not tested
	c.List(kube.KindEndpointSlice)
	c.findNodes()
	c.findRealAddresses()
	c.findPods()
	c.findSenders()
	c.findEgresses()
	c.indexPolicies()
	return c
}

// List returns the objects of a kind, without the assumed Pods.
func (c *Cluster) List(kind kube.Kind) []runtime.Object {
	if _, known := c.lists[kind]; !known {
		c.lists[kind] = c.API.List(kind)
		if kind == kube.KindPod && len(c.Assumed) > 0 {
			c.lists[kind] = slices.DeleteFunc(slices.Clone(c.lists[kind]),
				func(o runtime.Object) bool { return c.Assumed[Key(o.(*corev1.Pod))] != nil })
		}
	}
	return c.lists[kind]
}

// Events returns the Events of an object.
func (c *Cluster) Events(kind kube.Kind, namespace, name string) []kube.RecordedEvent {
	return c.API.Events(kind, namespace, name)
}

// List is List with the type of the objects.
func List[T runtime.Object](c *Cluster, kind kube.Kind) (out []T) {
	for _, o := range c.List(kind) {
		out = append(out, o.(T))
	}
	return out
}

func (c *Cluster) findNodes() {
	for _, n := range List[*corev1.Node](c, kube.KindNode) {
		c.nodeLabels[n.Name] = labels.Merge(n.Labels, nil)
		isReady := func(k corev1.NodeCondition) bool {
			return k.Type == corev1.NodeReady && k.Status == corev1.ConditionTrue
		}
		switch {
		case c.Plan == nil:
		case n.Labels[corev1.LabelOSStable] == "windows":
			c.Unknown[n.Name] = "runs Windows, where Towtank does not"
		case !slices.ContainsFunc(n.Status.Conditions, isReady):
			c.Unknown[n.Name] = "is not ready"
		case acceptsAnyPod(n):
			c.Open = append(c.Open, n.Name)
		}
	}
	for i, n := range c.Machines {
		c.machineOf[n.Name] = &c.Machines[i]
		if n.IsUp && c.Unknown[n.Name] == "" {
			c.NodeNames = append(c.NodeNames, n.Name)
		}
		c.NodeNameAt[n.Addrs[0]] = n.Name
		c.NodeNameAt[n.Addrs[1]] = n.Name
		for _, network := range n.PodNetworks {
			c.GatewayOf[network.Addr().Next()] = n.Name
		}
	}
	delete(c.NodeNameAt, netip.Addr{})
}

// findSenders finds the Pods that can dial, and makes a client of each of their workloads. If the input has no such
// Pod, a node dials.
func (c *Cluster) findSenders() {
	for _, w := range c.Workloads {
		for _, p := range w.Pods {
			if len(p.Addresses) > 0 && c.Unknown[p.Node] == "" && w.Name != DNSID && c.CanDial(p.Key) {
				w.Clients = append(w.Clients, p)
			}
		}
		if len(w.Clients) > 0 {
			c.Dialling = append(c.Dialling, w)
		}
	}
	if (len(c.Dialling) == 0 || c.Dialling[0].Rank() > 0) && len(c.NodeNames) > 0 {
		n := c.machineOf[c.NodeNames[0]]
		w := &Workload{ID: "Node " + n.Name, Name: "node/" + n.Name}
		p := &Pod{Index: len(c.EveryPod), Key: w.Name, Of: w, Node: n.Name, Address: n.Address,
			Network: Network{HostNetwork: true}, Weight: 1, Input: &plan.Workload{}}
		for _, ip := range n.Addrs {
			if ip.IsValid() {
				p.addAddress(ip, n)
			}
		}
		w.Clients = []*Pod{p}
		c.Dialling = append([]*Workload{w}, c.Dialling...)
	}
	kinds := map[Network]int{}
	for i, w := range c.Dialling {
		for _, p := range w.Clients {
			if _, known := kinds[p.Network]; !known {
				kinds[p.Network], c.Kinds = len(c.Kinds), append(c.Kinds, nil)
			}
			c.Kinds[kinds[p.Network]].Add(p.Index)
			c.Senders = append(c.Senders, p)
			c.SenderAt[p.Index] = p
		}
		c.newClient(w, i)
	}
}

func (c *Cluster) newClient(w *Workload, index int) {
	w.Client = &Client{Index: index, ID: w.Name, Title: w.ID, Workload: w, Related: w.Objects()}
	switch {
	case w.Assumed != nil:
		w.Client.Kind = FromAssumed
		c.OfAssumed.Add(index)
	case w.Elsewhere:
		w.Client.Kind = FromElsewhere
		c.OfElsewhere.Add(index)
	default:
		c.Given.Add(index)
	}
	for _, p := range w.Clients {
		if p.Pod != nil {
			w.Client.Related = lists.Union(w.Client.Related, "Namespace "+p.Namespace)
		}
	}
	if w.Rank() == 0 && len(w.Pods) > 0 {
		members, known := c.InNamespace[w.Pods[0].Namespace]
		if !known {
			c.NamespaceOrder = append(c.NamespaceOrder, w.Pods[0].Namespace)
		}
		members.Add(index)
		c.InNamespace[w.Pods[0].Namespace] = members
	}
}

// HasFamily reports whether the host beside the nodes has the IP family of an address.
func (c *Cluster) HasFamily(a netip.Addr) bool { return c.OutsideAddrs[policy.Family(a)].IsValid() }

// ByObject returns the workloads that can dial, by the IDs that a Plan has for them and for their Pods.
func (c *Cluster) ByObject() map[string]*Workload {
	of := map[string]*Workload{}
	for _, w := range c.Dialling {
		for _, p := range w.Pods {
			of[p.Object()], of["Pod "+p.Key] = w, w
		}
	}
	return of
}
