package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/go-logr/logr"
	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"

	"towtank/agent"
	"towtank/agent/addresses/addresshealth"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/inspect/snapshot"
	"towtank/agent/shell"
	"towtank/lib/slow"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
)

// outageCluster has two gateways, n2 and n4, with a public card. The host far is behind their router.
//
//	client on n1 ──▶ Egress out ──┐
//	                              ├── n2 or n4 ── eth1 ── router "public" ── far
//	client on n1 ◀── lb front ────┘
const outageCluster = `option nics=2 tunnel=vxlan
nodes n1 n2 n4
network public cidr=172.20.0.0/24 nodes=n2,n4
network internet cidr=198.51.100.0/24
external far net=internet
pod default/client node=n1 app=client
apply shop.yaml
settle
apply gateway.yaml
settle
advance 10s
`

// outage is a lasting fault. In its commands, NODE stands for each node that has the fault.
type outage struct {
	name, commands string
	// partition, if set, is the other side of a partition from the faulty nodes. card limits it to one of their cards.
	card, partition string
	// These fields say why a tool cannot see the fault. If one is set, docs/reference/metrics.md must list the name.
	unseenByTrace, unseenByStatus, unseenByAlerts string
}

const noWayToAPI = "the holders cannot write the status, and the only other node takes itself for isolated"

// unseen returns the fault o as one that no tool can see, for the given reason.
func unseen(o outage, why string) outage {
	o.unseenByTrace = why
	o.unseenByStatus = why
	o.unseenByAlerts = why
	return o
}

var outages = []outage{
	{name: "no fault"},
	{name: "power cut", commands: "node-down NODE"},
	{name: "dead agent", commands: "agent NODE kill"},
	{name: "stopped agent", commands: "agent NODE stop"},
	{name: "frozen agent", commands: "agent NODE pause"},
	{name: "dead switch", commands: "ovs NODE kill"},
	{name: "dead agent and switch", commands: "agent NODE kill\novs NODE kill"},
	{name: "public link down", commands: "host NODE : ip link set eth1 down"},
	{name: "uplink down", commands: "host NODE : ip link set eth0 down", unseenByStatus: noWayToAPI},
	{name: "public card without its address", commands: "host NODE : ip addr del CARD/24 dev eth1"},
	{name: "refused address", commands: "fail NODE address count=100000\nnode-down NODE\nnode-up NODE"},
	{name: "refused flows", commands: "fail NODE switch count=100000\novs NODE restart"},
	{name: "held watches", commands: "watch NODE hold"},
	{name: "lost router", partition: "public"},
	{name: "lost API server", partition: "api"},
	{name: "public card cut off", card: "/eth1", partition: "*"},
	{name: "node cut off", partition: "*", unseenByStatus: noWayToAPI},
	{name: "loss on the way to the router", commands: "loss NODE/eth1 public 100"},
	{
		name:           "foreign flow",
		commands:       `host NODE : ovs-ofctl add-flow br-int "table=0,priority=60000,ip,actions=drop"`,
		unseenByStatus: "the agent leaves the flows of other programs alone",
		unseenByAlerts: "the agent leaves the flows of other programs alone",
	},
	{
		name: "partial partition", partition: "n1",
		unseenByTrace:  "gossip passes through the other nodes",
		unseenByStatus: "gossip passes through the other nodes",
	},
	unseen(outage{name: "firewall", commands: "host NODE : iptables -t raw -I PREROUTING -i eth1 -j DROP"},
		"the rules of other programs are not read, and the router still answers ARP"),
	unseen(outage{name: "fault beyond the router", commands: "partition internet | far"},
		"agents probe only the router"),
}

