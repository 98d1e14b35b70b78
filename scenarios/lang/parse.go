package lang

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"golang.org/x/tools/txtar"

	"towtank/lib/manifest"
)

// Parse parses a scenario file, and reports all mistakes that can be found without running it. The file's name appears
// in error messages. The error, if any, is of type Errors.
func Parse(name string, data []byte) (*File, error) { return ParseBeside(name, data, nil) }

// ParseBeside is like Parse, but also allows manifests that are not embedded in the scenario file. To load such a
// manifest, it calls the given function with the manifest's name.
func ParseBeside(name string, data []byte, read func(name string) ([]byte, error)) (*File, error) {
	a := txtar.Parse(trimMarkers(manifest.Text(data)))
	if i := bytes.IndexByte(a.Comment, 0); i >= 0 {
		// It is a binary file: report that once, and not for each line.
		return nil,
			Errors{{File: name, Line: bytes.Count(a.Comment[:i], []byte("\n")) + 1,
				Text: "found a byte 0: this is no text in UTF-8"}}
	}
	p := &parser{name: name, lines: strings.Split(strings.TrimSuffix(string(a.Comment), "\n"), "\n")}
	f := &File{Name: name, Lines: p.block(nil, 0)}
	next := bytes.Count(a.Comment, []byte("\n")) + 1
	for _, m := range a.Files {
		number := next
		next += 1 + bytes.Count(m.Data, []byte("\n"))
		if _, twice := f.Manifest(m.Name); twice {
			p.errors.add(name, 0, "-- %s --: the archive has two files of this name", m.Name)
			continue
		}
		f.Files = append(f.Files, Manifest{Name: m.Name, Data: m.Data, Number: number})
	}
	if err := p.errors.err(); err != nil {
		return nil, err
	}
	if err := f.check(read); err != nil {
		return nil, err
	}
	return f, nil
}

// trimMarkers removes the spaces after each line "-- NAME --", because txtar would not treat such a line as a marker.
func trimMarkers(data []byte) []byte {
	out := make([]byte, 0, len(data))
	for line := range bytes.Lines(data) {
		if marker, ok := fileMarker(line); ok {
			out = append(append(out, marker...), '\n')
		} else {
			out = append(out, line...)
		}
	}
	return out
}

// fileMarker returns the line without trailing white space, and reports whether it has the form "-- NAME --".
func fileMarker(line []byte) (marker []byte, ok bool) {
	marker = bytes.TrimRight(line, " \t\r\n")
	hasName := len(marker) > len("--  --")
	return marker, hasName && bytes.HasPrefix(marker, []byte("-- ")) && bytes.HasSuffix(marker, []byte(" --"))
}

// FilesIn returns a read function for ParseBeside that reads from disk, and resolves relative names against dir. For
// a directory, the function returns the manifests directly inside it.
func FilesIn(dir string) func(name string) ([]byte, error) {
	return func(name string) ([]byte, error) {
		path := filepath.FromSlash(name)
		if !filepath.IsAbs(path) {
			path = filepath.Join(dir, path)
		}
		if info, err := os.Stat(path); err == nil && info.IsDir() {
			return manifest.ReadDirectory(path, name)
		}
		return manifest.ReadFile(path)
	}
}

type parser struct {
	name           string
	lines          []string
	next           int // index of the next line
	errors         errorList
	listedCommands bool     // an error has already listed all commands
	aborted        bool     // the rest of the file was skipped after an error
	nodes          []string // the nodes of the file so far, for hints
	lineOverride   int      // line number to report while a one-line loop is parsed; otherwise 0
}

func (p *parser) failf(number int, format string, v ...any) {
	p.errors.add(p.name, number, format, v...)
}

