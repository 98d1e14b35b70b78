package sim

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/datapath"
	"towtank/sim/belief"
	"towtank/sim/effects"
	"towtank/sim/host"
	"towtank/sim/kubelet"
	"towtank/sim/packet"
)

// Told is the simulator's record of the input that an agent has received: API objects by namespace/name or name, the
// gossip members, and the node's addresses. The simulator keeps updating the maps, and callers must not modify them.
type Told struct {
	Services   map[string]*corev1.Service
	Slices     map[string]map[string]*discoveryv1.EndpointSlice // by Service, then by slice
	serviceOf  map[string]string                                // the Service of each slice
	Nodes      map[string]*corev1.Node
	Pods       map[string]*corev1.Pod // of this node
	Namespaces map[string]*corev1.Namespace
	Egresses   map[string]*v1beta1.Egress
	Pools      map[string]*v1beta1.ExternalIPPool
	IPPools    map[string]*v1beta1.IPPool
	Groups     map[string]*v1beta1.EgressGroup // by Egress
	// Policies and ClusterPolicies are the NetworkPolicies and ClusterNetworkPolicies. Peers are the Pods of all nodes
	// in the watched Namespaces, and is nil while there are none.
	Policies        map[string]*networkingv1.NetworkPolicy
	ClusterPolicies map[string]*policyv1beta1.ClusterNetworkPolicy
	Peers           map[string]*corev1.Pod
	Alive           []string
	Readiness       map[string]boundary.Readiness // of the members that are not ready
	Claimed         []netip.Addr                  // the addresses that, according to the gossip, a node holds
	Addresses       map[netip.Addr][]string
	SwitchDown      bool                  // the connection to Open vSwitch is lost
	members         boundary.MembersEvent // the last one, with Joined set if any had it

	// PeerLists says which Namespaces Told.Peers covers. Told.Peers is a new map whenever PeerLists changes.
	PeerLists *belief.PeerLists
}

// Told returns the input that the node's latest agent has received, even if that agent has since died. It returns the
// zero Told if no agent has ever run.
func (n *Node) Told() Told { return n.Hearing()() }

// Hearing returns a function that returns the input that the node's current agent has received so far. The function
// stays bound to that agent process, even after a restart has replaced it.
func (n *Node) Hearing() func() Told {
	if n.agent == nil {
		return func() Told { return Told{} }
	}
	told := n.agent.received
	return func() Told { return *told }
}

// Store returns the datapath.Store of the node's latest agent, which holds the objects that the agent wants installed.
// It returns nil if no agent has ever run.
func (n *Node) Store() *datapath.Store {
	if n.agent == nil || n.agent.loop == nil {
		return nil
	}
	return loopOf(n.agent).Env().Store
}

// Loop returns the *agent.Loop of the node's agent, which must be running. opaque.go explains the result's type.
func (n *Node) Loop() any { return n.agent.loop }

// PodOfSandbox returns the namespace/name of the Pod that a sandbox belongs to. The argument is the agent's unit name
// for the sandbox, as in effects.Entry.Units. The result is "" if the agent has no such sandbox.
func (n *Node) PodOfSandbox(unit string) string {
	if n.agent == nil || n.agent.loop == nil {
		return ""
	}
	if s := loopOf(n.agent).Env().Sandboxes.Peek(unit); s != nil {
		return s.PodKey()
	}
	return ""
}

// Identifiers returns what the node's agent has allocated: the number of OpenFlow group IDs, and the sorted list of the
// Egress IPs that have a packet mark.
func (n *Node) Identifiers() (groups int, marks []netip.Addr) {
	if n.agent == nil || n.agent.loop == nil {
		return 0, nil
	}
	t := loopOf(n.agent).Env().State
	return t.Groups.Len(), t.Marks.All()
}

// Idle reports whether the node's agent is alive and has no work left. All its watches have synced, and nothing is
// waiting to be computed or written.
func (n *Node) Idle() bool {
	return n.agent != nil && !n.agent.dead && n.agent.loop != nil && loopOf(n.agent).Idle()
}

// Heard reports whether the node's agent is alive and able to serve Pods and Services; see agent.Loop.NotServing. In
// particular, the agent's watches must have synced, and it must have written the flows and rules that all Pods need.
// Until then, the node may still have the state of a previous agent.
func (n *Node) Heard() bool {
	return n.agent != nil && !n.agent.dead && n.agent.loop != nil && loopOf(n.agent).NotServing() == ""
}

// CaughtUp reports whether the node's agent has opened its API watches, and no event is ready for delivery on them. It
// ignores the separate watch of the Pods on all nodes.
func (n *Node) CaughtUp() bool {
	return n.agent != nil && n.agent.stream != nil && len(n.agent.stream.Pending()) == 0
}

// AgentRuns reports whether the node's agent runs and is not paused.
func (n *Node) AgentRuns() bool { return n.up && n.agent != nil && !n.agent.dead && !n.agent.paused }

