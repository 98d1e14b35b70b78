package invariant

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
	"testing"
)

// A function that records a verdict could drop an observation by leaving early. It must therefore run to its end, or
// return a Verdict itself, in which case the compiler demands one at each exit.
func TestNoRulePassesInSilence(t *testing.T) {
	names, err := filepath.Glob("*/*.go")
	if err != nil || len(names) == 0 {
		t.Fatal(names, err)
	}
	fset := token.NewFileSet()
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(fset, name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, exit := range silentExits(file) {
			t.Errorf("%s: this exit may skip Judge.Record; move the decision into a function that returns a Verdict",
				fset.Position(exit))
		}
	}
}

func TestSilentExitsAreFound(t *testing.T) {
	for body, want := range map[string]int{
		"f() { if a { return }; j.Record(r, v) }":                                     1,
		"f() bool { if a { return false }; j.Record(r, v); return true }":             1,
		"f() { for range b { if a { continue }; j.Record(r, v) } }":                   1,
		"f() { peek(func() { if a { return }; j.Record(r, v) }) }":                    1,
		"f() { j.Record(r, judge(func() bool { if a { return b }; return c })) }":     0,
		"f() invariant.Verdict { if a { return skipped }; j.Record(r, v); return w }": 0,
	} {
		file, err := parser.ParseFile(token.NewFileSet(), "", "package p; func "+body, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(silentExits(file)); got != want {
			t.Errorf("%s: got %d exits, want %d", body, got, want)
		}
	}
}

// silentExits returns the positions of the early exits in the functions that call Record and return no Verdict.
func silentExits(file *ast.File) (exits []token.Pos) {
	ast.Inspect(file, func(n ast.Node) bool {
		switch f := n.(type) {
		case *ast.FuncDecl:
			exits = append(exits, earlyExits(f.Type, f.Body)...)
		case *ast.FuncLit:
			exits = append(exits, earlyExits(f.Type, f.Body)...)
		}
		return true
	})
	return exits
}

func earlyExits(signature *ast.FuncType, body *ast.BlockStmt) (exits []token.Pos) {
	if !callsRecord(body) || returnsVerdict(signature) {
		return nil
	}
	last := body.List[len(body.List)-1]
	ast.Inspect(body, func(n ast.Node) bool {
		switch n.(type) {
		case *ast.FuncLit:
			return false
		case *ast.ReturnStmt, *ast.BranchStmt:
			if n != last {
				exits = append(exits, n.Pos())
			}
		}
		return true
	})
	return exits
}

func callsRecord(body *ast.BlockStmt) (found bool) {
	ast.Inspect(body, func(n ast.Node) bool {
		if call, ok := n.(*ast.CallExpr); ok && isSelector(call.Fun, "Record") {
			found = true
		}
		return !found
	})
	return found
}

func returnsVerdict(signature *ast.FuncType) bool {
	return signature.Results != nil && isSelector(signature.Results.List[0].Type, "Verdict")
}

func isSelector(e ast.Expr, name string) bool {
	selector, ok := e.(*ast.SelectorExpr)
	return ok && selector.Sel.Name == name
}
