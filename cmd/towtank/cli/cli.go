// Package cli is the command line of towtank: one file for each command.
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

	"towtank/internal/ground/plain"
	"towtank/internal/ground/spelling"
	"towtank/internal/ground/version"
	"towtank/scenarios"
)

// Exit statuses.
const (
	exitOK          = 0 // all expectations and invariants held
	exitFailed      = 1 // one did not
	exitInvalid     = 2 // the file or the call is wrong
	exitUnavailable = 3 // this backend cannot run here, or every file was skipped
)

// exitError is an error that carries an exit status. Its text, if any, was not yet shown.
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

func invalidf(format string, args ...any) error {
	return &exitError{exitInvalid, fmt.Errorf(format, args...)}
}

// invalidScenario is the error of a file that cannot be run as it is written. Its text begins with file and
// line.
func invalidScenario(err error) error {
	return invalidf("%s", strings.TrimPrefix(err.Error(), scenarios.ErrCall.Error()+": "))
}

// terminal is where a command reads and writes.
type terminal struct {
	in       io.Reader
	out, err io.Writer
	// color: out is a terminal that may be coloured; live: err is a terminal, where a line may be
	// overwritten.
	color, interactive bool
	// peekedFiles has files that were looked into and are still to be read: a pipe can be read only once.
	peekedFiles map[string][]byte
	input       tryInput
}

// gcPercent is Go's GOGC here, in percent, unless the environment has one. A tank makes much garbage and keeps little,
// and lives for seconds: its memory is cheaper than the collector's time.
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
		// What could not be told is no result, whatever it was.
		err = &exitError{exitInvalid, fmt.Errorf("writing results: %w", result.err)}
	}
	if err == nil {
		return exitOK
	}
	var s *exitError
	if !errors.As(err, &s) {
		s = &exitError{exitInvalid, err} // of cobra: a flag or an argument
	}
	if s.err != nil {
		fmt.Fprintln(errw, plain.Text(s.err.Error()))
	}
	return s.code
}

// errorTrackingWriter remembers that it could not be written to: who only looks at the exit status must not take an
// account that nobody got for a success.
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

// isTerminal reports whether w is a character device.
func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0 && os.Getenv("TERM") != "dumb"
}

// withoutArrow drops the -> between two addresses, which would be read as an option.
func withoutArrow(args []string) []string {
	return slices.DeleteFunc(slices.Clone(args), func(a string) bool { return a == "->" })
}

// isKubectlPlugin reports whether kubectl has called this program: the packages link its name here.
func isKubectlPlugin() bool { return filepath.Base(os.Args[0]) == "kubectl-towtank" }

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

// badValue is how cobra tells of a value that it cannot read, with what strconv says behind it.
var badValue = regexp.MustCompile(`^invalid argument (".*") for "(?:-\w, )?--([^"]+)" flag: `)

// flagError says what is wrong with an option in the words of the other errors.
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
