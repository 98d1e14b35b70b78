package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/scenarios/reason"
	"towtank/sim"
	"towtank/sim/kube"
)

// cluster is a simulation while its table is made.
type cluster struct {
	Options
	t       *Table
	live    *scenarios.Live
	world   *sim.World
	why     *reason.Cluster
	outside *sim.External
	err     error // the first of the simulator itself

	differences []*plan.Difference // of real nodes, that the simulated ones have

	// assumed are the Pods that are not in the input. The host internet has an address in each region.
	assumed  map[string]*neighbour
	internet *sim.External
	regions  []*region
	asked    *asked
	dns      *resolver // nil until a name is looked up
	// seenNames are those of a recording, and seenOtherDNS is set if it shows another DNS server than the usual one.
	seenNames    []seenName
	seenOtherDNS bool
	// stillUsed describes the recorded connections by name that a deny line covers, and that policies do not block.
	stillUsed map[*expectation][]string
	// otherLabels has the labels that Pods have in the cluster that this one is compared with. Pods without an owner
	// are one workload only if they are alike in both.
	otherLabels map[string]labels.Set
	// across is set if the workloads of other namespaces than the tested one are dialled, and dial.
	across bool
	// serviceAt has the Services by namespace and name.
	serviceAt map[string]*service
	// listening has the ports on which Pods are known to listen, even if they do not declare them.
	listening map[listener]bool
	// absent has the Pods that stand for the classes of the same survey.
	absent map[*absentClass]*workload
	// disagreements are the connections for which the switches contradict the sets. overruled is set if a made-up
	// address has decided the fate of a packet. tracing is set if only one connection is of interest.
	disagreements      []string
	overruled, tracing bool

	census
	facts
	reasons
	policing
}

// census is what a cluster has. It is taken again when Pods are added.
type census struct {
	lists      map[kube.Kind][]runtime.Object
	namespaces map[string]labels.Set
	exits      []exit

	workloads []*workload // those that are tested
	everyPod  []*pod      // by their index
	pods      map[string]*pod
	podAt     map[netip.Addr]*pod // but for those that use their node's network
	onHost    map[hostPort]bool   // the ports that Pods on their nodes' networks declare
	nodeAt    map[netip.Addr]*sim.Node
	nodes     []*sim.Node       // those that can be dialled
	open      []string          // those of them that take any Pod
	unknown   map[string]string // by node: why nothing is known of it
	// nodeNames are those of nodes. nodeNameAt and gatewayOf have the name of a node by its address and by that of its
	// gateway, from which it reaches Pods.
	nodeNames             []string
	nodeNameAt, gatewayOf map[netip.Addr]string
	gateways              map[string][]netip.Addr
	nodeLabels            map[string]labels.Set
	serviceNetworks       []netip.Prefix
	realAddresses

	// dialling are the workloads that have a Pod that can dial, and senders are these Pods.
	dialling []*workload
	senders  []*pod
	senderAt map[int]*pod
	kinds    []set // of the senders
	scratch  []*outcome
	// inNamespace has the clients that are workloads of the input.
	inNamespace    map[string]set
	namespaceOrder []string
}

type hostPort struct {
	at       netip.AddrPort
	protocol corev1.Protocol
}

// workload is Pods that have one row, and one column.
type workload struct {
	id string // Deployment default/web
	// name is the same in another cluster, even if the kind changes: default/web.
	name    string
	assumed *neighbour
	// elsewhere is set if it is not in the namespace that is tested. Then only its connections with that one count.
	elsewhere bool
	pods      []*pod
	clients   []*pod
	client    *client // nil if no Pod can dial
	// named is set if it declares no ports, and is dialled at those that rules name.
	named bool
	lines []*line
}

type pod struct {
	*corev1.Pod // nil for a node that dials as there is no Pod
	index       int
	name        string
	of          *workload
	node        string
	addresses   []netip.Addr
	ports       []kube.PodPort
	source      *sim.Source // nil if it cannot dial
	kind        kind
	// weight is how many Pods it stands for, and given has the addresses that it has in the input.
	weight    int
	given     []netip.Addr
	placement placement

	// view is the Pod as policies see it, or nil if it uses its node's network. entries are the egress rules that
	// select it as a peer.
	view    *policy.Pod
	entries []*exitRule
}

