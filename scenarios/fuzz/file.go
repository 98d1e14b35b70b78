package fuzz

import (
	"fmt"
	"strings"

	"towtank/scenarios/lang"
)

// Text formats the failing scenario f as a file. Header comments record the finding, the step that failed and the seed
// to run with. For a generated scenario, origin and args are the seed and flags that generated it; otherwise origin is
// 0.
func Text(f *lang.File, seed uint64, found *Finding, origin uint64, args string) []byte {
	c := *f
	comment := func(format string, a ...any) lang.Line {
		return lang.Line{Comment: strings.TrimRight("# "+fmt.Sprintf(format, a...), " ")}
	}
	var head []lang.Line
	if found != nil {
		lines := strings.Split(found.String(), "\n")
		head = append(head, comment("%s", lines[0]), comment("at: %s", stepAt(f, found.Line)))
	}
	if origin > 0 {
		head = append(head, comment("drawn by: towtank replay --seed %d%s", origin, args))
	}
	head = append(head, comment("seed=%d", seed))
	c.Lines = append(head, c.Lines...)
	return c.Format()
}

// stepAt describes the step at the given line number of f. Failures after the last step belong to the end of the file.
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
