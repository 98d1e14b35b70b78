// Package tables is the agent's memory: the objects that the API told of, the facts that were
// observed, and the identifiers that were given out. Concerns meet here and in the Store; none of
// them keeps a copy of what another one knows. Only event handlers write.
package tables

import (
	"cmp"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/datapath"
)

// Tables is everything the agent knows about the world.
type Tables struct {
	Cfg *config.Config

	// Objects, by namespace/name or name.
	Services   map[string]*corev1.Service
	Slices     map[string]map[string]*discoveryv1.EndpointSlice // by Service, then by slice
	sliceOwner map[string]string                                // Service of each slice
	Nodes      map[string]*corev1.Node
	nodesAt    map[netip.Addr][]string // Nodes that have an address, sorted
	podNets    []podNet                // of all Nodes, by their first address
	Pods       map[string]*corev1.Pod  // of this node
	Namespaces map[string]*corev1.Namespace
	Egresses   map[string]*v1beta1.Egress
	Pools      map[string]*v1beta1.ExternalIPPool
	IPPools    map[string]*v1beta1.IPPool
	pooled     map[string]map[netip.Addr]string // by IPPool: addresses that Pods have, and their nodes
	// EgressGroups are by Egress; there are some with membership=egressgroup only.
	EgressGroups map[string]*v1beta1.EgressGroup
	Synced       map[string]bool // by kind
	// NetworkPolicies are counted only: nobody enforces them.
	NetworkPolicies map[string]*networkingv1.NetworkPolicy

	// Facts.
	Features     datapath.Features
	Ports        map[string]datapath.PortEvent // ports of the bridge that have a number
	Links        map[string]datapath.LinkEvent // links of the node
	Addresses    map[netip.Addr][]string       // addresses of the node, and the links they are on
	Alive        []string                      // members, sorted, see boundary.MembersEvent
	MembersKnown bool                          // a member event has arrived after the peers were tried
	Keyless      bool                          // this node is no member: others have another gossip key
	// See boundary.MembersEvent.
	EarlierRelease, FirstRelease bool

	// Sandboxes by unit name.
	Sandboxes map[string]*Sandbox
	byPod     map[string][]*Sandbox

	Groups *Groups
	Marks  *Marks

	// moreNodePorts are the addresses with NodePorts that the Node object need not name; nodePortsChanged is set if the
	// last event changed them.
	moreNodePorts    []netip.Addr
	nodePortsChanged bool
	// leaving are addresses that no Egress has any more, and that are still to be removed from the node.
	leaving map[netip.Addr]bool
}

// New returns empty tables.
func New(cfg *config.Config) *Tables {
	return &Tables{
		Cfg:      cfg,
		Services: map[string]*corev1.Service{}, Slices: map[string]map[string]*discoveryv1.EndpointSlice{},
		sliceOwner: map[string]string{},
		Nodes:      map[string]*corev1.Node{}, nodesAt: map[netip.Addr][]string{},
		Pods: map[string]*corev1.Pod{}, Namespaces: map[string]*corev1.Namespace{},
		Egresses: map[string]*v1beta1.Egress{}, Pools: map[string]*v1beta1.ExternalIPPool{},
		IPPools: map[string]*v1beta1.IPPool{}, pooled: map[string]map[netip.Addr]string{},
		EgressGroups:    map[string]*v1beta1.EgressGroup{},
		NetworkPolicies: map[string]*networkingv1.NetworkPolicy{},
		Synced:          map[string]bool{}, leaving: map[netip.Addr]bool{},
		Ports: map[string]datapath.PortEvent{}, Links: map[string]datapath.LinkEvent{},
		Addresses: map[netip.Addr][]string{},
		Sandboxes: map[string]*Sandbox{}, byPod: map[string][]*Sandbox{},
		Groups: NewGroups(), Marks: NewMarks(config.MaxMarks),
	}
}

// Sandbox is one interface of one container: what was asked for and what was given.
type Sandbox struct {
	boundary.Attachment
	Network               string // name of the network configuration
	PodNamespace, PodName string
	Netns                 string
	HostIf                string // host's end of the interface, and name of the port
	MAC                   string
	IPs                   []netip.Prefix
	Routes                []boundary.Route // others than the default routes
	Wire                  boundary.Wire    // of an interface that is not the first
	// Device is the virtual function that is the interface, "" if the agent has made it. HostIf is its representor.
	Device string
	// Chained is set if another plugin made the interface, with addresses and routes. It stays when the sandbox goes.
	Chained bool
	// NextHops are those of the interface's routes. If it is not Chained, they are the node's gateways when it was made.
	NextHops []netip.Addr
	// Pooled is set if the addresses are from IPPools, by which all nodes know the way to them.
	Pooled bool
	Age    int64 // order of ADD on this node; the highest is the newest
}

