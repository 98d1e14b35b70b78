package main

import "testing"

func TestOnlyWholeLinesOfCommentsAreRemoved(t *testing.T) {
	const script = "/**\n * Adds.\n * @param {*} a\n */\nfunction f(a) {\n  // why\n\n  /* first */ g(/.*/);\n" +
		"  h(); /* last */\n}\n"
	const want = "function f(a) {\n/* first */ g(/.*/);\nh(); /* last */\n}\n"
	if got := removableLines.ReplaceAllString(script, ""); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
