package lang

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"towtank/lib/spelling"
)

// args parses the words of one command. It collects errors, so that all errors of a line are reported together.
type args struct {
	command *command
	words   []string
	rest    string
	hasRest bool
	pos     int
	errs    []string
	nodes   []string // the nodes of the file so far, for hints
}

func newArgs(t tokens) *args {
	a := &args{words: t.words, rest: t.rest, hasRest: t.hasRest}
	a.command = commandNamed(firstOf(t.words))
	if a.command != nil {
		a.pos = 1
	}
	return a
}

// shellEquivalents maps shell commands to the similar scenario commands, for "did you mean" hints.
var shellEquivalents = map[string]string{
	"sleep": "advance", "wait": "advance", "ping": "probe", "curl": "probe", "nc": "probe", "iperf": "stream",
	"cordon": "node-cordon", "uncordon": "node-uncordon", "drain": "node-drain", "rollout": "restart",
}

// parse returns the parsed step. If the command is invalid, it returns nil, and the errors are in a.errs.
func (a *args) parse() Step {
	if a.command == nil {
		word := firstOf(a.words)
		if ours := shellEquivalents[word]; ours != "" {
			a.failf("unknown command %q; did you mean %q?", word, ours)
			return nil
		}
		a.failf("unknown command %q%s", word, hint(word, commandNames()))
		return nil
	}
	touchesArrow := func(word string) bool { return word != arrow && strings.Contains(word, arrow) }
	if i := slices.IndexFunc(a.words, touchesArrow); i >= 0 && a.command.hasArrow {
		spaced := strings.TrimSpace(strings.Replace(a.words[i], arrow, " "+arrow+" ", 1))
		a.failf("found %q, but %s needs a space on each side: %s", truncate(a.words[i]), arrow, truncate(spaced))
		return nil
	}
	step := a.command.step.syntax(&syntax{in: a})
	if len(a.errs) == 0 && a.pos < len(a.words) {
		a.failf("unexpected %q; usage: %s", a.words[a.pos], a.command.usage)
	}
	if len(a.errs) > 0 {
		return nil
	}
	return step
}

// failf records an error, prefixed with the name of the command.
func (a *args) failf(format string, v ...any) {
	text := fmt.Sprintf(format, v...)
	if a.command != nil {
		text = a.command.name + ": " + text
	}
	a.errs = append(a.errs, text)
}

// hasMore reports whether any words are still unread.
func (a *args) hasMore() bool { return a.pos < len(a.words) }

// next consumes and returns the next word of the command. At the end of the line, it returns false and records the
// error "<argName> is missing". That error is omitted if the command already has an error.
func (a *args) next(argName string) (string, bool) {
	if !a.hasMore() {
		if len(a.errs) == 0 { // otherwise the earlier error may be the cause
			a.failf("%s is missing; usage: %s", argName, a.command.usage)
		}
		return "", false
	}
	a.pos++
	return a.words[a.pos-1], true
}

// read parses the word as the value of the argument or option p, and records any error. op is the operator before the
// value, such as =.
func (a *args) read(p *part, op, word string) {
	err := p.read(op, word)
	var u usageError
	switch {
	case errors.As(err, &u):
		a.failf("%v; usage: %s", err, a.command.usage)
	case err != nil && p.omitNameInErrors:
		a.failf("%v", err)
	case err != nil:
		a.failf("%s: %v", p.name, err)
	}
}

// usageError marks an error whose message should be followed by the command's usage.
type usageError struct{ error }

// require records the error "<argName> is missing" if isPresent is false. It records nothing after an earlier error,
// which may be the cause.
func (a *args) require(isPresent bool, argName string) {
	if !isPresent && len(a.errs) == 0 {
		a.failf("%s is missing; usage: %s", argName, a.command.usage)
	}
}

// keyOpValue splits a word such as source!=1.2.3.4 into key, operator (=, != or <=) and value.
func keyOpValue(word string) (key, op, value string) {
	i := strings.IndexByte(word, '=')
	switch {
	case i < 0:
		return word, "", ""
	case i > 0 && (word[i-1] == '!' || word[i-1] == '<'):
		return word[:i-1], word[i-1 : i+1], word[i+1:]
	}
	return word[:i], "=", word[i+1:]
}

// acceptsOp reports whether the option can be written with the operator op, such as = or !=. An empty op asks whether
// the option is written without a value.
func (p *part) acceptsOp(op string) bool {
	return op == p.ops || (op != "" && slices.Contains(strings.Fields(p.ops), op))
}

