//go:build linux

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// days lists the failure tests, each of which is called a day, in the order of the results page. A test's name is also
// the name of the directory with its results.
var days = []struct{ name, description string }{
	{"quiet", "Nothing happens for 30 s"},
	{"agents", "Agents, or kube-proxy, restart node by node"},
	{"update", "Agents and controller are downgraded by one commit, and upgraded again"},
	{"clock", "Clocks of agents and controller jump back an hour every 20 s"},
	{"api", "The API server is down; a Pod dies meanwhile"},
	{"switch", "ovs-vswitchd crashes on both nodes"},
	{"ovs_pod", "The Open vSwitch Pod is deleted node by node"},
	{"reboot", "The other node is rebooted"},
	{"disk", "The other node's disk is full while Pods are created"},
	{"crowd", "180 Pods are created at once, and deleted"},
	{"certificates", "The API server restarts with a new certificate and token key"},
	{"churn", "1,000 Pods are created and deleted, 20 at a time"},
}

// streams lists the paths on which test traffic is sent during the failure tests. A stream's name is also the name of
// the file with its results.
var streams = []struct{ name, description string }{
	{"pod", "Pod → Pod"},
	{"service", "Pod → Service"},
	{"nodeport", "outside → node port"},
	{"egress", "Pod → outside, Egress IP"},
}

// kinds lists the two kinds of test request, UDP packets and new TCP connections, with their rates per destination.
var kinds = []struct {
	name      string
	perSecond int
}{
	{"packets", int(time.Second / packetInterval)},
	{"connections", int(time.Second / connectionInterval)},
}

// networkResults holds the results of all failure tests for one network implementation: kube-proxy or Towtank.
type networkResults struct {
	lost     map[string]loss // by "DAY STREAM KIND"
	measured map[string]measure
	order    []string // the keys of measured, "DAY MEASURE", in the order read
}

// measure is a recovery time or an amount of a resource. Lower is better.
type measure struct {
	value float64
	unit  string
}

// networkDirs names the result directories of the two network implementations that are compared: first kube-proxy (the
// reference), and then Towtank.
var networkDirs = [2]string{"reference", "towtank"}

// networkTitles holds the names under which the results page shows the two compared network implementations, in the
// order of networkDirs.
var networkTitles = [2]string{"kube-proxy", "Towtank"}

// readResults loads the test results of kube-proxy and of Towtank, in that order. Below the given directory, each
// failure test has a subdirectory NETWORK/DAY. It holds one file of loss statistics per traffic stream, written by
// "baddays ask". It also holds the file "measured", in which each line has the value, unit and name of a measurement.
func readResults(directory string) (both [2]networkResults, err error) {
	for i, name := range networkDirs {
		n := &both[i]
		n.lost = map[string]loss{}
		n.measured = map[string]measure{}
		for _, day := range days {
			for _, s := range streams {
				text, err := readLines(filepath.Join(directory, name, day.name, s.name))
				if err != nil {
					return both, err
				}
				for _, line := range text {
					var kind string
					var l loss
					var ms int
					if _, err := fmt.Sscanf(line, "%s %d %d %d", &kind, &l.sent, &l.lost, &ms); err != nil {
						return both, fmt.Errorf("%s, %s of %s: %q: %w", name, s.name, day.name, line, err)
					}
					l.longestGap = time.Duration(ms) * time.Millisecond
					n.lost[day.name+" "+s.name+" "+kind] = l
				}
			}
			text, err := readLines(filepath.Join(directory, name, day.name, "measured"))
			if err != nil {
				return both, err
			}
			for _, line := range text {
				var m measure
				if _, err := fmt.Sscanf(line, "%g %s", &m.value, &m.unit); err != nil {
					return both, fmt.Errorf("%s, measured at %s: %q: %w", name, day.name, line, err)
				}
				what := day.name + " " + strings.SplitN(line, " ", 3)[2]
				n.measured[what] = m
				n.order = append(n.order, what)
			}
		}
	}
	return both, nil
}

// readLines returns the lines of file. A missing file is not an error: it means that the test was not run.
func readLines(file string) ([]string, error) {
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) || len(data) == 0 {
		return nil, nil
	}
	return strings.Split(strings.TrimSpace(string(data)), "\n"), err
}

// These margins keep measurement noise from failing the comparison with kube-proxy.
const (
	marginDivisor        = 4 // Towtank may exceed kube-proxy's result by a quarter,
	trafficMarginDivisor = 5 // and may lose another fifth of a second of traffic
	maxUncomparedLoss    = 2 // seconds of traffic that a stream may lose if kube-proxy has no result for it
)

