// Package dedent lets YAML in Go source be indented like the code around it.
package dedent

import "strings"

// Tabs takes away the tabs that all lines begin with.
func Tabs(data []byte) []byte {
	lines := strings.Split(string(data), "\n")
	common := -1
	for i, l := range lines {
		l = strings.TrimRight(l, " \t")
		lines[i] = l
		if l == "" {
			continue
		}
		if n := len(l) - len(strings.TrimLeft(l, "\t")); common < 0 || n < common {
			common = n
		}
	}
	for i, l := range lines {
		if common > 0 && len(l) >= common {
			l = l[common:]
		}
		// YAML does not take tabs: what is indented further in Go was indented by tabs.
		n := len(l) - len(strings.TrimLeft(l, "\t"))
		lines[i] = strings.Repeat("  ", n) + l[n:]
	}
	return []byte(strings.Join(lines, "\n"))
}
