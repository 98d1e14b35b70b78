package sim

import (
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

// AgentOp starts, stops, kills, restarts, pauses or resumes the agent of a node.
func (w *World) AgentOp(n *Node, op string) error {
	if w.programReplacesAgent() && n != w.controllerNode {
		return w.programOp(n, op)
	}
	start := func() {
		if n == w.controllerNode {
			w.startController()
		} else {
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

// OVSOp applies op to the ovs-vswitchd of a node: "restart", "kill", "start" or "restore". When ovs-vswitchd stops,
// flows, groups and meters are lost, and with the userspace datapath also conntrack; OVSDB is kept. "restore" is like
// "start", but reinstalls the flows, groups and meters from before the kill.
func (w *World) OVSOp(n *Node, op string) error {
	wasDown := w.uplinkDown(n.name)
	switch op {
	case "restart":
		w.stopOVS(n)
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

// These bound how long the membership takes to react when a node loses or regains its uplink with its userspace switch.
// A node that is cut off needs Options.MemberTimeout in addition. A node whose switch is back rejoins at once.
const (
	uplinkLossDelay     = 5 * time.Second
	uplinkRecoveryDelay = 2 * time.Second
)

// uplinkChanged is called when a node has lost or regained its network together with its switch.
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

// startOVS starts the node's switch if it is stopped. It installs the flows, groups and meters in restored before the
// agent reconnects.
func (w *World) startOVS(n *Node, restored []datapath.Object) {
	if n.ovsUp || !n.up {
		return
	}
	n.ovsUp = true
	n.lostObjects = nil
	n.ByHand()
	n.sw.Start()
	n.syncInternalDevices()
	hasFlows := n.restore(restored)
	// A new connection reports all existing ports, because an agent that started in the meantime does not know them.
	for _, st := range n.sw.Ports() {
		if st.OFPort != 0 && st.Port != nil {
			n.postEvent("port", datapath.PortEvent{Name: st.Name, OFPort: st.OFPort, Up: st.Up})
		}
	}
	n.postEvent("connected", datapath.DisconnectEvent{Connected: true, Restarted: !hasFlows})
}

// restore installs the meters, groups and flows among objects on the node's switch. If objects has no flows, it
// installs nothing and returns false.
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

// NodeDown powers a node off. If silent is set, it only kills the agent, and the kernel, addresses and flows keep
// working.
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
	if err := w.fabric.SetDown(n.name, true); err != nil {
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

// NodeUp boots a node that is powered off. OVSDB and the IPAM files survive the reboot, but links, addresses, flows,
// netfilter and conntrack do not. ips, if any, replace the node's transport addresses. If the node is already on,
// NodeUp only starts its agent.
func (w *World) NodeUp(n *Node, ips []netip.Addr) error {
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
	n.applyEncryptionSetting(true)
	if n.world.opts.SecondNIC {
		n.spareDown()
	}
	n.tunnels.neighbours.reset()
	for _, ip := range ips {
		n.setTransport(ip)
	}
	if err := w.fabric.SetDown(n.name, false); err != nil {
		return err
	}
	for _, a := range n.addresses() {
		if err := n.ns.AddAddress(Uplink, netip.PrefixFrom(a, w.prefixLen(a))); err != nil {
			return err
		}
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

// AddFault sets a fault on a node.
func (w *World) AddFault(n *Node, f effects.Fault) {
	n.faults = append(n.faults, &f)
}

// ClearFaults removes all faults of a node. OVS ports that a fault has delayed get their numbers.
func (w *World) ClearFaults(n *Node) {
	n.faults = nil
	if n == w.controllerNode {
		return // it has no switch
	}
	n.sw.ReleaseLate()
	n.syncInternalDevices()
}

// UnusedFaults describes the faults, on any node or the controller, that have triggered fewer times than their Count.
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

func (n *Node) unusedFaults() (out []string) {
	for _, f := range n.faults.Unused() {
		out = append(out, n.name+" "+f)
	}
	return out
}

// SetSkew sets how far the clock of a node's agent is ahead of the world's clock.
func (w *World) SetSkew(n *Node, skew time.Duration) { n.skew = int64(skew) }

// Watch applies op to the watches of a node's agent, or of the controller: "hold", "close", "lag" or "release". An
// empty kinds means all watched kinds. count is passed to kube.Cluster.ReleaseWatch.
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

// Mark resets the counts that Node.Writes and Node.MarkedJournal report, for all nodes and the controller.
func (w *World) Mark() {
	for _, n := range append(slices.Clip(w.nodeOrder), w.Controller()) {
		n.marked = len(n.journal)
		n.packetIns = 0
	}
}

// Writes counts the node's effects since the last World.Mark, under the keys "switch", "host" and "api", and its
// packet-ins under "packet-in". If match is not nil, an effect counts only if match accepts its units, or the
// Kubernetes objects of those units.
func (n *Node) Writes(match func(units []string) bool) map[string]int {
	out := map[string]int{"switch": 0, "host": 0, "api": 0, "packet-in": n.packetIns}
	for _, e := range n.journal[n.marked:] {
		if s := effects.SeamOf(e.Class); s != "" && (match == nil || match(e.Units) || match(e.About)) {
			out[s]++
		}
	}
	return out
}

// Effects returns the total number of effects of the node's agents, across restarts.
func (n *Node) Effects() int { return n.effects }

// Journal returns the effects of a node's agents, in order.
func (n *Node) Journal() []effects.Entry { return slices.Clone(n.journal) }

// CNI makes a CNI call for a container that the scenario manages instead of the kubelet. It creates the Pod object if
// none exists.
func (w *World) CNI(n *Node, c kubelet.Bare, done func(boundary.CNIReply)) error {
	return kubeletOf(w).Call(n.name, c, done)
}

// CNIGC makes a CNI GC call on a node. keep lists the IDs of the containers to keep. conf is the network configuration,
// or "" for the default network.
func (w *World) CNIGC(n *Node, conf string, keep []string, done func(boundary.CNIReply)) {
	req := &boundary.CNIRequest{
		Verb: boundary.CNIGC, Network: kubelet.DefaultNetwork, Valid: kubeletOf(w).Collect(n.name, conf, keep),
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

// StartPod makes the kubelet start a Pod, with a CNI ADD.
func (w *World) StartPod(key string) error {
	if err := kubeletOf(w).Start(key); err != nil {
		return err
	}
	w.podChanged(key)
	w.wakeKubelet()
	return nil
}

// StopPod makes the kubelet stop a Pod, with a CNI DEL. The Pod object stays.
func (w *World) StopPod(key string) error { return kubeletOf(w).Stop(key) }

// PodNetns returns the name of the network namespace of a Pod's newest sandbox, "" if none runs.
func (w *World) PodNetns(key string) string {
	if s := kubeletOf(w).SandboxOf(key); s != nil {
		return s.ID
	}
	return ""
}

// IPAMCount returns the number of Pod addresses that are allocated on the node.
func (n *Node) IPAMCount() int { return n.ipam.Len() }
