// Command results merges a test report of Kubernetes' network specs into a list of results, and writes a summary page.
// It fails if a spec fails unexpectedly. A spec that was not run this time keeps its previous result.
//
//	go run ./e2e/cluster/results report.json e2e/cluster/results/specs.tsv docs/reference/conformance.md
//
// A report whose name does not end in .json is read as the output of network-policy-api's tests.
package main

import (
	"cmp"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/onsi/ginkgo/v2/types"
)

// These are the possible results of a Ginkgo spec, as written in specs.tsv. Specs tagged [Conformance] get "conforms"
// or "violates" instead of "passes" or "fails".
const (
	conforms = "conforms"
	violates = "violates"
	passes   = "passes"
	fails    = "fails"
	notRun   = "not-run"
)

var sections = []string{violates, conforms, fails, passes, notRun}

// reasons is an ordered list of patterns for Ginkgo spec names. Each pattern comes with the reason why the matching
// specs fail or are skipped. The first match wins.
type reasons []struct {
	spec   *regexp.Regexp
	reason string
}

// lookup returns the reason for the spec called name, or "" if no pattern matches.
func (list reasons) lookup(name string) string {
	for _, r := range list {
		if r.spec.MatchString(name) {
			return r.reason
		}
	}
	return ""
}

// knownFailures matches the only Ginkgo specs that may fail, and gives the reason why each fails.
var knownFailures = reasons{
	{regexp.MustCompile(`CLOSE_WAIT timeout|kube-proxy urls`), "tests kube-proxy itself"},
	{regexp.MustCompile(`HealthCheckNodePort correctly when`), "when a node connects to a Pod on another node, " +
		"the Pod sees the [gateway address](services.md#source-addresses)"},
}

// leftOut gives the reason that the summary page shows for a Ginkgo spec that was not run, by a pattern for the spec's
// name.
var leftOut = reasons{
	{regexp.MustCompile(`SCTPConnectivity`), "the test machine's kernel has no SCTP"},
	{regexp.MustCompile(`(?i)LoadBalancer|GCE|CloudProvider|Firewall`), "needs a cloud"},
	{regexp.MustCompile(`DualStack|IPv6`), "the test cluster is IPv4 only"},
	{regexp.MustCompile(`Feature:Networking-`), "needs the internet"},
	{regexp.MustCompile(`(?i)KubeProxy|kube-proxy`), "tests kube-proxy itself"},
	{regexp.MustCompile(`restarting apiserver`), "needs the API server in a Pod"},
	{regexp.MustCompile(`pull an image`), "the test registry has no images"},
	{regexp.MustCompile(`PerformanceDNS`), "measures the DNS server"},
	{regexp.MustCompile(`Feature:NetworkPolicy`), "not selected"},
	{regexp.MustCompile(`\[Feature`), "needs a feature that the cluster does not have"},
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("results: ")
	if len(os.Args) != 4 {
		log.Fatal("usage: results REPORT.json LIST.tsv PAGE.md")
	}
	data, err := os.ReadFile(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	var suites []types.Report
	if !strings.HasSuffix(os.Args[1], ".json") {
		suites = readTestLog(string(data))
	} else if err := json.Unmarshal(data, &suites); err != nil {
		log.Fatalf("%s: %v", os.Args[1], err)
	}
	old, err := os.ReadFile(os.Args[2])
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Fatal(err)
	}
	list, err := parseList(string(old))
	if err != nil {
		log.Fatalf("%s: %v", os.Args[2], err)
	}
	list, worse := merge(list, suites)
	if err := os.WriteFile(os.Args[2], []byte(formatList(list)), 0o644); err != nil {
		log.Fatal(err)
	}
	if err := os.WriteFile(os.Args[3], []byte(renderPage(list)), 0o644); err != nil {
		log.Fatal(err)
	}
	if len(worse) > 0 {
		log.Fatalf("these specs fail, and are not known to:\n  %s", strings.Join(worse, "\n  "))
	}
}

// specResult is the result of one Ginkgo spec. The field section is the outcome, such as "passes" or "not-run". The
// field reason explains why the spec failed or was not run.
type specResult struct{ section, reason string }

// parseList parses the text of specs.tsv into results by spec name. Each line has a result, a name and an optional
// reason, separated by tabs.
func parseList(text string) (map[string]specResult, error) {
	list := map[string]specResult{}
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		if line == "" {
			continue
		}
		section, rest, _ := strings.Cut(line, "\t")
		name, why, _ := strings.Cut(rest, "\t")
		if !slices.Contains(sections, section) || name == "" {
			return nil, fmt.Errorf("line %d: found %q, want one of %v, a tab and a name", i+1, line, sections)
		}
		list[name] = specResult{section, why}
	}
	return list, nil
}

