// Command benchcheck compares the output of make bench-real with the ratios in the benchmark documentation. It fails if
// a measured ratio is more than 25% above the documented one.
//
//	benchcheck docs/reference/benchmarks.md bin/bench-real.txt
package main

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// tolerance is the factor by which a measured ratio may exceed the documented one.
const tolerance = 1.25

// resultsByRow lists the benchmark results from which each ratio in the benchmark documentation is computed. The key is
// the title of a table row. The value names either one result, which is the ratio itself, or a numerator and a
// denominator. Each name has the form "BENCHMARK UNIT".
var resultsByRow = map[string][]string{
	"Cold start, 10,000 Services":                      {"ColdStart/agent s-median", "ColdStart/kube-proxy s-median"},
	"Cold start, compared with OVS alone":              {"ColdStart/agent cold/floor"},
	"Endpoint change, from the watch event":            {"ServiceUpdate heard/floor-median"},
	"Endpoint change, from the watch event, p99":       {"ServiceUpdate heard/floor-p99"},
	"Endpoint change without an audit, p99":            {"ServiceUpdate calm/floor-p99"},
	"Endpoint change, from the API write":              {"ServiceUpdate written/floor-median"},
	"Endpoint change, from the API write, p99":         {"ServiceUpdate written/floor-p99"},
	"Label change of a peer, 30,000 Pods and policies": {"PolicyChange label/floor-median"},
	"Port change in a policy, same cluster":            {"PolicyChange policy/floor-median"},
	"Label change of a peer, p99":                      {"PolicyChange label/floor-p99"},
	"Port change in a policy, p99":                     {"PolicyChange policy/floor-p99"},
	"Megaflows of 50 established connections":          {"PolicyChange megaflows/without"},
	"Cold start, 30,000 Pods and policies": {"PolicyColdStart/pods=30000 s",
		"PolicyColdStart/pods=30000 floor-s"},
	"Cold start, 100,000 Pods, 75,000 policies": {"PolicyColdStart/pods=100000 s",
		"PolicyColdStart/pods=100000 floor-s"},
	"CNI ADD, 100 Pods at once":          {"PodsAtOnce add/bare-p50"},
	"CNI ADD, 100 Pods at once, p99":     {"PodsAtOnce add/bare-p99"},
	"Outage at an ovs-vswitchd restart":  {"SwitchRestart service/bare"},
	"Egress failover":                    {"EgressDeath ms-median", "EgressDeath detected-ms-median"},
	"Egress failover, worst of 30":       {"EgressDeath ms-worst", "EgressDeath detected-ms-median"},
	"Egress failover, without detection": {"EgressDeath told-ms-median", "EgressDeath detected-ms-median"},
}

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: benchcheck PAGE RESULTS")
		os.Exit(2)
	}
	page, err := os.ReadFile(os.Args[1])
	output, errOutput := os.ReadFile(os.Args[2])
	if err = errors.Join(err, errOutput); err == nil {
		var report string
		report, err = compare(string(page), parseResults(string(output)))
		fmt.Print(report)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

var resultLine = regexp.MustCompile(`(?m)^Benchmark(\S+?)(?:-\d+)?\s+\d+\s+(.*)$`)

// parseResults returns the median of each benchmark metric in the output of go test, keyed by "BENCHMARK UNIT".
func parseResults(output string) map[string]float64 {
	all := map[string][]float64{}
	for _, m := range resultLine.FindAllStringSubmatch(output, -1) {
		for pair := range slices.Chunk(strings.Fields(m[2]), 2) {
			if v, err := strconv.ParseFloat(pair[0], 64); err == nil && len(pair) == 2 {
				all[m[1]+" "+pair[1]] = append(all[m[1]+" "+pair[1]], v)
			}
		}
	}
	medians := map[string]float64{}
	for name, values := range all {
		slices.Sort(values)
		medians[name] = values[len(values)/2]
	}
	return medians
}

var pageRow = regexp.MustCompile("(?m)^\\| (.*?) \\|.*\\| (\\S+) \\| `make bench-real` \\|$")

// compare checks the measured results against the text of the benchmark documentation page. The report has the
// documented and the measured ratio of each table row that make bench-real covers. The error lists the rows that exceed
// the tolerance or could not be compared.
func compare(page string, measured map[string]float64) (report string, err error) {
	rows := pageRow.FindAllStringSubmatch(page, -1)
	if len(rows) == 0 {
		return "", errors.New("the page has no row of make bench-real")
	}
	for _, row := range rows {
		stated, parseErr := strconv.ParseFloat(row[2], 64)
		names := resultsByRow[row[1]]
		if parseErr != nil || names == nil {
			err = errors.Join(err, fmt.Errorf("%s: want a number as its ratio, and an entry in benchcheck", row[1]))
			continue
		}
		if i := slices.IndexFunc(names, func(name string) bool { return measured[name] == 0 }); i >= 0 {
			err = errors.Join(err, fmt.Errorf("%s: no result %s", row[1], names[i]))
			continue
		}
		ratio := measured[names[0]]
		if len(names) > 1 {
			ratio /= measured[names[1]]
		}
		report += fmt.Sprintf("%-45s stated %-6g measured %.3g\n", row[1], stated, ratio)
		if ratio > stated*tolerance {
			err = errors.Join(err, fmt.Errorf("%s: %.3g is over a quarter worse than %g", row[1], ratio, stated))
		}
	}
	return report, err
}
