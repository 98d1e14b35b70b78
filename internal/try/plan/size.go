package plan

import (
	"bytes"
	"slices"
	"strings"

	"towtank/internal/ground/reader"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// Decoding an object takes a hundred times its size in memory. So before a file is decoded, its text is searched for a
// list that is too long. The search does not understand YAML, and only proposes a list. The usual check then gets the
// file with empty entries in that list, which costs little, and gives the same error.

// maxListEntries is above how many entries package kube refuses a list.
const maxListEntries = 20_000

// refuseLongList returns the error of a file that has a list with too many entries, or nil if it finds none.
func refuseLongList(f lang.Manifest) error {
	if len(f.Data) < 2*maxListEntries {
		return nil
	}
	text := reader.Text(f.Data)
	for _, find := range []func([]byte) (start, end int, entries []byte){longBlockList, longFlowList} {
		start, end, entries := find(text)
		if entries == nil {
			continue
		}
		line := 1 + bytes.Count(bytes.TrimRight(text[:start], " \n["), []byte("\n")) // that of its key
		_, err := kube.ReadManifests(slices.Concat(text[:start], entries, text[end:]), f.Name)
		for _, invalid := range InvalidObjects(err) {
			if len(invalid.Problems) == 1 && invalid.Problems[0].Line == line {
				return invalid
			}
		}
	}
	return nil
}

// longBlockList returns where the entries of a long list with dashes are, and as many empty ones.
func longBlockList(text []byte) (start, end int, entries []byte) {
	type list struct{ start, indent, count int }
	var open []list
	for line := range bytes.Lines(append(slices.Clip(text), "\n."...)) { // the last line ends all lists
		content := bytes.TrimLeft(line, " ")
		indent, isBlank := len(line)-len(content), len(bytes.TrimSpace(content)) == 0 || content[0] == '#'
		isEntry := bytes.HasPrefix(content, []byte("- ")) || bytes.HasPrefix(content, []byte("-\n"))
		for len(open) > 0 && !isBlank {
			l := open[len(open)-1]
			if indent > l.indent || (indent == l.indent && isEntry) {
				break
			}
			open = open[:len(open)-1]
			if l.count > maxListEntries && l.indent > 0 { // not the items of a dump
				empty := strings.Repeat(" ", l.indent) + "- {}\n"
				return l.start, min(end, len(text)), bytes.Repeat([]byte(empty), l.count)
			}
		}
		if isEntry && (len(open) == 0 || open[len(open)-1].indent < indent) {
			open = append(open, list{start: end, indent: indent})
		}
		end += len(line)
		if isEntry {
			open[len(open)-1].count++
		}
	}
	return 0, 0, nil
}

// longFlowList is longBlockList for a list in brackets.
func longFlowList(text []byte) (start, end int, entries []byte) {
	type bracket struct{ at, commas int }
	open := []bracket{{}}
	quoted := false
	for i := 0; i < len(text) && len(open) <= reader.MaxDepth; i++ {
		switch c, last := text[i], &open[len(open)-1]; {
		case c == '"':
			quoted = !quoted
		case quoted && c == '\\':
			i++
		case quoted:
		case c == '[', c == '{':
			open = append(open, bracket{at: i})
		case c == ',':
			last.commas++
		case c == ']' && len(open) > 1 && last.commas > maxListEntries:
			return last.at + 1, i, append(bytes.Repeat([]byte("{},"), last.commas), "{}"...)
		case (c == ']' || c == '}') && len(open) > 1:
			open = open[:len(open)-1]
		}
	}
	return 0, 0, nil
}