// block parses the lines up to the closing brace of the given loop, or to the end of the file if the loop is nil.
// loopLine is the number of the loop's opening line. vars names the variables of all enclosing loops.
func (p *parser) block(loop *Loop, loopLine int, vars ...string) []Line {
	var out []Line
	for p.next < len(p.lines) {
		text := strings.Trim(p.lines[p.next], " \t")
		number := max(p.lineOverride, p.next+1)
		p.next++
		if i := strings.IndexFunc(text, func(r rune) bool {
			return (r < ' ' && r != '\t') || r == 0x7f || r == utf8.RuneError
		}); i >= 0 {
			p.failf(number, "found a control character or a byte that is not UTF-8 at column %d", i+1)
			continue
		}
		if text == "}" || strings.HasPrefix(text, "} ") || strings.HasPrefix(text, "}\t") ||
			strings.HasPrefix(text, "}#") {
			if loop == nil {
				p.failf(number, "} without a for")
				continue
			}
			loop.EndComment = strings.Trim(text[1:], " \t")
			if loop.EndComment != "" && loop.EndComment[0] != '#' {
				p.failf(number, "unexpected %q after }", loop.EndComment)
			}
			return trimBlank(out)
		}
		if strings.HasPrefix(text, "--") {
			// The lines that follow were meant as a manifest: an error for each of them would hide this one.
			p.failf(number, "found %q, allowed before a file: -- NAME --, at the start of the line", truncate(text))
			p.next = len(p.lines)
			p.aborted = true
			break
		}
		if m := oneLineLoop.FindStringSubmatch(text); m != nil {
			saved := *p
			p.lines = []string{m[1], m[2], "}" + m[3]}
			p.next = 0
			p.lineOverride = number
			out = append(out, p.block(nil, 0, vars...)...)
			p.lines = saved.lines
			p.next = saved.next
			p.lineOverride = saved.lineOverride
			continue
		}
		line := p.parseLine(number, text, vars)
		if line.Loop != nil && len(vars) >= MaxLoopDepth {
			p.failf(number, "for: loops nest at most %d deep", MaxLoopDepth)
			p.next = len(p.lines)
			p.aborted = true
			break
		}
		if line.Loop != nil {
			line.Loop.Body = p.block(line.Loop, number, append(slices.Clip(vars), line.Loop.Var)...)
		}
		if line.isBlank() && len(out) > 0 && out[len(out)-1].isBlank() {
			continue
		}
		out = append(out, line)
	}
	if loop != nil && !p.aborted {
		p.failf(loopLine, "for %s: the closing } is missing", loop.Var)
	}
	return trimBlank(out)
}

func (l *Line) isBlank() bool { return l.Step == nil && l.Loop == nil && l.Comment == "" }

// trimBlank removes blank lines at both ends.
func trimBlank(lines []Line) []Line {
	for len(lines) > 0 && lines[0].isBlank() {
		lines = lines[1:]
	}
	for len(lines) > 0 && lines[len(lines)-1].isBlank() {
		lines = lines[:len(lines)-1]
	}
	return lines
}

// parseLine reads one line. vars are the variables of the loops around it.
func (p *parser) parseLine(number int, text string, vars []string) Line {
	line := Line{Number: number}
	lx := &lexer{text: text}
	p.prefixes(&line, lx)
	t, err := lex(lx)
	if err != nil {
		p.failf(number, "%v", err)
		return line
	}
	line.Comment = lx.comment()
	switch {
	case len(t.words) == 0:
		if line.prefixes() != "" {
			p.failf(number, "a command is missing after %s", line.prefixes())
		}
	case t.words[0] == "for":
		if line.NoOp {
			p.failf(number, "prefix [%s]: found a loop, allowed: a line inside it", noOp)
		}
		line.Loop = p.loop(number, t.words[1:], vars)
	case t.uses(vars) && commandNamed(t.words[0]) != nil:
		line.Step = Template{t}
	default:
		a := newArgs(t)
		a.nodes = p.nodes
		line.Step = a.parse()
		if n, ok := line.Step.(Nodes); ok {
			p.nodes = append(p.nodes, n.Names...)
		}
		if a.command == nil && !p.listedCommands {
			p.listedCommands = true
			a.errs[0] += " allowed: " + strings.Join(commandNames(), ", ")
		}
		for _, e := range a.errs {
			p.failf(number, "%s", strings.TrimSuffix(e, ";"))
		}
	}
	return line
}

