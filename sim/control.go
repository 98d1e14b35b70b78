package sim

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/netconf"
	"towtank/datapath"
	"towtank/sim/effects"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
)

// notReadyAfter is how long after a node's last report the control plane marks it NotReady (kube-controller-manager,
// --node-monitor-grace-period).
const notReadyAfter = 40 * time.Second

// AgentOp applies op to the agent of node n, or to the controller if n is World.Controller. op is "start", "stop",
// "kill", "restart", "pause" or "resume". For an agent, op may also be "antrea", which kills the agent and converts the
// node as the function Antrea does.
//
// If a Program runs instead of the agents, an op for an ordinary node applies to that node's Program.
func (w *World) AgentOp(n *Node, op string) error {
	if w.programReplacesAgent() && n != w.controllerNode {
		return w.programOp(n, op)
	}
	start := func() {
		if n == w.controllerNode {
			w.startController()
		} else {
			w.awaitStart()
			w.startAgent(n)
		}
	}
	switch op {
	case "start":
		start()
	case "stop":
		if err := w.leave(n); err != nil {
			return err
		}
		w.stopAgent(n)
	case "kill":
		w.killAgent(n, "by the scenario")
	case "restart":
		// A restarted agent is back before its peers miss it, so it does not leave the membership.
		w.stopAgent(n)
		start()
	case "pause":
		w.pauseAgent(n, true)
	case "resume":
		w.pauseAgent(n, false)
	case "antrea":
		if n == w.controllerNode {
			return fmt.Errorf("agent controller antrea: want a node")
		}
		return w.leaveToAntrea(n)
	default:
		return fmt.Errorf("agent %s: want start, stop, kill, restart, pause, resume or antrea", op)
	}
	return nil
}

// OVSOp applies op to the ovs-vswitchd of node n. op is "restart", "kill", "start" or "restore". "restore" is like
// "start", but reinstalls the flows, groups and meters from before the kill.
//
// When ovs-vswitchd stops, its flows, groups and meters are lost. The userspace datapath also loses its conntrack
// entries. OVSDB is kept.
func (w *World) OVSOp(n *Node, op string) error {
	if op == "start" {
		w.awaitStart()
	}
	wasDown := w.uplinkDown(n.name)
	switch op {
	case "restart":
		w.stopOVS(n)
		w.awaitStart()
		w.startOVS(n, nil)
	case "kill":
		w.stopOVS(n)
	case "start":
		w.startOVS(n, nil)
	case "restore":
		w.startOVS(n, n.lostObjects)
	default:
		return fmt.Errorf("ovs %s: want restart, kill, start or restore", op)
	}
	if wasDown != w.uplinkDown(n.name) {
		w.uplinkChanged(n)
	}
	return nil
}

// With the userspace datapath, a node is cut off while its ovs-vswitchd is down. These delays bound how long the
// agents' gossip membership takes to react. After the switch stops, the membership needs uplinkLossDelay plus
// Options.MemberTimeout. After the switch starts again, it needs only uplinkRecoveryDelay, because the node rejoins at
// once.
const (
	uplinkLossDelay     = 5 * time.Second
	uplinkRecoveryDelay = 2 * time.Second
)

// uplinkChanged updates the agents' gossip membership after node n has lost or regained its network, because its
// userspace switch has stopped or started.
func (w *World) uplinkChanged(n *Node) {
	w.lastNetworkChange = w.queue.Now()
	if w.uplinkDown(n.name) {
		w.unsettleGossipFor(w.opts.MemberTimeout + uplinkLossDelay)
	} else {
		w.unsettleGossipFor(uplinkRecoveryDelay)
	}
	w.members.Changed()
}

func (w *World) stopOVS(n *Node) {
	if !n.ovsUp {
		return
	}
	n.ovsUp = false
	n.ByHand()
	n.lostObjects = n.sw.DumpAll()
	n.sw.Stop()
	n.sw.Restart()
	n.tunnels.neighbours.reset()
	n.postEvent("disconnected", datapath.DisconnectEvent{})
}

