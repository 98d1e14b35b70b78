package cli

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"

	"towtank/internal/try/inputs"
	"towtank/internal/view"
	"towtank/scenarios/fuzz"
	"towtank/scenarios/lang"
	"towtank/scenarios/report/record"
	"towtank/scenarios/runner"
)

// writePage writes recorded runs to file as a self-contained HTML report.
func writePage(file, title string, runs ...*record.Run) error {
	data, err := view.Report(title, runs)
	if err == nil {
		err = os.WriteFile(file, data, 0o644)
	}
	if err != nil {
		return &exitError{exitInvalid, fmt.Errorf("--report: %w", err)}
	}
	return nil
}

// sourceOf returns the text of the scenario file at path, exactly as written. It returns "" if the file cannot be read.
// It also returns "" for the standard input, because that input has already been consumed.
func sourceOf(path string) string {
	data, err := inputs.ReadFile(path)
	if path == stdin || err != nil {
		return ""
	}
	return string(data)
}

// outcomeOrder sorts the runs in a report: failed first, then passed, then skipped.
var outcomeOrder = map[runner.Outcome]int{runner.Fail: 0, runner.Pass: 1, runner.Skip: 2}

// writeReport writes the HTML report of towtank run --report, with failed runs first. If the report covers several
// scenario files, a passed or skipped run appears with only its results, and not with its full recording.
func (o *runOptions) writeReport(paths []string, outcomes []*fileResult) error {
	runs := make([]*record.Run, len(outcomes))
	for i, x := range outcomes {
		runs[i] = x.run
		if x.run == nil {
			runs[i] = &record.Run{Version: record.Version, File: nameOf(paths[i]), Source: sourceOf(paths[i]),
				Seed: o.seed}
		}
		if err := cmp.Or(x.invalidErr, x.runErr); err != nil {
			runs[i].Result = runner.Fail
			if len(runs[i].Errors) == 0 {
				runs[i].Errors = record.Errors(nameOf(paths[i]), err)
			}
		}
		if len(runs) > 1 && runs[i].Result != runner.Fail {
			runs[i].Brief()
		}
	}
	slices.SortStableFunc(runs, func(a, b *record.Run) int {
		return cmp.Compare(outcomeOrder[a.Result], outcomeOrder[b.Result])
	})
	title := "Towtank: " + nameOf(paths[0])
	if len(paths) > 1 {
		title = fmt.Sprintf("Towtank: %d scenarios", len(paths))
	}
	return writePage(o.report, title, runs...)
}

// writeFindingPage reruns a failing scenario of towtank fuzz, and writes its HTML report next to the scenario file at
// path. without is the value of --without.
func writeFindingPage(path string, text []byte, seed uint64, without string) error {
	f, err := lang.Parse(path, text)
	if err != nil {
		return err
	}
	r := record.New(f, string(text))
	fuzz.Do(f, fuzz.RunOptions{Seed: seed, Without: without, Observer: r, With: r.Watch})
	return writePage(strings.TrimSuffix(path, ".scenario")+".html", path, r.Run)
}
