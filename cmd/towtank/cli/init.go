package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"towtank/scenarios"
)

// newInit returns the command towtank init, which writes an example scenario.
func newInit(t *terminal) *cobra.Command {
	return &cobra.Command{
		Use:   "init [FILE]",
		Short: "Write an example scenario to start from",
		Long:  "Write an example scenario to FILE (default first.scenario). An existing file is never overwritten.",
		Args:  cobra.MaximumNArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			file := append(args, "first.scenario")[0]
			if err := writeExample(file); errors.Is(err, fs.ErrExist) {
				return invalidf("%s exists already; give another name", nameOf(file))
			} else if err != nil {
				return &exitError{exitInvalid, err}
			}
			fmt.Fprintf(t.out, "Wrote %s. Next:\n  towtank run -v %[1]s\n  towtank view %[1]s\n  towtank language\n",
				nameOf(file))
			return nil
		},
	}
}

// writeExample copies the built-in example scenarios/tour/first.scenario to the given file. It fails if the file
// exists.
func writeExample(file string) error {
	const first = "tour/first.scenario"
	text, err := scenarios.Files.ReadFile(first)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return err
	}
	_, err = f.WriteString(strings.ReplaceAll(string(text), "scenarios/"+first, nameOf(file)))
	return errors.Join(err, f.Close())
}