// startOVS starts the node's switch, unless the switch is running or the node is off. If savedObjects contains any
// flow, startOVS installs the flows, groups and meters from savedObjects before the agent reconnects.
func (w *World) startOVS(n *Node, savedObjects []datapath.Object) {
	if n.ovsUp || !n.up {
		return
	}
	n.ovsUp = true
	n.lostObjects = nil
	n.ByHand()
	n.sw.Start()
	n.syncInternalDevices()
	hasFlows := n.restore(savedObjects)
	// A new connection reports all existing ports, because an agent that started in the meantime does not know them.
	for _, st := range n.sw.Ports() {
		if st.OFPort != 0 && st.Port != nil {
			n.postEvent("port", datapath.PortEvent{Name: st.Name, OFPort: st.OFPort, Up: st.Up})
		}
	}
	n.postEvent("connected", datapath.DisconnectEvent{Connected: true, Restarted: !hasFlows})
}

// restore installs the given meters, groups and flows on the node's switch, and ignores objects of other kinds. If
// there is no flow among the objects, it installs nothing and returns false.
func (n *Node) restore(objects []datapath.Object) (hasFlows bool) {
	ops := map[datapath.Kind][]datapath.Op{}
	for _, o := range objects {
		ops[o.Kind()] = append(ops[o.Kind()], datapath.Op{New: o})
	}
	if len(ops[datapath.KindFlow]) == 0 {
		return false
	}
	results := n.sw.ApplyMeters(ops[datapath.KindMeter])
	results = append(results, n.sw.ApplyBundle(slices.Concat(ops[datapath.KindGroup], ops[datapath.KindFlow]))...)
	for _, r := range results {
		if r.Outcome == datapath.Refused {
			n.world.reportProblem(fmt.Sprintf("%s: the switch does not take its flows back: %v", n.name, r.Err))
		}
	}
	return true
}

// NodeDown powers a node off. Its Node becomes NotReady after 40 s. If silent is set, NodeDown only kills the agent,
// and the node's kernel, addresses and flows keep working.
func (w *World) NodeDown(n *Node, silent bool) {
	if silent {
		w.killAgent(n, "silent death")
		return
	}
	if !n.up {
		return
	}
	w.killAgent(n, "power off")
	n.process.end()
	n.up = false
	n.ovsUp = false
	n.powerOff()
	delete(w.lostLinksByNode, n.name) // its links are up when it boots
	if err := errors.Join(w.fabric.SetDown(n.name, true), n.powerManagement(), n.powerCard()); err != nil {
		w.reportProblem(err.Error())
	}
	kubeletOf(w).NodeDown(n.name)
	w.networkChanged()
	n.downTimer = w.queue.After(notReadyAfter, boundary.Background, "node-controller", "not ready "+n.name, func() {
		if err := w.Kube.SetNodeReady(n.name, false); err != nil {
			w.reportProblem(err.Error())
		}
	})
}

// NodeUp boots a node that is powered off. OVSDB and the IPAM files survive the reboot, but virtual links, addresses,
// flows, netfilter and conntrack do not. Each address in ips replaces the node's address of the same IP family. If the
// node is already on, NodeUp ignores ips, and only starts the agent.
func (w *World) NodeUp(n *Node, ips []netip.Addr) error {
	w.awaitStart()
	if n.up {
		// After a silent death only the agent has to start.
		w.startAgent(n)
		return nil
	}
	n.up = true
	n.ovsUp = true
	n.ByHand()
	if n.downTimer != nil {
		n.downTimer.Stop()
	}
	n.ns.Reboot()
	n.otherV4, n.otherV6 = netip.Addr{}, netip.Addr{}
	w.noteLostSockets(n)
	n.applyEncryptionSetting(true)
	if n.world.opts.SecondNIC {
		n.spareDown()
	}
	n.tunnels.neighbours.reset()
	for _, ip := range ips {
		n.setTransport(ip)
	}
	if err := errors.Join(w.fabric.SetDown(n.name, false), n.powerManagement()); err != nil {
		return err
	}
	for _, a := range n.addresses() {
		if err := n.ns.AddAddress(Uplink, netip.PrefixFrom(a, w.prefixLen(a))); err != nil {
			return err
		}
	}
	if err := n.powerCard(); err != nil {
		return err
	}
	w.addRoutes(n.ns)
	w.updateSubnetRoutes()
	if err := n.addForeignState(); err != nil {
		return err
	}
	n.listen()
	n.sw.Restart()
	n.sw.Start()
	for _, st := range n.sw.Ports() {
		n.sw.DeviceChanged(st.Name)
	}
	n.syncInternalDevices()
	if err := w.Kube.RegisterNode(n.registration()); err != nil {
		return err
	}
	w.startAgent(n)
	w.afterBoot(n)
	return nil
}