// kind is what, besides its node, makes a Pod fare otherwise than others in the cluster.
type kind struct{ hostNetwork, pooled, v4, v6 bool }

// plain reports whether a Pod has an address of its node's Pod network.
func (k kind) plain() bool { return !k.hostNetwork && !k.pooled }

// read takes the census, and reads the policies.
func (c *cluster) read() {
	c.census = census{
		lists: map[kube.Kind][]runtime.Object{}, namespaces: map[string]labels.Set{}, pods: map[string]*pod{},
		podAt: map[netip.Addr]*pod{}, onHost: map[hostPort]bool{}, nodeAt: map[netip.Addr]*sim.Node{},
		unknown: map[string]string{}, senderAt: map[int]*pod{}, inNamespace: map[string]set{},
		nodeNameAt: map[netip.Addr]string{}, gatewayOf: map[netip.Addr]string{}, gateways: map[string][]netip.Addr{},
		nodeLabels: map[string]labels.Set{}, serviceNetworks: c.world.Options().ServiceCIDRs,
	}
	for _, o := range list[*corev1.Namespace](c, kube.KindNamespace) {
		c.namespaces[o.Name] = labels.Merge(o.Labels, nil)
	}
	c.findNodes()
	c.findRealAddresses()
	c.findPods()
	c.findSenders()
	c.findExits()
	c.findPolicies()
}

// List and Events are the API without the assumed Pods. It does not change meanwhile.
func (c *cluster) List(kind kube.Kind) []runtime.Object {
	if c.lists[kind] == nil {
		c.lists[kind] = c.world.Kube.List(kind)
		if kind == kube.KindPod && len(c.assumed) > 0 {
			c.lists[kind] = slices.DeleteFunc(slices.Clone(c.lists[kind]),
				func(o runtime.Object) bool { return c.assumed[key(o.(*corev1.Pod))] != nil })
		}
	}
	return c.lists[kind]
}

func (c *cluster) Events(kind kube.Kind, namespace, name string) []kube.RecordedEvent {
	return c.world.Kube.Events(kind, namespace, name)
}

func list[T runtime.Object](c *cluster, kind kube.Kind) (out []T) {
	for _, o := range c.List(kind) {
		out = append(out, o.(T))
	}
	return out
}

func (c *cluster) tried(namespace string) bool { return c.Namespace == "" || namespace == c.Namespace }

func key(o metav1.Object) string { return o.GetNamespace() + "/" + o.GetName() }

func (c *cluster) findNodes() {
	for _, n := range list[*corev1.Node](c, kube.KindNode) {
		c.nodeLabels[n.Name] = labels.Merge(n.Labels, nil)
		switch {
		case c.Plan == nil:
		case n.Labels[corev1.LabelOSStable] == "windows":
			c.unknown[n.Name] = "runs Windows, where Towtank does not"
		case !slices.ContainsFunc(n.Status.Conditions, func(k corev1.NodeCondition) bool {
			return k.Type == corev1.NodeReady && k.Status == corev1.ConditionTrue
		}):
			c.unknown[n.Name] = "is not ready"
		case takesPods(n):
			c.open = append(c.open, n.Name)
		}
	}
	for _, n := range c.world.Nodes() {
		c.nodeAt[n.Transport(false)], c.nodeAt[n.Transport(true)] = n, n
		if n.Up() && c.unknown[n.Name()] == "" {
			c.nodes, c.nodeNames = append(c.nodes, n), append(c.nodeNames, n.Name())
		}
		c.nodeNameAt[n.Transport(false)], c.nodeNameAt[n.Transport(true)] = n.Name(), n.Name()
		for _, network := range n.PodCIDRs() {
			c.gatewayOf[network.Addr().Next()] = n.Name()
			c.gateways[n.Name()] = append(c.gateways[n.Name()], network.Addr().Next())
		}
	}
	delete(c.nodeAt, netip.Addr{})
	delete(c.nodeNameAt, netip.Addr{})
}

