package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
)

const reasonsFile = "scenarios/soak/unreached.txt"

// reason says why seeds need not reach some functions of a file, or a directory that the simulator does not run.
type reason struct {
	line  int
	path  string   // a directory ends with a slash
	names []string // none for a directory
	why   string
}

func (r *reason) isDirectory() bool { return strings.HasSuffix(r.path, "/") }

func (r *reason) explains(f function) bool {
	return (r.isDirectory() && strings.HasPrefix(f.file, r.path)) || (r.path == f.file && slices.Contains(r.names, f.name))
}

// readReasons reads paragraphs. Each begins with its reason as a comment, and has lines of a path and functions.
func readReasons(name string) ([]reason, error) {
	data, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	var out []reason
	why := ""
	for n, line := range strings.Split(string(data), "\n") {
		words := strings.Fields(line)
		switch {
		case len(words) == 0:
			why = ""
		case words[0] == "#":
			why = strings.TrimSpace(why + " " + strings.Join(words[1:], " "))
		default:
			r := reason{n + 1, words[0], words[1:], why}
			if why == "" || r.isDirectory() != (len(r.names) == 0) {
				return nil, fmt.Errorf("%s:%d: want FILE FUNCTION… or DIRECTORY/, below a comment with the reason",
					name, n+1)
			}
			out = append(out, r)
		}
	}
	return out, nil
}

// report prints the functions that were not reached, and the share of the statements that were. Only whole directories
// are left out of that share. It returns an error if a function has no reason.
func report(w io.Writer, all []function, reasons []reason) error {
	statements := 0
	reached := 0
	var unexplained []string
	for _, f := range all {
		i := slices.IndexFunc(reasons, func(r reason) bool { return r.explains(f) })
		if i >= 0 && reasons[i].isDirectory() {
			continue
		}
		statements = statements + f.statements
		reached = reached + f.reached
		switch {
		case f.reached > 0:
		case i >= 0:
			fmt.Fprintf(w, "not reached: %s %s: %s\n", f.file, f.name, reasons[i].why)
		default:
			unexplained = append(unexplained, f.file+" "+f.name)
		}
	}
	if reached == 0 {
		return errors.New("no statement of the agent was reached")
	}
	fmt.Fprintf(w, "The seeds reached %d of the agent's %d statements (%.1f%%).\n", reached, statements,
		100*float64(reached)/float64(statements))
	if len(unexplained) > 0 {
		return fmt.Errorf("no seed reached these functions; extend the generator, or give a reason in %s:\n%s",
			reasonsFile, strings.Join(unexplained, "\n"))
	}
	return nil
}
