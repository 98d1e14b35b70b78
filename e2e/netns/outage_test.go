//go:build linux

package netns

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"towtank/agent/shell"
	"towtank/internal/peer"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// requestEvery is the interval of a requestStream, and therefore the resolution of the measured outages.
const requestEvery = 5 * time.Millisecond

// requestStream sends requests at a fixed interval, each on a new connection.
type requestStream struct {
	quit     chan struct{}
	all      sync.WaitGroup
	mu       sync.Mutex
	answered []time.Time // send times of the requests that got a reply
	wrong    error       // an error or an unacceptable reply
}

// startRequestStream starts sending requests on flow f. right reports whether a reply is acceptable.
func startRequestStream(from *source, f peer.Flow, right func(peer.Result) bool) *requestStream {
	s := &requestStream{quit: make(chan struct{})}
	s.all.Go(func() {
		t := time.NewTicker(requestEvery)
		defer t.Stop()
		for {
			select {
			case <-s.quit:
				return
			case <-t.C:
				s.all.Go(func() { s.send(from, f, right) })
			}
		}
	})
	return s
}

func (s *requestStream) send(from *source, f peer.Flow, right func(peer.Result) bool) {
	asked := time.Now()
	r, err := from.space.Peer.Dial(f)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case err != nil:
		s.wrong = err
	case r.Verdict == peer.OK && !right(r):
		s.wrong = fmt.Errorf("to %s: wrong answer %+v", f.To, r)
	case r.Verdict == peer.OK:
		s.answered = append(s.answered, asked)
	}
}

// stop stops the stream, and returns the longest gap between two requests that got a reply.
func (s *requestStream) stop(b *testing.B) (silence time.Duration) {
	b.Helper()
	close(s.quit)
	s.all.Wait()
	if s.wrong != nil {
		b.Fatal(s.wrong)
	}
	slices.SortFunc(s.answered, time.Time.Compare)
	for i := range len(s.answered) - 1 {
		silence = max(silence, s.answered[i+1].Sub(s.answered[i]))
	}
	if len(s.answered) == 0 {
		b.Fatal("no question was answered")
	}
	return silence
}