// findPods sorts the Pods into workloads: by what made them, and those that nothing made by their labels.
func (c *cluster) findPods() {
	alike, named := map[string]*workload{}, map[string]bool{}
	for _, object := range c.world.Kube.List(kube.KindPod) {
		o := object.(*corev1.Pod)
		if o.Status.Phase == corev1.PodSucceeded || o.Status.Phase == corev1.PodFailed {
			continue
		}
		p := &pod{Pod: o, index: len(c.everyPod), name: key(o), node: o.Spec.NodeName, ports: kube.ServedPorts(o),
			kind: kind{hostNetwork: o.Spec.HostNetwork}, weight: 1}
		for _, text := range o.Status.PodIPs {
			if ip, err := netip.ParseAddr(text.IP); err == nil {
				p.has(ip, c.world.Node(p.node))
				if !o.Spec.HostNetwork {
					c.podAt[ip] = p
					continue
				}
				for _, q := range p.ports {
					c.onHost[hostPort{netip.AddrPortFrom(ip, q.Port), q.Protocol}] = true
				}
			}
		}
		id, assumed := c.givenAs(p.object()), c.assumed[p.name]
		group := id
		if id == "Pod "+p.name && len(o.Labels) > 0 && assumed == nil {
			group = fmt.Sprint(o.Namespace, o.Spec.HostNetwork, labels.Set(o.Labels), c.otherLabels[p.name])
		}
		if alike[group] == nil {
			w := newWorkload(id, assumed, named)
			w.elsewhere = assumed == nil && !c.tried(o.Namespace)
			if alike[group] = w; !w.elsewhere || c.across {
				c.workloads = append(c.workloads, w)
			}
		}
		c.pods[p.name], p.of, c.everyPod = p, alike[group], append(c.everyPod, p)
		p.of.pods = append(p.of.pods, p)
	}
	slices.SortStableFunc(c.workloads, func(a, b *workload) int { return cmp.Compare(a.rank(), b.rank()) })
	if c.Plan != nil {
		c.readWorld()
	}
}

func newWorkload(id string, assumed *neighbour, named map[string]bool) *workload {
	kind, name, _ := strings.Cut(id, " ")
	switch {
	case assumed != nil:
		id, name = assumed.title+" (assumed)", assumed.id()
	case named[name]:
		name += "." + strings.ToLower(kind)
	}
	named[name] = true
	return &workload{id: id, name: name, assumed: assumed}
}

// rank puts the workloads that are tested before their neighbours.
func (w *workload) rank() int {
	if w.assumed != nil || w.elsewhere {
		return 1
	}
	return 0
}

// readWorld notes at each Pod what the input says of it.
func (c *cluster) readWorld() {
	last := map[string]*pod{}
	for _, p := range c.everyPod {
		last[p.object()], last["Pod "+p.name] = p, p
		p.placement, p.given = c.placementOf(p), c.Plan.Addresses["Pod "+p.name]
		if p.kind.hostNetwork {
			if p.given = nil; p.placement == placed || p.placement == onEach {
				p.given = c.Plan.Addresses["Node "+p.node]
			}
		}
	}
	for id, more := range c.Plan.Folded {
		if p := last[id]; p != nil {
			p.weight += more
		}
	}
}

func (p *pod) has(ip netip.Addr, on *sim.Node) {
	p.addresses = append(p.addresses, ip)
	p.kind.v4, p.kind.v6 = p.kind.v4 || ip.Is4(), p.kind.v6 || ip.Is6()
	if on != nil && !p.kind.hostNetwork {
		p.kind.pooled = p.kind.pooled ||
			!slices.ContainsFunc(on.PodCIDRs(), func(n netip.Prefix) bool { return n.Contains(ip) })
	}
}

func (p *pod) hasFamily(ip netip.Addr) bool { return ip.Is4() && p.kind.v4 || ip.Is6() && p.kind.v6 }

