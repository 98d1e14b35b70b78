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
	"towtank/scenarios/lang"
	"towtank/scenarios/report/record"
	"towtank/scenarios/runner"
)

var tryFormats = []string{"text", "json", "markdown", "sarif", "mermaid", "dot", "expect"}

// tryResult is the result of towtank try. It holds the scenario that builds the simulated cluster, and the table of who
// can reach whom. With --against, it also holds the changes since the earlier version of the input.
type tryResult struct {
	file    *lang.File
	table   *format.Table
	changes *format.Changes
	// source is the input file to which SARIF output attributes findings that have no location of their own.
	source string
	// input is nil for a scenario. revision is the git revision of --against, or "".
	input    *inputs.Set
	revision string
}

func (r tryResult) ok() bool {
	if r.changes != nil {
		return r.changes.OK
	}
	return r.table.OK
}

// print writes the result in the format that o selects. It ignores write errors, which Main reports.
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
			placed = r.input.LocateFindings(placed, r.revision)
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

// findingFormats lists the values of --format that try --seen and try --rollout accept. The other formats need a table
// of who can reach whom, and these modes produce none.
var findingFormats = []string{"", "text", "json", "markdown", "sarif"}

// summarisedResult is the result of try --seen or try --rollout.
type summarisedResult interface {
	String() string
	Summary() string
}

// printFindings prints the result of --seen or --rollout in the format that o selects. If ok is false, it returns an
// error with the exit status exitFailed.
func (t *terminal) printFindings(
	result summarisedResult, ok bool, notes format.Notes, source string, o *tryOptions,
) error {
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

// clearNonFilePaths returns a copy of the findings in which File is empty unless it names a regular file. For example,
// a finding in Helm's output has no file on disk.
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

// representativeFile returns a file to which findings about the whole input can be attributed. It returns the first of
// these that it finds among the arguments:
//   - a regular file
//   - the kustomization file or Chart.yaml of a directory
//
// If it finds neither, it returns fallback.
func representativeFile(args []string, fallback string) string {
	for _, arg := range args {
		for _, name := range []string{"", "kustomization.yaml", "kustomization.yml", "Kustomization", "Chart.yaml"} {
			if path := filepath.Join(arg, name); isFile(path) {
				return path
			}
		}
	}
	return fallback
}

// writeTryReport writes the HTML report of try --report. For the report, it records a new simulation that builds the
// cluster and repeats the connections of the given result. A connection that failed for a reason other than a policy is
// repeated with the expectation of success, so that the report shows a failure.
func writeTryReport(o *tryOptions, found tryResult) error {
	text := found.table.WithProbes(found.file, true).Format()
	written, err := lang.Parse(found.file.Name, text) // parse the formatted text to get its line numbers
	if err != nil {
		return invalidf("--report: %w", err)
	}
	r := record.New(written, string(text))
	run := r.Watch(runner.Options{Seed: o.seed, NoEnd: true, NoInvariants: true})
	_, _ = runner.Run(written, run, r) // the recording includes any error
	r.Run.Replay = ""
	if !found.ok() {
		r.Run.Result = runner.Fail
	}
	r.Run.Table, _ = json.Marshal(found.table) // plain data always marshals
	return writePage(o.report, "Towtank: "+found.file.Name, r.Run)
}