// afterBoot is called once a machine has booted and registered. It makes the kubelet start the Pods that are bound to
// the node.
func (w *World) afterBoot(n *Node) {
	w.networkChanged()
	for _, key := range kubeletOf(w).NodeUp(n.name) {
		w.podChanged(key)
	}
	w.wakeKubelet()
}

// AddFault injects fault f, which makes future operations of the node's agent fail. n may also be World.Controller.
func (w *World) AddFault(n *Node, f effects.Fault) {
	n.faults = append(n.faults, &f)
}

// ClearFaults removes all faults that AddFault has set on a node. OVS ports that a fault of mode effects.Late has
// delayed now get their OpenFlow port numbers.
func (w *World) ClearFaults(n *Node) {
	n.faults = nil
	if n == w.controllerNode {
		return // it has no switch
	}
	n.sw.ReleaseLate()
	n.syncInternalDevices()
}

// UnusedFaults describes each injected fault that has triggered fewer times than its Count. It covers all nodes and the
// controller, but not the faults that a call of ClearFaults has discarded.
func (w *World) UnusedFaults() []string {
	out := slices.Clone(w.unusedFaults)
	nodes := w.nodeOrder
	if w.controllerNode != nil {
		nodes = append(slices.Clip(nodes), w.controllerNode)
	}
	for _, n := range nodes {
		out = append(out, n.unusedFaults()...)
	}
	return out
}

// FaultHits returns how often each of the node's injected faults has triggered, in the order of AddFault.
func (n *Node) FaultHits() []int { return n.faults.Hits() }

func (n *Node) unusedFaults() (out []string) {
	for _, f := range n.faults.Unused() {
		out = append(out, n.name+" "+f)
	}
	return out
}

// SetSkew sets how far the clock of a node's agent is ahead of the world's clock.
func (w *World) SetSkew(n *Node, skew time.Duration) { n.skew = int64(skew) }

// Watch disturbs or repairs the API watches of a node's agent, or of the controller. It affects the given kinds, or all
// watched kinds if none is given. op is one of these:
//   - "hold" delays the events.
//   - "close" breaks the watches.
//   - "lag" breaks the watches, and gives new watches a stale list. For the controller, it is the same as "close".
//   - "release" ends these faults if count is 0. With a positive count, it releases only that many events of each kind;
//     see kube.Cluster.ReleaseWatch. The other operations ignore count.
func (w *World) Watch(n *Node, op string, kinds []kube.Kind, count int) error {
	if len(kinds) == 0 {
		kinds = w.agentKinds()
		if n == w.controllerNode {
			kinds = w.controllerKinds()
		}
	}
	switch op {
	case "hold":
		w.Kube.HoldWatch(n.name, kinds...)
	case "close":
		w.Kube.CloseWatch(n.name, kinds...)
	case "lag":
		if n == w.controllerNode { // the controller never accepts a stale list
			w.Kube.CloseWatch(n.name, kinds...)
			break
		}
		w.Kube.LagWatch(n.name, kinds...)
	case "release":
		w.Kube.ReleaseWatch(n.name, count, kinds...)
		w.pump()
	default:
		return fmt.Errorf("watch %s: want hold, close, lag or release", op)
	}
	return nil
}

// Mark starts a new measurement on all nodes and the controller. Afterwards, Node.Writes and Node.MarkedJournal cover
// only the operations since this call.
func (w *World) Mark() {
	for _, n := range append(slices.Clip(w.nodeOrder), w.Controller()) {
		n.marked = len(n.journal)
		n.packetIns = 0
	}
}

