package lang

import (
	"bytes"
	"fmt"
	"math"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/tools/txtar"

	agentsettings "towtank/agent/config/settings"
)

// File is a parsed scenario.
type File struct {
	// Name is the path it was read from, as errors show it.
	Name string
	// Lines are the commands, comments, blank lines and loops in order.
	Lines []Line
	// Files are the manifests: first those in the archive, then those that were read from other files.
	Files []Manifest
}

// Line is one line of a scenario, or a loop of several. At most one of Step and Loop is set;
// without either it is a comment or a blank line.
type Line struct {
	// Number is the line number, from 1. It is 0 if a program built the line.
	Number int
	// Only and Except are the backends in prefixes [NAME] and [!NAME]. The line runs on backends that are in Only, or
	// on all if that is empty, and not in Except.
	Only, Except []string
	// NoOp is set by the prefix [noop], which declares that the step checks or changes nothing on purpose.
	NoOp bool
	Step Step
	Loop *Loop
	// Comment is the comment that the line ends with, with its #.
	Comment string
}

// Loop repeats its body for every value of a variable.
type Loop struct {
	// Var is the variable's name; $Var and ${Var} are replaced in the body and in the files it applies.
	Var string
	// Values are the values of a loop over a list. If there are none, it is a loop over the numbers From to To.
	Values   []string
	From, To int
	Body     []Line
	// EndComment is the comment after the closing brace.
	EndComment string
}

// Manifest is a file that a scenario applies.
type Manifest struct {
	Name string
	Data []byte
	// Beside is set if the manifest was read from a separate file, and not from the archive.
	Beside bool
	// Number is the number of the line "-- NAME --", or 0 if the manifest was not parsed from the archive.
	Number int
}

// Template is a command that contains a loop variable. It stays unparsed until Expand substitutes the variable's value.
type Template struct{ tokens tokens }

func (t Template) String() string { return t.tokens.String() }

func (t Template) syntax(*syntax) Step { return t }

// Backends returns the backends that the file is limited to, nil if it runs everywhere.
func (f *File) Backends() []string {
	for i := range f.Lines {
		if b, ok := f.Lines[i].Step.(BackendList); ok {
			return b.Names
		}
	}
	return nil
}

// RunsOn reports whether the file can run on the named backend. If the file has a "backends" command, that command must
// include the backend. The backend must also support the OVS datapath that the file selects.
func (f *File) RunsOn(backend string) bool {
	list := f.Backends()
	return (len(list) == 0 || includes(list, backend)) && HasDatapath(backend, f.Options(backend).Datapath)
}

// Options returns the cluster options that the file sets for backend, with defaults for all other options.
func (f *File) Options(backend string) Options {
	o := DefaultOptions()
	services := o.ServiceCIDRs
	for _, setting := range f.ownSettings(backend) {
		// This cannot fail, because Parse and Check reject invalid settings.
		_ = o.set(setting)
	}
	if o.Datapath == "" && (HasDatapath(backend, Kernel) || o.needsKernel(backend)) {
		o.Datapath = Kernel
	}
	// If the file sets the Service CIDR of only one IP family, keep the default for the other.
	for _, c := range services {
		if !slices.ContainsFunc(o.ServiceCIDRs, func(p netip.Prefix) bool { return p.Addr().Is4() == c.Addr().Is4() }) {
			o.ServiceCIDRs = append(o.ServiceCIDRs, c)
		}
	}
	return o
}

// ownSettings returns the options that the file's lines set for backend.
func (f *File) ownSettings(backend string) (own []Setting) {
	for i := range f.Lines {
		l := &f.Lines[i]
		if s, ok := l.Step.(Option); ok && slices.Contains(filterBackends(prefixBackends, l.Only, l.Except), backend) {
			own = append(own, s.Settings...)
		}
	}
	return own
}

// OwnDatapath returns the value of the file's option datapath for backend, or "" if the file does not set it. Unlike
// Options, it ignores the default, which is the kernel datapath.
func (f *File) OwnDatapath(backend string) string {
	for _, s := range f.ownSettings(backend) {
		if s.Key == "datapath" {
			return s.Value
		}
	}
	return ""
}

// WithOption returns a copy of f that sets the option s, in place of any value that f gives it.
func (f *File) WithOption(s Setting) *File {
	changed := *f
	changed.Lines = nil
	hasKey := func(own Setting) bool {
		return agentsettings.CanonicalOption(own.Key) == agentsettings.CanonicalOption(s.Key)
	}
	isSet := false
	for _, line := range f.Lines {
		switch step := line.Step.(type) {
		case Option:
			others := slices.DeleteFunc(slices.Clone(step.Settings), hasKey)
			if len(line.Only)+len(line.Except) == 0 && !isSet {
				others = slices.Insert(others, 0, s)
				isSet = true
			}
			if len(others) == 0 {
				continue
			}
			line.Step = Option{Settings: others}
		case BackendList, nil:
		default:
			if !isSet {
				changed.Lines = append(changed.Lines, Line{Number: line.Number, Step: Option{Settings: []Setting{s}}})
				isSet = true
			}
		}
		changed.Lines = append(changed.Lines, line)
	}
	return &changed
}

