package cli

import (
	"fmt"
	"strings"
)

// diffContext is the number of unchanged lines that the function diff includes before and after the changes.
const diffContext = 2

func splitLines(data []byte) []string {
	return strings.Split(strings.TrimSuffix(string(data), "\n"), "\n")
}

// diff compares the old lines a with the new lines b, and returns a single hunk in a format like that of diff -u. It
// skips the common prefix and suffix. The comparison of the remaining lines takes quadratic time and memory, which is
// acceptable because towtank fmt changes few lines.
func diff(a, b []string) []string {
	head := 0
	for head < len(a) && head < len(b) && a[head] == b[head] {
		head++
	}
	tail := 0
	for tail < len(a)-head && tail < len(b)-head && a[len(a)-1-tail] == b[len(b)-1-tail] {
		tail++
	}
	from := max(0, head-diffContext)
	out := []string{fmt.Sprintf("@@ line %d @@", from+1)}
	for _, l := range a[from:head] {
		out = append(out, " "+l)
	}
	out = append(out, diffByLCS(a[head:len(a)-tail], b[head:len(b)-tail])...)
	for i := len(a) - tail; i < min(len(a), len(a)-tail+diffContext); i++ {
		out = append(out, " "+a[i])
	}
	return out
}

// diffByLCS merges the old lines a and the new lines b into a diff, using their longest common subsequence. Each
// returned line starts with " " if it is unchanged, "-" if it was removed, or "+" if it was added.
func diffByLCS(a, b []string) (out []string) {
	common := make([][]int32, len(a)+1) // common[i][j] is the LCS length of a[i:] and b[j:]
	for i := range common {
		common[i] = make([]int32, len(b)+1)
	}
	for i := len(a) - 1; i >= 0; i-- {
		for j := len(b) - 1; j >= 0; j-- {
			if a[i] == b[j] {
				common[i][j] = common[i+1][j+1] + 1
			} else {
				common[i][j] = max(common[i+1][j], common[i][j+1])
			}
		}
	}
	i := 0
	j := 0
	for i < len(a) || j < len(b) {
		switch {
		case i < len(a) && j < len(b) && a[i] == b[j]:
			out = append(out, " "+a[i])
			i++
			j++
		case i < len(a) && (j == len(b) || common[i+1][j] >= common[i][j+1]):
			out = append(out, "-"+a[i])
			i++
		default:
			out = append(out, "+"+b[j])
			j++
		}
	}
	return out
}
