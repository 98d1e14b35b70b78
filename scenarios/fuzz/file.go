package fuzz

import (
	"fmt"
	"strings"

	"towtank/scenarios/lang"
)

// Text returns a failing scenario as a file. Comments above its steps say what fails, at which step, and with which
// seed. If the scenario was generated, origin is the seed that it came from and args are the options; else origin is 0.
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

// SeedOf returns the seed that a comment in a file names, see Text; false if there is no such comment.
func SeedOf(f *lang.File) (seed uint64, ok bool, err error) { return f.Seed() }
