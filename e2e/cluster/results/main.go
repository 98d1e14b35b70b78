// Command results writes what came of Kubernetes' network specs into a list, and fails if one fails that is not
// known to. A spec that was not run this time keeps its place.
//
//	go run ./e2e/cluster/results report.json docs/conformance.md
package main

import (
	"cmp"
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

// results are the sections of the list, in order, by what came of a spec.
const (
	conforms = "Every cluster has to pass these, and this one does"
	violates = "Every cluster has to pass these, and this one does not"
	passes   = "Others that pass"
	fails    = "Others that fail"
	notRun   = "Not run"
)

var sections = []string{violates, conforms, fails, passes, notRun}

// reasons say why specs do not pass. The first that matches counts.
type reasons []struct {
	spec *regexp.Regexp
	why  string
}

// of returns the reason for a spec, "" if none is known.
func (list reasons) of(name string) string {
	for _, r := range list {
		if r.spec.MatchString(name) {
			return r.why
		}
	}
	return ""
}

// knownFailures are the only specs that may fail.
var knownFailures = reasons{
	{regexp.MustCompile(`CLOSE_WAIT timeout|kube-proxy urls`), "tests kube-proxy itself, which is not there"},
	{regexp.MustCompile(`HealthCheckNodePort correctly when`), "an endpoint on another node sees a process of the node " +
		"with its gateway's address, by the tunnel: docs/limits.md"},
}

// leftOut are the specs that are not run.
var leftOut = reasons{
	{regexp.MustCompile(`Netpol|NetworkPolicy`), "NetworkPolicies are not enforced"},
	{regexp.MustCompile(`SCTP`), "the kernel of the machine has no SCTP"},
	{regexp.MustCompile(`(?i)LoadBalancer|GCE|CloudProvider|Firewall`), "needs a cloud"},
	{regexp.MustCompile(`DualStack|IPv6`), "the cluster has IPv4 alone"},
	{regexp.MustCompile(`Feature:Networking-`), "needs the internet"},
	{regexp.MustCompile(`(?i)KubeProxy|kube-proxy`), "tests kube-proxy itself, which is not there"},
	{regexp.MustCompile(`restarting apiserver`), "needs an API server in a Pod; docs/bad-days.md has such a day"},
	{regexp.MustCompile(`pull an image`), "the registry in our agnhost answers, but has no images"},
	{regexp.MustCompile(`PerformanceDNS`), "measures the DNS server"},
	{regexp.MustCompile(`\[Feature`), "needs a feature that the cluster does not have"},
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("results: ")
	if len(os.Args) != 3 {
		log.Fatal("usage: results REPORT.json LIST.md")
	}
	data, err := os.ReadFile(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	var suites []types.Report
	if err := json.Unmarshal(data, &suites); err != nil {
		log.Fatalf("%s: %v", os.Args[1], err)
	}
	old, err := os.ReadFile(os.Args[2])
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Fatal(err)
	}
	list, worse := merge(read(string(old)), suites)
	if err := os.WriteFile(os.Args[2], []byte(write(list)), 0o644); err != nil {
		log.Fatal(err)
	}
	if len(worse) > 0 {
		log.Fatalf("these specs fail, and are not known to:\n  %s", strings.Join(worse, "\n  "))
	}
}

// spec is what came of one, and why if it did not pass.
type spec struct{ section, why string }

// read returns the specs of a list by name.
func read(text string) map[string]spec {
	list := map[string]spec{}
	section := ""
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if title, ok := strings.CutPrefix(line, "## "); ok {
			section = title[:max(strings.LastIndex(title, " ("), 0)]
		}
		if name, ok := strings.CutPrefix(line, "- "); ok {
			name, why, _ := strings.Cut(name, " — ")
			list[name] = spec{section, why}
		}
	}
	return list
}

// merge puts the results of a run into a list, and names the specs that fail unexpectedly.
func merge(list map[string]spec, suites []types.Report) (_ map[string]spec, worse []string) {
	for i := range suites {
		worse = append(worse, suites[i].SpecialSuiteFailureReasons...) // a timeout, an interrupt
		for _, r := range suites[i].SpecReports {
			full := r.FullText()
			said, _, _ := strings.Cut(strings.TrimSpace(r.Failure.Message), "\n")
			name, ours := strings.CutPrefix(full, "[sig-network] ")
			if r.LeafNodeType != types.NodeTypeIt || !ours {
				if r.Failed() { // such as the setup of the suite
					worse = append(worse, fmt.Sprintf("%s %s: %s", r.LeafNodeType, full, said))
				}
				continue
			}
			must := strings.Contains(name, "[Conformance]")
			name = strings.TrimSpace(strings.ReplaceAll(name, "[Conformance]", ""))
			was, known := list[name]
			now := spec{passes, ""}
			switch {
			case r.State.Is(types.SpecStatePassed) && must:
				now.section = conforms
			case r.State.Is(types.SpecStatePassed):
			case r.State.Is(types.SpecStateFailureStates):
				now = spec{fails, cmp.Or(knownFailures.of(full), said)}
				if must {
					now.section = violates
				}
				if was.section == conforms || was.section == passes || knownFailures.of(full) == "" {
					worse = append(worse, name)
				}
			case known && (was.section != notRun || said == "" && leftOut.of(full) == ""):
				now = was
			default:
				now = spec{notRun, cmp.Or(leftOut.of(full), said)}
			}
			list[name] = now
		}
	}
	return list, worse
}

func write(list map[string]spec) string {
	var b strings.Builder
	b.WriteString("# Kubernetes' own network specs\n\n" +
		"Made in a real cluster (`make cluster`), without kube-proxy. `make conformance` runs those that every cluster\n" +
		"has to pass, `make conformance-all` also the others. Those about zones need `NODES=6`.\n")
	for _, section := range sections {
		var lines []string
		for _, name := range slices.Sorted(maps.Keys(list)) {
			if s := list[name]; s.section == section {
				line := "- " + name
				if s.why != "" {
					line += " — " + s.why
				}
				lines = append(lines, line)
			}
		}
		if len(lines) > 0 {
			fmt.Fprintf(&b, "\n## %s (%d)\n\n%s\n", section, len(lines), strings.Join(lines, "\n"))
		}
	}
	return b.String()
}
