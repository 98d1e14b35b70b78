//go:build linux

package netns

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/scenarios/judge/outage"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/packet"
)

// behindHAProxy has one Pod, which each rollout moves to the other node.
//
//	client ──▶ proxy: HAProxy ──▶ node port of n1 or n2 ──▶ Pod
//	           proxy: the runner's own streams to both nodes, from which it predicts the losses
const behindHAProxy = `nodes n1 n2
external proxy
external client
apply web.yaml
settle
-- web.yaml --
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: main, image: main, lifecycle: {preStop: {sleep: {seconds: 1}}}}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  healthCheckNodePort: 32000
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080, nodePort: 30080}]
`

// haproxyTiming is the health check of one frontend of HAProxy.
type haproxyTiming struct {
	port       uint16
	interval   time.Duration
	fall, rise int
}

var haproxyTimings = []haproxyTiming{{9001, time.Second, 4, 1}, {9002, 400 * time.Millisecond, 7, 3}}

// Like a cloud's balancer, this HAProxy does not try another node when a connection fails.
const (
	haproxyDefaults = `defaults
  mode tcp
  retries 0
  timeout connect 500ms
  timeout client 5s
  timeout server 5s
`
	haproxyFrontend = `listen web%d
  bind :%[1]d
  option httpchk GET /healthz
  default-server check port 32000 inter %dms fall %d rise %d
  server n1 %s:30080
  server n2 %s:30080
`
)

// startHAProxy starts HAProxy on the host proxy, and waits until it has removed the node without a Pod.
func startHAProxy(t *testing.T, c *cluster) {
	config := haproxyDefaults
	for _, timing := range haproxyTimings {
		config += fmt.Sprintf(haproxyFrontend, timing.port, timing.interval.Milliseconds(), timing.fall, timing.rise,
			c.Nodes()[0].Addr(false), c.Nodes()[1].Addr(false))
	}
	g := NewWithT(t)
	path := filepath.Join(t.TempDir(), "haproxy.cfg")
	g.Expect(os.WriteFile(path, []byte(config), 0o600)).To(Succeed())
	haproxy, err := c.external("proxy").space.Start(nil, nil, io.Discard, "haproxy", "-db", "-f", path)
	g.Expect(err).NotTo(HaveOccurred())
	t.Cleanup(haproxy.Kill)
	for _, timing := range haproxyTimings {
		g.Eventually(haproxy.Log.String, 20*time.Second).Should(MatchRegexp(`web%d/n. is DOWN`, timing.port))
	}
}

// TestHAProxyLosesOnlyWhatIsPredicted rolls a Deployment out behind a real load balancer with two timings. In a quick
// rollout, HAProxy must lose connections, and only within the gaps of a stream with the same timing. In a slow rollout,
// neither may lose any.
func TestHAProxyLosesOnlyWhatIsPredicted(t *testing.T) {
	requireNodes(t)
	g := NewWithT(t)
	if _, err := exec.LookPath("haproxy"); err != nil {
		skipUnlessInCI(t, err)
	}
	programs, err := ourPrograms()
	g.Expect(err).NotTo(HaveOccurred())
	var live *runner.Live
	var last runner.Step
	opts := runner.Options{Live: func(l *runner.Live) { live = l }}
	c := observedNodesWith(t, programs, opts, behindHAProxy, func(s runner.Step) { last = s })
	startHAProxy(t, c)
	do := func(format string, args ...any) {
		g.Expect(live.Do(lang.Line{Step: lang.MustStep(fmt.Sprintf(format, args...))})).To(Succeed())
		g.Expect(last.Outcome).NotTo(Equal(runner.Fail), last.Detail)
	}

	const every = 50 * time.Millisecond
	// tolerance covers the interval of the streams, and the delays of a busy machine.
	const tolerance = 300 * time.Millisecond
	// Each rollout stops the Pod that the rollout before it has configured.
	for _, rollout := range []struct{ preStop, nextPreStop int }{{1, 6}, {6, 1}} {
		var streams []runner.Stream
		var starts []time.Duration
		for _, timing := range haproxyTimings {
			do("stream s%d proxy -> lb/default/web every=%s balancer=custom,interval=%s,unhealthy=%d,healthy=%d",
				timing.port, every, timing.interval, timing.fall, timing.rise)
			flow := runner.Flow{
				From: runner.Machine{Name: "client"}, To: c.external("proxy").addr(false), Port: timing.port,
				Proto: packet.ProtoTCP,
			}
			starts = append(starts, c.Now())
			streams = append(streams, c.Stream("real", flow, every, false))
		}
		do(`patch deployment web {"spec":{"template":{"spec":{"containers":[{"name":"main","image":"main",`+
			`"lifecycle":{"preStop":{"sleep":{"seconds":%d}}}}]}}}}`, rollout.nextPreStop)
		do("settle")
		do("advance %ds", max(5-rollout.preStop, 1))

		for i, timing := range haproxyTimings {
			results := streams[i].Stop()
			do("stream-stop s%d", timing.port)
			gaps := last.Gaps
			var losses []time.Duration
			for _, res := range results {
				if res.Verdict != sim.OK {
					losses = append(losses, starts[i]+res.At)
				}
			}
			t.Logf("preStop %ds, %+v: HAProxy lost %d of %d connections", rollout.preStop, timing, len(losses), len(results))
			for _, gap := range gaps {
				t.Logf("  predicted from %s to %s: %s", gap.From, gap.To, gap.Why)
			}
			g.Expect(len(losses)).To(BeNumerically("<", len(results)))
			if rollout.preStop > 1 {
				g.Expect(losses).To(BeEmpty())
				g.Expect(gaps).To(BeEmpty())
				continue
			}
			g.Expect(losses).NotTo(BeEmpty())
			t.Logf("  lost from %s to %s", losses[0], losses[len(losses)-1])
			for _, at := range losses {
				covers := func(gap outage.Gap) bool { return gap.From-tolerance <= at && at <= gap.To+tolerance }
				g.Expect(slices.ContainsFunc(gaps, covers)).To(BeTrue(), "the loss at %s was not predicted", at)
			}
			// A prediction that is far too long would cover the losses too. The phase explains one interval.
			predictedEnd := gaps[len(gaps)-1].To
			g.Expect(predictedEnd - losses[len(losses)-1]).To(BeNumerically("<", timing.interval+2*tolerance))
		}
	}
}