// Sets reports whether the file sets the option with the given key, for any backend. An option with two names, such
// as traffic and trafficMode, is found under both.
func (f *File) Sets(key string) bool {
	hasKey := func(s Setting) bool {
		return agentsettings.CanonicalOption(s.Key) == agentsettings.CanonicalOption(key)
	}
	for i := range f.Lines {
		s, _ := f.Lines[i].Step.(Option)
		if slices.ContainsFunc(s.Settings, hasKey) {
			return true
		}
	}
	return false
}

// Manifest returns the contents of the manifest with the given name, and reports whether f.Files has it.
func (f *File) Manifest(name string) ([]byte, bool) {
	for i := range f.Files {
		if f.Files[i].Name == name {
			return f.Files[i].Data, true
		}
	}
	return nil, false
}

// Format returns the canonical text of the file. Words are separated by one space, options are in their documented
// order, and loop bodies are indented by two spaces. Comments stay where they are. Consecutive empty lines do not
// survive parsing, so a parsed file is printed without them.
func (f *File) Format() []byte {
	var b bytes.Buffer
	formatLines(&b, f.Lines, "")
	a := &txtar.Archive{Comment: b.Bytes()}
	for _, m := range f.Files {
		a.Files = append(a.Files, txtar.File{Name: m.Name, Data: m.Data})
	}
	return txtar.Format(a)
}

func formatLines(b *bytes.Buffer, lines []Line, indent string) {
	for i := range lines {
		l := &lines[i]
		text := l.head()
		if text != "" {
			b.WriteString(indent)
		}
		b.WriteString(text)
		b.WriteByte('\n')
		if l.Loop != nil {
			formatLines(b, l.Loop.Body, indent+"  ")
			b.WriteString(indent)
			b.WriteString(joinWords("}", l.Loop.EndComment))
			b.WriteByte('\n')
		}
	}
}

// head returns the text of the line without indentation. For a loop, it returns only the opening line.
func (l *Line) head() string {
	text := l.prefixes()
	switch {
	case l.Step != nil:
		text = joinWords(text, l.Step.String())
	case l.Loop != nil:
		text = joinWords(text, l.Loop.head())
	}
	return joinWords(text, l.Comment)
}

func (l *Loop) head() string {
	over := fmt.Sprintf("%d..%d", l.From, l.To)
	if len(l.Values) > 0 {
		over = quote(strings.Join(l.Values, ","))
	}
	return fmt.Sprintf("for %s in %s {", l.Var, over)
}

// size returns the number of iterations of the loop.
func (l *Loop) size() int {
	if len(l.Values) > 0 {
		return len(l.Values)
	}
	return l.To - l.From + 1
}

// value returns the value of the loop's variable in iteration i, counted from 0.
func (l *Loop) value(i int) string {
	if len(l.Values) > 0 {
		return l.Values[i]
	}
	return fmt.Sprint(l.From + i)
}

// noOp is the word in the prefix that sets Line.NoOp.
const noOp = "noop"

// prefixes returns the text of the line's prefixes.
func (l *Line) prefixes() string {
	var p []string
	for _, o := range l.Only {
		p = append(p, "["+o+"]")
	}
	for _, e := range l.Except {
		p = append(p, "[!"+e+"]")
	}
	if l.NoOp {
		p = append(p, "["+noOp+"]")
	}
	return strings.Join(p, " ")
}

func joinWords(words ...string) string {
	return strings.Join(slices.DeleteFunc(words, func(w string) bool { return w == "" }), " ")
}

var seedComment = regexp.MustCompile(`^# seed=(\S*)$`)

// Seed returns the seed from the first comment of the form "# seed=N", which the fuzzer writes. ok is false if there is
// no such comment.
func (f *File) Seed() (seed uint64, ok bool, err error) {
	for i := range f.Lines {
		if m := seedComment.FindStringSubmatch(f.Lines[i].Comment); m != nil {
			seed, err := strconv.ParseUint(m[1], 10, 64)
			if err != nil {
				return 0, false, fmt.Errorf("%s:%d: seed: found %q, allowed: 0 to %d", f.Name, f.Lines[i].Number, m[1],
					uint64(math.MaxUint64))
			}
			return seed, true, nil
		}
	}
	return 0, false, nil
}
