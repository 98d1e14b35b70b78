// Package model describes a simulated cluster for towtank try: its workloads, the policies that select them, their real
// addresses, and the Pods and networks that policies name but the input lacks. Start with Read, which builds a Cluster.
//
// Terms:
//   - A workload is the Pods of one controller, or Pods without an owner that have the same labels.
//   - A client opens connections. It is a workload, a host or network outside the cluster, or the API server.
//   - A region is a range of addresses outside the cluster that all policy rules treat alike.
//   - An assumed Pod is added to the simulation because a policy selects it, although the input has no such Pod.
//   - An absent class is a set of Pods that the input lacks and a selector could match, such as "any Pod with app=web
//     in another namespace". Policies are evaluated for one example Pod, which never runs.
//   - The external host is the simulated machine outside the cluster, on the network of the nodes.
//
// Package plan defines the input and IDs.
package model

import (
	"cmp"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/internal/try/bitset"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
	"towtank/sim/netpol"
)

// HostPort is an address, port and protocol on which a hostNetwork Pod listens.
type HostPort struct {
	At       netip.AddrPort
	Protocol corev1.Protocol
}

// TestsNamespace reports whether the Pods and Services of the given namespace are tested. If Source.Namespace is set,
// only that namespace is tested. Otherwise all namespaces are.
func (c *Cluster) TestsNamespace(namespace string) bool {
	return c.Namespace == "" || namespace == c.Namespace
}

// Key returns "namespace/name" for o.
func Key(o metav1.Object) string { return o.GetNamespace() + "/" + o.GetName() }

// InputID takes the ID of an object in the simulation, such as "Deployment shop/web". It returns the ID of the object
// in the input manifests that the simulated object represents. If no such mapping is recorded, it returns the given ID.
func (c *Cluster) InputID(id string) string {
	if c.Plan == nil {
		return id
	}
	return cmp.Or(c.Plan.InputIDs[id], id)
}

// Source is the input of Read: the API objects, nodes and settings of a simulation.
type Source struct {
	// Plan is nil for the cluster of a scenario. Namespace, if set, is the only namespace that is tested.
	Plan      *plan.Plan
	Namespace string
	API       API
	Machines  []Machine
	// OutsideName and OutsideAddrs describe the external host on the network of the nodes. OutsideName is "" if there
	// is no such host.
	OutsideName  string
	OutsideAddrs [2]netip.Addr
	// Families says whether the cluster has IPv4 and IPv6.
	Families        [2]bool
	ServiceNetworks []netip.Prefix
	Enforces        bool
	// CanDial reports whether the Pod with the key "namespace/name" can open connections.
	CanDial func(pod string) bool

	// Assumed has the Pods that were added to the simulation although the input lacks them, by "namespace/name".
	Assumed map[string]*AssumedPod
	// OtherLabels has the labels of the Pods in the other cluster of a comparison, by "namespace/name". Pods without an
	// owner form one workload only if their labels agree in both clusters.
	OtherLabels map[string]labels.Set
	// Across is set if workloads outside the tested namespace also take part, as clients and as targets.
	Across bool
}

// API is the part of the simulated API server that a Cluster reads.
type API interface {
	List(kind kube.Kind) []runtime.Object
	Events(kind kube.Kind, namespace, name string) []kube.RecordedEvent
}

// Machine is a simulated node. Addrs has its IPv4 and its IPv6 address.
type Machine struct {
	Name        string
	Addrs       [2]netip.Addr
	PodNetworks []netip.Prefix
	IsUp        bool
	// Address identifies the node in a probe of a scenario.
	Address lang.Address
}

// Cluster is an indexed snapshot of the nodes, workloads and policies of a simulation. It does not follow changes to
// the simulation. After adding Pods, callers must build a new Cluster with Read.
type Cluster struct {
	Source
	lists      map[kube.Kind][]runtime.Object
	Namespaces map[string]labels.Set
	Egresses   []AppliedEgress
	// ExceptCIDRs is the agents' setting of that name: the networks to which no Egress applies.
	ExceptCIDRs []netip.Prefix
	// Policies is the reference model of the policies, which provides the text of reasons. It is nil if there are no
	// policies, or if they are not enforced.
	Policies *netpol.State

	Workloads []*Workload // the workloads that are tested
	EveryPod  []*Pod      // indexed by Pod.Index
	Pods      map[string]*Pod
	PodAt     map[netip.Addr]*Pod // without hostNetwork Pods
	OnHost    map[HostPort]bool   // the ports that hostNetwork Pods declare

	NodeNames        []string          // the nodes that can be dialled
	SchedulableNodes []string          // the ready nodes that accept any Pod
	Unknown          map[string]string // by node name: why the node cannot be tested
	// NodeNameAt maps the address of a node to its name. GatewayOf does the same for the gateway address, from which
	// the node connects to Pods.
	NodeNameAt, GatewayOf map[netip.Addr]string
	machineOf             map[string]*Machine
	nodeLabels            map[string]labels.Set

	// Dialling are the workloads with at least one Pod that can open connections. Senders are those Pods, and SenderAt
	// has them by Pod.Index.
	Dialling []*Workload
	Senders  []*Pod
	SenderAt map[int]*Pod
	Kinds    []bitset.Set // the senders, grouped by their Network
	// Given has the Client.Index of each tested workload of the input. InNamespace has the same indexes by namespace.
	Given          bitset.Set
	InNamespace    map[string]bitset.Set
	NamespaceOrder []string
	// OfAssumed and OfElsewhere have the indexes of the clients of kind FromAssumed and FromElsewhere.
	OfAssumed, OfElsewhere bitset.Set

	realAddresses
	policyIndex
}

// Read builds a Cluster from the nodes, Pods, Egresses and policies of a Source.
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
	c.List(kube.KindService) // cached now, so that a DNS Service that is assumed later is not tested
	c.List(kube.KindEndpointSlice)
	c.findNodes()
	c.findRealAddresses()
	c.findPods()
	c.findSenders()
	c.findEgresses()
	c.indexPolicies()
	return c
}

// List returns the API objects of the given kind, and caches the result. It omits the Pods that were added to the
// simulation only to test policies (see AssumedPod).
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

// List returns the result of c.List(kind), with each object converted to T.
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
			c.SchedulableNodes = append(c.SchedulableNodes, n.Name)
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

// findSenders finds the Pods that can open connections, and creates a Client for each of their workloads. It skips the
// invented Pod that stands in for the cluster's DNS.
//
// If no workload of the input manifests in a tested namespace can open connections, the first usable node becomes a
// client too.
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

// newClient creates the Client for workload w, and stores it in w.Client. The argument index is the workload's position
// in c.Dialling, and becomes Client.Index. newClient adds the index to one of the sets c.Given, c.OfAssumed and
// c.OfElsewhere. If it chooses c.Given, it also adds the index to c.InNamespace for the namespace of the workload's
// Pods.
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

// HasFamily reports whether the simulated external host has an address in the same IP family as the given address. The
// external host is a machine outside the cluster, on the network of the nodes.
func (c *Cluster) HasFamily(a netip.Addr) bool { return c.OutsideAddrs[policy.Family(a)].IsValid() }

// ByObject returns the workloads that can open connections, keyed by object ID. A workload is listed under the ID of
// each of its Pods, such as "Pod shop/web-0", and under the ID of their controller, such as "StatefulSet shop/web".
func (c *Cluster) ByObject() map[string]*Workload {
	of := map[string]*Workload{}
	for _, w := range c.Dialling {
		for _, p := range w.Pods {
			of[p.Object()], of["Pod "+p.Key] = w, w
		}
	}
	return of
}
