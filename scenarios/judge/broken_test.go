package judge

import (
	"strings"
	"testing"
	"time"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/openflow"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/node"
	"towtank/sim"
	"towtank/sim/effects"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// These tests show that each invariant can fail. They break something on purpose, and expect the Checker to report it.

func exec(t *testing.T, w *sim.World, node, command string) {
	t.Helper()
	if _, err := w.Exec(w.Node(node), command); err != nil {
		t.Fatalf("%s: %s: %v", node, command, err)
	}
}

func advance(t *testing.T, w *sim.World, d time.Duration) {
	t.Helper()
	if err := w.Advance(d); err != nil {
		t.Fatal(err)
	}
	settle(t, w)
}

// quietWorld returns a world in which gossip has converged and all invariants hold.
func quietWorld(t *testing.T) (*sim.World, *Checker) {
	t.Helper()
	w, c := newWorld(t, 1)
	advance(t, w, 80*time.Second)
	expectNoFailures(t, "settled", c.AfterSettle())
	return w, c
}

// installRogueFlow adds a flow to unit in the agent's Store, and installs it in the node's switch. No Kubernetes object
// requires this flow.
func installRogueFlow(t *testing.T, n *sim.Node, unit string) {
	t.Helper()
	f := openflow.NewFlow(70, 7, 0x0100000000000007).Match(openflow.IPFamily(false)).Must()
	st := n.Store()
	st.Set(unit, datapath.Precedence{}, []datapath.Object{f})
	ops := st.Pending(nil)
	st.Sent(ops)
	r := n.Switch().ApplyBundle(ops)
	st.Answered(ops, r)
	if len(ops) != 1 || r[0].Outcome != datapath.Done {
		t.Fatalf("%v %v", ops, r)
	}
}

func TestFlowDeletedBehindTheAgentsBack(t *testing.T) {
	w, c := quietWorld(t)
	n := w.Node("n1")
	n.Switch().ApplyBundle([]datapath.Op{deleteOp(t, n, datapath.KindFlow, "table=41")})
	n.ByHand()
	expectFailure(t, c.AfterSettle(), 1, "n1", "missing: flow")
	// The audit repairs it.
	advance(t, w, 61*time.Second)
	expectNoFailures(t, "after the audit", c.AfterSettle())
}

func TestRestartWouldWrite(t *testing.T) {
	w, c := quietWorld(t)
	installRogueFlow(t, w.Node("n1"), "host/rogue")
	var got []invariant.Result
	for range w.Nodes() { // each call checks a dry restart of one agent
		w.Node("n1").ByHand()
		got = append(got, c.AfterSettle()...)
	}
	expectFailure(t, got, 1, "n1", "a restart would write:\n  - flow")
}

func TestFlowNamesAPortThatIsGone(t *testing.T) {
	w, c := quietWorld(t)
	n := w.Node("n1")
	n.Switch().ApplyPorts([]datapath.Op{deleteOp(t, n, datapath.KindPort, "default")})
	n.ByHand()
	expectFailure(t, c.AfterSettle(), 2, "n1", "port ")
}

func TestObjectWithoutOwner(t *testing.T) {
	w, c := quietWorld(t)
	n := w.Node("n1")
	f := openflow.NewFlow(70, 7, 0x0100000000000007).Match(openflow.IPFamily(false)).Must()
	n.Switch().ApplyBundle([]datapath.Op{{New: f}})
	n.ByHand()
	expectFailure(t, c.AfterSettle(), 2, "n1", "objects of ours without an owner")
}

func TestForeignObjectChanged(t *testing.T) {
	w, c := quietWorld(t)
	exec(t, w, "n1", "ip route add 203.0.113.0/24 via 172.18.0.12")
	exec(t, w, "n1", "iptables -t nat -A POSTROUTING -s 203.0.113.0/24 -j MASQUERADE")
	expectNoFailures(t, "by hand", c.AfterSettle())
	// This bypasses World.Exec, so the Checker must attribute the change to the agent.
	if _, err := w.Node("n1").Netns().Exec("ip route del 203.0.113.0/24"); err != nil {
		t.Fatal(err)
	}
	pod(t, w, "p", "n1", nil) // something for the agent to do
	settle(t, w)
	expectFailure(t, c.AfterSettle(), 2, "n1", "gone: route 203.0.113.0/24")
}

func TestEgressIPOnTwoNodes(t *testing.T) {
	w, c := quietWorld(t)
	holder := w.Holders(addr("172.18.0.50"))
	if len(holder) != 1 {
		t.Fatalf("holders %v", holder)
	}
	exec(t, w, "n1", "ip addr add 172.18.0.50/32 dev eth0")
	settle(t, w)
	expectFailure(t, c.AfterSettle(), 3, "", "is on n1 and "+holder[0])
}

func TestEgressIPOnNoNode(t *testing.T) {
	w, c := quietWorld(t)
	holder := w.Holders(addr("172.18.0.50"))[0]
	if err := w.Node(holder).Netns().DelAddress(sim.Uplink, prefix("172.18.0.50/32")); err != nil {
		t.Fatal(err)
	}
	w.Node(holder).ByHand()
	expectFailure(t, c.AfterSettle(), 3, "", "is on no node")
}

func TestStatusNamesAnotherNode(t *testing.T) {
	w, c := quietWorld(t)
	if _, err := w.Kube.Patch(kube.KindEgress, "", "web", []byte(`{"status":{"egressNode":"n1"}}`)); err != nil {
		t.Fatal(err)
	}
	w.Step(1)
	expectFailure(t, c.AfterSettle(), 3, "", "names node \"n1\"")
}

func TestSourceOfAnotherEgress(t *testing.T) {
	w, c := quietWorld(t)
	w.AfterEffect = func() {}
	holder := w.Holders(addr("172.18.0.50"))[0]
	exec(t, w, holder, "ip addr add 172.18.0.77/32 dev eth0")
	exec(t, w, holder, "iptables -t nat -I POSTROUTING -o eth0 -j SNAT --to-source 172.18.0.77")
	expectFailure(t, c.AfterSettle(), 4, "n1", "has source 172.18.0.77; Egress web applies: want [172.18.0.50]")
}

// A wrong source is also detected without a settle, right after the next relevant write of an agent.
func TestSourceIsWatchedAtEveryStep(t *testing.T) {
	w, c := quietWorld(t)
	exec(t, w, "n1", "ip addr add 172.18.0.77/32 dev eth0")
	settle(t, w)
	var got []invariant.Result
	w.AfterEffect = func() {
		// The rule is in the agent's chain, because a rule of the host would make its address correct. Insert it after
		// every write, because the agent may rewrite that chain.
		exec(t, w, "n1", "iptables -t nat -I TOWTANK-POSTROUTING -s 10.10.1.0/24 -o eth0 -j SNAT "+
			"--to-source 172.18.0.77")
		got = append(got, c.AtStep()...)
	}
	for _, name := range []string{"p", "q", "r"} {
		pod(t, w, name, "n1", nil)
	}
	settle(t, w)
	expectFailure(t, got, 4, "n1", "has source 172.18.0.77; no Egress applies: want 172.18.0.11")
}

func TestPodAddressLeavesTheNode(t *testing.T) {
	w, c := quietWorld(t)
	n := w.Node("n3")
	for _, rule := range []string{"-s 10.10.3.0/24 -o eth0 -m set", "-s 10.10.3.0/24 ! -o gw0"} {
		n.Netns().Apply([]datapath.Op{deleteOp(t, n, datapath.KindIPTables, rule)})
	}
	n.ByHand()
	expectFailure(t, c.AfterSettle(), 4, "n3", "an address of a Pod network leaves the node outside the tunnel")
}

func TestServiceAnswersWrongly(t *testing.T) {
	for _, tc := range []struct{ what, flow, has string }{
		{"refused instead", "nw_dst=10.96.0.2,tp_dst=80 actions=set_field",
			"10.96.0.2:80/tcp: refused; Service default/plain port 80/TCP: want [ok]"},
		{"silence instead", "table=35, priority=210", ": silence"},
	} {
		w, c := quietWorld(t)
		for _, n := range w.Nodes() {
			n.Switch().ApplyBundle([]datapath.Op{deleteOp(t, n, datapath.KindFlow, tc.flow)})
		}
		var got []invariant.Result
		for range 20 { // each call probes only a sample of the connections
			w.Node("n1").ByHand()
			got = append(got, c.AfterSettle()...)
		}
		t.Run(tc.what, func(t *testing.T) {
			for _, r := range got {
				if r.ID == 5 && strings.Contains(r.Detail, tc.has) {
					return
				}
			}
			t.Errorf("invariant 5 did not fail with %q: %v", tc.has, got)
		})
	}
}

func TestSomethingIsLeftOver(t *testing.T) {
	w, c := quietWorld(t)
	installRogueFlow(t, w.Node("n2"), "host/rogue")
	expectFailure(t, c.End(false), 6, "n2", "left over: flow")
}

func TestNotClean(t *testing.T) {
	w, c := quietWorld(t)
	n := w.Node("n1")
	installRogueFlow(t, n, "svcport/default/gone:tcp/v4")
	got := strings.Join(node.Clean(c.Cluster, n), "\n")
	if !strings.Contains(got, "Service default/gone does not exist: flow") {
		t.Errorf("%q", got)
	}
	// The same object with an owner that exists is no fault.
	n.Store().Set("node/n1", datapath.Precedence{}, n.Store().Objects("svcport/default/gone:tcp/v4"))
	for _, why := range node.Clean(c.Cluster, n) {
		if strings.Contains(why, "does not exist: flow") {
			t.Error(why)
		}
	}
}

// A node is judged by the objects that it has received, so events that a held watch delays cause no failure.
func TestHeldWatchCausesNoFailure(t *testing.T) {
	w, c := quietWorld(t)
	var got []invariant.Result
	w.AfterEffect = func() { got = append(got, c.AtStep()...) }
	if err := w.Watch(w.Node("n1"), "hold", []kube.Kind{kube.KindEgress}, 0); err != nil {
		t.Fatal(err)
	}
	if err := w.Kube.Delete(kube.KindEgress, "", "web"); err != nil {
		t.Fatal(err)
	}
	settle(t, w)
	got = append(got, c.AfterSettle()...)
	if err := w.Watch(w.Node("n1"), "release", nil, 0); err != nil {
		t.Fatal(err)
	}
	settle(t, w)
	got = append(got, c.AfterSettle()...)
	expectNoFailures(t, "told late", got)
}

// A connection that was translated to a wrong address keeps that address after the rule is deleted, because the kernel
// applies NAT rules only to the first packet. The Checker must report it.
func TestKeptConnectionOfAnotherAddress(t *testing.T) {
	w, c := quietWorld(t)
	exec(t, w, "n1", "ip addr add 172.18.0.77/32 dev eth0")
	exec(t, w, "n1", "iptables -t nat -I POSTROUTING -p udp -o eth0 -j SNAT --to-source 172.18.0.77")
	src, err := w.PodSource("default/x")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := w.Probe(sim.Flow{From: src, To: addr("172.18.0.101"), Port: 8080,
		Proto: packet.ProtoUDP}); err != nil {
		t.Fatal(err)
	}
	exec(t, w, "n1", "iptables -t nat -D POSTROUTING -p udp -o eth0 -j SNAT --to-source 172.18.0.77")
	exec(t, w, "n1", "ip addr del 172.18.0.77/32 dev eth0")
	settle(t, w)
	expectFailure(t, c.AfterSettle(), 4, "n1",
		"a kept connection of Pod default/x to 172.18.0.101:8080 (protocol 17) leaves with 172.18.0.77")
}

// A switch that has just started has no flows. A probe that fails there before the next settle is not a violation.
func TestSwitchThatWasStartedIsNotQuiet(t *testing.T) {
	w, c := quietWorld(t)
	if err := w.OVSOp(w.Node("n2"), "kill"); err != nil {
		t.Fatal(err)
	}
	settle(t, w)
	c.AfterSettle()
	if err := w.OVSOp(w.Node("n2"), "start"); err != nil {
		t.Fatal(err)
	}
	src, err := w.PodSource("default/z")
	if err != nil {
		t.Fatal(err)
	}
	dst, err := w.PodSource("default/y")
	if err != nil {
		t.Fatal(err)
	}
	f := sim.Flow{From: src, To: dst.Addr(false), Port: 8080, Proto: packet.ProtoTCP}
	r, err := w.Probe(f)
	if err != nil {
		t.Fatal(err)
	}
	if r.Verdict == sim.OK {
		t.Error("the switch forwards: the test shows nothing")
	}
	expectNoFailures(t, "right after the start", c.Probed(f, r))
}

// outlastDeadline advances time until the faults of the world w have lasted beyond the deadline of invariant 19. The
// agents must have worked around them by then.
func outlastDeadline(t *testing.T, w *sim.World, c *Checker) {
	t.Helper()
	c.AfterStep()
	advance(t, w, time.Minute)
	c.AfterStep()
	expectNoFailures(t, "after the deadline", c.AfterAdvance())
}

// pauseWorker gives n1, which is outside the pool, a fault that lasts.
func pauseWorker(t *testing.T, w *sim.World) {
	t.Helper()
	if err := w.AgentOp(w.Node("n1"), "pause"); err != nil {
		t.Fatal(err)
	}
}

// gateways returns the node that holds the Egress IP, and the other node of the pool.
func gateways(w *sim.World) (holder, standby *sim.Node) {
	if w.Holders(addr("172.18.0.50"))[0] == "n2" {
		return w.Node("n2"), w.Node("n3")
	}
	return w.Node("n3"), w.Node("n2")
}

// copyEgressIP adds the holder's Egress IP to the standby, in the way that an agent would.
func copyEgressIP(t *testing.T, holder, standby *sim.Node) {
	t.Helper()
	address := deleteOp(t, holder, datapath.KindAddress, "172.18.0.50").Old
	standby.Netns().Apply([]datapath.Op{{New: address}})
}

func TestAddressIsUnservedWhileAFaultLasts(t *testing.T) {
	w, c := quietWorld(t)
	pauseWorker(t, w)
	outlastDeadline(t, w, c)
	holder, _ := gateways(w)
	holder.Netns().Apply([]datapath.Op{deleteOp(t, holder, datapath.KindAddress, "172.18.0.50")})
	expectFailure(t, c.AfterAdvance(), 19, "", "172.18.0.50 is on no node that can forward")
}

func TestSecondCopyWhileAFaultLasts(t *testing.T) {
	w, c := quietWorld(t)
	pauseWorker(t, w)
	outlastDeadline(t, w, c)
	holder, standby := gateways(w)
	copyEgressIP(t, holder, standby)
	expectFailure(t, c.AfterAdvance(), 19, "", "172.18.0.50 is still on n2 and n3")
}

func TestFaultyStandbyTakesTheAddress(t *testing.T) {
	w, c := quietWorld(t)
	holder, standby := gateways(w)
	if err := w.SetPartition([][]string{{standby.Name()}, {"n1", holder.Name()}}); err != nil {
		t.Fatal(err)
	}
	// The standby's agent must not remove the copy.
	w.AddFault(standby, effects.Fault{Effect: effects.Address, Count: 1000})
	outlastDeadline(t, w, c)
	copyEgressIP(t, holder, standby)
	if err := w.Advance(time.Second); err != nil {
		t.Fatal(err)
	}
	expectFailure(t, c.AfterAdvance(), 19, standby.Name(),
		"has taken 172.18.0.50 while its holder "+holder.Name()+" was healthy")
}

func TestHealthyNodeIsUnreadyWhileAFaultLasts(t *testing.T) {
	w, c := quietWorld(t)
	pauseWorker(t, w)
	outlastDeadline(t, w, c)
	// The kernel refuses this route, because its device does not exist.
	route, err := host.Parse(datapath.KindRoute, "10.99.0.0/24 dev missing0 table 11600 proto 116 scope link")
	if err != nil {
		t.Fatal(err)
	}
	n := w.Node("n2")
	n.Store().Set("host/rogue", datapath.Precedence{}, []datapath.Object{route})
	pod(t, w, "p", "n2", nil) // something for the agent to do
	if err := w.Advance(time.Second); err != nil {
		t.Fatal(err)
	}
	if n.Unready() == "" {
		t.Fatal("the agent is ready: the test shows nothing")
	}
	expectFailure(t, c.AfterAdvance(), 19, "n2", "it has no fault, but its agent is not ready")
}
