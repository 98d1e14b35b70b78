package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"towtank/internal/try/finding"
	"towtank/internal/try/format"
	"towtank/internal/try/inputs"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/scenarios/record"
)

var tryFormats = []string{"text", "json", "markdown", "sarif", "mermaid", "dot", "expect"}

// tryResult are what try has found in the cluster that a file builds. Changes is nil without --against.
type tryResult struct {
	file    *lang.File
	table   *format.Table
	changes *format.Changes
	// source is a file of the input, at which findings are put that have no place of their own.
	source string
	// input is nil for a scenario, and revision is "" unless it is compared with one.
	input    *inputs.Set
	revision string
}

func (r tryResult) ok() bool {
	if r.changes != nil {
		return r.changes.OK
	}
	return r.table.OK
}

// print leaves it to Main to tell of what could not be written.
func (r tryResult) print(out io.Writer, o *tryOptions) {
	var result interface{ String() string } = r.table
	placed := r.table.Findings
	if r.changes != nil {
		result = r.changes
		placed = r.changes.Findings
	}
	text := ""
	switch {
	case o.json, o.format == "json":
		printJSON(out, result)
	case o.format == "markdown" && r.changes != nil:
		text = format.MarkdownChanges(r.changes)
	case o.format == "markdown":
		text = format.Markdown(r.table)
	case o.format == "sarif":
		if r.input != nil {
			placed = r.input.Places(placed, r.revision)
		}
		text = format.SARIF(clearNonFilePaths(placed), r.source)
	case o.format == "mermaid":
		text = format.Mermaid(r.table.Map)
	case o.format == "dot":
		text = format.DOT(r.table.Map)
	case o.format == "expect":
		text = r.table.Expectations()
	default:
		text = result.String()
	}
	_, _ = io.WriteString(out, text)
}

func printJSON(out io.Writer, result any) {
	encoder := json.NewEncoder(out)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(result)
}

// findingFormats are those of --seen and --rollout, which have no table.
var findingFormats = []string{"", "text", "json", "markdown", "sarif"}

// summarisedResult is the result of --seen or of --rollout.
type summarisedResult interface {
	String() string
	Summary() string
}

// printFindings prints a result that has no table, and returns its exit status as an error.
func (t *terminal) printFindings(result summarisedResult, ok bool, notes format.Notes, source string, o *tryOptions) error {
	switch {
	case o.json, o.format == "json":
		printJSON(t.out, result)
	case o.format == "markdown":
		fmt.Fprint(t.out, format.MarkdownFindings(ok, result.Summary(), notes))
	case o.format == "sarif":
		fmt.Fprint(t.out, format.SARIF(clearNonFilePaths(notes.Findings), source))
	default:
		fmt.Fprint(t.out, result)
	}
	if !ok {
		return &exitError{code: exitFailed}
	}
	return nil
}

// clearNonFilePaths takes the places from findings that are in no file, such as those in the output of Helm.
func clearNonFilePaths(all []finding.Finding) []finding.Finding {
	all = slices.Clone(all)
	for i := range all {
		if !isFile(all[i].File) {
			all[i].File = ""
		}
	}
	return all
}

func isFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}

// representativeFile returns a file that stands for the input: the first that is named, or a kustomization's or chart's own.
func representativeFile(args []string, otherwise string) string {
	for _, arg := range args {
		for _, name := range []string{"", "kustomization.yaml", "kustomization.yml", "Kustomization", "Chart.yaml"} {
			if path := filepath.Join(arg, name); isFile(path) {
				return path
			}
		}
	}
	return otherwise
}

// writeTryReport writes the page of a table: its cluster, and its cells as probes that wish to be answered.
func writeTryReport(o *tryOptions, found tryResult) error {
	text := found.table.WithProbes(found.file, true).Format()
	written, err := lang.Parse(found.file.Name, text) // for the numbers of its lines
	if err != nil {
		return invalidf("--report: %w", err)
	}
	r := record.New(written, string(text))
	run := r.Watch(scenarios.Options{Seed: o.seed, NoEnd: true, NoInvariants: true})
	_, _ = scenarios.Run(written, run, r) // the record has the error
	r.Run.Replay = ""
	if !found.ok() {
		r.Run.Result = scenarios.Fail
	}
	r.Run.Table, _ = json.Marshal(found.table) // it is made of plain data
	return writePage(o.report, "Towtank: "+found.file.Name, r.Run)
}
