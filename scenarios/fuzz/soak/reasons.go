package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
)

const reasonsFile = "scenarios/fuzz/soak/unreached.txt"

// reason is an entry of unreached.txt. It explains why fuzzing need not reach certain code. The code is either some
// functions of one file, or a whole directory that the simulator does not run.
type reason struct {
	line  int
	path  string   // a directory ends with a slash
	names []string // the functions; empty for a directory
	why   string
}

func (r *reason) isDirectory() bool { return strings.HasSuffix(r.path, "/") }

func (r *reason) explains(f function) bool {
	inDirectory := r.isDirectory() && strings.HasPrefix(f.file, r.path)
	listedByName := r.path == f.file && slices.Contains(r.names, f.name)
	return inDirectory || listedByName
}

// readReasons parses a file in the format of unreached.txt. Each paragraph starts with a # comment that gives the
// reason. Its other lines are either a file followed by function names, or a directory.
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

// report prints the functions that fuzzing did not reach, each with its reason from unreached.txt. It then prints the
// statement coverage. Directories that unreached.txt excludes are left out of both. report returns an error if an
// unreached function has no reason, or if nothing was reached.
func report(w io.Writer, all []function, reasons []reason) error {
	statements := 0
	reached := 0
	var unexplained []string
	for _, f := range all {
		i := slices.IndexFunc(reasons, func(r reason) bool { return r.explains(f) })
		if i >= 0 && reasons[i].isDirectory() {
			continue
		}
		statements += f.statements
		reached += f.reached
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
