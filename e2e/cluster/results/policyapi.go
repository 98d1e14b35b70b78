package main

import (
	"regexp"
	"strings"

	"github.com/onsi/ginkgo/v2/types"
)

// policyAPIPrefix is how the names of network-policy-api's tests begin in the list.
const policyAPIPrefix = "ClusterNetworkPolicy "

// resultLine is the line of "go test -v" with the result of one of those tests.
var resultLine = regexp.MustCompile(`(?m)^ {4}--- (PASS|FAIL|SKIP): TestConformance/([^/ ]+) `)

// readTestLog returns what ../policyapi has printed as a report of Ginkgo.
func readTestLog(log string) []types.Report {
	states := map[string]types.SpecState{
		"PASS": types.SpecStatePassed, "FAIL": types.SpecStateFailed, "SKIP": types.SpecStateSkipped,
	}
	var r types.Report
	for _, m := range resultLine.FindAllStringSubmatch(log, -1) {
		r.SpecReports = append(r.SpecReports, types.SpecReport{
			LeafNodeType: types.NodeTypeIt, LeafNodeText: "[sig-network] " + policyAPIPrefix + m[2], State: states[m[1]],
		})
	}
	if len(r.SpecReports) == 0 || !strings.Contains(log, "\n--- PASS: TestConformance ") {
		r.SpecialSuiteFailureReasons = []string{"the suite of network-policy-api did not pass, or ran no test"}
	}
	return []types.Report{r}
}
