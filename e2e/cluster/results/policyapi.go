package main

import (
	"regexp"
	"strings"

	"github.com/onsi/ginkgo/v2/types"
)

// policyAPIPrefix starts the name of each network-policy-api test in specs.tsv.
const policyAPIPrefix = "ClusterNetworkPolicy "

// resultLine matches the line of "go test -v" output that has the result of one network-policy-api test.
var resultLine = regexp.MustCompile(`(?m)^ {4}--- (PASS|FAIL|SKIP): TestConformance/([^/ ]+) `)

// readTestLog converts the "go test -v" output of ../policyapi into a Ginkgo report.
func readTestLog(log string) []types.Report {
	states := map[string]types.SpecState{
		"PASS": types.SpecStatePassed, "FAIL": types.SpecStateFailed, "SKIP": types.SpecStateSkipped,
	}
	var r types.Report
	for _, m := range resultLine.FindAllStringSubmatch(log, -1) {
		r.SpecReports = append(r.SpecReports, types.SpecReport{
			LeafNodeType: types.NodeTypeIt, LeafNodeText: "[sig-network] " + policyAPIPrefix + m[2],
			State: states[m[1]],
		})
	}
	if len(r.SpecReports) == 0 || !strings.Contains(log, "\n--- PASS: TestConformance ") {
		r.SpecialSuiteFailureReasons = []string{"the suite of network-policy-api did not pass, or ran no test"}
	}
	return []types.Report{r}
}