// BenchmarkSwitchRestart kills and restarts ovs-vswitchd while a Pod keeps sending requests to another Pod, a Service
// and an external host. It measures the outage. The baseline is the same restart without an agent, where ovs-ofctl
// restores the flows, groups and meters. A partly restored switch must not forward wrongly: every reply must come from
// the right backend, and the external host must see the Egress IP.
func BenchmarkSwitchRestart(b *testing.B) {
	c := nodesOf(b, `nodes n1 n2 n3
label node/n2 egress=yes
external ext
pod default/a node=n1 app=web
pod default/c node=n1
pod default/b node=n2 app=b
apply s.yaml
apply e.yaml
settle
probe default/a -> default/c expect ok
probe default/a -> svc/default/web:tcp expect ok
probe default/a -> ext expect ok source=172.18.0.50
`+service+egress)
	a := podOf(b, c, "default/a")
	m := c.machine("n1")
	streams := []struct {
		name  string
		to    peer.Flow
		right func(peer.Result) bool
	}{
		{"pod", peer.Flow{To: podOf(b, c, "default/c").addr(false), Port: defaultPort},
			func(r peer.Result) bool { return r.Name == "default/c" }},
		{"service", peer.Flow{To: netip.MustParseAddr("10.96.0.99"), Port: 80},
			func(r peer.Result) bool { return r.Name == "default/b" }},
		{"egress", peer.Flow{To: c.external("ext").addr(false), Port: defaultPort},
			func(r peer.Result) bool { return r.Source == netip.MustParseAddr("172.18.0.50") }},
	}
	// restart restarts ovs-vswitchd, calls putBack to restore its flows, and returns the outage of each stream.
	restart := func(putBack func()) []time.Duration {
		var all []*requestStream
		for _, s := range streams {
			s.to.Proto = "udp"
			s.to.Token = "r"
			all = append(all, startRequestStream(a, s.to, s.right))
		}
		time.Sleep(warmUp) // sleep, to get replies from before the restart
		if err := errors.Join(m.ovs.Kill(), m.space.Do(m.ovs.StartAgain)); err != nil {
			b.Fatal(err)
		}
		putBack()
		time.Sleep(warmUp) // sleep, to get replies from after the restart
		var silent []time.Duration
		for _, s := range all {
			silent = append(silent, s.stop(b))
		}
		return silent
	}
	with := make([][]time.Duration, len(streams))
	bare := make([][]time.Duration, len(streams))
	for b.Loop() {
		for i, d := range restart(prepareAwaitFlows(b, m)) {
			with[i] = append(with[i], d)
		}
		m.killAgent()
		for i, d := range restart(saveFlows(b, m)) {
			bare[i] = append(bare[i], d)
		}
		if err := errors.Join(m.startAgent(), c.settle(time.Minute)); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(0, "ns/op")
	for i, s := range streams {
		slices.Sort(with[i])
		slices.Sort(bare[i])
		b.ReportMetric(percentile(with[i], 50).Seconds()*1000, s.name+"-ms")
		b.ReportMetric(percentile(bare[i], 50).Seconds()*1000, s.name+"-bare-ms")
		b.ReportMetric(float64(percentile(with[i], 50))/float64(percentile(bare[i], 50)), s.name+"/bare")
	}
}

// warmUp is how long a stream runs before and after the measured event.
const warmUp = 200 * time.Millisecond

// prepareAwaitFlows returns a function that waits until the agent reports that all flows are restored, both in its
// status and with a new FlowsRestored Event.
func prepareAwaitFlows(b *testing.B, m *machine) (await func()) {
	restoredEvents := func() (n int) {
		m.c.api.Do(func(k *kube.Cluster) {
			for _, e := range k.Events(kube.KindNode, "", m.name) {
				if e.Reason == "FlowsRestored" {
					n += e.Count
				}
			}
		})
		return n
	}
	before := restoredEvents()
	return func() {
		b.Helper()
		for end := time.Now().Add(startTimeout); time.Now().Before(end); time.Sleep(pollEvery) {
			var r shell.Report
			if err := m.getJSON("/status", &r); err == nil && r.Connected && !r.Restoring && restoredEvents() > before {
				return
			}
		}
		b.Fatalf("the agent does not say that the flows are back:\n%s", m.agent.Log)
	}
}

// saveFlows dumps the meters, groups and flows of a node as ovs-save does, and returns a function that restores them.
func saveFlows(b *testing.B, m *machine) (put func()) {
	b.Helper()
	dir := b.TempDir()
	var script strings.Builder
	for _, what := range []string{"meters", "groups", "flows"} {
		text, err := m.exec("ovs-ofctl -O OpenFlow15 --no-names --no-stats dump-" + what + " " + bridge)
		if err != nil {
			b.Fatal(err)
		}
		_, text, _ = strings.Cut(text, "\n") // the first line names the reply
		file := filepath.Join(dir, what)
		if what == "meters" {
			// Each meter has several lines, and an empty line separates it from the next.
			for meter := range strings.SplitSeq(strings.TrimSpace(text), "\n\n") {
				fmt.Fprintf(&script, "ovs-ofctl -O OpenFlow15 add-meter %s '%s'\n", bridge,
					strings.ReplaceAll(meter, "\n", ""))
			}
			continue
		}
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			b.Fatal(err)
		}
		fmt.Fprintf(&script, "ovs-ofctl -O OpenFlow15 --bundle add-%s %s %s\n", what, bridge, file)
	}
	return func() {
		if _, err := m.exec("set -e\n" + script.String()); err != nil {
			b.Fatal(err)
		}
	}
}

// failoverTimeout limits the wait for a failover.
const failoverTimeout = 20 * time.Second