// object is the controller of a Pod, or the Pod itself.
func (p *pod) object() string {
	if ref := metav1.GetControllerOf(p.Pod); ref != nil {
		return ref.Kind + " " + p.Namespace + "/" + ref.Name
	}
	return "Pod " + p.name
}

// givenAs returns the object of the manifests that an object of the cluster is there for.
func (c *cluster) givenAs(id string) string {
	if c.Plan == nil {
		return id
	}
	return cmp.Or(c.Plan.Workload[id], id)
}

// findSenders finds the Pods that can dial. If the input has none, a node dials.
func (c *cluster) findSenders() {
	for _, w := range c.workloads {
		for _, p := range w.pods {
			if len(p.addresses) > 0 && c.unknown[p.node] == "" {
				if p.source, _ = c.world.PodSource(p.name); p.source != nil && w.name != dnsID {
					w.clients = append(w.clients, p)
				}
			}
		}
		if len(w.clients) > 0 {
			c.dialling = append(c.dialling, w)
		}
	}
	if (len(c.dialling) == 0 || c.dialling[0].rank() > 0) && len(c.nodes) > 0 {
		n := c.nodes[0]
		w := &workload{id: "Node " + n.Name(), name: "node/" + n.Name()}
		p := &pod{index: len(c.everyPod), name: w.name, of: w, node: n.Name(), source: c.world.NodeSource(n),
			kind: kind{hostNetwork: true}, weight: 1}
		for _, v6 := range []bool{false, true} {
			if ip := n.Transport(v6); ip.IsValid() {
				p.has(ip, n)
			}
		}
		w.clients, c.dialling = []*pod{p}, append([]*workload{w}, c.dialling...)
	}
	kinds := map[kind]int{}
	for _, w := range c.dialling {
		for _, p := range w.clients {
			if _, known := kinds[p.kind]; !known {
				kinds[p.kind], c.kinds = len(c.kinds), append(c.kinds, nil)
			}
			c.kinds[kinds[p.kind]].add(p.index)
			c.senders, c.senderAt[p.index] = append(c.senders, p), p
		}
	}
	c.scratch = make([]*outcome, len(c.everyPod)+1)
}

// findClients makes a client of each workload that can dial, and of the world outside.
func (c *cluster) findClients() {
	c.clientByID = map[string]*client{}
	for _, w := range c.dialling {
		w.client = &client{id: w.name, title: w.id, workload: w, related: w.objects()}
		if w.assumed != nil {
			w.client.kind = fromAssumed
		} else if w.elsewhere {
			w.client.kind = fromElsewhere
		}
		if c.addClient(w.client); w.rank() == 0 && len(w.pods) > 0 {
			members, known := c.inNamespace[w.pods[0].Namespace]
			if !known {
				c.namespaceOrder = append(c.namespaceOrder, w.pods[0].Namespace)
			}
			members.add(w.client.index)
			c.inNamespace[w.pods[0].Namespace] = members
		}
	}
	if c.outside != nil {
		c.anybody = c.addClient(&client{kind: fromOutside, id: outsideID, title: c.t.Outside})
	}
}

// objects returns those of the manifests that may describe a workload.
func (w *workload) objects() []string {
	out := []string{w.id}
	for _, p := range w.pods {
		out = append(out, "Pod "+p.name)
	}
	return out
}

// address returns a Pod as a scenario names it.
func (c *cluster) address(p *pod) lang.Address {
	if p.Pod == nil {
		return lang.Address{Kind: lang.AddrNode, Node: ref(c.world.Node(p.node))}
	}
	return lang.Address{Kind: lang.AddrPod, Namespace: p.Namespace, Name: p.Name}
}

// ref returns a node as a scenario names it: by its address, if its name is a word of the language.
func ref(n *sim.Node) lang.NodeRef {
	if a, err := lang.ParseAddress(n.Name()); err != nil || a.Kind != lang.AddrExternal {
		return lang.NodeRef{Owner: cmp.Or(n.Transport(false), n.Transport(true))}
	}
	return lang.NodeRef{Name: n.Name()}
}
