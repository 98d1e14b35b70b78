// Package cli implements the subcommands of towtank. Start reading at Main and newRoot. Each command has a constructor,
// such as newRun. Most commands do their work in a method of the type terminal. Larger commands span several files with
// a common prefix, such as try*.go.
package cli

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"towtank/lib/escape"
	"towtank/lib/spelling"
	"towtank/lib/version"
	"towtank/scenarios/runner"
)

// These are the exit statuses of towtank.
const (
	exitOK          = 0 // all expectations and invariants passed
	exitFailed      = 1 // an expectation, invariant or check failed
	exitInvalid     = 2 // a file or the command line is invalid, or the output cannot be written
	exitUnavailable = 3 // the backend or cluster is not available, or every file was skipped
)

// exitError is an error that carries the exit status of the process. Main prints the wrapped error. A command that has
// already printed its failure wraps nil.
type exitError struct {
	code int
	err  error
}

func (s *exitError) Error() string {
	if s.err == nil {
		return fmt.Sprintf("exit status %d", s.code)
	}
	return s.err.Error()
}

func (s *exitError) Unwrap() error { return s.err }

// invalidf returns a formatted error with the exit status exitInvalid.
func invalidf(format string, args ...any) error {
	return &exitError{exitInvalid, fmt.Errorf(format, args...)}
}

// invalidScenario gives the exit status exitInvalid to an error about a mistake in a scenario file. Such an error wraps
// runner.ErrCall. The function removes ErrCall's text, so that the message starts with the file and line.
func invalidScenario(err error) error {
	return invalidf("%s", strings.TrimPrefix(err.Error(), runner.ErrCall.Error()+": "))
}

// terminal holds the standard streams of one invocation, and the input that the command has read so far.
type terminal struct {
	in       io.Reader
	out, err io.Writer
	// color is set if out is a terminal and colours are allowed. interactive is set if err is a terminal, on which a
	// progress line can be overwritten.
	color, interactive bool
	// peekedFiles caches, by path, the contents of files that were read to detect their type. A pipe can be read only
	// once.
	peekedFiles map[string][]byte
	input       tryInput
}

// gcPercent is the GOGC value that towtank uses unless the environment sets one. A simulation creates much garbage,
// keeps little and lasts only seconds, so it is worth using more memory to save collector time.
const gcPercent = 400

// Main runs the command line and returns the exit status.
func Main(args []string, in io.Reader, out, errw io.Writer) int {
	if os.Getenv("GOGC") == "" {
		defer debug.SetGCPercent(debug.SetGCPercent(gcPercent))
	}
	t := &terminal{in: in, out: out, err: errw, color: isTerminal(out) && os.Getenv("NO_COLOR") == "",
		interactive: isTerminal(errw)}
	result := &errorTrackingWriter{w: out}
	t.out = result
	root := newRoot(t)
	root.SetArgs(withoutArrow(args))
	root.SetIn(in)
	root.SetOut(result)
	root.SetErr(errw)
	err := root.Execute()
	if result.err != nil && (err == nil || !strings.Contains(err.Error(), result.err.Error())) {
		// If the output could not be written, report that error, whatever the command's result was.
		err = &exitError{exitInvalid, fmt.Errorf("writing results: %w", result.err)}
	}
	if err == nil {
		return exitOK
	}
	var s *exitError
	if !errors.As(err, &s) {
		s = &exitError{exitInvalid, err} // cobra rejected a flag or an argument
	}
	if s.err != nil {
		fmt.Fprintln(errw, escape.Text(s.err.Error()))
	}
	return s.code
}

// errorTrackingWriter remembers the first write error, so that Main can exit with a failure status if output was lost.
type errorTrackingWriter struct {
	w   io.Writer
	err error
}

func (o *errorTrackingWriter) Write(b []byte) (int, error) {
	n, err := o.w.Write(b)
	if err != nil && o.err == nil {
		o.err = err
	}
	return n, err
}

// isTerminal reports whether w is a character device, and TERM is not "dumb".
func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0 && os.Getenv("TERM") != "dumb"
}

// withoutArrow returns the arguments without any "->". Users may write such an arrow between two addresses, but cobra
// would parse the arrow as a flag.
func withoutArrow(args []string) []string {
	return slices.DeleteFunc(slices.Clone(args), func(a string) bool { return a == "->" })
}

// isKubectlPlugin reports whether this program was started as kubectl-towtank, the link that Towtank's packages install
// for kubectl.
func isKubectlPlugin() bool { return filepath.Base(os.Args[0]) == "kubectl-towtank" }