// Unit returns the sandbox's unit.
func (s *Sandbox) Unit() string { return SandboxUnit(s.Attachment) }

// Gateways returns the next hops of the default routes that the agent has made.
func (s *Sandbox) Gateways() []netip.Addr {
	if s.Chained {
		return nil
	}
	return s.NextHops
}

// PodKey returns the namespace/name of the Pod.
func (s *Sandbox) PodKey() string { return s.PodNamespace + "/" + s.PodName }

// SandboxUnit returns the unit of an attachment.
func SandboxUnit(a boundary.Attachment) string { return "sandbox/" + a.ContainerID + "/" + a.Ifname }

// PutSandbox records a sandbox.
func (t *Tables) PutSandbox(s *Sandbox) {
	t.DropSandbox(s.Unit())
	t.Sandboxes[s.Unit()] = s
	if !s.First() {
		return
	}
	list := append(t.byPod[s.PodKey()], s)
	slices.SortFunc(list, func(a, b *Sandbox) int { return cmp.Compare(b.Age, a.Age) })
	t.byPod[s.PodKey()] = list
}

// DropSandbox forgets a sandbox.
func (t *Tables) DropSandbox(unit string) {
	s := t.Sandboxes[unit]
	if s == nil {
		return
	}
	delete(t.Sandboxes, unit)
	list := slices.DeleteFunc(slices.Clone(t.byPod[s.PodKey()]), func(o *Sandbox) bool { return o == s })
	if len(list) == 0 {
		delete(t.byPod, s.PodKey())
		return
	}
	t.byPod[s.PodKey()] = list
}

// SandboxesOf returns the first interfaces of a Pod's sandboxes, the newest first.
func (t *Tables) SandboxesOf(pod string) []*Sandbox { return t.byPod[pod] }