// BenchmarkEgressDeath fails the node that holds an Egress IP, alternately by cutting its link and by killing its
// processes. It measures the time until a Pod's new connection to an external host succeeds. The lower bound is the
// time that the next holder needs to detect the failure. It then repeats this while removing the pool's label from the
// node, so that no failure detection is needed. Run it with -benchtime 30x.
func BenchmarkEgressDeath(b *testing.B) {
	c := nodesOf(b, `option memberRejoin=1s
nodes n1 n2 n3
label node/n2 egress=yes
label node/n3 egress=yes
external ext
pod default/a node=n1 app=web
apply e.yaml
settle
probe default/a -> ext expect ok source=172.18.0.50
`+egress)
	a := podOf(b, c, "default/a")
	to := peer.Flow{Proto: "tcp", To: c.external("ext").addr(false), Port: defaultPort, Token: "d"}
	label := func(node, value string) {
		if err := c.do(func(k *kube.Cluster) error {
			return k.ChangeLabels(kube.KindNode, "", node, map[string]string{"egress": value}, nil)
		}); err != nil {
			b.Fatal(err)
		}
	}
	var outages, detected, unlabelled []time.Duration
	for i := 0; b.Loop(); i++ {
		for _, unlabel := range []bool{false, true} {
			node := awaitHolder(b, c, netip.MustParseAddr("172.18.0.50"))
			live := failNode(b, c, node, i%2 == 1)
			missed := make(chan time.Duration, 1)
			if unlabel {
				label(node, "no")
			} else {
				go func() {
					missed <- timeUntilDeclaredDead(c.machine(map[string]string{"n2": "n3", "n3": "n2"}[node]), node)
				}()
			}
			d := timeUntilReply(b, failoverTimeout, to, a)
			if unlabel {
				unlabelled = append(unlabelled, d)
			} else {
				outages, detected = append(outages, d), append(detected, <-missed)
				b.Logf("death %d of %s: %s", i, node, d.Round(time.Millisecond))
			}
			live()
			label(node, "yes")
			if err := c.settle(time.Minute); err != nil {
				b.Fatal(err)
			}
		}
	}
	slices.Sort(outages)
	slices.Sort(detected)
	slices.Sort(unlabelled)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(percentile(outages, 50).Seconds()*1000, "ms-median")
	b.ReportMetric(percentile(outages, 100).Seconds()*1000, "ms-worst")
	b.ReportMetric(percentile(unlabelled, 50).Seconds()*1000, "told-ms-median")
	b.ReportMetric(percentile(unlabelled, 100).Seconds()*1000, "told-ms-worst")
	b.ReportMetric(percentile(detected, 50).Seconds()*1000, "detected-ms-median")
}

// timeUntilDeclaredDead returns how long it takes until the agent of m no longer lists node as alive.
func timeUntilDeclaredDead(m *machine, node string) time.Duration {
	began := time.Now()
	// Sleep and poll, because the agent sends no notification.
	for ; time.Since(began) < failoverTimeout; time.Sleep(2 * requestEvery) {
		var r shell.Report
		if m.getJSON("/status", &r) == nil && !slices.Contains(r.Alive, node) {
			break
		}
	}
	return time.Since(began)
}

// awaitHolder waits until exactly one node has ip, and returns that node. During a move, no node may have it.
func awaitHolder(b testing.TB, c *cluster, ip netip.Addr) string {
	b.Helper()
	for end := time.Now().Add(failoverTimeout); time.Now().Before(end); time.Sleep(pollEvery) {
		if h := c.Holders(ip); len(h) == 1 {
			return h[0]
		}
	}
	b.Fatalf("%s is not on one node after %s", ip, failoverTimeout)
	return ""
}

// failNode cuts a node's link, or kills its agent and switch if byProcesses is set. live undoes the failure.
func failNode(b *testing.B, c *cluster, node string, byProcesses bool) (live func()) {
	b.Helper()
	must := func(err error) {
		if err != nil {
			b.Fatal(err)
		}
	}
	if !byProcesses {
		must(c.fabric.SetUp(node, false))
		return func() { must(c.fabric.SetUp(node, true)) }
	}
	m := c.machine(node)
	m.agent.Signal(syscall.SIGKILL)
	must(m.ovs.Kill())
	return func() {
		must(c.switchOp(lang.OVS{Node: lang.NodeRef{Name: node}, Op: "start"}))
		must(m.startAgent())
	}
}
