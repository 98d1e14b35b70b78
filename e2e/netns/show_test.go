//go:build linux

package netns

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"towtank/internal/peer"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
	"towtank/sim/packet"
)

// e2eNodes is like nodesOf, but skips the test unless TOWTANK_E2E=1. These tests take minutes, and make e2e runs them.
func e2eNodes(t *testing.T, text string) *cluster {
	t.Helper()
	if os.Getenv("TOWTANK_E2E") != "1" {
		t.Skip("part of make e2e (TOWTANK_E2E=1)")
	}
	if err := Available(); err != nil {
		t.Fatal(err)
	}
	return nodesOf(t, text)
}

// requireNodes skips the test if this machine cannot run real nodes. In CI, the test fails instead.
func requireNodes(t testing.TB) {
	t.Helper()
	if err := Available(); err != nil {
		skipUnlessInCI(t, err)
	}
}

// skipUnlessInCI skips a test of real nodes that lacks a requirement. In CI, the test fails instead.
func skipUnlessInCI(t testing.TB, err error) {
	t.Helper()
	if os.Getenv("TOWTANK_ROOT") == "1" && os.Getenv("TOWTANK_OVS") == "1" {
		t.Fatal(err)
	}
	t.Skip("cannot run real nodes:", err)
}

// nodesOf runs the scenario text, and returns its cluster, which keeps running until the test ends.
func nodesOf(t testing.TB, text string) *cluster {
	t.Helper()
	requireNodes(t)
	p, err := ourPrograms()
	if err != nil {
		t.Fatal(err)
	}
	return nodesWith(t, p, runner.Options{}, text)
}

// nodesWith is like nodesOf, but uses the given executables and options.
func nodesWith(t testing.TB, p *programs, opts runner.Options, text string) *cluster {
	t.Helper()
	return observedNodesWith(t, p, opts, text, func(runner.Step) {})
}

// stepObserver also passes each step of a report to a function.
type stepObserver struct {
	*report.Text
	onStep func(runner.Step)
}

func (o stepObserver) Step(s runner.Step) {
	o.Text.Step(s)
	o.onStep(s)
}

