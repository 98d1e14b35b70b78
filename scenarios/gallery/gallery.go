// Package gallery has the scenarios with which the page begins. The first line of each is its title, the comment below
// it says in two sentences what one sees. They run with all others, too.
package gallery

import (
	"embed"
	"fmt"
	"path"
	"strconv"
	"strings"
)

//go:embed *.scenario bugs/*.scenario
var files embed.FS

// Example is a scenario for somebody who sees Towtank for the first time.
type Example struct {
	Name   string `json:"name"`
	Title  string `json:"title"`
	Text   string `json:"text"`
	Source string `json:"source"`
	// Bug is the number that a bug has in the museum, for a scenario that it breaks.
	Bug int `json:"bug,omitempty"`
	// Record is the file with a recorded run, of a bug with it.
	Record string `json:"record,omitempty"`
	// Table is what towtank try --json prints of the manifests that Source is made of, if it is.
	Table string `json:"table,omitempty"`
}

// Examples returns them in the order in which they are shown.
func Examples() ([]Example, error) { return readExamples(".") }

// Bugs returns scenarios that a bug breaks which others had; they hold with our agent.
func Bugs() ([]Example, error) { return readExamples("bugs") }

func readExamples(dir string) ([]Example, error) {
	list, err := files.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var out []Example
	for _, f := range list {
		if f.IsDir() {
			continue
		}
		data, err := files.ReadFile(path.Join(dir, f.Name()))
		if err != nil {
			return nil, err
		}
		var comment []string
		for line := range strings.Lines(string(data)) {
			text, ok := strings.CutPrefix(line, "#")
			if !ok {
				break
			}
			comment = append(comment, strings.TrimSpace(text))
		}
		if len(comment) < 2 {
			return nil, fmt.Errorf("%s: want a title and a comment below it", f.Name())
		}
		number, name, _ := strings.Cut(f.Name(), "-")
		x := Example{Name: name, Title: comment[0], Text: strings.Join(comment[1:], " "), Source: string(data)}
		if dir == "bugs" {
			if x.Bug, err = strconv.Atoi(number); err != nil {
				return nil, fmt.Errorf("%s: want NUMBER-NAME.scenario", f.Name())
			}
		}
		out = append(out, x)
	}
	return out, nil
}