// merge adds the spec results from the given Ginkgo reports to the given map of earlier results, and returns that map.
// It also returns descriptions of the unexpected failures. A spec's failure is unexpected if the spec passed before, or
// if knownFailures does not cover the spec. Failures of the suite itself, such as a timeout, are always unexpected.
func merge(list map[string]specResult, suites []types.Report) (_ map[string]specResult, worse []string) {
	for i := range suites {
		worse = append(worse, suites[i].SpecialSuiteFailureReasons...) // a timeout, an interrupt
		for _, r := range suites[i].SpecReports {
			full := r.FullText()
			message, _, _ := strings.Cut(strings.TrimSpace(r.Failure.Message), "\n")
			name, ours := strings.CutPrefix(full, "[sig-network] ")
			if r.LeafNodeType != types.NodeTypeIt || !ours {
				if r.Failed() { // such as the setup of the suite
					worse = append(worse, fmt.Sprintf("%s %s: %s", r.LeafNodeType, full, message))
				}
				continue
			}
			isConformance := strings.Contains(name, "[Conformance]")
			name = strings.TrimSpace(strings.ReplaceAll(name, "[Conformance]", ""))
			was, known := list[name]
			now := specResult{passes, ""}
			switch {
			case r.State.Is(types.SpecStatePassed) && isConformance:
				now.section = conforms
			case r.State.Is(types.SpecStatePassed):
			case r.State.Is(types.SpecStateFailureStates):
				now = specResult{fails, cmp.Or(knownFailures.lookup(full), message)}
				if isConformance {
					now.section = violates
				}
				if was.section == conforms || was.section == passes || knownFailures.lookup(full) == "" {
					worse = append(worse, name)
				}
			case known && (was.section != notRun || (message == "" && leftOut.lookup(full) == "")):
				now = was // skipped this time: keep the old result, unless there is a new reason for a skip
			default:
				now = specResult{notRun, cmp.Or(leftOut.lookup(full), message)}
			}
			list[name] = now
		}
	}
	return list, worse
}

// namesIn returns the sorted names of the Ginkgo specs that have the given outcome (section), such as "passes".
func namesIn(list map[string]specResult, section string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(list)), func(name string) bool {
		return list[name].section != section
	})
}

// formatList returns the given spec results as the text of specs.tsv. parseList reads that format.
func formatList(list map[string]specResult) string {
	var b strings.Builder
	for _, section := range sections {
		for _, name := range namesIn(list, section) {
			fmt.Fprintln(&b, strings.TrimSpace(section+"\t"+name+"\t"+list[name].reason))
		}
	}
	return b.String()
}

// renderPage returns a Markdown summary of the given spec results. It shows the numbers of passed and failed specs,
// each failure, and how many specs were not run for each reason.
func renderPage(list map[string]specResult) string {
	var b strings.Builder
	b.WriteString(head)
	fmt.Fprintf(&b, "| conformance | %d | %d |\n", len(namesIn(list, conforms)), len(namesIn(list, violates)))
	passed := countBySuite(namesIn(list, passes))
	failed := countBySuite(namesIn(list, fails))
	for _, suite := range []string{"NetworkPolicy", "ClusterNetworkPolicy", "others"} {
		if passed[suite]+failed[suite] > 0 {
			fmt.Fprintf(&b, "| %s | %d | %d |\n", suite, passed[suite], failed[suite])
		}
	}
	if failed := slices.Concat(namesIn(list, violates), namesIn(list, fails)); len(failed) > 0 {
		b.WriteString("\n## Failures\n\n")
		for _, name := range failed {
			fmt.Fprintf(&b, "- %s:\n  %s\n", name, list[name].reason)
		}
	}
	if skipped := namesIn(list, notRun); len(skipped) > 0 {
		counts := map[string]int{}
		for _, name := range skipped {
			counts[cmp.Or(list[name].reason, "not selected")]++
		}
		fmt.Fprintf(&b, "\n## Not run (%d)\n\n| reason | tests |\n|---|---|\n", len(skipped))
		for _, why := range slices.Sorted(maps.Keys(counts)) {
			fmt.Fprintf(&b, "| %s | %d |\n", why, counts[why])
		}
	}
	return b.String()
}

// countBySuite counts the specs in names by test suite. The keys are the row titles of the summary page.
func countBySuite(names []string) map[string]int {
	counts := map[string]int{}
	for _, name := range names {
		switch {
		case strings.HasPrefix(name, "Netpol "):
			counts["NetworkPolicy"]++
		case strings.HasPrefix(name, policyAPIPrefix):
			counts["ClusterNetworkPolicy"]++
		default:
			counts["others"]++
		}
	}
	return counts
}

// head is the fixed start of the summary page, up to the first row of results.
//
//go:embed head.txt
var head string