// For each fault, on the Egress's holder and on all gateways, packets decide what the tools may say. If a connection
// fails, trace must not say ok, the status must show the address as down, and an alert must fire. If it works, the
// status must not show it as down, and without a fault no alert fires.
func TestToolsAgreeWithPackets(t *testing.T) {
	slow.Test(t)
	if _, err := exec.LookPath("promtool"); err != nil && os.Getenv("TOWTANK_CHART") == "" {
		t.Skip("needs promtool") // make test needs only Go; make test-chart runs this test
	}
	manual, err := os.ReadFile("../../../docs/reference/metrics.md")
	NewWithT(t).Expect(err).NotTo(HaveOccurred())
	_, manifests, _ := strings.Cut(shopScenario, "%s\n")
	manifests += strings.NewReplacer("egressIP: 172.18.0.161", "egressIP: 172.20.0.170", "172.18.0.", "172.20.0.",
		"  nodeSelector: {matchE", "  subnetInfo: {gateway: 172.20.0.1, prefixLength: 24}\n  nodeSelector: {matchE",
	).Replace(gatewayManifests)
	for _, o := range outages {
		if o.unseenByTrace+o.unseenByStatus+o.unseenByAlerts != "" {
			NewWithT(t).Expect(string(manual)).To(ContainSubstring("\n| " + o.name + " |"))
		}
		for _, where := range []string{"the holder", "all gateways"} {
			t.Run(o.name+" on "+where, func(t *testing.T) {
				t.Parallel()
				live := liveCluster(t, outageCluster+manifests)
				nodes := []string{"n2", "n4"}
				if where == "the holder" {
					nodes = egressOf(live.World()).Status.Holders()
				}
				do(t, live, o.steps(nodes)...)
				do(t, live, "advance 2m")
				judgeTools(t, live, o)
			})
		}
	}
}

// steps returns the commands that give the nodes the fault.
func (o outage) steps(nodes []string) (steps []string) {
	if o.partition != "" {
		return []string{"partition " + strings.Join(nodes, o.card+",") + o.card + " | " + o.partition}
	}
	cards := map[string]string{"n2": "172.20.0.12", "n4": "172.20.0.13"}
	for _, node := range nodes {
		for command := range strings.Lines(strings.NewReplacer("NODE", node, "CARD", cards[node]).Replace(o.commands)) {
			steps = append(steps, strings.TrimSpace(command))
		}
	}
	return steps
}

func egressOf(w *sim.World) *v1beta1.Egress { return w.Kube.List(kube.KindEgress)[0].(*v1beta1.Egress) }

func judgeTools(t *testing.T, live *runner.Live, o outage) {
	g := NewWithT(t)
	w := live.World()
	source, _ := serveCluster(t, w)
	var mu sync.Mutex
	source.Exec = func(_ context.Context, agent *corev1.Pod, _ ...string) ([]byte, error) {
		mu.Lock()
		defer mu.Unlock()
		return agentSnapshot(w.Node(agent.Spec.NodeName))
	}
	front, err := w.Kube.Get(kube.KindService, "default", "front")
	g.Expect(err).NotTo(HaveOccurred())
	frontHealth, _ := addresshealth.OfService(front.(*corev1.Service))
	metrics := scrape(t, w)
	alerts := firingAlerts(t, metrics)
	for _, c := range []struct {
		kind, from, to, source string
		health                 addresshealth.Health
	}{
		{"Egress", "default/client", "FAR:8080", "172.20.0.170", addresshealth.Of(egressOf(w))},
		{"Service", "FAR", "lb/default/front", "", frontHealth},
	} {
		real := strings.NewReplacer("FAR", "far")
		step, err := lang.ParseStep(real.Replace("probe " + c.from + " -> " + c.to))
		g.Expect(err).NotTo(HaveOccurred())
		sent, err := live.Try(step.(lang.Probe))
		g.Expect(err).NotTo(HaveOccurred())
		works := sent.Result.Verdict == sim.OK && (c.source == "" || sent.Result.Source.String() == c.source)
		inCopy := strings.NewReplacer("FAR", w.Externals()[0].Addr(false).String())
		trace := traceCluster(t, source, inCopy.Replace(c.from), inCopy.Replace(c.to))
		saysOK := strings.Contains(trace, "verdict: ok")
		isDown := c.health.State == addresshealth.Down
		downGauge := MatchRegexp(`pool_addresses\{.*kind="%s".*state="down"\} 1`, c.kind)
		if works {
			g.Expect(saysOK).To(BeTrue(), trace)
			g.Expect(isDown).To(BeFalse(), "%s: %s", c.kind, c.health)
			g.Expect(alerts).NotTo(ContainElement("TowtankPoolAddressDown"))
			continue
		}
		// An excuse that is no longer needed fails too, so that the manual stays true.
		g.Expect(saysOK).To(Equal(o.unseenByTrace != ""), trace)
		g.Expect(isDown).To(Equal(o.unseenByStatus == ""), "%s: %s", c.kind, c.health)
		g.Expect(len(alerts) > 0).To(Equal(o.unseenByAlerts == ""), "%s: the alerts are %v", c.kind, alerts)
		if isDown {
			g.Expect(metrics).To(ContainElement(downGauge))
			g.Expect(alerts).To(ContainElement("TowtankPoolAddressDown"))
		}
	}
	switch o.name {
	case "no fault":
		g.Expect(alerts).To(BeEmpty())
		g.Expect(metrics).To(ContainElement(`towtank_agent_pool_free_addresses{node="n1",pool="pool"} 8`))
	case "lost router": // also if the addresses have moved, and only the redundancy is gone
		g.Expect(alerts).To(ContainElement("TowtankDependencyLost"))
	}
}

