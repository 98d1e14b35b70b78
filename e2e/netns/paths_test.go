//go:build linux

package netns

import (
	"fmt"
	"net/netip"
	"os"
	"runtime/debug"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"towtank/e2e/machine/space"
	"towtank/sim/kube"
)

// loadPath is one traffic path through a testbed.
type loadPath struct {
	name string
	// client is the name of a Pod, or ext.
	client string
	// load lacks the client's namespace. Its seenAs applies only to Towtank.
	load load
	// prepare, if set, adds what only this path needs.
	prepare func(tb testing.TB, all []*testbed)
	// learns is set if the switch may learn flows. Such a path is also compared with Towtank's plain NodePort.
	learns bool
}

// loadPaths returns the paths. EgressRemote is last, because its routing rule slows a baseline for good: Linux keeps
// looking at rules even after the last one is deleted.
func loadPaths() []loadPath {
	fresh := newAddresses()
	ext := always("172.18.0.101:9000")
	localEgress := func(tb testing.TB, all []*testbed) {
		applyManifest(tb, all[0].cluster, fmt.Sprintf(testbedEgress, "egress-local", 1))
	}
	remoteEgress := func(tb testing.TB, all []*testbed) {
		applyManifest(tb, all[0].cluster, fmt.Sprintf(testbedEgress, "egress-remote", 2))
		for _, t := range all[1:] {
			script(tb, t.nodes[0], routeToEgressNode)
		}
	}
	policy := func(tb testing.TB, all []*testbed) {
		applyManifest(tb, all[0].cluster, largeNetworkPolicy)
		tb.Cleanup(func() {
			change(tb, all[0].cluster, func(k *kube.Cluster) error {
				return k.Delete(kube.KindNetworkPolicy, "default", "restricted")
			})
			doSteps(tb, all[0].cluster, "settle")
		})
	}
	dsr := func(tb testing.TB, all []*testbed) { all[0].useDSR(tb) }
	return []loadPath{
		{name: "PodToPod", client: "client", load: load{to: always("10.10.2.21:9000")}},
		{name: "ClusterIPLocal", client: "client", load: load{to: clusterIPs(groupLocal, 80)}},
		{name: "ClusterIPRemote", client: "client", load: load{to: clusterIPs(groupRemote, 80)}},
		{name: "DNS", client: "client", load: load{to: clusterIPs(groupDNS, 53), udp: true}},
		{name: "Outside", client: "client", load: load{to: ext, seenAs: netip.MustParsePrefix("172.18.0.11/32")}},
		{name: "NodePort", client: "ext", load: load{to: always(plainNodePort), source: fresh}},
		{name: "Policy", client: "restricted", prepare: policy,
			load: load{to: func() netip.AddrPort { return netip.AddrPortFrom(fresh(), loadPort) }}},
		{name: "Affinity", client: "ext", learns: true, load: load{to: always(affinityNodePort), source: fresh}},
		{name: "DSR", client: "ext", prepare: dsr,
			load: load{to: always(externalIP + ":80"), source: fresh, seenAs: outside}},
		{name: "EgressLocal", client: "egress-local", prepare: localEgress,
			load: load{to: ext, seenAs: netip.MustParsePrefix("172.18.0.51/32")}},
		{name: "EgressRemote", client: "egress-remote", prepare: remoteEgress,
			load: load{to: ext, seenAs: netip.MustParsePrefix("172.18.0.52/32")}},
	}
}

// useDSR turns direct server return on until the end of a test.
func (t *testbed) useDSR(tb testing.TB) {
	restartWith := func(mode string) {
		t.cluster.opts.LoadBalancerMode = mode
		t.cluster.reference = referenceOptions(t.cluster.opts)
		doSteps(tb, t.cluster, "agent n1 restart", "agent n2 restart", "settle")
	}
	before := t.cluster.opts.LoadBalancerMode
	restartWith("dsr")
	tb.Cleanup(func() { restartWith(before) })
}

func (p loadPath) on(t *testbed) load {
	l := p.load
	l.from = t.hosts[p.client]
	if t.cluster == nil {
		l.seenAs = netip.Prefix{}
	}
	return l
}

// sample is one measurement of a load.
type sample struct {
	connectionsPerSecond float64
	// packetsPerSecond is the rate of the client's packets during a bulk transfer. The rate of bytes would also depend
	// on how TCP happens to cut them into packets.
	packetsPerSecond float64
	// upcalls and entries (of conntrack) are per connection, on all nodes together.
	upcalls, entries float64
}

// Sizes of a measurement.
const (
	warmingConnections  = 200
	measuredConnections = 1000
	bulkConnections     = 4
	bulkChunks          = 128
)

// measure measures a load. It warms the caches before each figure. UDP has no bulk transfer.
func (t *testbed) measure(tb testing.TB, l load) (s sample) {
	tb.Helper()
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // the heap is mostly the API server's
	timed := func(connections, chunks int) float64 {
		tb.Helper()
		began := time.Now()
		if err := l.run(connections, chunks); err != nil {
			tb.Fatalf("%s: %v", t.name, err)
		}
		return time.Since(began).Seconds()
	}
	if !l.udp { // first, because the switch goes on revalidating after many learned flows
		timed(parallelConnections, 1)
		packets := packetsOf(tb, l.from)
		seconds := timed(bulkConnections, bulkChunks)
		s.packetsPerSecond = float64(packetsOf(tb, l.from)-packets) / seconds
	}
	timed(warmingConnections, 0)
	entries := t.entries(tb)
	upcalls := t.upcalls(tb)
	s.connectionsPerSecond = measuredConnections / timed(measuredConnections, 0)
	s.upcalls = float64(t.upcalls(tb)-upcalls) / measuredConnections
	s.entries = float64(t.entries(tb)-entries) / measuredConnections
	t.flushCaches(tb)
	return s
}