// newRoot returns the root command with all subcommands.
func newRoot(t *terminal) *cobra.Command {
	root := &cobra.Command{
		Use:   "towtank",
		Short: "Test Pod networking, Services and Egress in a simulator and on real Open vSwitch",
		Long: `Towtank is a Kubernetes network plugin for Open vSwitch, and a testbed that replays Pod churn,
Egress migration and Service updates against its node agent.

This command runs scenarios: text files that list what happens to a cluster, and what must then
happen to its packets. They run in a deterministic simulator, which needs neither a cluster nor
root. With run --backend, the same files run on real Open vSwitch. To write such tests in Go, with
Ginkgo or go test, use the package towtank/tank.

The command also debugs a cluster that runs Towtank, and checks who can reach whom in Kubernetes
manifests. Names that start with builtin: are files built into this program.`,
		Example: `  towtank run -v builtin:gallery/03-egress.scenario   move an Egress IP by powering off its node
  towtank init                                        write first.scenario, an example to edit
  towtank run -v first.scenario                       run it and print every step
  towtank trace first.scenario default/client ext     show the path of one packet
  towtank try builtin:tour/shop.yaml                  show who can reach whom in some manifests`,
		SilenceErrors: true,
		SilenceUsage:  true,
		Args:          cobra.ArbitraryArgs,
	}
	root.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return cmd.Help()
		}
		return invalidf("towtank: unknown command %q%s; known: %s", args[0], spelling.Hint(args[0], commandNames(root)),
			strings.Join(commandNames(root), ", "))
	}
	root.Version = version.String()
	if isKubectlPlugin() {
		root.Annotations = map[string]string{cobra.CommandDisplayNameAnnotation: "kubectl towtank"}
	}
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return invalidf("%s: %s; see %s --help", cmd.CommandPath(), flagError(cmd, err), cmd.CommandPath())
	})
	addGroup(root, "Write and run scenarios:", newRun(t), newInit(t), newTrace(t), newView(t), newGet(t), newDump(t),
		newLanguage(t), newFmt(t))
	addGroup(root, "Find bugs in the agent:", newFuzz(t), newReplay(t), newShrink(t), newCompare(t))
	addGroup(root, "Debug a real cluster (trace works there too):", newCheck(t), newObserve(t), newBundle(t))
	addGroup(root, "Check manifests and charts (trace and view read them too):", newTry(t), newSuggest(t), newServe(t),
		newFault(t))
	root.AddCommand(newVersion(t))
	root.AddCommand(hiddenCommands(t)...)
	for _, c := range root.Commands() {
		c.ValidArgsFunction = completeScenarioFiles
	}
	return root
}

// The help lists commands in the order in which they are added: the most used first.
func init() { cobra.EnableCommandSorting = false }

// addGroup adds commands that the help lists under one title.
func addGroup(root *cobra.Command, title string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: title, Title: title})
	for _, c := range commands {
		c.GroupID = title
		root.AddCommand(c)
	}
}

// badValue matches cobra's error for a flag value that cannot be parsed. It captures the quoted value and the flag's
// name.
var badValue = regexp.MustCompile(`^invalid argument (".*") for "(?:-\w, )?--([^"]+)" flag: `)

// flagError returns the message for cobra's error about a flag. If the value of a numeric, duration or boolean flag
// cannot be parsed, the message has the form "--flag: found X, allowed: Y", like towtank's other errors. Otherwise it
// is cobra's original text.
func flagError(c *cobra.Command, err error) string {
	m := badValue.FindStringSubmatch(err.Error())
	if m == nil {
		return err.Error()
	}
	allowed := map[string]string{
		"uint64": fmt.Sprintf("a number, 0 to %d", uint64(math.MaxUint64)), "int": "a number",
		"duration": "a duration, such as 30s", "bool": "true, false",
	}[c.Flag(m[2]).Value.Type()]
	if allowed == "" {
		return err.Error()
	}
	return fmt.Sprintf("--%s: found %s, allowed: %s", m[2], m[1], allowed)
}

// commandNames returns the sorted names of the visible subcommands, including help.
func commandNames(root *cobra.Command) []string {
	var out []string
	for _, c := range root.Commands() {
		if c.IsAvailableCommand() || c.Name() == "help" {
			out = append(out, c.Name())
		}
	}
	slices.Sort(out)
	return out
}