// agentSnapshot returns what "towtank-agent node --json" would print on the node.
func agentSnapshot(n *sim.Node) ([]byte, error) {
	if !n.Online() || !n.AgentRuns() || !n.SwitchUp() {
		return nil, errors.New("the agent does not answer")
	}
	loop := n.Loop().(*agent.Loop)
	taken := snapshot.Of(loop.Env().State, append(n.Switch().DumpAll(), n.Netns().Dump()...))
	taken.Networks = n.Netns().Networks()
	return json.Marshal(taken)
}

// scrape returns the series that Prometheus would have. It reads the real /metrics of each agent that runs.
func scrape(t *testing.T, w *sim.World) (series []string) {
	g := NewWithT(t)
	series = append(series, "towtank_controller_leading 1") // the simulated controller has no metrics
	gauge := regexp.MustCompile(`(?m)^(towtank_agent_\w+)\{?(.*?)\}? (\S+)$`)
	for _, n := range w.Nodes() {
		if !n.AgentRuns() {
			series = append(series, fmt.Sprintf(`up{job="towtank-agent",node=%q} 0`, n.Name()))
			continue
		}
		queue := shell.NewQueue()
		go queue.Run(t.Context())
		inspector := &shell.Inspector{
			Queue:   queue,
			Subject: n.Loop().(*agent.Loop),
			Cluster: shell.NewCluster(queue, nil, nil, nil, nil, logr.Discard()),
			Journal: shell.NewJournal(nil),
		}
		free, err := net.Listen("tcp", "127.0.0.1:0")
		g.Expect(err).NotTo(HaveOccurred())
		g.Expect(free.Close()).To(Succeed())
		stop, err := shell.ServeMetrics(free.Addr().String(), shell.AgentMetrics, inspector)
		g.Expect(err).NotTo(HaveOccurred())
		response, err := http.Get("http://" + free.Addr().String() + "/metrics")
		g.Expect(err).NotTo(HaveOccurred())
		text, err := io.ReadAll(response.Body)
		g.Expect(errors.Join(err, response.Body.Close(), stop())).To(Succeed())
		g.Expect(response.StatusCode).To(Equal(http.StatusOK), string(text))
		for _, m := range gauge.FindAllStringSubmatch(string(text), -1) {
			series = append(series, fmt.Sprintf("%s{node=%q,%s} %s", m[1], n.Name(), m[2], m[3]))
		}
	}
	return series
}

// firingAlerts returns the names of the chart's alerts that fire if the series keep their values for 20 minutes.
func firingAlerts(t *testing.T, series []string) (names []string) {
	g := NewWithT(t)
	rules, err := filepath.Abs("../../../deploy/chart/files/rules.yaml")
	g.Expect(err).NotTo(HaveOccurred())
	text := fmt.Sprintf("rule_files: [%q]\ntests:\n- interval: 1m\n  input_series:\n", rules)
	for _, line := range series {
		i := strings.LastIndexByte(line, ' ')
		text += fmt.Sprintf("  - {series: %q, values: %sx20}\n", line[:i], line[i+1:])
	}
	// This expects no alert, so promtool fails if there are any, and prints them.
	text += `  promql_expr_test: [{expr: 'group by (alertname) (ALERTS{alertstate="firing"})', eval_time: 20m}]`
	file := filepath.Join(t.TempDir(), "test.yaml")
	g.Expect(os.WriteFile(file, []byte(text), 0o600)).To(Succeed())
	out, err := exec.Command("promtool", "test", "rules", file).CombinedOutput()
	for _, m := range regexp.MustCompile(`alertname="(Towtank\w+)"`).FindAllSubmatch(out, -1) {
		names = append(names, string(m[1]))
	}
	g.Expect(err != nil).To(Equal(len(names) > 0), "promtool: %v\n%s", err, out)
	return names
}