// packetsOf returns how many packets a host has sent and received.
func packetsOf(tb testing.TB, host *space.Space) uint64 {
	var link netlink.Link
	err := host.Do(func() (err error) {
		link, err = netlink.LinkByName("eth0")
		return err
	})
	if err != nil {
		tb.Fatal(err)
	}
	counters := link.Attrs().Statistics
	return counters.TxPackets + counters.RxPackets
}

// profile prints where the processor's time goes during a load.
func (t *testbed) profile(tb testing.TB, l load) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	defer t.flushCaches(tb)
	run := func(connections int) {
		if err := l.run(connections, 0); err != nil {
			tb.Fatalf("%s: %v", t.name, err)
		}
	}
	run(warmingConnections)
	profile(tb, tb.Name()+" in "+t.name, func() { run(measuredConnections) })
}

// flushCaches flushes conntrack and the datapath's flow caches, so that a measurement does not slow the next one.
func (t *testbed) flushCaches(tb testing.TB) {
	time.Sleep(100 * time.Millisecond) // the last connections close
	for _, node := range t.nodes {
		script(tb, node, "conntrack -F")
	}
	if t.cluster == nil {
		return
	}
	purge := func(m *machine) error {
		_, err := m.ovs.Call("revalidator/purge")
		return err
	}
	if err := t.cluster.onSwitches(purge); err != nil {
		tb.Fatal(err)
	}
}

func medianOf(samples []sample, figure func(sample) float64) float64 {
	var values []float64
	for _, s := range samples {
		values = append(values, figure(s))
	}
	slices.Sort(values)
	return values[len(values)/2]
}

// BenchmarkPaths measures each path in Towtank and in the baselines, in turn, and reports medians. A ratio above 1
// means that Towtank is faster. If TOWTANK_KUBE_PROXY names that program, it gives three more baselines, and the
// cluster has 1,000 Services. With TOWTANK_PROFILE, it prints profiles too. make bench-paths runs it in a guest.
func BenchmarkPaths(b *testing.B) {
	ours := newTestbed(b)
	all := []*testbed{ours, newFloor(b, ours.cluster)}
	if program := os.Getenv("TOWTANK_KUBE_PROXY"); program != "" {
		addServices(b, ours.cluster, 1000)
		for _, mode := range []string{"iptables", "nftables"} {
			all = append(all, newKubeProxy(b, ours.cluster, program, mode, mode))
		}
		all = append(all, newKubeProxy(b, ours.cluster, program, "notrack", "nftables").withUntrackedTunnel(b))
	}
	for _, p := range loadPaths() {
		b.Run(p.name, func(b *testing.B) { benchmarkPath(b, p, all) })
	}
}

func benchmarkPath(b *testing.B, p loadPath, all []*testbed) {
	if p.prepare != nil {
		p.prepare(b, all)
	}
	ours := all[0]
	samples := map[string][]sample{}
	for b.Loop() {
		if p.learns {
			plain := load{from: ours.hosts["ext"], to: always(plainNodePort), source: p.load.source}
			samples["nat"] = append(samples["nat"], ours.measure(b, plain))
		}
		for _, t := range all {
			samples[t.name] = append(samples[t.name], t.measure(b, p.on(t)))
		}
	}
	if os.Getenv("TOWTANK_PROFILE") != "" {
		for _, t := range all {
			t.profile(b, p.on(t))
		}
	}
	rate := func(s sample) float64 { return s.connectionsPerSecond }
	packets := func(s sample) float64 { return s.packetsPerSecond }
	own := samples[ours.name]
	delete(samples, ours.name)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(medianOf(own, rate), "connections/s")
	b.ReportMetric(medianOf(own, func(s sample) float64 { return s.upcalls }), "upcalls")
	b.ReportMetric(medianOf(own, func(s sample) float64 { return s.entries }), "entries")
	for name, theirs := range samples {
		b.ReportMetric(medianOf(own, rate)/medianOf(theirs, rate), "rate/"+name)
		if !p.load.udp {
			b.ReportMetric(medianOf(own, packets)/medianOf(theirs, packets), "packets/"+name)
		}
	}
	if p.learns {
		b.ReportMetric(100*ours.switchShare(b, p.on(ours)), "%-switch-at-100/s")
		ours.configureSwitches(b, "set Open_vSwitch . other_config:max-idle=1000")
		b.ReportMetric(100*ours.switchShare(b, p.on(ours)), "%-switch-with-max-idle")
		ours.configureSwitches(b, "remove Open_vSwitch . other_config max-idle")
	}
}

// configureSwitches runs ovs-vsctl with the given arguments on all nodes.
func (t *testbed) configureSwitches(tb testing.TB, arguments string) {
	for _, m := range t.cluster.nodes() {
		if _, err := m.exec("ovs-vsctl " + arguments); err != nil {
			tb.Fatal(err)
		}
	}
}

// switchShare returns the share of a processor that ovs-vswitchd uses on all nodes, at 100 connections a second. Its
// work grows with the flow cache, so the measurement begins when the cache is full: flows expire after ten seconds.
func (t *testbed) switchShare(tb testing.TB, l load) float64 {
	defer t.flushCaches(tb)
	connectFor := func(d time.Duration) {
		const interval = 10 * time.Millisecond
		if err := l.paced(int(d/interval), interval); err != nil {
			tb.Fatal(err)
		}
	}
	connectFor(12 * time.Second)
	began := time.Now()
	used := t.switchTime(tb)
	connectFor(5 * time.Second)
	return float64(t.switchTime(tb)-used) / float64(time.Since(began))
}