// options parses the remaining words, up to "expect" or the end of the line, as the options that parts describes. It
// records errors for unknown, repeated and missing options.
func (a *args) options(parts []part) {
	given := make([]bool, len(parts))
	catchAll := slices.IndexFunc(parts, func(p part) bool { return p.readUnknown != nil })
	for a.hasMore() && a.words[a.pos] != "expect" {
		word := a.words[a.pos]
		a.pos++
		key, op, value := keyOpValue(word)
		first, _, _ := strings.Cut(key, "|")
		i := slices.IndexFunc(parts, func(p part) bool {
			return (p.name == key && p.readUnknown == nil) || (p.joinable && op == "" && p.name == first)
		})
		var err error
		switch {
		case i < 0 && op == "" && spelling.Closest(word, []string{"expect"}) != "":
			err = fmt.Errorf("unknown word %q; did you mean \"expect\"?", word)
			a.pos = len(a.words) // the remaining words are expectations, not options
		case i < 0 && slices.Contains(a.command.expectations, first) && !slices.Contains(a.words, "expect"):
			err = fmt.Errorf("found %q without \"expect\"; did you mean %q?", word, "expect "+word)
			a.pos = len(a.words)
		case i < 0 && catchAll >= 0 && parts[catchAll].acceptsOp(op):
			given[catchAll] = true
			err = parts[catchAll].readUnknown(parts, key, op, value)
		case len(parts) == 0:
			err = fmt.Errorf("unexpected %q; usage: %s", word, a.command.usage)
		case i < 0:
			err = unknownOption(word, key, parts)
		case given[i]:
			err = fmt.Errorf("%s is given twice", key)
		case parts[i].ops == "" && op != "":
			err = fmt.Errorf("found %q, allowed: %s without a value", word, key)
		case !parts[i].acceptsOp(op):
			err = fmt.Errorf("found %q, allowed: %s", word, optionNames(parts[i:i+1]))
		default:
			given[i] = true
			if parts[i].joinable {
				value = key
			}
			a.read(&parts[i], op, value)
		}
		if err != nil {
			a.failf("%v", err)
		}
	}
	for i := range parts {
		a.require(given[i] || !parts[i].required, parts[i].usage())
	}
}

func unknownOption(word, key string, parts []part) error {
	var names []string
	for i := range parts {
		if !parts[i].unsupported {
			names = append(names, parts[i].name)
		}
		if limit, isLess := strings.CutPrefix(word, parts[i].name+"<"); isLess && parts[i].acceptsOp("<=") {
			return fmt.Errorf("found %q, but a limit is written with <=; did you mean %q?", word, parts[i].name+"<="+limit)
		}
	}
	return fmt.Errorf("unknown option %q%s allowed: %s", word, hint(key, names), optionNames(parts))
}

// optionNames lists options with their operators, for errors.
func optionNames(parts []part) string {
	var names []string
	for _, p := range parts {
		if p.unsupported {
			continue
		}
		name := p.name + "=…"
		if p.readUnknown != nil || p.ops == "" {
			name = p.usage()
		}
		if p.ops == "" {
			names = append(names, name)
		}
		for _, op := range strings.Fields(p.ops) {
			names = append(names, strings.Replace(name, "=", op, 1))
		}
	}
	return strings.Join(names, ", ")
}

// argumentUsage returns the text that stands for p in a command's usage, when p is a positional argument.
func (p *part) argumentUsage() string {
	if p.usageText != "" {
		return p.usageText
	}
	return p.name
}

// usage returns the text that stands for p in a command's usage, when p is an option. An example is count=N.
func (p *part) usage() string {
	switch {
	case p.readUnknown != nil:
		return p.value
	case p.ops == "":
		return p.name
	}
	return p.name + "=" + p.value
}

// optionsUsage returns the usage text of a list of options, with the optional ones in brackets.
func optionsUsage(parts []part) string {
	var words []string
	for i := range parts {
		w := parts[i].usage()
		last := len(words) - 1
		switch {
		case parts[i].hidden, parts[i].unsupported:
		case parts[i].usageText != "":
			words = append(words, parts[i].usageText)
		case parts[i].alternative && last >= 0:
			words[last] = strings.TrimSuffix(words[last], "]") + "|" + w + "]"
		case parts[i].required:
			words = append(words, w)
		default:
			words = append(words, "["+w+"]")
		}
	}
	return strings.Join(words, " ")
}

// option prints the option o if it has a value or is required. If o has its own write function, option calls that
// function instead, with the list of all options of the command.
func (p *printer) option(o *part, options []part) {
	switch {
	case o.write != nil:
		o.write(p, options)
	case !o.required && !o.isSet():
	case o.ops == "":
		p.raw(o.text())
	case o.op != nil:
		p.raw(quoteOption(o.name, o.op(), o.text()))
	default:
		p.raw(quoteOption(o.name, "=", o.text()))
	}
}

// checkLabel validates a label as Kubernetes does. For an annotation, only the key matters.
func checkLabel(key, value string, annotation bool) error {
	if e := validation.IsQualifiedName(key); len(e) > 0 {
		return fmt.Errorf("label key %q: %s%s", key, e[0], variableHint(key))
	}
	if annotation {
		return nil
	}
	if e := validation.IsValidLabelValue(value); len(e) > 0 {
		return fmt.Errorf("value %q of label %s: %s%s", value, key, e[0], variableHint(value))
	}
	return nil
}