// prefixes parses the prefixes at the start of a line. It stores each [NAME] in line.Only, each [!NAME] in line.Except,
// and [noop] in line.NoOp.
func (p *parser) prefixes(line *Line, lx *lexer) {
	for {
		lx.skipBlanks()
		rest := lx.text[lx.pos:]
		end := strings.IndexByte(rest, ']')
		if !strings.HasPrefix(rest, "[") || end < 0 {
			return
		}
		lx.pos += end + 1
		if rest[1:end] == noOp && !line.NoOp {
			line.NoOp = true
			continue
		}
		name, not := strings.CutPrefix(rest[1:end], "!")
		if _, err := oneOf(name, Backends...); err != nil {
			p.failf(line.Number, "prefix [%s]: %v, each also with !, and one %s", rest[1:end], err, noOp)
			continue
		}
		list := &line.Only
		if not {
			list = &line.Except
		}
		if slices.Contains(*list, name) {
			p.failf(line.Number, "prefix [%s] is given twice", rest[1:end])
			continue
		}
		*list = append(*list, name)
	}
}

const forUsage = "for VAR in A..B | W,W,… {"

// oneLineLoop matches a loop with one command on a single line, such as "for i in 1..3 { settle }". It captures the
// text up to the opening brace, the command, and any comment.
var oneLineLoop = regexp.MustCompile(`^((?:\[[^]]*\]\s*)*for\s+\S+\s+in\s+\S+\s+\{)\s+([^#\s].*?)\s+\}(\s*#.*)?$`)

var (
	variableName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)
	numberRange  = regexp.MustCompile(`^(-?[0-9]+)\.\.(-?[0-9]+)$`)
)

// loop parses the words that follow the keyword "for". It returns a Loop even after a mistake, so that the lines up to
// the closing brace are still parsed as the loop's body.
func (p *parser) loop(number int, words []string, vars []string) *Loop {
	l := &Loop{Var: firstOf(words)}
	if len(words) != 4 || words[1] != "in" || words[3] != "{" {
		p.failf(number, "for: usage: %s", forUsage)
		return l
	}
	if !variableName.MatchString(l.Var) {
		p.failf(number, "for: found %q as the variable, allowed: letters, digits and _", l.Var)
	}
	if slices.Contains(vars, l.Var) {
		p.failf(number, "for: the enclosing loop already has a variable %s", l.Var)
	}
	if m := numberRange.FindStringSubmatch(words[2]); m != nil {
		var err1, err2 error
		l.From, err1 = strconv.Atoi(m[1])
		l.To, err2 = strconv.Atoi(m[2])
		if err1 != nil || err2 != nil || l.From > l.To || l.From < -maxCount || l.To > maxCount {
			p.failf(number, "for %s: found %q, allowed: A..B with A not above B, both at most %d", l.Var, words[2],
				maxCount)
			l.From = 0
			l.To = 0
		}
		return l
	}
	l.Values = strings.Split(words[2], ",")
	if slices.Contains(l.Values, "") || strings.Contains(words[2], "..") {
		p.failf(number, "for %s: found %q, allowed: A..B with numbers, or W,W,…", l.Var, words[2])
	}
	return l
}

// Check finds all mistakes that can be found without running the scenario. Call it for a File that a program has built;
// Parse already does these checks. The error, if any, is of type Errors.
func (f *File) Check() error { return f.check(nil) }

func (f *File) check(beside func(string) ([]byte, error)) error {
	c := &checker{file: f, readExternal: beside}
	c.check()
	return c.errors.err()
}

// iterationSuffix returns a suffix for errors with the loop variables' values, such as " (with i=3)", or "" outside
// loops.
func (in *Instance) iterationSuffix() string {
	if len(in.Iter) == 0 {
		return ""
	}
	return fmt.Sprintf(" (with %s)", formatBindings(in.Iter))
}
