// Command recorder reads a scenario from standard input, runs it, and writes the record of the run to standard output
// as JSON. Its argument is the scenario's file name.
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"

	"towtank/scenarios/lang"
	"towtank/scenarios/report/record"
	"towtank/scenarios/runner"
)

func main() {
	if err := run(os.Args[1]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(name string) error {
	source, err := io.ReadAll(os.Stdin)
	if err != nil {
		return err
	}
	f, err := lang.Parse(name, source)
	if err != nil {
		return err
	}
	r := record.New(f, string(source))
	if _, err := runner.Run(f, r.Watch(runner.Options{Seed: 1}), r); err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(r.Run)
}