// observedNodesWith is like nodesWith, but calls onStep with the result of each step, also of later steps of opts.Live.
func observedNodesWith(t testing.TB, p *programs, opts runner.Options, text string,
	onStep func(runner.Step)) *cluster {
	t.Helper()
	f, err := lang.Parse("show.scenario", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	var c *cluster
	t.Cleanup(func() {
		if c != nil {
			c.close()
		}
	})
	var b bytes.Buffer
	opts.NoEnd = true
	opts.Backend = backend()
	opts.Cannot = unsupportedFlow
	opts.NewTank = func(o lang.Options, _ func([]invariant.Result)) (runner.Tank, error) {
		var err error
		c, err = newCluster(o, p)
		return c, err
	}
	end, err := runner.Run(f, opts, stepObserver{&report.Text{W: &b}, onStep})
	if err != nil || end.Outcome != runner.Pass {
		t.Fatalf("%v\n%s", err, b.String())
	}
	return c
}

func podOf(t testing.TB, c *cluster, key string) *source {
	t.Helper()
	s, err := c.podSource(key)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

const service = `
-- s.yaml --
apiVersion: v1
kind: Service
metadata: {name: web, namespace: default}
spec:
  clusterIP: 10.96.0.99
  selector: {app: b}
  ports: [{name: tcp, port: 80, targetPort: 8080}, {name: udp, protocol: UDP, port: 80, targetPort: 8080}]
`

// podsWithService is a scenario with the client Pod a on n1, and the Service's endpoint b on n2.
const podsWithService = `nodes n1 n2
pod default/a node=n1
pod default/b node=n2 app=b
apply s.yaml
settle
probe default/a -> svc/default/web:tcp expect ok
` + service

// transferBytes is the size of each transfer in TestShowTransfers.
const transferBytes = 100 << 20

func TestShowTransfers(t *testing.T) {
	c := e2eNodes(t, podsWithService)
	a := podOf(t, c, "default/a")
	b := podOf(t, c, "default/b")
	for name, to := range map[string]netip.AddrPort{
		"Pod": netip.AddrPortFrom(b.addr(false), defaultPort), "Service": netip.MustParseAddrPort("10.96.0.99:80"),
	} {
		began := time.Now()
		flow := peer.Flow{Proto: "tcp", To: to.Addr(), Port: to.Port()}
		sent, received, err := a.space.Peer.Transfer(flow, transferBytes)
		if err != nil || sent != received {
			t.Errorf("to the %s: sent %s, received %s, %v", name, sent, received, err)
		}
		t.Logf("100 MiB to the %s on another node: %s", name, time.Since(began).Round(10*time.Millisecond))
	}
}

// timeUntilReply opens a new connection every 10 ms, and returns the time until the first one succeeds. After limit,
// the test fails.
func timeUntilReply(t testing.TB, limit time.Duration, f peer.Flow, from *source) time.Duration {
	t.Helper()
	began := time.Now()
	answered := make(chan time.Duration, 1)
	for time.Since(began) < limit {
		go func() {
			if r, err := from.space.Peer.Dial(f); err == nil && r.Verdict == peer.OK {
				select {
				case answered <- time.Since(began):
				default:
				}
			}
		}()
		select {
		case d := <-answered:
			return d
		case <-time.After(10 * time.Millisecond):
		}
	}
	t.Errorf("no answer within %s", limit)
	return limit
}

func TestShowSwitchKilled(t *testing.T) {
	c := e2eNodes(t, podsWithService)
	a := podOf(t, c, "default/a")
	m := c.machine("n1")
	agent := m.agent.PID()
	if err := c.switchOp(lang.OVS{Node: lang.NodeRef{Name: "n1"}, Op: "kill"}); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	if err := c.switchOp(lang.OVS{Node: lang.NodeRef{Name: "n1"}, Op: "start"}); err != nil {
		t.Fatal(err)
	}
	toService := peer.Flow{Proto: "tcp", To: netip.MustParseAddr("10.96.0.99"), Port: 80, Token: "k"}
	timeUntilReply(t, 10*time.Second, toService, a)
	took := time.Since(began)
	t.Logf("ovs-vswitchd was killed: a new connection through a Service %s after it was started",
		took.Round(time.Millisecond))
	if took > 2*time.Second {
		t.Errorf("want new connections within 2 s, got %s", took)
	}
	if now := m.agent.PID(); now != agent || !m.agentRuns() {
		t.Errorf("the agent was started anew: %d, before %d", now, agent)
	}
}

const egress = `
-- e.yaml --
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool}
spec:
  ipRanges: [{start: 172.18.0.50, end: 172.18.0.59}]
  nodeSelector: {matchLabels: {egress: "yes"}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: web}
spec:
  appliedTo: {podSelector: {matchLabels: {app: web}}}
  externalIPPool: pool
`

// TestShowEgressFailover repeatedly cuts the link of the node that holds an Egress IP. In the median, connections to an
// external host must work again within a second. The new holder must announce the address with ARP.
func TestShowEgressFailover(t *testing.T) {
	c := e2eNodes(t, `option memberRejoin=1s
nodes n1 n2 n3
label node/n2 egress=yes
label node/n3 egress=yes
external ext
pod default/a node=n1 app=web
apply e.yaml
settle
probe default/a -> ext expect ok source=172.18.0.50
`+egress)
	eip := netip.MustParseAddr("172.18.0.50")
	var announced atomic.Int64
	c.fabric.Listen(func(_ string, frame []byte) {
		if p, _, err := packet.Unmarshal(frame); err == nil && p.EthType == packet.EthARP && p.ARPSPA == eip &&
			p.ARPTPA == eip {
			announced.Add(1)
		}
	})
	a := podOf(t, c, "default/a")
	ext := c.external("ext")
	const deaths = 5
	var outages []time.Duration
	for range deaths {
		old := c.Holders(eip)[0]
		announcedBefore := announced.Load()
		if err := c.fabric.SetUp(old, false); err != nil {
			t.Fatal(err)
		}
		toExternal := peer.Flow{Proto: "tcp", To: ext.addr(false), Port: defaultPort, Token: "f"}
		outages = append(outages, timeUntilReply(t, 20*time.Second, toExternal, a))
		if announced.Load() == announcedBefore {
			t.Error("nobody announced the address on the wire")
		}
		if err := c.fabric.SetUp(old, true); err != nil {
			t.Fatal(err)
		}
		if err := c.settle(time.Minute); err != nil {
			t.Fatal(err)
		}
	}
	slices.Sort(outages)
	median := outages[deaths/2].Round(time.Millisecond)
	worst := outages[deaths-1].Round(time.Millisecond)
	t.Logf("link of the node with an Egress IP cut %d times: a new connection from the Pod to the outside "+
		"was answered after %s (median), %s (worst)", deaths, median, worst)
	if outages[deaths/2] > time.Second {
		t.Errorf("want a second")
	}
}

// TestShowSpread divides a Service's endpoints into classes, and expects about perClass connections for each. A uniform
// random choice would give a standard deviation of 5 %; on real nodes it is about 7.5 %.
const (
	classes  = 8
	perClass = 400
	// tolerance is the allowed relative deviation of a class. It is more than four standard deviations.
	tolerance = 0.35
	// maxLost is how many requests the eight parallel clients may lose to full socket buffers.
	maxLost = classes * perClass / 200
)

func TestShowSpread(t *testing.T) {
	withoutSelector := strings.Replace(service, "  selector: {app: b}\n", "", 1)
	c := e2eNodes(t, "nodes n1 n2\npod default/a node=n1\napply s.yaml\nsettle\n"+withoutSelector)
	a := podOf(t, c, "default/a")
	for _, count := range []int{257, 1000, 5000} {
		if err := c.setEndpoints(lang.Endpoints{Namespace: "default", Service: "web", Count: count,
			Nodes: []lang.NodeRef{{Name: "n1"}}}); err != nil {
			t.Fatal(err)
		}
		if err := c.settle(time.Minute); err != nil {
			t.Fatal(err)
		}
		for _, proto := range []string{"tcp", "udp"} {
			spread(t, a, proto, count)
		}
	}
}

func spread(t *testing.T, a *source, proto string, count int) {
	t.Helper()
	var mu sync.Mutex
	got := [classes]int{}
	lost := 0
	var all sync.WaitGroup
	work := make(chan int)
	for range 8 {
		all.Go(func() {
			for i := range work {
				r, err := a.space.Peer.Dial(peer.Flow{Proto: proto, To: netip.MustParseAddr("10.96.0.99"), Port: 80,
					Token: fmt.Sprint(i)})
				mu.Lock()
				if err != nil || r.Verdict != peer.OK {
					lost++
				} else {
					b := r.To.As4()
					got[(int(b[2])<<8|int(b[3]))%classes]++
				}
				mu.Unlock()
			}
		})
	}
	for i := range classes * perClass {
		work <- i
	}
	close(work)
	all.Wait()
	least := slices.Min(got[:])
	most := slices.Max(got[:])
	t.Logf("%d endpoints, %s: of %d connections %d to %d for each eighth of the endpoints, %d lost", count, proto,
		classes*perClass, least, most, lost)
	if lost > maxLost || float64(least) < (1-tolerance)*perClass || float64(most) > (1+tolerance)*perClass {
		t.Errorf("%d endpoints, %s: want each within %.0f %% of %d and at most %d lost: %v, %d lost", count, proto,
			100*tolerance, perClass, maxLost, got, lost)
	}
}

// TestShowInvariantsFail checks that the invariants can fail. Each case breaks a node without the knowledge of the
// agent or the checks.
func TestShowInvariantsFail(t *testing.T) {
	c := e2eNodes(t, `nodes n1 n2
external ext
label node/n2 egress=yes
pod default/a node=n1 app=web
pod default/plain node=n1
pod default/b node=n2 app=b
apply s.yaml
apply e.yaml
settle
probe default/a -> ext expect ok source=172.18.0.50
probe default/a -> svc/default/web:tcp expect ok
`+service+egress)
	i := invariants{c}
	run := func(node, command string) {
		t.Helper()
		if _, err := c.machine(node).exec(command); err != nil {
			t.Fatal(err)
		}
	}
	probe := func(from string, to netip.Addr, port uint16) {
		t.Helper()
		if _, err := c.Probe(runner.Flow{From: runner.Machine{Name: from}, To: to, Port: port,
			Proto: packet.ProtoTCP}); err != nil {
			t.Fatal(err)
		}
	}
	ext := c.external("ext").addr(false)
	none := func(when string) {
		t.Helper()
		if got := i.AfterSettle(); len(got) > 0 {
			t.Errorf("%s: %v", when, got)
		}
	}
	none("before anything is broken")
	for _, tc := range []struct {
		id               int
		what, node, with string
		do               func()
		check            func() []invariant.Result
		undo             string
	}{
		{
			id: 1, what: "a flow is deleted", node: "n1", with: "an audit wrote",
			do: func() { run("n1", "ovs-ofctl del-flows "+bridge+" table=41") },
		},
		{
			id: 1, what: "a flow is deleted, and a bundle is taken", node: "n1", with: "n1 lacks a flow",
			do: func() { run("n1", "ovs-ofctl del-flows "+bridge+" table=41") }, check: i.checkBundles,
		},
		{
			id: 1, what: "a flow is deleted, and the agent starts anew", with: "a restart wrote",
			do: func() {
				for _, m := range c.nodes() {
					run(m.name, "ovs-ofctl del-flows "+bridge+" table=41")
				}
			},
			check: i.checkRestart,
		},
		{
			id: 2, what: "a flow of ours names a port that is not there", node: "n1",
			with: "port 77: flow cookie=0x100000000000007",
			do: func() {
				run("n1", "ovs-ofctl add-flow "+bridge+
					" cookie=0x0100000000000007,table=70,priority=9,in_port=77,actions=drop")
			},
		},
		{
			id: 2, what: "nobody wants a flow of ours", node: "n2",
			with: "nobody wants:\n  flow cookie=0x100000000000008",
			do: func() {
				run("n2", "ovs-ofctl add-flow "+bridge+" cookie=0x0100000000000008,table=70,priority=9,actions=drop")
			},
		},
		{
			id: 2, what: "nobody wants an ipset of ours", node: "n1", with: "ipset create TOWTANK-LOST",
			do:    func() { run("n1", "ipset create TOWTANK-LOST hash:ip") },
			check: func() []invariant.Result { return c.machine("n1").checkOwnership(true) },
			undo:  "ipset destroy TOWTANK-LOST",
		},
		{
			id: 2, what: "a route of others is new", node: "n1", with: "new:  route 203.0.113.0/24 dev lo",
			do:    func() { run("n1", "ip route add 203.0.113.0/24 dev lo") },
			check: func() []invariant.Result { return c.machine("n1").checkOwnership(true) },
			undo:  "ip route del 203.0.113.0/24",
		},
		{
			id: 2, what: "a flow of others is new", node: "n1", with: "new:  flow cookie=0x5",
			do:    func() { run("n1", "ovs-ofctl add-flow "+bridge+" cookie=5,table=200,priority=9,actions=drop") },
			check: func() []invariant.Result { return c.machine("n1").checkOwnership(true) },
			undo:  "ovs-ofctl del-flows " + bridge + " cookie=5/-1",
		},
		{
			id: 3, what: "the Egress IP is on a second node", with: "172.18.0.50 is on n1 and n2",
			do:   func() { run("n1", "ip addr add 172.18.0.50/32 dev eth0") },
			undo: "ip addr del 172.18.0.50/32 dev eth0",
		},
		{
			id: 4, what: "a Pod leaves with another address than its Egress'", node: "n2",
			with: "a new connection of Pod default/a to " + ext.String() + " has source 172.18.0.77",
			do: func() {
				run("n2", "ip addr add 172.18.0.77/32 dev eth0 && "+
					"iptables -t nat -I POSTROUTING -o eth0 -j SNAT --to-source 172.18.0.77")
				probe("default/a", ext, defaultPort)
			},
			undo: "iptables -t nat -D POSTROUTING -o eth0 -j SNAT --to-source 172.18.0.77; " +
				"ip addr del 172.18.0.77/32 dev eth0",
		},
		{
			id: 4, what: "a Pod's own address leaves its node", node: "n1",
			with: "an address of a Pod network leaves the node outside the tunnel",
			do: func() {
				run("n1", "iptables -t nat -I POSTROUTING -o eth0 -j ACCEPT")
				probe("default/plain", ext, defaultPort)
			},
			undo: "iptables -t nat -D POSTROUTING -o eth0 -j ACCEPT",
		},
		{
			id: 4, what: "a node sends with an address that it does not have", node: "n1",
			with: "the node does not have the source address",
			do: func() {
				run("n1", "iptables -t nat -I POSTROUTING -o eth0 -j SNAT --to-source 172.18.0.78")
				probe("n1", ext, defaultPort)
			},
			undo: "iptables -t nat -D POSTROUTING -o eth0 -j SNAT --to-source 172.18.0.78",
		},
		{
			id: 4, what: "a node sends with an address between bridge and host", node: "n1",
			with: "the source exists between bridge and host only",
			do: func() {
				run("n1", "iptables -t nat -I POSTROUTING -o eth0 -j SNAT --to-source 169.254.0.9")
				probe("n1", ext, defaultPort)
			},
			undo: "iptables -t nat -D POSTROUTING -o eth0 -j SNAT --to-source 169.254.0.9",
		},
		{
			id: 4, what: "a tunnel packet has another source", node: "n1",
			with: "a tunnel packet has another source than the node's",
			do: func() {
				p := &packet.Packet{EthType: packet.EthIPv4, EthDst: packet.Broadcast, Src: ext,
					Dst: c.machine("n2").transport(false), Proto: packet.ProtoUDP, TTL: 64,
					SrcPort: 999, DstPort: genevePort}
				frame, err := packet.MarshalData(p, make([]byte, 60))
				if err == nil {
					err = c.machine("n1").space.Peer.Transmit(physical, frame)
				}
				if err == nil {
					err = c.fabric.Sync()
				}
				if err != nil {
					t.Fatal(err)
				}
			},
		},
		{
			id: 5, what: "a Service is silent", node: "n1", with: "default/a -> 10.96.0.99:80/tcp: silence",
			do: func() {
				run("n1", "ovs-ofctl add-flow "+bridge+
					" cookie=5,table=10,priority=65000,tcp,nw_dst=10.96.0.99,actions=drop")
				probe("default/a", netip.MustParseAddr("10.96.0.99"), 80)
			},
			undo: "ovs-ofctl del-flows " + bridge + " cookie=5/-1",
		},
		{
			id: 5, what: "the endpoint's address is not put in, and no probe says so", node: "n1",
			with: "default/plain -> 10.96.0.99:80/tcp: silence",
			do:   func() { run("n1", "ovs-ofctl del-flows "+bridge+" table=35,tcp") }, check: c.tryServices,
		},
	} {
		tc.do()
		if tc.check == nil {
			tc.check = i.AfterSettle
		}
		got := tc.check()
		if !slices.ContainsFunc(got, func(r invariant.Result) bool {
			nodeMatches := tc.node == "" || r.Node == tc.node
			return r.ID == tc.id && nodeMatches && strings.Contains(r.Detail, tc.with)
		}) {
			t.Errorf("%s: invariant %d does not fail with %q: %v", tc.what, tc.id, tc.with, got)
		}
		if tc.undo != "" {
			node := tc.node
			if node == "" {
				node = "n1"
			}
			run(node, tc.undo)
		}
		_ = i.AfterSettle()                           // audits repair the rest
		if err := c.settle(time.Minute); err != nil { // an agent may still be reacting to the repair
			t.Fatal(err)
		}
		none(tc.what + ", undone")
	}
}
