package main

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// tolerance is the factor by which a ratio may exceed that of the release.
const tolerance = 1.25

// row says how the ratio in one row of docs/reference/benchmarks.md is computed.
type row struct {
	title, benchmark string
	// value and baseline name results of the benchmark, as "UNIT" or "SUB-BENCHMARK UNIT". If baseline is empty, value
	// is the ratio itself.
	value, baseline string
}

var rows = []row{
	{"Cold start, 10,000 Services", "ColdStart", "agent s-median", "kube-proxy s-median"},
	{"Cold start, compared with OVS alone", "ColdStart", "agent cold/floor", ""},
	{"Memory while idle, 10,000 Services", "IdleAmongServices", "agent-MB", "kube-proxy-MB"},
	{"Endpoint change, from the watch event", "ServiceUpdate", "heard/floor-median", ""},
	{"Endpoint change, from the watch event, p99", "ServiceUpdate", "heard/floor-p99", ""},
	{"Endpoint change without an audit, p99", "ServiceUpdate", "calm/floor-p99", ""},
	{"Endpoint change, from the API write", "ServiceUpdate", "written/floor-median", ""},
	{"Endpoint change, from the API write, p99", "ServiceUpdate", "written/floor-p99", ""},
	{"Label change of a peer, 30,000 Pods and policies", "PolicyChange", "label/floor-median", ""},
	{"Label change of a peer, p99", "PolicyChange", "label/floor-p99", ""},
	{"Port change in a policy, same cluster", "PolicyChange", "policy/floor-median", ""},
	{"Port change in a policy, p99", "PolicyChange", "policy/floor-p99", ""},
	{"Megaflows of 50 established connections", "PolicyChange", "megaflows/without", ""},
	{"Cold start, 30,000 Pods and policies", "PolicyColdStart", "pods=30000 s", "pods=30000 floor-s"},
	{"Cold start, 100,000 Pods, 75,000 policies", "PolicyColdStart", "pods=100000 s", "pods=100000 floor-s"},
	{"CNI ADD, 100 Pods at once", "PodsAtOnce", "add/bare-p50", ""},
	{"CNI ADD, 100 Pods at once, p99", "PodsAtOnce", "add/bare-p99", ""},
	{"Outage at an ovs-vswitchd restart", "SwitchRestart", "service/bare", ""},
	{"Egress failover", "EgressDeath", "ms-median", "detected-ms-median"},
	{"Egress failover, worst of 30", "EgressDeath", "ms-worst", "detected-ms-median"},
	{"Egress failover, without detection", "EgressDeath", "told-ms-median", "detected-ms-median"},
}

// rowsOf returns the rows that come from the named benchmark.
func rowsOf(benchmark string) []row {
	return slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return r.benchmark != benchmark })
}

// results holds the median of each result, by benchmark and then by the name that a row uses.
type results map[string]map[string]float64

var resultLine = regexp.MustCompile(`(?m)^Benchmark(\S+?)(?:-\d+)?\s+\d+\s+(.*)$`)

// parseResults reads the output of go test.
func parseResults(output string) results {
	type key struct{ benchmark, name string }
	all := map[key][]float64{}
	for _, m := range resultLine.FindAllStringSubmatch(output, -1) {
		benchmark, sub, _ := strings.Cut(m[1], "/")
		for pair := range slices.Chunk(strings.Fields(m[2]), 2) {
			if v, err := strconv.ParseFloat(pair[0], 64); err == nil && len(pair) == 2 {
				k := key{benchmark, strings.TrimSpace(sub + " " + pair[1])}
				all[k] = append(all[k], v)
			}
		}
	}
	medians := results{}
	for k, values := range all {
		if medians[k.benchmark] == nil {
			medians[k.benchmark] = map[string]float64{}
		}
		slices.Sort(values)
		medians[k.benchmark][k.name] = values[len(values)/2]
	}
	return medians
}

// ratio returns the row's ratio, or an error if a result is missing.
func (r row) ratio(measured results) (float64, error) {
	value := measured[r.benchmark][r.value]
	baseline := 1.0
	if r.baseline != "" {
		baseline = measured[r.benchmark][r.baseline]
	}
	if value == 0 || baseline == 0 {
		return 0, fmt.Errorf("%s: Benchmark%s has no result for it", r.title, r.benchmark)
	}
	return value / baseline, nil
}

// compare returns a report with both ratios of each row. The error lists the rows that exceed the tolerance or could
// not be compared. A benchmark that the release does not have is reported as new.
func compare(selected []row, released, current results) (report string, err error) {
	if len(selected) == 0 {
		return "", errors.New("no benchmark was selected")
	}
	for _, r := range selected {
		now, missing := r.ratio(current)
		if missing != nil {
			err = errors.Join(err, missing)
			continue
		}
		if released[r.benchmark] == nil {
			report += fmt.Sprintf("%-50s %-6.3g new, and not compared\n", r.title, now)
			continue
		}
		before, missing := r.ratio(released)
		if missing != nil {
			err = errors.Join(err, fmt.Errorf("%w in the release", missing))
			continue
		}
		report += fmt.Sprintf("%-50s %-6.3g release: %.3g\n", r.title, now, before)
		if now > before*tolerance {
			err = errors.Join(err, fmt.Errorf("%s: %.3g is over a quarter worse than %.3g", r.title, now, before))
		}
	}
	return report, err
}
