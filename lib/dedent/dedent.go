// Package dedent lets YAML in Go source be indented like the code around it.
package dedent

import "strings"

// Tabs removes the leading tabs that all non-blank lines share, and replaces each remaining leading tab with two
// spaces. It also trims trailing white space.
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
		// YAML does not allow tabs for indentation.
		n := len(l) - len(strings.TrimLeft(l, "\t"))
		lines[i] = strings.Repeat("  ", n) + l[n:]
	}
	return []byte(strings.Join(lines, "\n"))
}

// Spaces removes the first line's leading spaces from every line, such as the indentation that go test adds to a test's
// output. It returns data unchanged if a non-blank line has less indentation.
func Spaces(data []byte) []byte {
	text := strings.TrimLeft(string(data), "\r\n")
	indent := text[:len(text)-len(strings.TrimLeft(text, " "))]
	var out strings.Builder
	for line := range strings.Lines(string(data)) {
		rest, has := strings.CutPrefix(line, indent)
		if !has && strings.TrimSpace(line) != "" {
			return data
		}
		out.WriteString(rest)
	}
	return []byte(out.String())
}
