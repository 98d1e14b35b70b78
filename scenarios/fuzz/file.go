package fuzz

import (
	"fmt"
	"strings"

	"towtank/scenarios/lang"
)

// Text formats the scenario f as a file that reproduces a failure. Comments at the top give the seed to run with. If
// finding is not nil, they also give the failure and its step.
//
// originSeed and args are the seed and the flags from which the fuzzer generated the scenario. Pass 0 as originSeed for
// a scenario that the fuzzer did not generate.
func Text(f *lang.File, seed uint64, finding *Finding, originSeed uint64, args string) []byte {
	c := *f
	comment := func(format string, a ...any) lang.Line {
		return lang.Line{Comment: strings.TrimRight("# "+fmt.Sprintf(format, a...), " ")}
	}
	var head []lang.Line
	if finding != nil {
		lines := strings.Split(finding.String(), "\n")
		head = append(head, comment("%s", lines[0]), comment("at: %s", stepAt(f, finding.Line)))
		if why, _, _ := strings.Cut(finding.Text, "\n"); why != "" {
			head = append(head, comment("why: %s", why))
		}
	}
	if originSeed > 0 {
		head = append(head, comment("drawn by: towtank replay --seed %d%s", originSeed, args))
	}
	head = append(head, comment("seed=%d", seed))
	c.Lines = append(head, c.Lines...)
	return c.Format()
}

// stepAt returns the text of the step at the given line number of f, for a failure report. It returns "the end of the
// file" if the line has no step. For a step on the last line, it appends ", or the end of the file", because the final
// checks also report that line number.
func stepAt(f *lang.File, line int) string {
	for i := range f.Lines {
		if f.Lines[i].Number == line && f.Lines[i].Step != nil {
			if line == len(f.Lines) {
				return f.Lines[i].Step.String() + ", or the end of the file"
			}
			return f.Lines[i].Step.String()
		}
	}
	return "the end of the file"
}

// SeedOf returns the seed from the "# seed=N" comment that Text writes. ok is false if f has no such comment.
func SeedOf(f *lang.File) (seed uint64, ok bool, err error) { return f.Seed() }
