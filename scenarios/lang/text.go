package lang

import "fmt"

// ExpectText returns an expectation as a scenario writes it, beginning with "expect"; "" for nil.
func ExpectText(e *Expect) string {
	if e == nil {
		return ""
	}
	var p printer
	expect(&syntax{out: &p}, &e, func(e *Expect) []part { return e.parts(nil) })
	return p.String()
}

// ParseTemplate parses a command that contains a loop variable, for programs that build scenarios. It checks only the
// command's name; the arguments are checked when the loop is unrolled.
func ParseTemplate(text string) (Template, error) {
	t, err := lex(&lexer{text: text})
	if err != nil {
		return Template{}, fmt.Errorf("step %q: %w", text, err)
	}
	if _, err := oneOf(firstOf(t.words), commandNames()...); err != nil {
		return Template{}, fmt.Errorf("step %q: %w", text, err)
	}
	return Template{t}, nil
}
