//go:build linux

package main

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/onsi/ginkgo/v2/reporters"
	. "github.com/onsi/gomega"
)

const goTestOutput = `{"Action":"run","Test":"TestA"}
{"Action":"pass","Test":"TestA","Elapsed":2}
{"Action":"output","Test":"TestB","Output":"want 1, got 2\n"}
{"Action":"fail","Test":"TestB"}
{"Action":"skip","Test":"TestC"}
{"Action":"fail"}
`

func TestFailureReachesSummaryAndJUnit(t *testing.T) {
	g := NewWithT(t)
	var out strings.Builder
	s, err := followGoTest(strings.NewReader(goTestOutput), &out)
	g.Expect(err).NotTo(HaveOccurred())
	results := []result{resultOf("node tests", []suite{s}, errors.New("exit status 1"), 0)}
	g.Expect(summarize(&out, results)).To(BeFalse())
	g.Expect(out.String()).To(ContainSubstring("want 1, got 2"))
	g.Expect(out.String()).To(HaveSuffix("FAIL TestB\ne2e: 1 passed, 1 failed, 1 skipped\n"))

	path := filepath.Join(t.TempDir(), "e2e.xml")
	g.Expect(writeJUnit(path, results)).To(Succeed())
	var back reporters.JUnitTestSuites
	g.Expect(readXML(path, &back)).To(Succeed())
	g.Expect(back).To(And(HaveField("Tests", 3), HaveField("Failures", 1)))
}

func TestPartWithoutResultsFails(t *testing.T) {
	g := NewWithT(t)
	passing := []suite{{TestCases: []testCase{{Name: "a"}}}}
	skipping := []suite{{TestCases: []testCase{{Name: "a", Skipped: &reporters.JUnitSkipped{}}}}}
	g.Expect(resultOf("part", passing, nil, 0).failed).To(BeEmpty())
	g.Expect(resultOf("part", passing, errors.New("killed"), 0).failed).To(ConsistOf("part: killed"))
	g.Expect(resultOf("part", skipping, nil, 0).failed).To(ConsistOf("part: nothing ran"))
}