// marginByUnit maps a unit of measurement to an absolute tolerance. Towtank's result may exceed kube-proxy's by this
// amount, in addition to the relative margin (see marginDivisor).
var marginByUnit = map[string]float64{"s": 5, "MiB": 24, "files": 10}

// inBenchmarks identifies the one measurement that is compared with kube-proxy but not shown on the results page: the
// time that 180 Pods take to start. docs/reference/benchmarks.md already has that time, from three rounds instead of
// one.
var inBenchmarks = limit{"crowd", "until all are ready"}

// previousRows extracts the Markdown rows of one failure test (day) from oldPage, the text of the previous results
// page. It returns the rows of the loss table, and the rows of the table of recovery times and resources.
func previousRows(oldPage, day string) (streams, measured string) {
	rows := func(text string) (found string) {
		for line := range strings.Lines(text) {
			if strings.HasPrefix(line, "| "+day+" |") {
				found += line
			}
		}
		return found
	}
	lost, more, _ := strings.Cut(oldPage, measuresHeader)
	return rows(lost), rows(more)
}

// worstStream returns the name of the traffic stream that lost the most requests in the given failure test (day), or ""
// if no stream ran. In a tie, it picks the stream with the longest time without a reply.
func (n *networkResults) worstStream(day string) (worst string) {
	worstLoss := loss{lost: -1}
	for _, s := range streams {
		sum := loss{}
		ran := false
		for _, k := range kinds {
			l, found := n.lost[day+" "+s.name+" "+k.name]
			sum.lost += l.lost
			sum.longestGap = max(sum.longestGap, l.longestGap)
			ran = ran || found
		}
		if ran && cmp.Or(cmp.Compare(sum.lost, worstLoss.lost), cmp.Compare(sum.longestGap, worstLoss.longestGap)) > 0 {
			worst = s.name
			worstLoss = sum
		}
	}
	return worst
}

// row returns one Markdown row of the loss table, for the given failure test (day) and traffic stream. It returns "" if
// that stream was not run. title is the text of the network column: kube-proxy or Towtank.
func (n *networkResults) row(day, stream, title string) string {
	cells := []string{day, stream, title}
	gap := time.Duration(-1)
	for _, k := range kinds {
		l, ran := n.lost[day+" "+stream+" "+k.name]
		if !ran {
			cells = append(cells, "–", "–")
			continue
		}
		cells = append(cells, fmt.Sprint(l.sent), fmt.Sprint(l.lost))
		gap = max(gap, l.longestGap)
	}
	if gap < 0 {
		return ""
	}
	return fmt.Sprintf("| %s | %.2f |\n", strings.Join(cells, " | "), gap.Seconds())
}

// renderPage returns the Markdown text of the results page, and the comparisons with kube-proxy that Towtank failed.
// The given results are those of kube-proxy and of Towtank, in that order. oldPage is the text of the previous results
// page. A failure test without new results keeps its rows from oldPage.
func renderPage(results [2]networkResults, oldPage string) (text string, worse []failure) {
	var b strings.Builder
	b.WriteString(head)
	for _, day := range days {
		fmt.Fprintf(&b, "- `%s`: %s\n", day.name, day.description)
	}
	b.WriteString(lossHeader)
	reference := results[0]
	towtank := results[1]
	for _, day := range days {
		began := b.Len()
		for i := range results {
			b.WriteString(results[i].row(day.name, results[i].worstStream(day.name), networkTitles[i]))
		}
		for _, s := range streams {
			for _, k := range kinds {
				key := day.name + " " + s.name + " " + k.name
				_, compared := reference.lost[key]
				now, ran := towtank.lost[key]
				most := reference.maxLost(day.name, k.name)
				allowed := most + most/marginDivisor + k.perSecond/trafficMarginDivisor
				baseline := fmt.Sprint(most)
				if !compared {
					allowed = maxUncomparedLoss * k.perSecond
					baseline = fmt.Sprintf("at most %d", allowed)
				}
				if ran && now.lost > allowed {
					seconds := float64(now.lost) / float64(k.perSecond)
					text := fmt.Sprintf("%s, %s: %d %s lost, %s",
						day.description, s.description, now.lost, k.name, baseline)
					worse = append(worse, failure{limit{day.name, lossLimit}, seconds, text})
				}
			}
		}
		if b.Len() == began {
			rows, _ := previousRows(oldPage, day.name)
			b.WriteString(rows)
		}
	}
	b.WriteString(measuresHeader)
	for _, day := range days {
		began := b.Len()
		for _, key := range union(reference.order, towtank.order) {
			what, of := strings.CutPrefix(key, day.name+" ")
			if !of {
				continue
			}
			was, compared := reference.measured[key]
			now, ran := towtank.measured[key]
			referenceText := formatMeasure(was, compared)
			towtankText := formatMeasure(now, ran)
			if (limit{day.name, what}) != inBenchmarks {
				fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", day.name, what, referenceText, towtankText)
			}
			base := max(was.value, 0)
			allowed := base + base/marginDivisor + marginByUnit[now.unit]
			// Resource use must not grow, even if kube-proxy was not measured. Times need a reference.
			hasLimit := compared || now.unit != "s"
			if ran && hasLimit && now.value > allowed {
				text := fmt.Sprintf("%s, %s: %s, %s", day.description, what, towtankText, referenceText)
				worse = append(worse, failure{limit{day.name, what}, now.value, text})
			}
		}
		if b.Len() == began {
			_, rows := previousRows(oldPage, day.name)
			b.WriteString(rows)
		}
	}
	return b.String(), worse
}

