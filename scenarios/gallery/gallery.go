// Package gallery embeds the example scenarios that the web page offers; see Examples and Bugs. The first comment line
// of each file is its title, and the following lines describe what it shows. The tests run these scenarios like all
// others.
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

// Example is a scenario for new users, with its title and description.
type Example struct {
	Name   string `json:"name"`
	Title  string `json:"title"`
	Text   string `json:"text"`
	Source string `json:"source"`
	// Seed is the seed with which the page runs Source; nil means 1.
	Seed *uint64 `json:"seed,omitempty"`
	// Bug is set for the results of Bugs. It is the number, in the museum of planted bugs, of the bug that makes this
	// scenario fail.
	Bug int `json:"bug,omitempty"`
	// Record is the name of a file with a recorded run. If Bug is set, the run was recorded with that bug planted.
	Record string `json:"record,omitempty"`
	// Table is the output of towtank try --json, if Source was generated from manifests.
	Table string `json:"table,omitempty"`
}

// Examples returns the introductory scenarios in display order.
func Examples() ([]Example, error) { return readExamples(".") }

// Bugs returns scenarios that each reproduce a bug that another network plugin had. They pass with Towtank's agent.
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