// Life returns the number of times that an agent has started on the node, which identifies the current run.
func (n *Node) Life() int { return n.agentStarts }

// Unquiet returns the reason why the node may legitimately differ from its desired state, such as a stopped agent, an
// injected fault or a network partition. It returns "" if there is no such reason; the node is then called quiet. It
// does not check whether gossip has converged.
func (n *Node) Unquiet() string {
	switch why := n.UnquietHost(); {
	case why != "":
		return why
	case !n.ovsUp:
		return "its vswitchd does not run"
	case n.awaitsAudit():
		return "a change by hand waits for the next audit"
	case n.ns != nil && n.ns.ConntrackFull(): // the controller has no host
		return "its conntrack table is full"
	}
	return ""
}

// UnquietHost returns the reason why the node's host state, such as its addresses, may legitimately differ from the
// desired state: for example "its agent does not run". It returns "" if there is no such reason. Unlike Unquiet, it
// does not report these reasons:
//   - a full conntrack table;
//   - a manual change that the agent has not noticed yet;
//   - a stopped switch that the current agent has reached before.
func (n *Node) UnquietHost() string {
	w := n.world
	switch {
	case !n.up:
		return "it is off"
	case !n.AgentRuns():
		return "its agent does not run"
	case !n.ovsUp && !n.agent.sawSwitch:
		return "its agent has never reached Open vSwitch"
	case !w.apiReachable(n.name):
		return "it does not reach the API"
	case w.Kube.Faulted(n.name):
		return "a watch is held or closed"
	case n.hasActiveFault():
		return "a fault is not spent"
	}
	for _, o := range w.nodeOrder {
		if o.up && !w.reachable(n.name, o.name) {
			return "it does not reach node " + o.name
		}
	}
	return ""
}

// Faulty reports whether a failure other than a network partition may keep the node from its desired state. Such
// failures are a stopped or paused agent, a stopped switch, a held watch, an active injected fault, an unnoticed manual
// change, and a full conntrack table.
func (n *Node) Faulty() bool {
	return !n.AgentRuns() || !n.ovsUp || n.world.Kube.Faulted(n.name) || n.hasActiveFault() || n.awaitsAudit() ||
		n.ns.ConntrackFull()
}

// HasFault reports whether the node's switch is down, an injected fault is still active, or a manual change is waiting
// for the agent's next audit.
func (n *Node) HasFault() bool { return !n.ovsUp || n.hasActiveFault() || n.awaitsAudit() }

// WritesFail reports whether an injected fault can still make a write of the node's agent fail. If classes of effects
// are given, it considers only writes of these classes.
func (n *Node) WritesFail(classes ...string) bool {
	if len(classes) == 0 {
		return n.hasActiveFault()
	}
	return slices.ContainsFunc(n.faults, func(f *effects.Fault) bool {
		return (f.Effect == "any" || slices.Contains(classes, f.Effect)) && effects.Faults{f}.Unspent()
	})
}

// AddressChangedWithin reports whether World.ChangeNode has replaced the node's address at most d ago, and the node's
// agent has not restarted since.
func (n *Node) AddressChangedWithin(d time.Duration) bool {
	agent := n.agent
	return agent != nil && agent.addressChangedAt != nil && n.world.Now()-*agent.addressChangedAt <= d
}

// RestoredWithin returns the conntrack entries that the node's agent has last copied from another node, if that was at
// most d ago.
func (n *Node) RestoredWithin(d time.Duration) []datapath.OpenConnection {
	agent := n.agent
	if agent == nil || n.world.Now()-agent.restoredAt > d {
		return nil
	}
	return agent.restored
}

// neighbourSettleTime is how long neighbour tables take to notice that a machine has appeared or disappeared: the
// kernel's delay_first_probe_time of 5 s, three probes of 1 s each, and one more second.
const neighbourSettleTime = 9 * time.Second

// NetworkSettled reports whether connectivity has been unchanged for 9 s, the time that a kernel needs to notice that a
// neighbour is gone. Setting packet loss does not count as a change.
func (w *World) NetworkSettled() bool {
	return w.queue.Now().Sub(w.lastNetworkChange) >= neighbourSettleTime
}

// Reachable reports whether no network partition separates the machines a and b. The name "api" stands for the API
// server. A node whose uplink is down counts as partitioned. Reachable does not check that the machines are powered on.
func (w *World) Reachable(a, b string) bool {
	isIntact := w.partition == nil && len(w.lostLinksByNode) == 0
	if isIntact || len(w.separateNets) == 0 {
		return w.reachable(a, b)
	}
	return !slices.ContainsFunc(w.portsBetween(a, b), func(ports [2]string) bool {
		return !w.reachable(ports[0], ports[1])
	})
}