// maxLost returns the highest number of requests that any traffic stream lost in the given failure test (day). kind is
// "packets" or "connections". Towtank is compared with this maximum instead of stream by stream, because chance decides
// which stream's flow leads to a Pod that dies.
func (n *networkResults) maxLost(day, kind string) (lost int) {
	for _, s := range streams {
		lost = max(lost, n.lost[day+" "+s.name+" "+kind].lost)
	}
	return lost
}

// union returns the elements of the first slice, followed by the elements that only the second slice has.
func union(a, b []string) []string {
	return append(slices.Clone(a), slices.DeleteFunc(slices.Clone(b), func(x string) bool {
		return slices.Contains(a, x)
	})...)
}

func formatMeasure(m measure, measured bool) string {
	if !measured {
		return "–"
	}
	return fmt.Sprintf("%g %s", m.value, m.unit)
}

// head is the fixed introduction of the results page. In this text, an acute accent stands for a backquote, which a raw
// string cannot contain.
var head = strings.ReplaceAll(`# Bad days

This page shows how much traffic is lost when things go wrong in a cluster, with Towtank and with kube-proxy. Each kind
of failure is a separate test. Such a test is called a *day*, however long it takes.
´sudo make bad-days´ runs the measurements and updates this page.

Each day runs once in the two-node [test cluster](../../../docs/development/backends.md#a-cluster-on-one-machine), on
[two shared cores](../../../docs/reference/benchmarks.md). It runs first with kube-proxy in nftables mode, the ptp
plugin and plain routes, and then with Towtank on the userspace datapath.

The command fails if Towtank exceeds either of two limits:

- **[Loss](#loss).** Each day sends several streams of test traffic. A Towtank stream may lose 1.25 times as much as the
  worst kube-proxy stream of that day, plus 0.2 s of traffic. If kube-proxy has no such stream on that day, the limit is
  2 s of traffic.
- **[Recovery and resources](#recovery-and-resources).** Towtank may need 1.25 times as much as kube-proxy, plus 5 s,
  24 MiB or 10 open files.

On two cores, Towtank exceeds a limit on three days. The command reports these known failures, and fails on them only
if they exceed the bounds in ´e2e/cluster/baddays/known.go´:

- The day ´crowd´ stays within the limit for loss, but its Pods take too long to start and to be deleted. The day
  ´churn´ loses too much traffic. Both days saturate the cores. Open vSwitch in userspace uses a third of the CPU time,
  polls every port for each packet, and stops forwarding while it adds or removes a port. With kube-proxy, the kernel
  forwards packets and has none of these costs. The
  [benchmarks](../../../docs/reference/benchmarks.md#starting-pods) have the time that the Pods take to start without
  traffic. Runs of ´crowd´ differ by a third.
- On the day ´ovs_pod´, nothing is forwarded until the new Pod is running. This day needs a cluster with ´OVS=pod´,
  which has no tunnels and therefore no Egress stream.

## Days

`, "´", "`")

var lossHeader = strings.ReplaceAll(`
With Towtank, ´churn´ is spread over an hour, so that kubelet renews the agent's token during the run. The day ´clock´
patches ´time.Now´, because network namespaces share the machine's clock. If an agent's clock is earlier than the start
of the API server's certificate, the agent keeps its connections but cannot open new ones.

## Loss

There are four streams: ´pod´ (Pod to Pod), ´service´ (Pod to Service), ´nodeport´ (outside to NodePort) and ´egress´
(Pod to outside, through an Egress IP). Each stream sends 100 UDP packets and opens 20 TCP connections per second. A
packet or connection is lost if it gets no reply within a second. The gap is the longest time between two replies.
The table has the stream that lost the most on each day.

| day | stream | network | UDP sent | UDP lost | TCP opened | TCP lost | gap (s) |
|---|---|---|---|---|---|---|---|
`, "´", "`")

const measuresHeader = `
## Recovery and resources

| day | measure | kube-proxy | Towtank |
|---|---|---|---|
`