// Writes counts the write operations of the node's agents since the last World.Mark, under the keys "switch", "host"
// and "api". The key "packet-in" counts packet-ins, except for mere copies of forwarded packets.
//
// If match is not nil, a write counts only if match accepts the Units or the About list of its effects.Entry.
// Packet-ins are not filtered.
func (n *Node) Writes(match func(units []string) bool) map[string]int {
	out := map[string]int{"switch": 0, "host": 0, "api": 0, "packet-in": n.packetIns}
	for _, e := range n.journal[n.marked:] {
		if s := effects.SeamOf(e.Class); s != "" && (match == nil || match(e.Units) || match(e.About)) {
			out[s]++
		}
	}
	return out
}

// Effects returns how many effects the node's agents have attempted, across restarts. An effect is an operation on the
// node or on the API server; see package effects.
func (n *Node) Effects() int { return n.effects }

// CNI makes the CNI call c on node n, bypassing the kubelet's own management of Pods, and passes the reply to done. An
// ADD also creates the Pod object if it is missing. If c.ID is "-", the call uses the existing sandbox of c.Pod, and
// never creates a Pod object.
func (w *World) CNI(n *Node, c kubelet.Bare, done func(boundary.CNIReply)) error {
	return kubeletOf(w).Call(n.name, c, done)
}

// CNIGC makes a CNI GC call on a node, and passes the reply to done. conf is the network configuration, or "" for the
// default network. keepIDs lists the IDs of the containers to keep. The ID "-" stands for all containers that the
// kubelet has started.
func (w *World) CNIGC(n *Node, conf string, keepIDs []string, done func(boundary.CNIReply)) {
	req := &boundary.CNIRequest{
		Verb: boundary.CNIGC, Network: kubelet.DefaultNetwork, Valid: kubeletOf(w).Collect(n.name, conf, keepIDs),
	}
	ipam, err := n.parseNetworkConfig(conf, boundary.CNIGC, req)
	if err != nil {
		w.queue.Post("kubelet/"+n.name, "cni gc", func() { done(boundary.CNIReply{Err: err}) })
		return
	}
	netconf.Call(boundary.CNIGC, ipam, func(_ boundary.CNIVerb, _ *boundary.Given, done func(boundary.CNIReply)) {
		containerRuntime{w}.send(n, req, done)
	}, done)
}

// CNIStatus makes a CNI STATUS call. As with the real plugin, the call succeeds on a node that has Pods even if the
// agent is down or not ready.
func (w *World) CNIStatus(n *Node, done func(boundary.CNIReply)) {
	containerRuntime{w}.send(n, &boundary.CNIRequest{Verb: boundary.CNIStatus}, func(r boundary.CNIReply) {
		r.Err = n.pluginStatus(r.Err)
		done(r)
	})
}

// PreparePod sets the kubelet's options for the Pod with the given namespace/name. Call it before the Pod is created.
func (w *World) PreparePod(key string, o kubelet.Options) { kubeletOf(w).Prepare(key, o) }

// StartPod makes the kubelet start a stopped or never started Pod, with a CNI ADD. key is the Pod's namespace/name. The
// Pod starts once the World runs its events.
func (w *World) StartPod(key string) error {
	if err := kubeletOf(w).Start(key); err != nil {
		return err
	}
	w.podChanged(key)
	w.wakeKubelet()
	return nil
}

// StopPod makes the kubelet stop the Pod with the given namespace/name, with a CNI DEL. The Pod object stays.
func (w *World) StopPod(key string) error { return kubeletOf(w).Stop(key) }

// PodNetns returns the name of the network namespace of a Pod's current sandbox, or "" if the Pod has no sandbox. key
// is the Pod's namespace/name.
func (w *World) PodNetns(key string) string {
	if s := kubeletOf(w).SandboxOf(key); s != nil {
		return s.ID
	}
	return ""
}

// IPAMCount returns the number of addresses that are allocated from the node's Pod CIDRs by the agent's IPAM. It does
// not count the addresses of IPAM plugins that a network configuration delegates to.
func (n *Node) IPAMCount() int { return n.ipam.Len() }
