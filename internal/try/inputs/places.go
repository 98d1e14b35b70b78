package inputs

import (
	"bytes"
	"path/filepath"
	"slices"
	"strings"

	"towtank/internal/try/finding"
	"towtank/lib/manifest"
)

// LocateFindings returns a copy of findings with positions that a reviewer can open. It changes only the findings in a
// Helm chart's rendered output, and the findings without a file.
//
// A finding in rendered output moves to line 1 of its template. If a git revision is given, a finding instead moves to
// the first line that has changed since that revision, because GitHub shows only findings on changed lines. The
// template is searched for such a line first, and then the values files.
func (s *Set) LocateFindings(findings []finding.Finding, revision string) []finding.Finding {
	findings = slices.Clone(findings)
	changed := map[string]int{}
	for i := range findings {
		f := &findings[i]
		chart := RenderedFrom(f.File)
		if f.File != "" && (chart == "" || !isChart(chart)) {
			continue
		}
		candidates := slices.Clone(s.options.ValueFiles)
		for _, m := range s.Files {
			if dir := RenderedFrom(m.Name); dir != "" && (chart == "" || dir == chart) {
				candidates = append(candidates, filepath.Join(dir, "values.yaml"))
			}
			if m.Name == f.File {
				f.File = filepath.Join(chart, templateAt(m.Data, f.Line))
				f.Line = 1
				candidates = slices.Insert(candidates, 0, f.File)
			}
		}
		for _, file := range candidates {
			if _, known := changed[file]; !known && revision != "" {
				changed[file] = firstChange(revision, file)
			}
			if changed[file] > 0 {
				f.File = file
				f.Line = changed[file]
				break
			}
		}
	}
	return findings
}

// templateAt returns the template that produced the given line of Helm's output, as a path relative to the chart.
func templateAt(output []byte, line int) (template string) {
	for text := range bytes.Lines(output) {
		line--
		if line < 0 {
			break
		}
		if source, ok := bytes.CutPrefix(text, []byte("# Source: ")); ok {
			_, template, _ = strings.Cut(strings.TrimSpace(string(source)), "/")
		}
	}
	return template
}

// firstChange returns the number of the first line in file that differs from the file's content at a git revision. It
// returns 0 if the file is unchanged or unreadable.
func firstChange(revision, file string) int {
	now, err := manifest.ReadFile(file)
	was, _ := git(filepath.Dir(file), "cat-file", "blob", revision+":./"+filepath.Base(file)).Output() // it may be new
	now, was = manifest.Text(now), manifest.Text(was)
	if err != nil || bytes.Equal(now, was) {
		return 0
	}
	same := 0
	for same < min(len(now)-1, len(was)) && now[same] == was[same] {
		same++
	}
	return 1 + bytes.Count(now[:same], []byte("\n"))
}
