package main

import (
	"os"
	"strings"
	"testing"
)

func TestAQuarterWorseFails(t *testing.T) {
	const page = "| Egress failover | 0.66 s | detection: 0.6 s | 1.1 | `make bench-real` |\n"
	for output, want := range map[string]string{
		"BenchmarkEgressDeath-2 \t 30\t 600.0 detected-ms-median\t 820 ms-median\n":  "",
		"BenchmarkEgressDeath-2 \t 30\t 600.0 detected-ms-median\t 1080 ms-median\n": "1.8 is over a quarter worse",
		"--- FAIL: BenchmarkEgressDeath\n":                                           "no result",
	} {
		_, err := compare(page, parseResults(output))
		if (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("%q: error %v, want %q", output, err, want)
		}
	}
}

func TestEveryRowOfThePageIsChecked(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/benchmarks.md")
	if err != nil {
		t.Fatal(err)
	}
	measured := map[string]float64{}
	for _, names := range resultsByRow {
		for _, name := range names {
			measured[name] = 1
		}
	}
	report, err := compare(string(page), measured)
	rows := strings.Count(string(page), "`make bench-real` |")
	if strings.Count(report, "\n") != rows || rows != len(resultsByRow) {
		t.Errorf("the page has %d rows, benchcheck knows %d, and compares:\n%s%v", rows, len(resultsByRow), report, err)
	}
}
