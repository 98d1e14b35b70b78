package plan

import (
	"bytes"
	"slices"
	"strings"

	"towtank/lib/manifest"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// Decoding an object takes a hundred times its size in memory, so the text of a file is first searched for a list that
// is too long. The search is a heuristic that does not parse YAML. To confirm a candidate, the normal validation runs
// on a copy of the file in which the list's entries are empty. That is cheap, and gives the same error.

// maxListEntries is the largest number of entries that a list in a manifest may have. Package kube enforces the limit.
const maxListEntries = 20_000

// refuseLongList returns a validation error if it finds a list with more than maxListEntries entries in the manifest
// file f, and nil otherwise. It does not decode the list's entries.
func refuseLongList(f lang.Manifest) error {
	if len(f.Data) < 2*maxListEntries {
		return nil
	}
	text := manifest.Text(f.Data)
	for _, find := range []func([]byte) (start, end int, entries []byte){longBlockList, longFlowList} {
		start, end, entries := find(text)
		if entries == nil {
			continue
		}
		line := 1 + bytes.Count(bytes.TrimRight(text[:start], " \n["), []byte("\n")) // the line of the list's key
		_, err := kube.ReadManifests(slices.Concat(text[:start], entries, text[end:]), f.Name)
		for _, invalid := range InvalidObjects(err) {
			if len(invalid.Problems) == 1 && invalid.Problems[0].Line == line {
				return invalid
			}
		}
	}
	return nil
}

// longBlockList searches text for a YAML block list (with dashes) that has more than maxListEntries entries. The list's
// entries are at text[start:end]. The result "entries" is a replacement for those bytes, with the same number of empty
// entries. It is nil if there is no such list. Lists that are not indented are ignored.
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

// longFlowList is like longBlockList, but finds a flow list (in brackets).
func longFlowList(text []byte) (start, end int, entries []byte) {
	type bracket struct{ at, commas int }
	open := []bracket{{}}
	quoted := false
	for i := 0; i < len(text) && len(open) <= manifest.MaxDepth; i++ {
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
