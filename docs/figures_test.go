package docs_test

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
)

// tableRows returns the cells of the rows of the first table below a heading, without the table's header.
func tableRows(page, heading string) [][]string {
	_, section, _ := strings.Cut(page, heading+"\n")
	_, table, _ := strings.Cut(section, "---|\n")
	table, _, _ = strings.Cut(table, "\n\n")
	var rows [][]string
	for line := range strings.Lines(table) {
		rows = append(rows, strings.Split(strings.Trim(line, "| \n"), " | "))
	}
	return rows
}

// The README repeats some figures, which must follow when the benchmarks are measured again.
func TestReadmeRepeatsTheBenchmarks(t *testing.T) {
	g := NewWithT(t)
	page, err := os.ReadFile("reference/benchmarks.md")
	g.Expect(err).NotTo(HaveOccurred())
	wrapped, err := os.ReadFile("../README.md")
	g.Expect(err).NotTo(HaveOccurred())
	readme := strings.Join(strings.Fields(string(wrapped)), " ")

	coldStart := tableRows(string(page), "## Services")[0]
	g.Expect(readme).To(ContainSubstring("takes %s to start serving 10,000 Services; kube-proxy takes %s.",
		coldStart[1], strings.TrimPrefix(coldStart[2], "kube-proxy: ")))

	paths := tableRows(string(page), "### Paths")
	var slower, faster []float64
	for _, row := range paths {
		ratio, err := strconv.ParseFloat(row[2], 64)
		g.Expect(err).NotTo(HaveOccurred())
		if ratio < 1 {
			slower = append(slower, 100*ratio)
		} else {
			faster = append(faster, 100*ratio)
		}
	}
	g.Expect(readme).To(ContainSubstring("%d of the [%d measured paths]", len(slower), len(paths)))
	g.Expect(readme).To(ContainSubstring("reach %.0f%% to %.0f%% of its", slices.Min(slower), slices.Max(slower)))
	g.Expect(readme).To(ContainSubstring("the others %.0f%% to %.0f%%", slices.Min(faster), slices.Max(faster)))
}
