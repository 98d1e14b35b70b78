// Package spelling suggests a correction for a misspelled word, for error messages such as the errors of the scenario
// language and of the simulated API server.
package spelling

import "strings"

// Closest returns the entry of validWords that has the smallest edit distance to the given word, ignoring case. Of
// equally close entries, the first is returned. Closest returns "" if no entry is within max(1, len(word)/3) edits.
func Closest(word string, validWords []string) string {
	best := ""
	bestDistance := max(1, len(word)/3) + 1
	for _, a := range validWords {
		if d := Distance(strings.ToLower(word), strings.ToLower(a)); d < bestDistance {
			best = a
			bestDistance = d
		}
	}
	return best
}

// Hint returns the error suffix `; did you mean "x"?`, where x is the result of Closest. It returns "" if no word is
// close.
func Hint(word string, validWords []string) string {
	if c := Closest(word, validWords); c != "" {
		return `; did you mean "` + c + `"?`
	}
	return ""
}

// Distance returns the edit distance between a and b: the number of insertions, deletions, replacements and swaps of
// adjacent bytes that turn a into b (optimal string alignment). Only the first 64 bytes of each word count.
func Distance(a, b string) int {
	const limit = 64
	a = a[:min(len(a), limit)]
	b = b[:min(len(b), limit)]
	var before, prev, cur [limit + 1]int
	for j := range len(b) + 1 {
		prev[j] = j
	}
	for i := 1; i <= len(a); i++ {
		cur[0] = i
		for j := 1; j <= len(b); j++ {
			cost := 1
			if a[i-1] == b[j-1] {
				cost = 0
			}
			cur[j] = min(prev[j]+1, cur[j-1]+1, prev[j-1]+cost)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				cur[j] = min(cur[j], before[j-2]+1)
			}
		}
		before = prev
		prev = cur
	}
	return prev[len(b)]
}
