package lang

import (
	"slices"
	"strings"
)

// syntax is a visitor for the arguments and options of a command. Each step type has a syntax method, which declares
// them in the order in which they are written:
//
//	func (s Advance) syntax(x *syntax) Step {
//		x.command("advance", "lets time pass")
//		x.arg(duration("DURATION", "", &s.Duration, 0))
//		return s
//	}
//
// That method serves four purposes. Exactly one of the fields in, out, names and about is set, and selects the purpose.
type syntax struct {
	in    *args        // parse the parts from a line
	out   *printer     // print them as text
	names *nameVisitor // check the names in them
	about *command     // collect the usage text, for errors and for "towtank language"

	// These are used with about. The step's syntax method is called once for each form of the command. form is the
	// current form, forms is their number, and usage collects the text of the current form.
	form, forms int
	usage       printer
}

// command declares the name of the command, and its description for "towtank language".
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

// arg declares required positional arguments, in order.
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
			x.about.hasArrow = x.about.hasArrow || p.name == arrow
			x.usage.raw(p.argumentUsage())
		}
	}
}

// optionalArg declares a positional argument that can be omitted. laterWords lists the keywords that may follow in the
// command, such as "yaml". Such a keyword is never parsed as this argument.
func (x *syntax) optionalArg(p part, laterWords ...string) {
	switch {
	case x.in != nil:
		if x.in.hasMore() && !slices.Contains(laterWords, x.peek()) {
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

// options declares KEY=VALUE options and flags, which can appear in any order.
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

// expect declares a command's optional expect clause, which is stored in *e. The given function returns the options
// that can follow the word "expect".
func expect[E any](x *syntax, e **E, parts func(*E) []part) {
	switch {
	case x.in != nil:
		x.in.options(nil) // report any unread words before expect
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
		of := parts(new(E))
		for i := range of {
			x.about.expectations = append(x.about.expectations, of[i].name)
		}
		x.usage.raw("[expect " + optionsUsage(of) + "]")
	case *e != nil:
		if x.out != nil {
			x.out.raw("expect")
		}
		x.options(parts(*e)...)
	}
}

// rest declares a final argument that takes the rest of the line verbatim, and is stored in *text. argName stands for
// the argument in the usage text, and the function check validates the argument.
func (x *syntax) rest(argName string, text *string, check func(string) error) {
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
		x.usage.raw(argName)
	}
}

// peek returns the next word of the line without consuming it. It returns "" at the end of the line, or if x is not
// parsing.
func (x *syntax) peek() string {
	if x.in == nil || !x.in.hasMore() {
		return ""
	}
	return x.in.words[x.in.pos]
}

// isSecondForm reports whether a command that can be written in two forms uses its second form. When parsing, it
// returns the result of the function detect. When printing or checking an existing step, it returns stepUsesSecond.
// When collecting usage text, it selects each form in turn.
func (x *syntax) isSecondForm(detect func() bool, stepUsesSecond bool) bool {
	switch {
	case x.in != nil:
		return detect()
	case x.about != nil:
		x.forms = 2
		return x.form == 1
	}
	return stepUsesSecond
}

// verb declares an argument that selects an operation, which is stored in *v. Each string in forms lists operations
// that take the same further arguments, such as "add|del". Each such group has its own usage text.
func (x *syntax) verb(v *string, forms ...string) {
	if x.about != nil {
		x.forms = len(forms)
		*v, _, _ = strings.Cut(forms[x.form], "|")
		x.usage.raw(forms[x.form])
		return
	}
	x.arg(choice("", v, strings.Split(strings.Join(forms, "|"), "|")...))
}

// failIf records a parse error if the condition is true. Commands use it for arguments and options that are valid alone
// but conflict with each other. It does nothing unless x is parsing.
func (x *syntax) failIf(wrong bool, format string, v ...any) {
	if wrong && x.in != nil {
		x.in.failf(format, v...)
	}
}

// require records the parse error "<argName> is missing" if isPresent is false. It does nothing after an earlier error,
// or if x is not parsing.
func (x *syntax) require(isPresent bool, argName string) {
	if x.in != nil {
		x.in.require(isPresent, argName)
	}
}

// text returns a step in canonical text.
func text(s Step) string {
	var p printer
	s.syntax(&syntax{out: &p})
	return p.String()
}

// commandOf collects the name, usage and description of the command of s.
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