// ByHand records that something other than an agent has changed the node, such as a manual command or a reboot. It
// increments the counter that HandVersion returns.
func (n *Node) ByHand() { n.foreignVersion++ }

// HandVersion returns a counter of the changes to the node that no agent has made, such as manual commands, boots, and
// restarts of ovs-vswitchd. While the counter stays the same, the result of Foreign should not change.
func (n *Node) HandVersion() int { return n.foreignVersion }

// Foreign returns the objects on the node that belong neither to the agent nor to the kernel, one per line.
//
// It omits Pod links that Antrea created, because they disappear with their Pod, possibly before Towtank takes them
// over. For a link of the ptp plugin it lists only the addresses and routes, because the agent marks the link as its
// own while a Pod uses it.
func (n *Node) Foreign() []string {
	links := slices.DeleteFunc(n.ns.Foreign(), func(line string) bool {
		rest, link := strings.CutPrefix(line, "link dev ")
		name, _, _ := strings.Cut(rest, " ")
		return link && (n.antreaPorts[name] || n.ptpLinks[name])
	})
	return append(links, n.sw.Foreign()...)
}

// StopStreams stops every traffic stream that StartStream has started.
func (w *World) StopStreams() {
	for _, s := range append([]*Stream(nil), w.streams...) {
		s.Stop()
	}
}

// Lossy reports whether packet loss has been set between any two machines.
func (w *World) Lossy() bool { return w.fabric.Lossy() }

// LastEffect returns the newest entry of the node's Journal, or false if the journal is empty.
func (n *Node) LastEffect() (effects.Entry, bool) {
	if len(n.journal) == 0 {
		return effects.Entry{}, false
	}
	return n.journal[len(n.journal)-1], true
}

// JournalSince returns the entries of the node's Journal, without the first k.
func (n *Node) JournalSince(k int) []effects.Entry { return n.journal[min(k, len(n.journal)):] }

// ClearLoss removes the packet loss from all links.
func (w *World) ClearLoss() { w.fabric.ClearLoss() }

// Exchange describes the request and reply that a client is exchanging with a server at this moment.
type Exchange struct {
	Src, Dialled netip.Addr // the client's own address, and the one that it sends to
	SrcPort      uint16
	From         *Source
	// Peek is set for a probe inside World.Peek.
	Peek bool
	// Answered is set once the server has received the request, so the packet in flight is the reply.
	Answered bool
}

// Exchange describes the request or reply that packet p is part of. It returns false unless p belongs to the probe that
// is being sent at this moment.
func (w *World) Exchange(p *packet.Packet) (Exchange, bool) {
	f := w.traffic.cur
	if f == nil || p.Trace == 0 || p.Trace != f.id {
		return Exchange{}, false
	}
	return Exchange{Src: f.src, Dialled: f.dialled, SrcPort: f.sport, From: f.from, Peek: w.peek != nil,
		Answered: f.reached}, true
}

// RunningPods returns the namespace/name of each Pod whose CNI ADD has succeeded and whose sandbox still runs, sorted.
// It omits hostNetwork Pods.
func (w *World) RunningPods() []string { return kubeletOf(w).Running() }

// PodRuns reports whether a Pod is one of RunningPods.
func (w *World) PodRuns(key string) bool { return kubeletOf(w).Runs(key) }

// SecondaryInterfaces returns the secondary network interfaces that Pods are using.
func (w *World) SecondaryInterfaces() []*kubelet.Sandbox[*host.Netns] {
	return kubeletOf(w).Secondary()
}

// HasContainerAt reports whether a container on the node has the address addr, whether or not the container's Pod still
// exists.
func (n *Node) HasContainerAt(addr netip.Addr) bool {
	return slices.ContainsFunc(kubeletOf(n.world).Sandboxes(), func(s *sandbox) bool {
		return s.Node == n.name && !s.Lost() && s.Net.HasAddress(addr)
	})
}

// Answers reports whether a process listens on the given address, port and protocol. machineName is the node or
// external host that has the address, or the Pod's node if a Pod has the address. machineName is "" for an endpoint
// from SetEndpoints, and for an unknown address.
func (w *World) Answers(at netip.AddrPort, proto uint8) (machineName string, ok bool) {
	for _, n := range w.nodeOrder {
		if n.ns.HasAddress(at.Addr()) {
			return n.name, n.up && n.ns.Listens(at, proto)
		}
	}
	for _, s := range kubeletOf(w).Sandboxes() {
		if s.Net.HasAddress(at.Addr()) {
			return s.Node, s.Runs() && s.Net.Listens(at, proto)
		}
	}
	for _, x := range w.extOrder {
		if x.ns.HasAddress(at.Addr()) {
			return x.name, x.ns.Listens(at, proto)
		}
	}
	if ns := w.traffic.endpointNS; ns != nil && ns.HasAddress(at.Addr()) {
		return "", ns.Listens(at, proto)
	}
	return "", false
}
