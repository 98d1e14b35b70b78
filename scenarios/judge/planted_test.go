package judge

import (
	"slices"
	"strings"
	"testing"
	"time"

	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// These tests plant a bug beside a circumstance that resembles an accepted cause, and expect the Checker to report it.

// plantFlow adds a flow to the switch of node n without a command, as a bug of the agent would.
func plantFlow(t *testing.T, n *sim.Node, text string) {
	t.Helper()
	f, err := openflow.ParseFlow(text)
	if err != nil {
		t.Fatal(err)
	}
	if r := n.Switch().ApplyBundle([]datapath.Op{{New: f}}); r[0].Outcome != datapath.Done {
		t.Fatal(r[0].Err)
	}
}

// A command excuses no loss in the switch, whether it was typed on the client's node or in the client.
func TestHarmlessCommandExcusesNoLoss(t *testing.T) {
	for _, where := range []string{"n1", "default/x"} {
		w, c := quietWorld(t)
		const harmless = "ip route add blackhole 203.0.113.0/24"
		if where == "n1" {
			exec(t, w, where, harmless)
		} else if _, err := w.ExecPod(where, harmless); err != nil {
			t.Fatal(err)
		}
		settle(t, w)
		plantFlow(t, w.Node("n1"), "table=10,priority=999,ip,nw_dst=172.18.0.101 actions=drop")
		w.Node("n1").ByHand()
		got := c.AfterSettle()
		isOfX := func(r invariant.Result) bool {
			return strings.Contains(r.Detail, "Pod default/x to ext does not arrive")
		}
		if !slices.ContainsFunc(got, isOfX) {
			t.Errorf("command in %s: got %v", where, got)
		}
		if losses := c.TypedCommandLosses(); len(losses) > 0 {
			t.Errorf("command in %s: got the losses %+v", where, losses)
		}
	}
}

// The agent flushes a UDP flow when its endpoint begins to terminate, although that endpoint still serves.
func TestDrainingPodLosesItsFlow(t *testing.T) {
	w, c := quietWorld(t)
	apply(t, w, `{apiVersion: v1, kind: Service, metadata: {name: dns, namespace: default},
  spec: {clusterIP: 10.96.0.53, selector: {app: dns}, ports: [{port: 53, protocol: UDP, targetPort: 8080}]}}`)
	pod(t, w, "old", "n1", map[string]string{"app": "dns"})
	client, err := w.PodSource("default/x")
	if err != nil {
		t.Fatal(err)
	}
	flow := sim.Flow{From: client, To: addr("10.96.0.53"), Port: 53, Proto: packet.ProtoUDP, SPort: 3000}
	send := func() []invariant.Result {
		advance(t, w, time.Second)
		expectNoFailures(t, "settled", c.AfterSettle())
		r, err := w.Probe(flow)
		if err != nil {
			t.Fatal(err)
		}
		return c.Probed(flow, r)
	}
	expectNoFailures(t, "first", send())
	pod(t, w, "new", "n1", map[string]string{"app": "dns"})
	if err := w.Kube.SetPodTerminating("default", "old", true); err != nil {
		t.Fatal(err)
	}
	settle(t, w)
	for _, e := range w.Node("n1").Switch().DumpConntrack(nil) {
		w.Node("n1").Switch().FlushConntrack([]datapath.Tuple{{Zone: e.Zone, Proto: e.Proto, Frontend: e.OrigDst}})
	}
	expectFailure(t, send(), 5, "n1", "moved from default/old to default/new")
}

// worldWithFormerEgress returns a settled world whose last event took the Pod former out of its Egress. That Pod runs
// on the holder of the Egress IP.
func worldWithFormerEgress(t *testing.T) (w *sim.World, c *Checker, holder string) {
	t.Helper()
	w, c = quietWorld(t)
	w.AfterEffect = func() {}
	holder = w.Holders(addr("172.18.0.50"))[0]
	pod(t, w, "former", holder, map[string]string{"app": "web"})
	settle(t, w)
	if err := w.Kube.ChangeLabels(kube.KindPod, "default", "former", nil, []string{"app"}); err != nil {
		t.Fatal(err)
	}
	settle(t, w)
	return w, c, holder
}

// A view that the agent has finished with does not count again when that agent stops.
func TestFormerEgressIsForgottenAfterAStep(t *testing.T) {
	w, c, holder := worldWithFormerEgress(t)
	c.AfterStep()
	if err := w.AgentOp(w.Node(holder), "kill"); err != nil {
		t.Fatal(err)
	}
	hasEgress := func(v *reference.View) bool { return len(v.Leaves("default/former", false).IPs) > 0 }
	if c.Cluster.Ever(w.Node(holder), hasEgress) {
		t.Error("the Pod may still use its former Egress")
	}
}

// A node may use its former view only while its agent is busy. That must also end if no further event arrives.
func TestFormerEgressExcusesNoSourceOfAnIdleAgent(t *testing.T) {
	w, c, holder := worldWithFormerEgress(t)
	source, err := w.PodSource("default/former")
	if err != nil {
		t.Fatal(err)
	}
	exec(t, w, holder, "iptables -t nat -I TOWTANK-POSTROUTING -s "+source.Addr(false).String()+
		" -o eth0 -j SNAT --to-source 172.18.0.50")
	expectFailure(t, c.AfterSettle(), 4, holder, "Pod default/former to ext has source 172.18.0.50; no Egress applies")
}
