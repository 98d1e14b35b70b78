package report

import (
	"encoding/xml"
	"fmt"
	"io"
	"strings"

	"towtank/scenarios/judge/failure"
	"towtank/scenarios/runner"
)

// JUnit collects results as a JUnit XML test suite for CI servers, with one test case for each scenario file.
type JUnit struct {
	XMLName  xml.Name    `xml:"testsuite"`
	Name     string      `xml:"name,attr"`
	Tests    int         `xml:"tests,attr"`
	Failures int         `xml:"failures,attr"`
	Errors   int         `xml:"errors,attr"`
	Skipped  int         `xml:"skipped,attr"`
	Seconds  float64     `xml:"time,attr"`
	Cases    []junitCase `xml:"testcase"`
}

type junitCase struct {
	Name    string     `xml:"name,attr"`
	Class   string     `xml:"classname,attr"`
	Seconds float64    `xml:"time,attr"`
	Failure *junitText `xml:"failure"`
	Error   *junitText `xml:"error"`
	Skipped *junitText `xml:"skipped"`
	// Properties counts the notes and the skipped steps, if there are any. Notes has the text of the notes.
	Properties *junitProperties `xml:"properties"`
	Notes      string           `xml:"system-out,omitempty"`
}

type junitProperties struct {
	List []junitProperty `xml:"property"`
}

type junitProperty struct {
	Name  string `xml:"name,attr"`
	Value int    `xml:"value,attr"`
}

type junitText struct {
	Message string `xml:"message,attr"`
	Type    string `xml:"type,attr,omitempty"`
	Text    string `xml:",chardata"`
}

// Add adds a test case for a scenario file whose final result is e. The caller passes a non-nil err if the scenario
// could not be run as it is written; the test case then counts as an error. output is the human-readable report of the
// scenario's failures.
func (j *JUnit) Add(file string, e runner.End, err error, output string) {
	c := junitCase{Name: file, Class: e.Backend, Seconds: e.Wall.Seconds()}
	first, _, _ := strings.Cut(output, "\n")
	switch {
	case err != nil:
		first, _, _ = strings.Cut(err.Error(), "\n")
		c.Error = &junitText{Message: first, Text: output + err.Error()}
		j.Errors++
	case e.Outcome == runner.Fail:
		c.Failure = &junitText{Message: first, Text: output}
		if e.TimedOut {
			c.Failure.Type = failure.Timeout
		}
		j.Failures++
	case e.Outcome == runner.Skip:
		c.Skipped = &junitText{Message: e.Why}
		j.Skipped++
	}
	if len(e.Notes)+e.Skipped > 0 {
		c.Properties = &junitProperties{List: []junitProperty{{"notes", len(e.Notes)}, {"skippedSteps", e.Skipped}}}
	}
	for _, n := range e.Notes {
		c.Notes += fmt.Sprintf("%s:%d note %s\n  %s\n", file, n.Line, n.Step, Sentence(n.Text))
	}
	j.Tests++
	j.Seconds += c.Seconds
	j.Cases = append(j.Cases, c)
}

// Write writes the test suite to w as XML.
func (j *JUnit) Write(w io.Writer) error {
	if _, err := io.WriteString(w, xml.Header); err != nil {
		return err
	}
	enc := xml.NewEncoder(w)
	enc.Indent("", "  ")
	if err := enc.Encode(j); err != nil {
		return err
	}
	_, err := io.WriteString(w, "\n")
	return err
}