// PodsWithSandbox returns the keys of all Pods that have a sandbox, sorted.
func (t *Tables) PodsWithSandbox() []string {
	keys := make([]string, 0, len(t.byPod))
	for k := range t.byPod {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}

// OFPort returns the number of a port that is up, or 0.
func (t *Tables) OFPort(name string) uint32 { return t.Ports[name].OFPort }

// ServiceOfSlice returns the key of the Service that a slice belongs to, "" if none. Slices of headless Services are
// for nobody who proxies, as for kube-proxy.
func ServiceOfSlice(s *discoveryv1.EndpointSlice) string {
	n := s.Labels[discoveryv1.LabelServiceName]
	if _, headless := s.Labels[corev1.IsHeadlessService]; n == "" || headless {
		return ""
	}
	return s.Namespace + "/" + n
}

// ServiceOf returns the key of the Service that the slice with a key belongs to, "" if none.
func (t *Tables) ServiceOf(slice string) string { return t.sliceOwner[slice] }

// Apply records an event and returns, for an object that changed, its previous version.
func (t *Tables) Apply(ev any) (old runtime.Object) {
	old = t.apply(ev)
	t.nodePortsChanged = false
	if t.nodePortsMayChange(ev, old) {
		t.findNodePorts()
	}
	return old
}

func (t *Tables) apply(ev any) (old runtime.Object) {
	switch e := ev.(type) {
	case boundary.ObjectEvent:
		return t.applyObject(e)
	case boundary.SyncedEvent:
		t.Synced[e.Kind] = true
	case boundary.MembersEvent:
		t.Alive, t.MembersKnown = e.Alive, t.MembersKnown || e.Joined
		t.EarlierRelease, t.FirstRelease = e.EarlierRelease, e.FirstRelease
		t.Keyless = e.Joined && !slices.Contains(e.Alive, t.Cfg.NodeName)
	case datapath.PortEvent:
		if e.OFPort == 0 {
			delete(t.Ports, e.Name)
		} else {
			t.Ports[e.Name] = e
		}
	case datapath.LinkEvent:
		if e.Present {
			t.Links[e.Name] = e
		} else {
			delete(t.Links, e.Name)
		}
	case datapath.AddressEvent:
		links := slices.DeleteFunc(slices.Clone(t.Addresses[e.Addr]), func(l string) bool { return l == e.Link })
		if e.Present {
			links = append(links, e.Link)
			slices.Sort(links)
		}
		if len(links) == 0 {
			delete(t.Addresses, e.Addr)
		} else {
			t.Addresses[e.Addr] = links
		}
	}
	return nil
}

func (t *Tables) applyObject(e boundary.ObjectEvent) runtime.Object {
	if known := t.Pods[e.Key]; e.Kind == boundary.KindPod && known != nil && e.Outdated(known) {
		return known
	}
	switch e.Kind {
	case boundary.KindService:
		return swap(t.Services, e)
	case boundary.KindNode:
		return t.applyNode(e)
	case boundary.KindPod:
		return swap(t.Pods, e)
	case boundary.KindNamespace:
		return swap(t.Namespaces, e)
	case boundary.KindEgress:
		return swap(t.Egresses, e)
	case boundary.KindExternalIPPool:
		return swap(t.Pools, e)
	case boundary.KindIPPool:
		return t.applyIPPool(e)
	case boundary.KindEgressGroup:
		return swap(t.EgressGroups, e)
	case boundary.KindNetworkPolicy:
		return swap(t.NetworkPolicies, e)
	case boundary.KindEndpointSlice:
		return t.applySlice(e)
	}
	return nil
}

func swap[T any, P interface {
	*T
	runtime.Object
}](m map[string]P, e boundary.ObjectEvent,
) runtime.Object {
	old := m[e.Key]
	if o, ok := e.Object.(P); ok && o != nil {
		m[e.Key] = o
	} else {
		delete(m, e.Key)
	}
	if old == nil {
		return nil
	}
	return old
}

func (t *Tables) applyNode(e boundary.ObjectEvent) runtime.Object {
	before, podsBefore := NodeAddresses(t.Nodes[e.Key]), NodePodCIDRs(t.Nodes[e.Key])
	old := swap(t.Nodes, e)
	now, podsNow := NodeAddresses(t.Nodes[e.Key]), NodePodCIDRs(t.Nodes[e.Key])
	if !slices.Equal(podsBefore, podsNow) {
		t.setPodNets(e.Key, podsBefore, podsNow)
	}
	if slices.Equal(before, now) {
		return old
	}
	for _, a := range before {
		t.nodesAt[a] = slices.DeleteFunc(t.nodesAt[a], func(n string) bool { return n == e.Key })
		if len(t.nodesAt[a]) == 0 {
			delete(t.nodesAt, a)
		}
	}
	for _, a := range now {
		if i, found := slices.BinarySearch(t.nodesAt[a], e.Key); !found {
			t.nodesAt[a] = slices.Insert(t.nodesAt[a], i, e.Key)
		}
	}
	return old
}

// NodesAt returns the names of the Nodes that have an address, sorted.
func (t *Tables) NodesAt(a netip.Addr) []string { return t.nodesAt[a] }

// podNet is a Pod network of a Node.
type podNet struct {
	netip.Prefix
	node string
}

func (t *Tables) setPodNets(node string, before, now []netip.Prefix) {
	if len(before) > 0 {
		t.podNets = slices.DeleteFunc(t.podNets, func(p podNet) bool { return p.node == node })
	}
	for _, p := range now {
		i, _ := t.findPodNet(p.Addr())
		t.podNets = slices.Insert(t.podNets, i, podNet{p, node})
	}
}

func (t *Tables) findPodNet(first netip.Addr) (int, bool) {
	return slices.BinarySearchFunc(t.podNets, first, func(p podNet, a netip.Addr) int { return p.Addr().Compare(a) })
}

// NodeOfPods returns the Node in whose Pod network an address is, "" if it is in none.
func (t *Tables) NodeOfPods(a netip.Addr) string {
	i, found := t.findPodNet(a)
	if !found {
		i-- // networks do not overlap: only the one that begins before the address can have it
	}
	if i < 0 || !t.podNets[i].Contains(a) {
		return ""
	}
	return t.podNets[i].node
}

func (t *Tables) applySlice(e boundary.ObjectEvent) runtime.Object {
	cur, _ := e.Object.(*discoveryv1.EndpointSlice)
	svc := t.sliceOwner[e.Key]
	old := t.Slices[svc][e.Key]
	if old != nil && cur != nil && ServiceOfSlice(cur) == svc {
		t.Slices[svc][e.Key] = cur
		return old
	}
	if old != nil {
		delete(t.sliceOwner, e.Key)
		delete(t.Slices[svc], e.Key)
		if len(t.Slices[svc]) == 0 {
			delete(t.Slices, svc)
		}
	}
	if cur != nil {
		if svc := ServiceOfSlice(cur); svc != "" {
			if t.Slices[svc] == nil {
				t.Slices[svc] = map[string]*discoveryv1.EndpointSlice{}
			}
			t.Slices[svc][e.Key] = cur
			t.sliceOwner[e.Key] = svc
		}
	}
	if old == nil {
		return nil
	}
	return old
}

// AllSynced reports whether every one of the kinds is synced.
func (t *Tables) AllSynced(kinds ...string) bool {
	for _, k := range kinds {
		if !t.Synced[k] {
			return false
		}
	}
	return true
}

// ThisNode returns this node's object, nil if it is not known.
func (t *Tables) ThisNode() *corev1.Node { return t.Nodes[t.Cfg.NodeName] }

// CutOff reports whether there are nodes to which only a tunnel leads, and nothing leaves by tunnels.
func (t *Tables) CutOff() bool {
	if t.Features.NoTunnels == "" {
		return false
	}
	//determinism:ignore it is an or
	for name, n := range t.Nodes {
		for _, v6 := range []bool{false, true} {
			if a, ok := NodeTransport(n, v6); ok && name != t.Cfg.NodeName && t.Cfg.NeedsTunnel(a) {
				return true
			}
		}
	}
	return false
}

// EgressAddresses returns the addresses that an Egress has or is to have; none of nil.
func EgressAddresses(e *v1beta1.Egress) []netip.Addr {
	var out []netip.Addr
	if e == nil {
		return nil
	}
	add := func(text string) {
		if ip, err := boundary.ParseAddr(text); err == nil && !slices.Contains(out, ip) {
			out = append(out, ip)
		}
	}
	for _, a := range e.Spec.Addresses() {
		add(a.IP)
	}
	add(e.Status.EgressIP)
	for _, text := range e.Status.EgressIPs {
		add(text)
	}
	return out
}

// NodeAddresses returns the node's InternalIP and ExternalIP addresses, as its status names them.
func NodeAddresses(n *corev1.Node) []netip.Addr {
	var out []netip.Addr
	if n == nil {
		return nil
	}
	for _, a := range n.Status.Addresses {
		if a.Type != corev1.NodeInternalIP && a.Type != corev1.NodeExternalIP {
			continue
		}
		if ip, err := boundary.ParseAddr(a.Address); err == nil {
			out = append(out, ip)
		}
	}
	return out
}

// SameAddresses reports whether two versions of a Node have the same addresses and Pod networks.
func SameAddresses(a, b *corev1.Node) bool {
	return slices.Equal(NodePodCIDRs(a), NodePodCIDRs(b)) && slices.Equal(NodeAddresses(a), NodeAddresses(b))
}

// NodeTransport returns the first InternalIP of the family.
func NodeTransport(n *corev1.Node, v6 bool) (netip.Addr, bool) {
	if n == nil {
		return netip.Addr{}, false
	}
	for _, a := range n.Status.Addresses {
		if a.Type != corev1.NodeInternalIP {
			continue
		}
		if ip, err := boundary.ParseAddr(a.Address); err == nil && ip.Is6() == v6 {
			return ip, true
		}
	}
	return netip.Addr{}, false
}

// NodePodCIDRs returns the Pod CIDRs of a node.
func NodePodCIDRs(n *corev1.Node) []netip.Prefix {
	if n == nil {
		return nil
	}
	cidrs := n.Spec.PodCIDRs
	if len(cidrs) == 0 && n.Spec.PodCIDR != "" {
		cidrs = []string{n.Spec.PodCIDR}
	}
	var out []netip.Prefix
	for _, c := range cidrs {
		if p, err := boundary.ParsePrefix(c); err == nil {
			out = append(out, p.Masked())
		}
	}
	return out
}

// HostUnit is the unit of everything that the node needs before any object of the API.
const HostUnit = "host/node"
