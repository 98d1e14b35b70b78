package cli

import (
	"bytes"
	"fmt"
	"os"
	"slices"

	"github.com/aymanbagabas/go-udiff"
	"github.com/spf13/cobra"

	"towtank/scenarios/lang"
)

// fmtOptions are the options of towtank fmt.
type fmtOptions struct{ write, list, diff, check bool }

// newFmt returns the command towtank fmt, which formats scenario files.
func newFmt(t *terminal) *cobra.Command {
	o := fmtOptions{}
	c := &cobra.Command{
		Use:   "fmt [-l] [-d] [-w] [--check] [FILE|DIR|-...]",
		Short: "Format scenario files",
		Long: `Print scenarios in the standard format: one space between words, options in the documented order,
and loops indented by two spaces. Comments and manifests are not changed. Without a file, or with -,
fmt reads the standard input.`,
		Example: `  towtank fmt -w .         reformat all scenarios below the current directory
  towtank fmt -l .         list the files that would change
  towtank fmt -d .         show the changes
  towtank fmt --check .    list the files, and exit with status 1 if there are any`,
		RunE: func(_ *cobra.Command, args []string) error { return t.format(&o, args) },
	}
	f := c.Flags()
	f.BoolVarP(&o.write, "write", "w", false, "write the result to the file")
	f.BoolVarP(&o.list, "list", "l", false, "list the files that would change")
	f.BoolVarP(&o.diff, "diff", "d", false, "show the differences")
	f.BoolVar(&o.check, "check", false, "like -l, but exit with status 1 if a file would change")
	return c
}

func (t *terminal) format(o *fmtOptions, args []string) error {
	if len(args) == 0 {
		args = []string{stdin}
	}
	paths, err := findFiles(args)
	if err != nil {
		return err
	}
	anyInvalid := false
	differ := false
	for _, path := range paths {
		differs, err := t.formatFile(o, path)
		if err != nil {
			anyInvalid = true
			fmt.Fprintln(t.err, err)
		}
		differ = differ || differs
	}
	switch {
	case anyInvalid:
		return &exitError{code: exitInvalid}
	case differ && o.check:
		return &exitError{code: exitFailed}
	}
	return nil
}

// formatFile formats the scenario file at path, and reports whether formatting changes its text. Depending on the
// options, it prints the formatted text, prints the file's name, prints a diff, or rewrites the file.
func (t *terminal) formatFile(o *fmtOptions, path string) (differs bool, err error) {
	name, data, err := t.read(path)
	if err != nil {
		return false, err
	}
	if isManifest(data) {
		return false, notAScenario(name)
	}
	f, err := lang.ParseBeside(name, data, lang.FilesIn(dirOf(path)))
	if err != nil {
		return false, err
	}
	f.Files = slices.DeleteFunc(f.Files, func(m lang.Manifest) bool { return m.Beside })
	text := f.Format()
	differs = !bytes.Equal(text, data)
	if o.check || o.list {
		if differs {
			fmt.Fprintln(t.out, name)
		}
	}
	if o.diff && differs {
		fmt.Fprint(t.out, udiff.Unified(name, name+", formatted", string(data), string(text)))
	}
	switch {
	case o.write && path == stdin:
		return differs, fmt.Errorf("-w: the standard input cannot be written")
	case o.write && differs:
		return differs, replaceFile(path, text)
	case !o.write && !o.check && !o.list && !o.diff:
		_, err = t.out.Write(text)
	}
	return differs, err
}

// replaceFile atomically replaces the contents of the file at path, by renaming a temporary file with the same
// permissions.
func replaceFile(path string, text []byte) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	temporary := path + ".formatted"
	if err := os.WriteFile(temporary, text, info.Mode().Perm()); err != nil {
		return err
	}
	return os.Rename(temporary, path)
}
