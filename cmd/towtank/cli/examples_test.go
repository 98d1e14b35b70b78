package cli

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"towtank/lib/slow"
)

// TestExamplesWork runs the examples of --help as an installed user would: without a checkout, after towtank init.
// (All built-in files run in package scenarios.) It skips examples that need other programs, the user's own files or
// a real backend, and view and serve, which run until they are stopped.
func TestExamplesWork(t *testing.T) {
	slow.Test(t)
	home := t.TempDir()
	const manifest = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: c, image: nginx}]}\n"
	if err := os.WriteFile(filepath.Join(home, "web.yaml"), []byte(manifest), 0o644); err != nil {
		t.Fatal(err)
	}
	t.Chdir(home)
	tryExample(t, []string{"init"}, "first.scenario")
	ran := map[string]bool{}
	// Some examples need a cluster or virtual machines.
	var each func(c *cobra.Command)
	each = func(c *cobra.Command) {
		for line := range strings.Lines(c.Example) {
			example, _, _ := strings.Cut(strings.TrimSpace(line), "   ") // a description follows the command
			args, filter := splitExample(example)
			if len(args) == 0 || ran[example] ||
				slices.Contains([]string{"bundle", "check", "diff", "fault", "fuzz", "shrink", "view"}, args[0]) ||
				strings.Contains(example, "failing/") || strings.Contains(example, "chart/") ||
				strings.Contains(example, "--context") || strings.HasPrefix(example, "towtank trace shop/") ||
				strings.Contains(example, "--backend cluster") || strings.Contains(example, "origin/main") ||
				strings.Contains(example, "--backend kernel") || args[0] == "serve" || args[0] == "observe" ||
				example == "towtank run builtin:" || example == "towtank init" {
				continue
			}
			ran[example] = true
			t.Run(example, func(t *testing.T) { tryExample(t, args, filter) })
		}
		for _, sub := range c.Commands() {
			each(sub)
		}
	}
	each(newRoot(&terminal{}))
	if len(ran) < 15 {
		t.Errorf("found %d examples: %v", len(ran), ran)
	}
}

// splitExample splits an example as a shell would. It returns the arguments of towtank, or none if the example runs
// another program, and the pattern of a grep that follows.
func splitExample(example string) (args []string, filter string) {
	example, _, _ = strings.Cut(example, " > ")
	for i, part := range strings.Split(example, "'") {
		if i%2 == 1 {
			args = append(args, part)
		} else {
			args = append(args, strings.Fields(part)...)
		}
	}
	if len(args) == 0 || args[0] != "towtank" {
		return nil, ""
	}
	if i := slices.Index(args, "|"); i >= 0 {
		if args[i+1] == "grep" {
			filter = args[i+2]
		}
		args = args[:i]
	}
	return args[1:], filter
}

func tryExample(t *testing.T, args []string, filter string) {
	var out, errs bytes.Buffer
	if code := Main(args, strings.NewReader(""), &out, &errs); code != exitOK || errs.Len() > 0 {
		t.Errorf("exit status %d, standard error %q", code, errs.String())
	}
	// The shipped files are already formatted, so fmt prints nothing.
	if out.Len() == 0 != (args[0] == "fmt") || !strings.Contains(out.String(), filter) {
		t.Errorf("printed %d bytes; want something with %q\n%.1000s", out.Len(), filter, out.String())
	}
}
