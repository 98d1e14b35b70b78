package main

import (
	"os"
	"regexp"
	"testing"

	. "github.com/onsi/gomega"
)

func coldStart(agentSeconds string) results {
	return parseResults("BenchmarkColdStart/agent-2 \t 1\t 2.5 cold/floor\t " + agentSeconds + " s-median\n" +
		"BenchmarkColdStart/kube-proxy-2 \t 1\t 10 s-median\n")
}

func TestAQuarterWorseThanTheReleaseFails(t *testing.T) {
	g := NewWithT(t)
	selected := rowsOf("ColdStart")
	g.Expect(compare(selected, coldStart("1"), coldStart("1.2"))).To(MatchRegexp(`Services +0.12 +release: 0.1\n`))
	_, err := compare(selected, coldStart("1"), coldStart("1.3"))
	g.Expect(err).To(MatchError("Cold start, 10,000 Services: 0.13 is over a quarter worse than 0.1"))
}

func TestMissingResults(t *testing.T) {
	g := NewWithT(t)
	selected := rowsOf("ColdStart")
	_, err := compare(selected, coldStart("1"), parseResults("--- SKIP: BenchmarkColdStart\n"))
	g.Expect(err).To(MatchError(ContainSubstring("has no result")))
	_, err = compare(selected, parseResults("BenchmarkColdStart/agent-2 1 1 s-median\n"), coldStart("1"))
	g.Expect(err).To(MatchError(ContainSubstring("has no result for it in the release")))
	_, err = compare(nil, coldStart("1"), coldStart("1"))
	g.Expect(err).To(HaveOccurred())
	g.Expect(compare(selected, parseResults("PASS\n"), coldStart("1"))).To(ContainSubstring("new, and not compared"))
}

func TestEveryRatioOfThePageIsChecked(t *testing.T) {
	g := NewWithT(t)
	page, err := os.ReadFile("../../docs/reference/benchmarks.md")
	g.Expect(err).NotTo(HaveOccurred())
	var published, checked []string
	withRatio := regexp.MustCompile("(?m)^\\| (.*?) \\|.*\\| [0-9.]+ \\| `make bench-real` \\|$")
	for _, m := range withRatio.FindAllSubmatch(page, -1) {
		published = append(published, string(m[1]))
	}
	for _, b := range benchmarks {
		for _, r := range rowsOf(b.name) {
			checked = append(checked, r.title)
		}
	}
	g.Expect(checked).To(ConsistOf(published))
	g.Expect(checked).To(HaveLen(len(rows)))
}
