package main

import (
	"go/parser"
	"go/token"
	"testing"
)

func TestRules(t *testing.T) {
	for statement, want := range map[string]string{
		"if m.busy = false; ok {}":               sideEffectInHeader,
		"if ok {} else if n++; n > 1 {}":         sideEffectInHeader,
		"if a, err = 1, f(); err != nil {}":      sideEffectInHeader,
		"switch f(); {}":                         sideEffectInHeader,
		"switch x = f(); x.(type) {}":            sideEffectInHeader,
		"a, b, c := 1, 2, 3":                     tooManyValues,
		"if v, ok := m[k]; ok {}":                "",
		"if n, err = f(); err != nil {}":         "",
		"if closeErr = f(); closeErr != nil {}":  "",
		"a, b = b, a":                            "",
		"before, after, found := strings.Cut(s)": "",
	} {
		file, err := parser.ParseFile(token.NewFileSet(), "", "package p; func _() { "+statement+" }", 0)
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		for _, f := range check(file) {
			got += f.message
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", statement, got, want)
		}
	}
}
