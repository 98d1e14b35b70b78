package lang

import (
	"slices"
	"strings"
)

// syntax is what a command describes itself to. Its step has one method for that, which passes the parts of the command
// in the order in which they are written:
//
//	func (s Advance) syntax(x *syntax) Step {
//		x.command("advance", "lets time pass")
//		x.arg(length("DURATION", "", &s.Duration, 0))
//		return s
//	}
//
// The method is called for one of four purposes, and only the field for that purpose is set.
type syntax struct {
	in    *args        // read the parts from a line
	out   *printer     // write them as text
	names *nameVisitor // check the names in them
	about *command     // find out how the command is used, for errors and for "towtank language"

	// With about: a command can have several forms, and is called once for each.
	form, forms int
	usage       printer
}

// command gives the name of the command, and its meaning for "towtank language".
func (x *syntax) command(name, meaning string) {
	switch {
	case x.out != nil:
		x.out.raw(name)
	case x.about != nil:
		x.about.name = name
		x.about.meaning = meaning
		x.usage.raw(name)
	}
}

// arg is for arguments: parts without a KEY, each at its place.
func (x *syntax) arg(parts ...part) {
	for i := range parts {
		p := &parts[i]
		switch {
		case x.in != nil:
			if w, ok := x.in.next(p.name); ok {
				x.in.read(p, "", w)
			}
		case x.out != nil && p.write != nil:
			p.write(x.out, nil)
		case x.out != nil:
			x.out.word(p.text())
		case x.names != nil:
			x.names.check(p)
		default:
			x.usage.raw(p.argumentUsage())
		}
	}
}

// optionalArg is for an argument that can be left out. next are words that can follow it: they are not taken for the
// argument.
func (x *syntax) optionalArg(p part, next ...string) {
	switch {
	case x.in != nil:
		if x.in.hasMore() && !slices.Contains(next, x.peek()) {
			x.arg(p)
		}
	case x.out != nil:
		if p.isSet() {
			x.arg(p)
		}
	case x.about != nil:
		x.usage.raw("[" + p.argumentUsage() + "]")
	default:
		x.arg(p)
	}
}

// options is for parts KEY=VALUE, and for those without a value, in any order.
func (x *syntax) options(parts ...part) {
	switch {
	case x.in != nil:
		x.in.options(parts)
	case x.out != nil:
		for i := range parts {
			x.out.option(&parts[i], parts)
		}
	case x.names != nil:
		for i := range parts {
			x.names.check(&parts[i])
		}
	default:
		x.usage.raw(optionsUsage(parts))
	}
}

// expect is for the expectations of a command, after the word expect. parts describes them.
func expect[E any](x *syntax, e **E, parts func(*E) []part) {
	switch {
	case x.in != nil:
		x.in.options(nil) // nothing else may be before it
		if x.peek() != "expect" {
			return
		}
		x.in.pos++
		*e = new(E)
		of := parts(*e)
		if !x.in.hasMore() {
			x.in.failf("expect: nothing is expected; allowed: %s", optionNames(of))
		}
		x.in.options(of)
	case x.about != nil:
		x.usage.raw("[expect " + optionsUsage(parts(new(E))) + "]")
	case *e != nil:
		if x.out != nil {
			x.out.raw("expect")
		}
		x.options(parts(*e)...)
	}
}

// rest is for the rest of the line, taken literally. what is what usage calls it.
func (x *syntax) rest(what string, text *string, check func(string) error) {
	switch {
	case x.in != nil:
		*text = x.in.rest
		if err := check(x.in.rest); err != nil && len(x.in.errs) == 0 {
			x.in.failf("%v; usage: %s", err, x.in.command.usage)
		}
	case x.out != nil:
		x.out.raw(*text)
	case x.about != nil:
		x.about.restAfter = len(strings.Fields(x.usage.String()))
		x.usage.raw(what)
	}
}

// peek returns the next word of the line, without reading it; "" if there is none.
func (x *syntax) peek() string {
	if x.in == nil || !x.in.hasMore() {
		return ""
	}
	return x.in.words[x.in.pos]
}

// isSecondForm reports whether a command that has two forms is in its second one. reads reports that when a line is read, is
// when there is a step already.
func (x *syntax) isSecondForm(detect func() bool, current bool) bool {
	switch {
	case x.in != nil:
		return detect()
	case x.about != nil:
		x.forms = 2
		return x.form == 1
	}
	return current
}

// verb is for an argument that says what to do, one of A|B|C. If the parts after it depend on it, the words are split
// into forms: each form has those words, as A|B, that have the same parts after them.
func (x *syntax) verb(v *string, forms ...string) {
	if x.about != nil {
		x.forms = len(forms)
		*v, _, _ = strings.Cut(forms[x.form], "|")
		x.usage.raw(forms[x.form])
		return
	}
	x.arg(choice("", v, strings.Split(strings.Join(forms, "|"), "|")...))
}

// failIf reports that parts contradict each other, though each by itself is right.
func (x *syntax) failIf(wrong bool, format string, v ...any) {
	if wrong && x.in != nil {
		x.in.failf(format, v...)
	}
}

// require reports that something is missing, if it was not given.
func (x *syntax) require(given bool, what string) {
	if x.in != nil {
		x.in.require(given, what)
	}
}

// text returns a step in canonical text.
func text(s Step) string {
	var p printer
	s.syntax(&syntax{out: &p})
	return p.String()
}

// commandOf returns the description of the command of a step.
func commandOf(s Step) *command {
	c := &command{step: s}
	for x := (&syntax{about: c, forms: 1}); x.form < x.forms; x.form++ {
		x.usage = printer{}
		s.syntax(x)
		c.forms = append(c.forms, x.usage.String())
	}
	c.usage = strings.Join(c.forms, " · ")
	return c
}
