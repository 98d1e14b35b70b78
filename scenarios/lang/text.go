package lang

// ExpectText returns an expectation as a scenario writes it, beginning with "expect"; "" for nil.
func ExpectText(e *Expect) string {
	if e == nil {
		return ""
	}
	var p printer
	expect(&syntax{out: &p}, &e, func(e *Expect) []part { return e.parts(nil) })
	return p.String()
}
